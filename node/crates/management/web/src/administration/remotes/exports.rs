//! Shows running and recent exports, and downloads a new one.

use api::resources::remotes::exports::{self, Export};
use api::{Access, Error, NoInput, Operation};
use maud::{Html, html};

use super::common::{self, EXPORTS};
use crate::administration::parts;
use crate::{Field, Icon, Nav, Page, PageRequest, Route, Tone, ui};

const NEW: &str = "/console/admin/export/new";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(EXPORTS, Access::Role(Operation::ClusterStatus), list),
        Route::page(NEW, Access::Role(Operation::Export), download_form),
    ]
}

fn row(Export { region, member, run }: &Export) -> Html {
    html! {
        tr id={ "export-" (member) "-" (run.id) } {
            td { (parts::namespace(&run.prefix)) span.sub { @if run.incremental { "incremental" } @else { "full" } } }
            td { (common::state(&run.state)) @if !run.error.is_empty() { span.sub { (ui::text(&run.error)) } } }
            td {
                @let tone = if run.state == "completed" { Tone::GOOD } else { Tone::BUSY };
                (ui::meter(tone, "Bytes sent", run.done_bytes, run.total_bytes))
                span.sub { (ui::size(run.done_bytes)) " of " (ui::size(run.total_bytes)) }
            }
            td { (health::cluster::describe_member(region, member)) }
            td { (ui::ago(run.started_at_ms)) span.sub { "by " (parts::actor(&run.actor)) } }
        }
    }
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = exports::list(&request.api, NoInput {}).await?;
    let rows = html! { @for export in &page.items { (row(export)) } };
    let table = ui::table("Exports", &["Namespace", "State", "Progress", "~Region", "Started"], rows);
    let empty = ui::empty(Icon::FILE, "No recent exports", "A node lists its exports until it restarts.", html! {});
    Ok(common::list_page(&request, "Exports", ui::panel(parts::paged(&request, &page, table, empty)))
        .subtitle("OCI layouts for air-gapped sites, and backups that include blobs.")
        .actions(parts::create_button(&request, "New export", NEW)))
}

/// An export changes nothing, so the form leads straight to the download.
async fn download_form(_: PageRequest) -> Result<Page, Error> {
    let choices = [("false", "Refuse to export"), ("true", "Export what exists")];
    let body = html! {
        form.action.card action="/api/v1/export" {
            div.card-body { div.fields {
                (Field::text("prefix", "Namespace").placeholder("All repositories").help("You need `pull` on it."))
                (Field::radios("allow_incomplete", "If an image is incomplete", choices).value("false"))
                div.field {
                    p.help { "The CLI can also resume an export, or leave out what the other site has." }
                    (ui::command("cluster-cli export NAMESPACE --output DIRECTORY"))
                }
            } }
            div.card-foot { button.button.primary { "Download" } (ui::button("Show progress", EXPORTS)) }
        }
    };
    Ok(Page::new(Nav::Registries, "New export", body)
        .subtitle("Downloads an OCI layout as a tar file.")
        .without_updates())
}
