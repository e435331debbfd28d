//! The page of one region: its replication, what its loss would cost, its members and its links.

use admin::monitor::at_risk::Loss;
use api::NoInput;
use api::resources::regions::{self, AtRisk, GetRegion};
use api::resources::status::{self, MemberSummary, Region, RegionFigures, Status};
use health::cluster::{Member, Node};
use health::verdict::enumerate;
use maud::{Html, html};

use super::{figures, findings, labels, leases, maintenance, map};
use crate::{Nav, Page, PageRequest, Tone, ui};

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let (status, name) = (status::get(&request.api, NoInput {}).await?, request.get("name"));
    let region = status.region(name).ok_or_else(|| regions::unknown_region(name))?;
    let content = match &region.figures {
        Some(figures) => {
            let risk = regions::at_risk(&request.api, GetRegion { region: name.to_owned() }).await?;
            html! {
                (replication(region, figures))
                @if let Some(bar) = figures::progress(region) { (ui::panel(bar)) }
                (risk_card(&status, region, figures, &risk))
                div.columns { (details(region)) (links(&status, region, figures)) }
            }
        }
        None => details(region),
    };
    let body = html! {
        (findings::problems(&status, Some(name)))
        (findings::warnings(&status, Some(name)))
        (content)
        @if region.has_named_members() {
            div.columns { @for member in &region.members { (member_card(&request, region, member)) } }
        }
        (map::render(&status, name))
    };
    let page = Page::new(Nav::Regions, name, body).subtitle(labels::badges(region));
    Ok(page.actions(maintenance::buttons(&request, region, None)))
}

fn replication(region: &Region, figures: &RegionFigures) -> Html {
    let source = if region.has_named_members() { "Of the fastest member" } else { "From all other regions" };
    ui::stats([
        ui::stat("Backlog", ui::size(figures.backlog_bytes), figures::blobs(figures.backlog_blobs) + " to fetch"),
        ui::stat("Lag", figures::lag(figures.lag_ms), "Age of the oldest blob"),
        ui::stat("Rate", figures::rate(figures.fetch_bytes_per_second), source),
        ui::stat("ETA", figures::eta(figures.eta_ms), "At the current rate"),
    ])
}

fn risk_card(status: &Status, region: &Region, figures: &RegionFigures, risk: &AtRisk) -> Html {
    let mut description = risk.scan.as_ref().map_or("Counting its replicas…".to_owned(), |scan| {
        format!("Counted {}, at revision {}.", labels::age(scan.age_ms), ui::format_count(scan.revision))
    });
    if !figures.beside.is_empty() {
        description += &format!(" This includes the bucket that it shares with {}.", enumerate(&figures.beside));
    }
    if region.reachable == Some(false) && !status.writes_ok {
        description += " The region may have received pushes since then.";
    }
    let loss = risk.scan.as_ref().map(|scan| &scan.loss);
    let body = html! {
        div.findings {
            @if let Some(loss) = loss { (blob_outcome(loss)) }
            @if status.regions.len() == 1 {
                (ui::notice(Tone::WARNING, "Tags and settings would be lost", "This is the only region.",
                    "Add regions, and keep backups on another machine."))
            } @else if risk.writes_would_continue {
                (ui::notice(Tone::GOOD, "The cluster would keep its quorum", "The other regions are a majority.", ""))
            } @else {
                (ui::notice(Tone::WARNING, "Pushes would be unavailable",
                    "The other reachable regions are not a majority.", "Start any stopped region, or add one."))
            }
        }
        @if let Some(loss) = loss.filter(|loss| !loss.images.is_empty()) { (images(loss)) }
    };
    ui::card_with(&format!("If {} were destroyed now", region.name), &description, html! {}, body)
}

fn blob_outcome(loss: &Loss) -> Html {
    html! {
        @if loss.blobs > 0 {
            (ui::notice(Tone::WARNING, &format!("{} would be lost", ui::format_size(loss.bytes)),
                &format!("There is no other replica of {}.", figures::blobs(loss.blobs)),
                "Let other regions catch up, or add a region to the placement of these repositories."))
        }
        @if loss.unconfirmed_blobs > 0 {
            (ui::notice(Tone::WARNING, &format!("{} could be lost", ui::format_size(loss.unconfirmed_bytes)),
                &format!("All other replicas of {} are unreachable.", figures::blobs(loss.unconfirmed_blobs)),
                "Restore the unreachable regions."))
        } @else if loss.blobs == 0 {
            (ui::notice(Tone::GOOD, "No image would be lost", "No blob is stored only here.", ""))
        }
    }
}

fn images(loss: &Loss) -> Html {
    let rows = html! {
        @for image in &loss.images {
            tr {
                td { a.strong href=(ui::image_url(&image.repository, &image.digest)) { (ui::text(&image.repository)) } }
                td {
                    @for tag in &image.tags { (ui::chip(tag)) }
                    @if image.tags.is_empty() { span.muted { "untagged" } }
                }
                td { (ui::digest(&image.digest)) }
            }
        }
    };
    html! {
        (ui::table("Images that would be lost", &["Image that would be lost", "Tags", "Digest"], rows))
        @if loss.images_truncated { p.muted { "More images may be affected. The size above includes them." } }
    }
}

