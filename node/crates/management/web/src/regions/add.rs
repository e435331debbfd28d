//! "Add a region": shows the commands, then follows the new region until it is ready.
//!
//! The page changes nothing. Only an owner can create a join token, on the peer port.

mod plan;

use api::resources::status::{self, Region, Status};
use api::{NoInput, Operation};
use health::cluster::{Node, RegionState};
use maud::{Html, html};

use self::plan::Plan;
use super::{figures, findings, labels, map};
use crate::{Field, Icon, Nav, Page, PageRequest, Tone, ui};

pub(super) const PATH: &str = "/console/admin/regions/add";

pub(super) fn button(request: &PageRequest) -> Html {
    html! { @if request.can_view() { (ui::primary_button(Icon::PLUS, "Add a region", PATH)) } }
}

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    request.api.authorize(Operation::ClusterStatus)?;
    let (status, name) = (status::get(&request.api, NoInput {}).await?, request.get("name"));
    if name.is_empty() || request.is_checked("edit") {
        return Ok(form(&request, &status, None));
    }
    let plan = match Plan::parse(name, request.get("node"), request.get("location"), request.is_checked("witness")) {
        Ok(plan) => plan,
        Err(error) => return Ok(form(&request, &status, Some(&error))),
    };
    let body = match status.region(name) {
        // The form lists the names that were taken when it was opened.
        Some(_) if request.get("taken").split(' ').any(|taken| taken == name) => {
            let error = format!("The region `{name}` already exists. Choose another name.");
            return Ok(form(&request, &status, Some(&error)));
        }
        Some(region) => follow(&status, region),
        None => html! {
            @if let Some(peer) = status.regions.iter().find_map(Region::node) { (commands(&request, &plan, peer)) }
            (ui::notice(Tone::BUSY, &format!("Waiting for {name} to join"), "Its progress will appear here.", ""))
        },
    };
    Ok(Page::new(Nav::RegionSettings, format!("Add {name}"), body))
}

fn form(request: &PageRequest, status: &Status, error: Option<&str>) -> Page {
    let text = |name: &str, label: &str| Field::text(name, label).value(request.get(name));
    let taken: Vec<&str> = status.regions.iter().map(|region| region.name.as_str()).collect();
    let fields = [
        text("name", "Name").required().half().placeholder("sydney").help("A region cannot be renamed later."),
        text("node", "Peer address")
            .required()
            .half()
            .placeholder("10.4.0.4:7000")
            .help("Where the other regions reach the new node."),
        text("location", "Location")
            .placeholder("-33.87,151.21")
            .help("Latitude and longitude. Not needed if the name is a well-known city or cloud region."),
        Field::checkbox("witness", "Join as a witness", request.is_checked("witness"))
            .help("A witness votes, and stores blobs only while a region is down. Use it beside two regions."),
        Field::hidden("taken", taken.join(" ")),
    ];
    let body = html! {
        @if let Some(error) = error { (ui::notice(Tone::BAD, error, "", "")) }
        form.card.action action=(PATH) {
            div.card-body { div.fields { @for field in &fields { (field) } } }
            div.card-foot { button.button.primary { "Show the commands" } (ui::button("Cancel", "/console")) }
        }
    };
    let subtitle = "A new region copies the existing images while the cluster keeps serving.";
    Page::new(Nav::RegionSettings, "Add a region", body).subtitle(subtitle).without_updates()
}

fn commands(request: &PageRequest, plan: &Plan, peer: &Node) -> Html {
    let steps = html! {
        ol.join-steps {
            @for step in plan.steps(peer) {
                li { h3 { (step.title) } p.muted { (ui::prose(&step.explanation)) } (ui::command(&step.command)) }
            }
        }
    };
    ui::card_with("Run these commands", "", ui::button("Change the details", &request.url_with("edit", "1")), steps)
}

fn follow(status: &Status, region: &Region) -> Html {
    let service = if region.witness {
        "It votes, and stores blobs only while a region is down."
    } else {
        "It serves pulls and pushes."
    };
    let progress = html! {
        @if let Some(bar) = figures::progress(region) {
            (bar)
            p.muted { "This continues if you close the page." }
        } @else if region.state == RegionState::Ready && region.reachable == Some(true) && !region.degraded {
            (ui::notice(Tone::GOOD, &format!("{} is ready", region.name), service,
                "If you use a load balancer or an external DNS service, add the region there."))
        } @else {
            (labels::badges(region))
        }
    };
    html! {
        (ui::card_with("Progress", "", ui::button("Open the region", &labels::url(region)), progress))
        (findings::problems(status, Some(&region.name)))
        (map::render(status, &region.name))
    }
}
