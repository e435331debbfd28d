//! The replication figures of regions and members.

use api::resources::status::{Region, RegionFigures};
use health::cluster::{Member, RegionState};
use health::units;
use maud::{Html, html};

use crate::{Tone, ui};

pub(super) fn blobs(count: u64) -> String {
    ui::plural(count, "blob", "blobs")
}

pub(super) fn backlog(count: u64, bytes: u64) -> Html {
    html! {
        @if count == 0 { span.muted { "None" } }
        @else { (ui::size(bytes)) span.sub { (blobs(count)) } }
    }
}

pub(super) fn lag(lag_ms: u64) -> Html {
    match lag_ms {
        0 => ui::none(),
        // Lag is in cluster time, which advances in steps of seconds.
        ms @ 1..1000 => html! { data value=(ms) { "seconds" } },
        ms => ui::duration(ms),
    }
}

pub(super) fn rate(bytes_per_second: Option<f64>) -> Html {
    bytes_per_second
        .filter(|rate| *rate >= 1.0)
        .map_or_else(ui::none, |rate| html! { span.nowrap { (units::rate(rate)) } })
}

pub(super) fn eta(eta_ms: Option<u64>) -> Html {
    eta_ms.map_or_else(ui::none, |ms| ui::duration(ms.max(1000)))
}

pub(super) fn round_trip(micros: u64) -> String {
    format!("{:.*} ms", usize::from(micros < 9950), micros as f64 / 1000.0)
}

pub(super) fn member_rate(member: &Member) -> Option<f64> {
    member.status.as_ref().map(|node| node.fetch_bytes_per_second)
}

/// A bar for each named member if the viewer may see their details, and otherwise one for the region.
pub(super) fn progress(region: &Region) -> Option<Html> {
    let Some(members) = region.nodes.as_ref().filter(|_| region.has_named_members()) else {
        return Progress::of_region(region, region.figures.as_ref()?).bar();
    };
    let bars: Vec<_> = members.iter().filter_map(|member| Progress::of_member(member).bar()).collect();
    (!bars.is_empty()).then(|| html! { @for bar in &bars { (bar) } })
}

struct Progress<'a> {
    name: &'a str,
    state: RegionState,
    paused: bool,
    backlog_bytes: u64,
    backfill_bytes_total: u64,
    leaving_permille: u32,
    bytes_per_second: Option<f64>,
    eta_ms: Option<u64>,
}

impl<'a> Progress<'a> {
    fn of_region(region: &'a Region, figures: &RegionFigures) -> Self {
        Progress {
            name: &region.name,
            state: region.state,
            paused: region.paused,
            backlog_bytes: figures.backlog_bytes,
            backfill_bytes_total: figures.backfill_bytes_total,
            leaving_permille: figures.leaving_permille,
            bytes_per_second: figures.fetch_bytes_per_second,
            eta_ms: figures.eta_ms,
        }
    }

    fn of_member(member: &'a Member) -> Self {
        Progress {
            name: &member.name,
            state: member.state,
            paused: member.paused,
            backlog_bytes: member.backlog_bytes,
            backfill_bytes_total: member.backfill_bytes_total,
            leaving_permille: member.leaving_permille,
            bytes_per_second: member_rate(member),
            eta_ms: member.eta_ms(),
        }
    }

    /// Only a backfill and a decommission have a percentage, because ordinary replication never ends.
    fn bar(&self) -> Option<Html> {
        let (done, total, text) = match self.state {
            RegionState::Joining => (0, 1, "Copying the metadata".to_owned()),
            RegionState::Backfilling => {
                let total = self.backfill_bytes_total.max(self.backlog_bytes);
                let done = total - self.backlog_bytes;
                (done, total, format!("{} of {}", units::bytes(done), units::bytes(total)))
            }
            RegionState::Leaving => (self.leaving_permille.into(), 1000, "Handing over its blobs".to_owned()),
            RegionState::Ready | RegionState::Unknown => return None,
        };
        let label = format!("{} is {}", self.name, self.state);
        Some(html! {
            div.region-progress {
                p { strong { (label) } span { (done.saturating_mul(100) / total.max(1)) " %" } }
                (ui::meter(Tone::BUSY, &label, done, total))
                p.muted.small {
                    span { (text) }
                    @if self.paused { span { "Paused. Resume replication to continue." } }
                    @if self.eta_ms.is_some() {
                        span { (rate(self.bytes_per_second)) " · " (eta(self.eta_ms)) " left" }
                    }
                }
            }
        })
    }
}