fn details(region: &Region) -> Html {
    let location = html! {
        @if let Some(location) = region.location {
            (format!("{:.2}, {:.2}", location.latitude, location.longitude))
            @if location.guessed { span.muted { " (guessed from the name)" } }
        } @else { span.muted { "Not set" } }
    };
    let mut facts = vec![("Registry", ui::code(&region.registry_url)), ("Location", location)];
    facts.extend(region.figures.as_ref().map(|figures| ("Read lease", leases::state(&figures.read_lease))));
    if !region.has_named_members() {
        facts.extend(region.nodes.iter().flatten().flat_map(member_facts));
    }
    let age = region.checked_ago_ms.map(|ms| format!("Checked {}.", labels::age(ms))).unwrap_or_default();
    ui::card_with("Details", &age, html! {}, ui::facts(facts))
}

fn member_card(request: &PageRequest, region: &Region, member: &MemberSummary) -> Html {
    let state = html! {
        (labels::member_badges(member))
        @if let Some(since) = labels::member_since(member) { span.sub { (since) } }
    };
    let mut facts = vec![("State", state)];
    if let Some(details) = region.details_of(member) {
        facts.extend(details.zone.as_ref().map(|zone| ("Zone", ui::text(zone))));
        facts.push(("Registry", ui::code(&details.registry_url)));
        facts.push(("Backlog", figures::backlog(details.backlog_blobs, details.backlog_bytes)));
        facts.push(("Read lease", leases::state(&details.read_lease)));
        facts.extend(member_facts(details));
    }
    let buttons = maintenance::member_buttons(request, region, member);
    html! { div id={ "member-" (member.name) } { (ui::card_with(&member.name, "", buttons, ui::facts(facts))) } }
}

fn member_facts(member: &Member) -> Vec<(&'static str, Html)> {
    let role = if member.votes { "voter" } else { "learner" };
    let mut facts = vec![("Node", html! { (member.node) ", " (role) ", at " (ui::code(&member.peer_address)) })];
    facts.extend(member.status.iter().flat_map(node_facts));
    facts
}

fn node_facts(node: &Node) -> Vec<(&'static str, Html)> {
    let scrub = match (node.scrub.permille, node.scrub.finished_ago_ms) {
        (Some(permille), _) => format!("{} % done", permille / 10),
        (None, Some(ago_ms)) => format!("Finished {}", labels::age(ago_ms)),
        (None, None) => "Not run yet".to_owned(),
    };
    let mut facts = vec![
        ("Version", html! { (ui::text(&node.version)) ", format level " (node.format_level) }),
        ("Uptime", ui::duration(node.uptime_ms)),
        ("Revision", ui::count(node.applied)),
        ("Scrub", ui::text(&scrub)),
    ];
    if let Some(timeouts) = node.timeouts {
        let [election, lease] = [timeouts.election_timeout_ms, timeouts.read_lease_ms].map(health::units::milliseconds);
        facts.push(("Timeouts", ui::text(&format!("Election {election}, read lease {lease} ({})", node.profile))));
    }
    let (free, total) = (node.disk_free_bytes, node.disk_total_bytes);
    let tone = if free <= node.disk_reserve_bytes { Tone::BAD } else { Tone::BUSY };
    let disk = html! {
        (ui::format_size(free)) " free of " (ui::format_size(total))
        (ui::meter(tone, "Disk space used", total.saturating_sub(free), total))
    };
    facts.extend((total > 0).then_some(("Disk", disk)));
    facts
}

fn links(status: &Status, region: &Region, figures: &RegionFigures) -> Html {
    let rows = html! {
        @for (link, other) in figures.links.iter().filter_map(|link| Some((link, status.region(&link.region)?))) {
            tr {
                td {
                    a.strong href=(labels::url(other)) { (other.name) }
                    @if other.reachable == Some(false) { span.sub { "unreachable" } }
                }
                td { (link.round_trip_us.map_or("No contact".to_owned(), figures::round_trip)) }
                td {
                    (figures::rate(Some(link.send_bytes_per_second)))
                    span.sub { (link.congestion_control) }
                    @if let Some(percent) = link.retransmitted_percent {
                        span.sub { (format!("{percent:.2}% retransmitted")) }
                    }
                }
                td { (figures::rate(Some(link.bytes_per_second))) }
                td { (ui::size(link.bytes)) }
            }
        }
    };
    let body = html! {
        @if status.regions.len() == 1 { p.muted { "Links appear when you add a region." } }
        @else if figures.links.is_empty() { p.muted { "There are no measurements until its node responds." } }
        @else { (ui::table("Links", &["Region", ">Round trip", ">Sending", ">Fetching", ">Fetched"], rows)) }
        @for link in &figures.links {
            @if let Some(advice) = &link.advice { p.muted { "To send faster to " (link.region) ", " (advice) "." } }
        }
    };
    ui::card_with("Links", &format!("As last measured by {}.", region.name), html! {}, body)
}
