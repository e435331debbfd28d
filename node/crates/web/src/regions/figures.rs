//! A region's replication figures.

use api::resources::status::{Region, RegionFigures};
use health::cluster::RegionState;
use health::units;
use maud::{Markup, html};

use crate::ui::{self, Tone};

pub(super) fn blobs(count: u64) -> String {
    ui::plural(count, "blob", "blobs")
}

pub(super) fn backlog(figures: &RegionFigures) -> Markup {
    html! {
        @if figures.backlog_blobs == 0 { span.muted { "None" } }
        @else { (ui::size(figures.backlog_bytes)) span.sub { (blobs(figures.backlog_blobs)) } }
    }
}

pub(super) fn lag(figures: &RegionFigures) -> Markup {
    match figures.lag_ms {
        0 => ui::none(),
        // Lag is in cluster time, which advances in steps of seconds.
        ms @ 1..1000 => html! { data value=(ms) { "seconds" } },
        ms => ui::duration(ms),
    }
}

pub(super) fn rate(bytes_per_second: Option<f64>) -> Markup {
    bytes_per_second
        .filter(|rate| *rate >= 1.0)
        .map_or_else(ui::none, |rate| html! { span.nowrap { (units::rate(rate)) } })
}

pub(super) fn eta(figures: &RegionFigures) -> Markup {
    figures.eta_ms.map_or_else(ui::none, |ms| ui::duration(ms.max(1000)))
}

pub(super) fn round_trip(micros: u64) -> String {
    format!("{:.*} ms", usize::from(micros < 9950), micros as f64 / 1000.0)
}

/// Only a backfill and a decommission have a percentage, because ordinary replication never ends.
pub(super) fn progress(region: &Region) -> Option<Markup> {
    let figures = region.figures.as_ref()?;
    let (done, total, text) = match region.state {
        RegionState::Joining => (0, 1, "Copying the metadata".to_owned()),
        RegionState::Backfilling => {
            let total = figures.backfill_bytes_total.max(figures.backlog_bytes);
            let done = total - figures.backlog_bytes;
            (done, total, format!("{} of {}", units::bytes(done), units::bytes(total)))
        }
        RegionState::Leaving => (figures.leaving_permille.into(), 1000, "Handing over its blobs".to_owned()),
        RegionState::Ready | RegionState::Unknown => return None,
    };
    let label = format!("{} is {}", region.name, region.state.as_str());
    Some(html! {
        div.region-progress {
            p { strong { (label) } span { (done.saturating_mul(100) / total.max(1)) " %" } }
            (ui::meter(Tone::Busy, &label, done, total))
            p.muted.small {
                span { (text) }
                @if region.paused { span { "Paused. Resume replication to continue." } }
                @if figures.eta_ms.is_some() {
                    span { (rate(figures.fetch_bytes_per_second)) " · " (eta(figures)) " left" }
                }
            }
        }
    })
}
