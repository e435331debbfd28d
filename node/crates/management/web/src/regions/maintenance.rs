//! The administration page for regions, and its actions: cordon and pause of a region or a member.

use api::resources::regions::{self, GetRegion, SetCordoned, SetMemberCordoned, SetMemberPaused, SetPaused};
use api::resources::status::{self, MemberSummary, Region};
use api::{Access, NoInput, Operation};
use health::cluster::{Member, Node};
use maud::{Html, html};

use super::{add, figures, labels, members};
use crate::{Form, Nav, Outcome, Page, PageRequest, Route, action, ui};

const PATH: &str = "/console/admin/regions";

pub(super) fn routes() -> Vec<Route> {
    let access = Access::Role(Operation::Cordon);
    vec![
        Route::page(PATH, Access::Role(Operation::ClusterStatus), page),
        action::route("/console/admin/regions/cordon", access, |it| form(it, "Cordon"), |it| cordon(it, true)),
        action::route("/console/admin/regions/uncordon", access, |it| form(it, "Uncordon"), |it| cordon(it, false)),
        action::route("/console/admin/regions/pause", access, |it| form(it, "Pause"), |it| pause(it, true)),
        action::route("/console/admin/regions/resume", access, |it| form(it, "Resume"), |it| pause(it, false)),
    ]
}

pub(super) fn member_buttons(request: &PageRequest, region: &Region, member: &MemberSummary) -> Html {
    // The status does not say whether a member without a node is cordoned or paused.
    html! { @if member.state.is_some() { (buttons(request, region, Some(member))) } }
}

pub(super) fn buttons(request: &PageRequest, region: &Region, member: Option<&MemberSummary>) -> Html {
    let (cordoned, paused) = member.map_or((region.cordoned, region.paused), |member| (member.cordoned, member.paused));
    let verbs = [if cordoned { "Uncordon" } else { "Cordon" }, if paused { "Resume" } else { "Pause" }];
    // A witness fetches no blobs, so there is nothing to pause.
    let verbs = verbs.into_iter().filter(|verb| !region.witness || *verb != "Pause");
    let mut params = vec![("name", region.name.as_str())];
    params.extend(member.map(|member| ("member", member.name.as_str())));
    html! {
        @for verb in verbs.filter(|_| request.can_operate()) {
            @let url = ui::url(&format!("{PATH}/{}", verb.to_lowercase()), &params);
            a.button href=(url) aria-label=(title(verb, region, member)) { (verb) }
        }
    }
}

fn title(verb: &str, region: &Region, member: Option<&MemberSummary>) -> String {
    match member {
        Some(member) => format!("{verb} member {}", member.name),
        None => format!("{verb} {}", region.name),
    }
}

fn node_cells(node: Option<&Node>) -> Html {
    html! {
        td { (node.map_or_else(ui::none, |node| ui::text(&node.version))) }
        td { (node.map_or_else(ui::none, |node| ui::duration(node.uptime_ms))) }
    }
}

fn rows(request: &PageRequest, region: &Region) -> Html {
    let backlog = region.figures.as_ref().map(|it| figures::backlog(it.backlog_blobs, it.backlog_bytes));
    let member_cells = |member: &MemberSummary, details: Option<&Member>| {
        html! {
            (node_cells(details.and_then(|details| details.status.as_ref())))
            td { (details.map_or_else(ui::none, |it| figures::backlog(it.backlog_blobs, it.backlog_bytes))) }
            td { (member_buttons(request, region, member)) }
        }
    };
    html! {
        tr id={ "region-" (region.name) } {
            (labels::name_and_state(region))
            (node_cells(region.node().filter(|_| !region.has_named_members())))
            td { (backlog.unwrap_or_else(ui::none)) }
            td { (buttons(request, region, None)) }
        }
        (members::rows(region, member_cells))
    }
}

async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let status = status::get(&request.api, NoInput {}).await?;
    let rows = html! { @for region in &status.regions { (rows(&request, region)) } };
    let guide = [
        ("Cordon", "Before a restart or an upgrade. New clients go elsewhere, and replication continues."),
        ("Pause", "To free a congested link. The region fetches only the blobs that a client is waiting for."),
        ("Remove", "To retire a region. An owner previews this with `cluster-cli leave REGION --dry-run`."),
    ];
    let body = html! {
        (ui::card("Regions", ui::table("Regions", &["Region", "State", "~Version", "~>Uptime", ">Backlog", ""], rows)))
        (members::fault_tolerance(&status))
        (ui::card("When to use each action", ui::facts(guide.map(|(name, text)| (name, ui::prose(text))))))
    };
    Ok(Page::new(Nav::RegionSettings, "Maintenance", body).subtitle(&status.summary).actions(add::button(&request)))
}

async fn form(request: PageRequest, verb: &'static str) -> Result<Form, api::Error> {
    let region = regions::get(&request.api, GetRegion { region: request.get("name").to_owned() }).await?;
    let find = |name: String| {
        let names = region.members.iter().map(|member| member.name.as_str());
        region.member(&name).ok_or_else(|| regions::unknown_member(&region.name, &name, names))
    };
    let member = request.optional("member").map(find).transpose()?;
    Ok(Form::new(Nav::RegionSettings, title(verb, &region, member), verb, PATH))
}

async fn cordon(request: PageRequest, cordoned: bool) -> Result<Outcome, api::Error> {
    let region = request.get("name").to_owned();
    Ok(outcome(match request.optional("member") {
        Some(member) => {
            regions::set_member_cordoned(&request.api, SetMemberCordoned { region, member, cordoned }).await?
        }
        None => regions::set_cordoned(&request.api, SetCordoned { region, cordoned }).await?,
    }))
}

async fn pause(request: PageRequest, paused: bool) -> Result<Outcome, api::Error> {
    let region = request.get("name").to_owned();
    Ok(outcome(match request.optional("member") {
        Some(member) => regions::set_member_paused(&request.api, SetMemberPaused { region, member, paused }).await?,
        None => regions::set_paused(&request.api, SetPaused { region, paused }).await?,
    }))
}

fn outcome(change: api::Change) -> Outcome {
    Outcome::new(change.sentence(), &change.command).details(html! {
        @if !change.details.is_empty() { ul { @for line in &change.details { li { (line) } } } }
        (ui::warnings(&change))
    })
}
