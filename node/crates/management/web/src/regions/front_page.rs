//! The console's front page: whether all is well, the map, and how far each region is behind.

use api::NoInput;
use api::resources::regions::{self, AtRisk, GetRegion};
use api::resources::status::{self, Region, Status};
use health::cluster::Member;
use health::verdict::{Verdict, is_join_progress};
use maud::{Html, html};

use super::{add, figures, findings, labels, leases, map, members, name};
use crate::{Nav, Page, PageRequest, Tone, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let status = status::get(&request.api, NoInput {}).await?;
    let mut risks = Vec::new();
    for region in status.regions.iter().filter(|region| region.figures.is_some()) {
        risks.push(regions::at_risk(&request.api, GetRegion { region: region.name.clone() }).await?);
    }
    let local = request.api.as_of().region;
    let progress: Vec<Html> = status.regions.iter().filter_map(figures::progress).collect();
    let body = html! {
        (findings::problems(&status, None))
        (map::render(&status, &local))
        @if !progress.is_empty() { (ui::panel(html! { @for bar in progress { (bar) } })) }
        (table(&status, &risks, &local))
        (members::fault_tolerance(&status))
        (backups(&status))
        (leases::card(&status))
        (findings::warnings(&status, None))
    };
    let tone = tone(&status);
    let verdict = match status.verdict {
        Verdict::Unknown => status.summary.clone(),
        Verdict::ReadOnly if status.is_cut_off => {
            format!("{} {} The rest of the cluster has a quorum.", status.pulls, status.summary)
        }
        Verdict::ReadOnly => format!("{} {}", status.pulls, status.summary),
        Verdict::Ok | Verdict::Degraded => format!("{} {}", status.service, status.summary),
    };
    let heading = html! { span.verdict.(tone.class) { (tone.icon()) span { (verdict) } } };
    let page = Page::new(Nav::Regions, "Regions", body).heading(heading).subtitle(subtitle(&status));
    Ok(Page { has_outage_notice: false, ..page.actions(html! { (name::button(&status)) (add::button(&request)) }) })
}

/// Only the role `view` sees the nodes.
fn backups(status: &Status) -> Html {
    let members = status.regions.iter().flat_map(|region| region.nodes.iter().flatten());
    let nodes = Vec::from_iter(members.filter_map(|member| member.status.as_ref()));
    let schedules = Vec::from_iter(nodes.iter().filter_map(|node| Some((&node.member, node.backups.as_ref()?))));
    if schedules.is_empty() {
        return html! {};
    }
    let newest = health::backups::describe_newest(nodes.iter().copied());
    let newest = newest.unwrap_or_else(|| "no backup is complete yet".to_owned());
    let rows = html! {
        @for (member, schedule) in schedules { tr { td { (member) } td { (health::backups::describe(schedule)) } } }
    };
    ui::card_with("Backups", &ui::sentence(&newest), html! {}, ui::table("Backups", &["Member", "Schedule"], rows))
}

fn tone(status: &Status) -> Tone {
    let is_join = !status.problems.is_empty() && status.problems.iter().all(|problem| is_join_progress(&problem.code));
    match status.verdict {
        Verdict::Ok => Tone::GOOD,
        Verdict::Degraded if status.pushes.is_total => Tone::BAD,
        Verdict::Degraded if is_join => Tone::BUSY,
        Verdict::Degraded => Tone::WARNING,
        Verdict::ReadOnly => Tone::BAD,
        Verdict::Unknown => Tone::NEUTRAL,
    }
}

fn subtitle(status: &Status) -> Html {
    let all = || status.regions.iter().filter_map(|region| region.figures.as_ref());
    html! {
        @if status.problems.iter().any(|problem| problem.code == "no_quorum" && problem.region.is_none()) {
            "This region has only the data that it received before it lost quorum. "
        } @else if status.figures.is_none() {
            @if status.verdict == Verdict::Ok { "You can push and pull in any region." }
            @else { "Use a region that is ready. An operator can see the details." }
        } @else if all().any(|figures| figures.backlog_blobs > 0) {
            (ui::size(all().map(|figures| figures.backlog_bytes).sum())) " left to replicate. "
        } @else if status.regions.len() == 1 {
            "Add two more regions to survive the loss of one. "
        } @else {
            "Nothing is waiting to be replicated. "
        }
        @if !status.warnings.is_empty() { (ui::plural(status.warnings.len() as u64, "warning", "warnings")) " below." }
    }
}

/// `risks` has an entry for each region, or none if the viewer may not see figures.
fn table(status: &Status, risks: &[AtRisk], local: &str) -> Html {
    let checked = status.regions.iter().filter_map(|region| region.checked_ago_ms).max().unwrap_or(0);
    let mut ages = format!("Checked from {local} {}.", labels::age(checked));
    if let Some(scan) = risks.iter().find_map(|risk| risk.scan.as_ref()) {
        ages += &format!(" Replicas counted {}.", labels::age(scan.age_ms));
    }
    let rows = html! {
        @for (index, region) in status.regions.iter().enumerate() {
            tr id={ "region-" (region.name) } {
                (labels::name_and_state(region))
                @if let Some((figures, risk)) = region.figures.as_ref().zip(risks.get(index)) {
                    td { (figures::backlog(figures.backlog_blobs, figures.backlog_bytes)) }
                    td { (figures::lag(figures.lag_ms)) }
                    td { (figures::rate(figures.fetch_bytes_per_second)) }
                    td { (figures::eta(figures.eta_ms)) }
                    td { (loss(status, region, risk)) }
                }
            }
            (members::rows(region, |_, details| html! { @if !risks.is_empty() { (member_cells(details)) } }))
        }
    };
    let headings = ["Region", "State", ">Backlog", ">Lag", ">Rate", ">ETA", ">Lost if destroyed"];
    let (title, headings) = if risks.is_empty() { ("Regions", &headings[..2]) } else { ("Replication", &headings[..]) };
    ui::card_with(title, &ages, html! {}, ui::table("Regions", headings, rows))
}

/// The last column stays empty, because losses are counted per region.
fn member_cells(details: Option<&Member>) -> Html {
    html! {
        @if let Some(member) = details {
            td { (figures::backlog(member.backlog_blobs, member.backlog_bytes)) }
            td { (figures::lag(member.lag_ms)) }
            td { (figures::rate(figures::member_rate(member))) }
            td { (figures::eta(member.eta_ms())) }
        } @else {
            @for _ in 0..4 { td { (ui::none()) } }
        }
        td {}
    }
}

fn loss(status: &Status, region: &Region, risk: &AtRisk) -> Html {
    let url = labels::url(region);
    html! {
        @match risk.scan.as_ref().map(|scan| &scan.loss) {
            None => span.muted { "Counting…" },
            Some(loss) if loss.blobs > 0 => {
                a href=(url) { (ui::size(loss.bytes)) }
                span.sub {
                    @if loss.images_truncated { "at least " }
                    (ui::plural(loss.images.len() as u64, "image", "images"))
                    @if loss.unconfirmed_blobs > 0 { ", and " (ui::size(loss.unconfirmed_bytes)) " unconfirmed" }
                }
            },
            Some(loss) if loss.unconfirmed_blobs > 0 => {
                a href=(url) { "Up to " (ui::size(loss.unconfirmed_bytes)) }
                span.sub { "other replicas unreachable" }
            },
            Some(_) if !status.writes_ok && region.reachable != Some(true) => span.muted { "Nothing known" },
            Some(_) => span.muted { "Nothing" },
        }
    }
}
