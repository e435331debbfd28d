//! The words and tones that describe a region or a member.

use api::resources::status::{MemberSummary, Region};
use health::cluster::RegionState;
use maud::{Html, html};

use crate::{Tone, ui};

pub(super) fn url(region: &Region) -> String {
    ui::url("/console/region", &[("name", &region.name)])
}

/// What regions and members have in common.
struct Condition {
    state: Option<RegionState>,
    reachable: Option<bool>,
    degraded: bool,
    cordoned: bool,
    paused: bool,
}

impl Condition {
    /// The states that apply, the most important first. There is always one.
    fn states(&self) -> Vec<(Tone, &'static str)> {
        let Some(state) = self.state else { return vec![(Tone::BAD, "No node")] };
        let all = [
            (self.reachable.is_none(), Tone::NEUTRAL, "Checking"),
            (self.reachable == Some(false), Tone::BAD, "Unreachable"),
            (self.reachable == Some(true) && self.degraded, Tone::WARNING, "Degraded"),
            (state == RegionState::Joining, Tone::BUSY, "Joining"),
            (state == RegionState::Backfilling, Tone::BUSY, "Backfilling"),
            (state == RegionState::Leaving, Tone::BUSY, "Leaving"),
            (self.cordoned, Tone::PAUSED, "Cordoned"),
            (self.paused, Tone::PAUSED, "Paused"),
        ];
        let states: Vec<_> =
            all.into_iter().filter_map(|(applies, tone, word)| applies.then_some((tone, word))).collect();
        if states.is_empty() { vec![(Tone::GOOD, "Ready")] } else { states }
    }
}

/// The most important state comes first. There is always one.
pub(super) fn states(region: &Region) -> Vec<(Tone, &'static str)> {
    let Region { state, reachable, degraded, cordoned, paused, .. } = *region;
    Condition { state: Some(state), reachable, degraded, cordoned, paused }.states()
}

/// For example "2/3 nodes". `None` if the region's only member has its name.
pub(super) fn nodes(region: &Region) -> Option<String> {
    let total = region.members.len();
    let up = region.members.iter().filter(|member| member.reachable == Some(true)).count();
    let noun = if total == 1 { "node" } else { "nodes" };
    region.has_named_members().then(|| format!("{up}/{total} {noun}"))
}

pub(super) fn role(region: &Region) -> Option<&'static str> {
    region.is_leader.then_some("Leader").or(region.witness.then_some("Witness"))
}

pub(super) fn badges(region: &Region) -> Html {
    html! {
        span.row {
            @for (tone, word) in states(region) { (ui::badge(tone, word)) }
            @if region.in_rotation == Some(false) { (ui::badge(Tone::PAUSED, "Out of rotation")) }
            @if region.in_rotation == Some(true) { (ui::chip("In rotation")) }
            @if let Some(nodes) = nodes(region) { (ui::chip(&nodes)) }
            @if let Some(role) = role(region) { (ui::chip(role)) }
        }
    }
}

pub(super) fn member_badges(member: &MemberSummary) -> Html {
    let MemberSummary { state, reachable, degraded, cordoned, paused, .. } = *member;
    let states = Condition { state, reachable, degraded, cordoned, paused }.states();
    html! {
        span.row {
            @for (tone, word) in states { (ui::badge(tone, word)) }
            @if member.is_leader { (ui::chip("Leader")) }
        }
    }
}

/// For example "since 2025-11-21 20:34:56 UTC". `None` unless the region is unreachable.
pub(super) fn since(region: &Region) -> Option<String> {
    Some(format_since(region.unreachable_since_ms?, region.outage_start_unknown))
}

pub(super) fn member_since(member: &MemberSummary) -> Option<String> {
    Some(format_since(member.unreachable_since_ms?, member.outage_start_unknown))
}

fn format_since(at_ms: u64, is_start_unknown: bool) -> String {
    format!("since {}{} UTC", if is_start_unknown { "at least " } else { "" }, domain::calendar::format_utc(at_ms))
}

/// The first two cells of a table row.
pub(super) fn name_and_state(region: &Region) -> Html {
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
