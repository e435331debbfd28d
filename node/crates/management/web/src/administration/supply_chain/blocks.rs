//! Lists blocks with what they cover, and blocks and unblocks images.

use admin::types::{Block, FoundImage, ListBlocksRequest, SetBlockResponse};
use api::resources::blocks::{self, BlockCoverage, BlockName, CreateBlock};
use api::resources::inventory::{self, TagInput};
use api::{Access, Change, Error, Operation};
use maud::{Html, html};

use super::frame::{self, BLOCKS};
use crate::administration::{input, parts};
use crate::repositories::found;
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const BLOCK: &str = "/console/admin/block";
const NEW: &str = "/console/admin/block/new";
const REMOVE: &str = "/console/admin/block/remove";
const IMAGES_MAX: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(BLOCKS, Access::Role(Operation::ListBlocks), list),
        Route::page(BLOCK, Access::Role(Operation::ListBlocks), show),
        action::route(NEW, Access::Role(Operation::SetBlock), create_form, create),
        action::route(REMOVE, Access::Role(Operation::SetBlock), remove_form, remove),
    ]
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let query = ListBlocksRequest { after: request.get("after").to_owned(), limit: input::ROWS_PER_PAGE };
    let page = blocks::list(&request.api, query).await?;
    let rows = html! { @for block in &page.items { (row(&request, block)) } };
    let explanation = "A block stops every pull and push of an image or a layer, in all regions and at all edge sites.";
    let empty = ui::empty(Icon::SHIELD, "No image is blocked", explanation, html! {});
    let body = ui::panel(html! {
        (ui::table_or(empty, "Blocks", &["Image", "Covers", "Reason", ">Since", ""], rows))
        (ui::pager(&request, "after", page.next.as_deref()))
    });
    Ok(frame::page(&request, "Blocks", None, body)
        .subtitle("The images that no client can pull or push.")
        .actions(parts::create_button(&request, "Block an image", NEW)))
}

fn row(request: &PageRequest, block: &Block) -> Html {
    let buttons = [("Unblock", ui::url(REMOVE, &[("digest", &block.digest)]))];
    html! {
        tr {
            td {
                a.strong href=(ui::block_url(&block.digest)) { (ui::text(&label(block))) }
                span.sub { (ui::digest(&block.digest)) }
            }
            td { (scope(block)) }
            td { (ui::text(&block.reason)) span.sub { (author(block)) } }
            td { (ui::ago(block.created_at_ms)) }
            td { (parts::row_buttons(request.can_operate(), ui::short_digest(&block.digest), &buttons)) }
        }
    }
}

fn is_of_layer(block: &Block) -> bool {
    block.layers.contains(&block.digest)
}

fn label(block: &Block) -> String {
    match block.image.split('@').next().unwrap_or_default() {
        "" => format!("{:.19}", block.digest),
        name if is_of_layer(block) => format!("A layer of {name}"),
        name => name.to_owned(),
    }
}

fn scope(block: &Block) -> &'static str {
    if is_of_layer(block) {
        "Every image with this layer"
    } else if block.layers.is_empty() {
        "This image"
    } else {
        "This image, and those built on it"
    }
}

fn author(block: &Block) -> Html {
    html! {
        @if block.import.is_empty() { "by " (ui::text(&block.author)) }
        @else { "from the import " (ui::text(&block.import)) }
    }
}

async fn show(request: PageRequest) -> Result<Page, Error> {
    let name = BlockName { digest: request.get("digest").to_owned() };
    let BlockCoverage { block, stored, stored_count, deployed_count } = blocks::get(&request.api, name).await?;
    let mut facts = vec![
        ("Reason", ui::text(&block.reason)),
        ("Since", html! { (ui::timestamp(block.created_at_ms)) " " span.muted { (author(&block)) } }),
        ("Covers", html! { (scope(&block)) }),
        ("Digest", ui::copyable("digest", &block.digest)),
    ];
    if !block.layers.is_empty() && !is_of_layer(&block) {
        let layers = html! { div.row { @for layer in block.layers.iter().take(IMAGES_MAX) { (ui::digest(layer)) } } };
        facts.push(("Layers", layers));
    }
    let summary = describe_coverage(stored_count, deployed_count);
    let body = html! {
        (ui::card("Block", ui::facts(facts)))
        (ui::card_with("Blocked images", &summary, html! {}, images(&stored, stored_count)))
    };
    let actions = html! {
        @if !is_of_layer(&block) { (ui::button("Who pulled it", &ui::pulls_url(&block.digest))) }
        @if request.can_operate() { (ui::danger_button("Unblock", &ui::url(REMOVE, &[("digest", &block.digest)]))) }
    };
    // An update would search all repositories again.
    Ok(Page::new(Nav::SupplyChain, label(&block), body).crumb("Blocks", BLOCKS).actions(actions).without_updates())
}

