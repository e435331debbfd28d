//! The words and tones that describe a region.

use api::resources::status::Region;
use health::cluster::RegionState;
use maud::{Markup, html};

use crate::ui::{self, Tone};

pub(super) fn url(region: &Region) -> String {
    ui::url("/console/region", &[("name", &region.name)])
}

/// The states that apply, the most important first. There is always one.
pub(super) fn states(region: &Region) -> Vec<(Tone, &'static str)> {
    let all = [
        (region.reachable.is_none(), Tone::Neutral, "Checking"),
        (region.reachable == Some(false), Tone::Bad, "Unreachable"),
        (region.reachable == Some(true) && region.degraded, Tone::Warning, "Degraded"),
        (region.state == RegionState::Joining, Tone::Busy, "Joining"),
        (region.state == RegionState::Backfilling, Tone::Busy, "Backfilling"),
        (region.state == RegionState::Leaving, Tone::Busy, "Leaving"),
        (region.cordoned, Tone::Paused, "Cordoned"),
        (region.paused, Tone::Paused, "Paused"),
    ];
    let states: Vec<_> = all.into_iter().filter_map(|(applies, tone, word)| applies.then_some((tone, word))).collect();
    if states.is_empty() { vec![(Tone::Good, "Ready")] } else { states }
}

pub(super) fn role(region: &Region) -> Option<&'static str> {
    region.is_leader.then_some("Leader").or(region.witness.then_some("Witness"))
}

pub(super) fn badges(region: &Region) -> Markup {
    html! {
        span.row {
            @for (tone, word) in states(region) { (ui::badge(tone, word)) }
            @if let Some(role) = role(region) { (ui::chip(role)) }
        }
    }
}

/// For example "since 2025-11-21 20:34:56 UTC". `None` unless the region is unreachable.
pub(super) fn since(region: &Region) -> Option<String> {
    let time = domain::calendar::format_utc(region.unreachable_since_ms?);
    Some(format!("since {}{time} UTC", if region.outage_start_unknown { "at least " } else { "" }))
}

/// The first two cells of a table row.
pub(super) fn name_and_state(region: &Region) -> Markup {
    let host = region.registry_url.split_once("://").map_or("", |(_, host)| host);
    html! {
        td.region-name { a.strong href=(url(region)) { (region.name) } span.sub { (ui::text(host)) } }
        td.region-state { (badges(region)) @if let Some(since) = since(region) { span.sub { (since) } } }
    }
}

/// An age in steps that keep a live page from changing with every update.
pub(super) fn age(ms: u64) -> String {
    if ms < 2000 { "under 2 s ago".to_owned() } else { format!("{} ago", ui::format_duration(ms)) }
}
