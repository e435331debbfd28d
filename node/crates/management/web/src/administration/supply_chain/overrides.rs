//! Lists, adds and revokes the overrides of gates.

use admin::types::GateOverride;
use api::resources::gates::overrides::{self, ImageDigest, PutOverride};
use api::{Access, Error, Operation};
use maud::{Html, html};

use super::frame::{self, OVERRIDES};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, action, ui};

const NEW: &str = "/console/admin/override/new";
const REVOKE: &str = "/console/admin/override/revoke";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(OVERRIDES, Access::Role(Operation::ListGates), page),
        action::route(NEW, Access::Role(Operation::SetGateOverride), form, add),
        action::route(REVOKE, Access::Role(Operation::SetGateOverride), form, revoke),
    ]
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let page = overrides::list(&request.api, input::listing(&request)).await?;
    let rows = html! { @for item in &page.items { (row(&request, item)) } };
    let table = ui::table("Overrides", &["Image", "Reason", ">Expires in", ""], rows);
    let explanation = "In an emergency, an override lets one image pass every gate for a limited time.";
    let list = parts::paged(&request, &page, table, ui::empty(Icon::CLOCK, "No overrides", explanation, html! {}));
    Ok(frame::page(&request, "Overrides", Some("Filter overrides"), ui::panel(list))
        .subtitle("The images that pass every gate, whatever their signatures and findings.")
        .actions(parts::create_button(&request, "New override", NEW)))
}

fn row(request: &PageRequest, item: &GateOverride) -> Html {
    let GateOverride { repository, digest, .. } = item;
    let revoke_url = ui::url(REVOKE, &[("repository", repository.as_str()), ("digest", digest.as_str())]);
    let subject = format!("{repository} {}", ui::short_digest(digest));
    html! {
        tr {
            td { a.strong href=(ui::image_url(repository, digest)) { (ui::text(repository)) " " (ui::digest(digest)) } }
            td { (ui::text(&item.reason)) span.sub { "by " (ui::text(&item.author)) } }
            td { (ui::duration(item.expires_in_ms)) }
            td { @if request.can_operate() { (parts::row_button("Revoke", &subject, &revoke_url)) } }
        }
    }
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    if request.path == REVOKE {
        let form = Form::new(Nav::SupplyChain, "Revoke an override", "Revoke override", OVERRIDES);
        return Ok(form.intro("Tags that have moved to the image stay there."));
    }
    Ok(Form::new(Nav::SupplyChain, "New override", "Add override", OVERRIDES).fields([
        Field::text("repository", "Repository").value(request.get("repository")).required(),
        Field::text("digest", "Digest").value(request.get("digest")).placeholder("sha256:…"),
        Field::text("reason", "Reason").required().help("Everyone who may see the image can read it."),
        Field::text("ttl", "Expires after").value("4h").required().help("At most 90 days.").half(),
    ]))
}

async fn add(request: PageRequest) -> Result<Outcome, Error> {
    let (repository, _, digest) = domain::image_name::split(request.local_name("repository")?);
    let repository = repository.to_owned();
    let digest = digest.unwrap_or(request.get("digest")).to_owned();
    let reason = request.get("reason").to_owned();
    let ttl_ms = input::duration_ms(&request, "ttl", "Expires after")?.unwrap_or(0);
    Ok(parts::outcome(&overrides::put(&request.api, PutOverride { repository, digest, reason, ttl_ms }).await?))
}

async fn revoke(request: PageRequest) -> Result<Outcome, Error> {
    let [repository, digest] = ["repository", "digest"].map(|name| request.get(name).to_owned());
    Ok(parts::outcome(&overrides::delete(&request.api, ImageDigest { repository, digest }).await?))
}