fn describe_coverage(stored: u64, deployed: u64) -> String {
    let stored = ui::plural(stored, "stored image", "stored images");
    match deployed {
        0 => format!("It covers {stored}."),
        _ => format!("It covers {stored}, of which {} deployed.", ui::plural(deployed, "is", "are")),
    }
}

fn images(stored: &[FoundImage], total: u64) -> Html {
    let shown = &stored[..stored.len().min(IMAGES_MAX)];
    html! {
        (found::table("Blocked images", shown, "No repository has it."))
        @if total > shown.len() as u64 { p.sub { "The first " (shown.len()) " are shown, the deployed ones first." } }
    }
}

async fn create_form(request: PageRequest) -> Result<Form, Error> {
    let help = "`REPOSITORY:TAG`, `REPOSITORY@DIGEST`, or the digest of a manifest or a layer.";
    let form = Form::new(Nav::SupplyChain, "Block an image", "Block", BLOCKS).fields([
        Field::text("image", "Image").value(request.get("image")).required().help(help),
        Field::text("reason", "Reason").required().help("Every client that is refused sees it."),
        Field::checkbox("derived", "Also block the images that were built on it", request.is_checked("derived")),
    ]);
    let form = form.intro("Stops every pull and push of it, in all repositories. Nothing is deleted.");
    // The fix may be pushed to the tag between the preview and the confirmation.
    let (repository, tag) = request.image("image", "tag").unwrap_or_default();
    let target = inventory::tag(&request.api, TagInput { repository, tag }).await;
    Ok(form.depends_on(&target.map(|target| target.digest).unwrap_or_default()))
}

async fn create(request: PageRequest) -> Result<Outcome, Error> {
    let input = CreateBlock {
        image: request.local_name("image")?.to_owned(),
        reason: request.get("reason").to_owned(),
        derived: request.is_checked("derived"),
    };
    let change = blocks::create(&request.api, input).await?;
    let limits = "A block stops no running container. A client that uses this registry as a mirror still gets the \
                  image from the original registry, unless its settings have no fallback.";
    let outcome = outcome(&request, change.clone(), html! { p.muted { (limits) } });
    Ok(outcome.next("Show the block", ui::block_url(&change.result.digest)))
}

async fn remove_form(request: PageRequest) -> Result<Form, Error> {
    let title = format!("Unblock {}", ui::short_digest(request.get("digest")));
    Ok(Form::new(Nav::SupplyChain, title, "Unblock", BLOCKS).intro("Clients can pull and push these images again."))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    let name = BlockName { digest: request.get("digest").to_owned() };
    Ok(outcome(&request, blocks::delete(&request.api, name).await?, html! {}))
}

fn outcome(request: &PageRequest, mut change: Change<SetBlockResponse>, note: Html) -> Outcome {
    // They repeat the table.
    change.details.clear();
    // The marks are from before the change.
    change.result.stored.iter_mut().for_each(|image| image.blocked.clear());
    let result = &change.result;
    let title = request.tense("These would not hear of it yet", "These have not heard of it yet");
    let pending = [("Regions", &result.pending_members), ("Edge sites", &result.pending_sites)];
    let pending = pending.iter().filter(|(_, names)| !names.is_empty());
    let pending = Vec::from_iter(pending.map(|(kind, names)| format!("{kind}: {}.", names.join(", ")))).join(" ");
    let extra = html! {
        @if !pending.is_empty() {
            (ui::notice(Tone::WARNING, title, &pending, "They follow when they are in contact again."))
        }
        p { (describe_coverage(result.stored_count, result.deployed_count)) }
        @if result.stored_count > 0 { div { (images(&result.stored, result.stored_count)) } }
        (note)
    };
    parts::outcome_with(&change, extra)
}
