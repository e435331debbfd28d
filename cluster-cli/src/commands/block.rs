//! `block`: stops a manifest from being pulled or pushed anywhere.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use health::images::describe_deployments;
use proto::admin::{FoundImage, ListBlocksRequest, ListBlocksResponse, SetBlockRequest, SetBlockResponse};

use crate::commands::listing::{self, ListOptions};
use crate::commands::scan::find::last_uses;
use crate::output::units;
use crate::output::{Cell, table, warn};
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum BlockCommand {
    /// Refuse every pull and push of an image, and show where it is stored and deployed
    #[command(after_help = "\
Examples:
  cluster-cli block create sha256:… --reason 'poisoned upstream, incident 42'
  cluster-cli block create team/api:v7 --reason 'leaks a token' --dry-run

A tag stands for its digest. The block applies in every repository and cache, and to the platform images of an index.
Nothing is deleted.")]
    Create {
        /// Why the image is blocked. Every client that is refused sees it
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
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
    /// A digest, REPOSITORY:TAG or REPOSITORY@DIGEST
    image: String,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: BlockCommand) -> Result<(), Failure> {
    let (Target { image, dry_run, common }, reason) = match command {
        BlockCommand::Create { reason, target } => (target, Some(reason)),
        BlockCommand::Remove(target) => (target, None),
        BlockCommand::List(list) => {
            let request = |after, limit| ListBlocksRequest { after, limit };
            return list.print(request, Client::list_blocks, render_list).await;
        }
    };
    let request = SetBlockRequest { image, remove: reason.is_none(), reason: reason.unwrap_or_default(), dry_run };
    let response = common.endpoints.call(WRITE, &request, Client::set_block).await?;
    warn(&response.warnings);
    common.output.print(&response, |colour| render(&request, &response, colour))
}

fn render(request: &SetBlockRequest, response: &SetBlockResponse, colour: bool) -> String {
    let action = match (request.dry_run, request.remove) {
        (false, false) => "Blocked",
        (false, true) => "Unblocked",
        (true, false) => "Would block",
        (true, true) => "Would unblock",
    };
    let mut text = format!("{action} {}", response.digest);
    if !response.parts.is_empty() {
        text += &format!(" and {} in it", units::count(response.parts.len() as u64, "manifest"));
    }
    let heading = ["STORED AS", "TAGS", "LAST USED (UTC)", "DEPLOYED AT"];
    let places = table::render_or("No repository has it.", &heading, response.stored.iter().map(place_row), colour);
    text += &format!(".\n\n{places}\n");
    if let more @ 1.. = response.stored_count - response.stored.len() as u64 {
        text += &format!("It is stored in {} more places.\n", units::thousands(more));
    }
    let pending = [("Regions", response.pending_members.join(", ")), ("Edge sites", response.pending_sites.join(", "))];
    let is_complete = pending.iter().all(|(_, names)| names.is_empty());
    text + match (is_complete, request.dry_run) {
        (true, false) => "Every region and edge site has confirmed it.\n",
        (true, true) => "Every region and edge site is in contact.\n",
        (false, false) => "These have not heard yet, and follow when they are in contact again:\n",
        (false, true) => "These would not hear until they are in contact again:\n",
    } + &listing::facts(&pending)
}

fn place_row(image: &FoundImage) -> Vec<Cell> {
    vec![
        format!("{}@{}", image.repository, image.digest).into(),
        listing::names(&image.tags, image.has_more_tags).into(),
        Cell::or_dash(&last_uses(image)),
        Cell::or_dash(&describe_deployments(&image.deployed)),
    ]
}

fn render_list(response: &ListBlocksResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|block| {
        let author = if block.import.is_empty() { block.author.clone() } else { format!("import {}", block.import) };
        vec![
            Cell::from(&block.digest),
            listing::time(block.created_at_ms).into(),
            author.into(),
            Cell::from(&block.reason),
        ]
    });
    table::render_or("no image is blocked", &["DIGEST", "SINCE (UTC)", "AUTHOR", "REASON"], rows, colour)
}
