//! The administration page for regions, and its actions: cordon and pause.

use admin::operation::Operation;
use api::NoInput;
use api::resources::regions::{self, GetRegion, SetCordoned, SetPaused};
use api::resources::status::{self, Region};
use maud::{Markup, html};

use super::{add, figures, labels};
use crate::action::{self, Form, Outcome};
use crate::page::{Nav, Page};
use crate::request::PageRequest;
use crate::route::Route;
use crate::ui;

const PATH: &str = "/console/admin/regions";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, page),
        action::route("/console/admin/regions/cordon", |it| form(it, "Cordon"), |it| cordon(it, true)),
        action::route("/console/admin/regions/uncordon", |it| form(it, "Uncordon"), |it| cordon(it, false)),
        action::route("/console/admin/regions/pause", |it| form(it, "Pause"), |it| pause(it, true)),
        action::route("/console/admin/regions/resume", |it| form(it, "Resume"), |it| pause(it, false)),
    ]
}

pub(super) fn buttons(request: &PageRequest, region: &Region) -> Markup {
    let verbs = [if region.cordoned { "Uncordon" } else { "Cordon" }, if region.paused { "Resume" } else { "Pause" }];
    // A witness fetches no blobs, so there is nothing to pause.
    let verbs = verbs.into_iter().filter(|verb| !region.witness || *verb != "Pause");
    html! {
        @for verb in verbs.filter(|_| request.can_operate()) {
            @let url = ui::url(&format!("{PATH}/{}", verb.to_lowercase()), &[("name", &region.name)]);
            a.button href=(url) aria-label={ (verb) " " (region.name) } { (verb) }
        }
    }
}

async fn page(request: PageRequest) -> Result<Page, api::Error> {
    request.api.authorize(Operation::ClusterStatus)?;
    let status = status::get(&request.api, NoInput {}).await?;
    let rows = html! {
        @for region in &status.regions {
            tr id={ "region-" (region.name) } {
                (labels::name_and_state(region))
                td { (region.node().map_or_else(ui::none, |node| ui::text(&node.version))) }
                td { (region.node().map_or_else(ui::none, |node| ui::duration(node.uptime_ms))) }
                td { (region.figures.as_ref().map_or_else(ui::none, figures::backlog)) }
                td { (buttons(&request, region)) }
            }
        }
    };
    let guide = [
        ("Cordon", "Before a restart or an upgrade. New clients go to other regions, and replication continues."),
        ("Pause", "To free a congested link. The region fetches only the blobs that a client is waiting for."),
        ("Remove", "To retire a region. An owner previews this with `cluster-cli leave REGION --dry-run`."),
    ];
    let body = html! {
        (ui::card("Regions", ui::table("Regions", &["Region", "State", "~Version", "~>Uptime", ">Backlog", ""], rows)))
        (ui::card("When to use each action", ui::facts(guide.map(|(name, text)| (name, ui::prose(text))))))
    };
    Ok(Page::new(Nav::RegionSettings, "Maintenance", body).subtitle(&status.summary).actions(add::button(&request)))
}

async fn form(request: PageRequest, verb: &'static str) -> Result<Form, api::Error> {
    request.api.authorize(Operation::Cordon)?;
    let region = regions::get(&request.api, GetRegion { region: request.get("name").to_owned() }).await?;
    Ok(Form::new(Nav::RegionSettings, format!("{verb} {}", region.name), verb, PATH))
}

async fn cordon(request: PageRequest, cordoned: bool) -> Result<Outcome, api::Error> {
    let input = SetCordoned { region: request.get("name").to_owned(), cordoned };
    Ok(outcome(regions::set_cordoned(&request.api, input).await?))
}

async fn pause(request: PageRequest, paused: bool) -> Result<Outcome, api::Error> {
    let input = SetPaused { region: request.get("name").to_owned(), paused };
    Ok(outcome(regions::set_paused(&request.api, input).await?))
}

fn outcome(change: api::Change) -> Outcome {
    Outcome::new(change.summary, change.command).details(html! {
        @if !change.details.is_empty() { ul { @for line in &change.details { li { (line) } } } }
        @for warning in &change.warnings { (ui::notice(ui::Tone::Warning, warning, "", "")) }
    })
}
