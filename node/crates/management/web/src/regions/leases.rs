//! Which regions and members answer reads locally, and whom writes wait for.

use api::resources::status::Status;
use health::leases::ReadLease;
use health::units;
use maud::{Html, html};

use super::figures;
use crate::{Tone, ui};

/// Empty for a single node, and for a viewer who may not see figures.
pub(super) fn card(status: &Status) -> Html {
    let has_followers = status.regions.iter().map(|region| region.members.len()).sum::<usize>() > 1;
    let Some(cluster) = status.figures.as_ref().filter(|_| has_followers) else { return html! {} };
    let holder = if status.has_named_members() { "member" } else { "region" };
    let mut description = format!("A {holder} without a lease asks the leader before it answers a read.");
    if let Some(region) = cluster.leader_placement.as_ref().and_then(|placement| placement.region.as_ref()) {
        description += &format!(" Leadership is pinned to {region}.");
    }
    let rows = html! {
        @for region in &status.regions {
            @if let Some(lease) = region.figures.as_ref().map(|figures| &figures.read_lease) {
                tr id={ "lease-" (region.name) } {
                    td { strong { (region.name) } }
                    (cells(lease, region.is_leader))
                }
            }
            @for member in region.named_members() {
                @if let Some(details) = region.details_of(member) {
                    tr.member-row id={ "member-lease-" (member.name) } {
                        td { (member.name) }
                        (cells(&details.read_lease, member.is_leader))
                    }
                }
            }
        }
    };
    let headings = ["Region", "Lease", "Writes wait for it", ">Round trip to leader"];
    ui::card_with("Read leases", &description, html! {}, ui::table("Read leases", &headings, rows))
}

pub(super) fn state(lease: &ReadLease) -> Html {
    html! {
        @if let Some(reason) = &lease.reason { (ui::badge(Tone::NEUTRAL, "None")) span.sub { (reason) } }
        @else { (ui::badge(Tone::GOOD, "Held")) }
    }
}

fn cells(lease: &ReadLease, is_leader: bool) -> Html {
    html! {
        td { (state(lease)) }
        td { (write_wait(lease, is_leader)) }
        td { (lease.round_trip_us.map_or_else(ui::none, |us| ui::text(&figures::round_trip(us)))) }
    }
}

fn write_wait(lease: &ReadLease, is_leader: bool) -> Html {
    html! {
        @if is_leader { span.muted { "It leads" } }
        @else if lease.required_for_writes { "Yes" }
        @else { span.muted { "No" } }
        @if let Some(ms) = lease.notable_wait_ms() { span.sub { (units::milliseconds(ms)) " so far" } }
    }
}
