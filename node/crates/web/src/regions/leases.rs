//! Which regions answer reads locally, and whom writes wait for.

use api::resources::status::{Region, Status};
use health::leases::ReadLease;
use health::units;
use maud::{Markup, html};

use super::figures;
use crate::ui::{self, Tone};

/// Empty for a single region, and for a viewer who may not see figures.
pub(super) fn card(status: &Status) -> Markup {
    let Some(cluster) = status.figures.as_ref().filter(|_| status.regions.len() > 1) else { return html! {} };
    let mut description = "A region without a lease asks the leader before it answers a read.".to_owned();
    if let Some(region) = cluster.leader_placement.as_ref().and_then(|placement| placement.region.as_ref()) {
        description += &format!(" Leadership is pinned to {region}.");
    }
    let rows = html! {
        @for region in &status.regions {
            @if let Some(lease) = region.figures.as_ref().map(|figures| &figures.read_lease) {
                tr id={ "lease-" (region.name) } {
                    td { strong { (region.name) } }
                    td { (state(lease)) }
                    td { (write_wait(region, lease)) }
                    td { (lease.round_trip_us.map_or_else(ui::none, |us| ui::text(&figures::round_trip(us)))) }
                }
            }
        }
    };
    let headings = ["Region", "Lease", "Writes wait for it", ">Round trip to leader"];
    ui::card_with("Read leases", &description, html! {}, ui::table("Read leases", &headings, rows))
}

pub(super) fn state(lease: &ReadLease) -> Markup {
    html! {
        @if let Some(reason) = &lease.reason { (ui::badge(Tone::Neutral, "None")) span.sub { (reason) } }
        @else { (ui::badge(Tone::Good, "Held")) }
    }
}

fn write_wait(region: &Region, lease: &ReadLease) -> Markup {
    html! {
        @if region.is_leader { span.muted { "It leads" } }
        @else if lease.required_for_writes { "Yes" }
        @else { span.muted { "No" } }
        @if let Some(ms) = lease.notable_wait_ms() { span.sub { (units::milliseconds(ms)) " so far" } }
    }
}
