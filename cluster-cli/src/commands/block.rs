//! `block`: stops an image or a layer from being pulled or pushed anywhere.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use health::images::describe_deployments;
use proto::admin::{FoundImage, ListBlocksRequest, ListBlocksResponse, SetBlockRequest, SetBlockResponse};

use crate::commands::listing::{self, ListOptions};
use crate::output::units;
use crate::output::{Cell, table, warn};
use crate::{Client, CommonArgs, Exit, Failure, WRITE};

const MIRROR_NOTE: &str = "\
A client that uses this registry as a mirror still gets the image from the original registry, unless its settings have
no fallback. See \"Clients that use a mirror\" in docs/operating/blocks.md.
";

#[derive(Debug, Subcommand)]
pub(crate) enum BlockCommand {
    /// Refuse every pull and push of an image or a layer, and show where it is stored and deployed
    #[command(after_help = "\
Examples:
  cluster-cli block create sha256:… --reason 'poisoned upstream, incident 42'
  cluster-cli block create team/api:v7 --reason 'leaks a token' --dry-run
  cluster-cli block create hub/library/base:3 --derived --reason 'incident 42'

A tag stands for its digest. The block applies in every repository and cache, and to the platform images of an index.
The digest of a layer blocks every image that has it. Nothing is deleted.")]
    Create {
        /// Why the image is blocked. Every client that is refused sees it
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
        /// Also block the images that were built on it, by its top layer that is not empty
        #[arg(long)]
        derived: bool,
        #[command(flatten)]
        target: Target,
    },
    /// List the blocks
    List(ListOptions),
    /// Serve a blocked image again
    Remove(Target),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// REPOSITORY:TAG, REPOSITORY@DIGEST, or the digest of a manifest or a layer
    #[arg(value_name = "IMAGE|DIGEST")]
    image: String,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: BlockCommand) -> Result<(), Failure> {
    let (Target { image, dry_run, common }, reason, derived) = match command {
        BlockCommand::Create { reason, derived, target } => (target, Some(reason), derived),
        BlockCommand::Remove(target) => (target, None, false),
        BlockCommand::List(list) => {
            let request = |after, limit| ListBlocksRequest { after, limit };
            return list.print(request, Client::list_blocks, render_list).await;
        }
    };
    let remove = reason.is_none();
    let request = SetBlockRequest { image, remove, reason: reason.unwrap_or_default(), dry_run, derived };
    let response = common.endpoints.call(WRITE, &request, Client::set_block).await?;
    if derived && response.layers.is_empty() {
        let message = "this node runs an earlier release, which blocks only the image and none that was built on it";
        return Err(Failure::new(Exit::Failed, message, "repeat the command after all nodes are upgraded"));
    }
    warn(&response.warnings);
    common.output.print(&response, |colour| render(&request, &response, colour))?;
    if response.partial {
        let message = "the block is incomplete, because the layers of a platform are unknown";
        let hint = "run the command again when the registry or its upstream has that platform";
        return Err(Failure::failed(message, hint));
    }
    Ok(())
}

fn render(request: &SetBlockRequest, response: &SetBlockResponse, colour: bool) -> String {
    let action = match (request.dry_run, request.remove) {
        (false, false) => "Blocked",
        (false, true) => "Unblocked",
        (true, false) => "Would block",
        (true, true) => "Would unblock",
    };
    let is_layer = response.layers.contains(&response.digest);
    let mut text = format!("{action} {}{}", if is_layer { "the layer " } else { "" }, response.digest);
    if !response.parts.is_empty() {
        text += &format!(" and {} in it", units::count(response.parts.len() as u64, "manifest"));
    }
    match &response.layers[..] {
        [] => {}
        [_] if is_layer => text += ", and every image that has it",
        [layer] => text += &format!(", and every image with its layer {layer}"),
        layers => text += &format!(", and every image with one of these layers:\n  {}", layers.join("\n  ")),
    }
    let heading = ["STORED AS", "TAGS", "LAST USED (UTC)", "DEPLOYED AT"];
    let places = table::render_or("No repository has it.", &heading, response.stored.iter().map(place_row), colour);
    text += &format!(".\n\n{places}\n");
    if let more @ 1.. = response.stored_count - response.stored.len() as u64 {
        text += &format!("The block covers {}.\n", units::count(more, "more image"));
    }
    let pending = [("Regions", response.pending_members.join(", ")), ("Edge sites", response.pending_sites.join(", "))];
    let is_complete = pending.iter().all(|(_, names)| names.is_empty());
    text += match (is_complete, request.dry_run) {
        (true, false) => "Every region and edge site has confirmed it.\n",
        (true, true) => "Every region and edge site is in contact.\n",
        (false, false) => "These have not heard yet, and follow when they are in contact again:\n",
        (false, true) => "These would not hear until they are in contact again:\n",
    };
    text += &listing::facts(&pending);
    if request.remove {
        return text;
    }
    if !response.layers.is_empty() && !response.pending_sites.is_empty() {
        text += "An edge site with an earlier release blocks layers only after its upgrade.\n";
    }
    text + "\n" + MIRROR_NOTE
}

fn place_row(image: &FoundImage) -> Vec<Cell> {
    vec![
        format!("{}@{}", image.repository, image.digest).into(),
        listing::names(&image.tags, image.has_more_tags).into(),
        Cell::or_dash(&listing::last_uses(image)),
        Cell::or_dash(&describe_deployments(&image.deployed)),
    ]
}

fn render_list(response: &ListBlocksResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|block| {
        let author = if block.import.is_empty() { block.author.clone() } else { format!("import {}", block.import) };
        let covers = match &block.layers[..] {
            [] => "image",
            [layer] if *layer == block.digest => "images with this layer",
            _ => "image and derived",
        };
        vec![
            Cell::from(&block.digest),
            Cell::or_dash(block.image.split('@').next().unwrap_or_default()),
            covers.into(),
            listing::time(block.created_at_ms).into(),
            author.into(),
            Cell::from(&block.reason),
        ]
    });
    table::render_or(
        "no image is blocked",
        &["DIGEST", "IMAGE", "COVERS", "SINCE (UTC)", "AUTHOR", "REASON"],
        rows,
        colour,
    )
}
