//! Says on every page which regions are unreachable, and what that means for the page.

use admin::monitor::Outage;
use api::resources::status;
use health::verdict::Verdict;
use maud::{Html, html};

use crate::{Tone, ui};

pub(crate) fn since(outage: &Outage) -> Html {
    html! { "since " @if !outage.is_start_known { "at least " } (ui::timestamp(outage.since_ms)) }
}

pub(crate) fn notice(context: &api::Context) -> Html {
    let Ok(status::Summary { verdict, pulls, are_pushes_blocked, unreachable, .. }) = status::summary(context) else {
        return html! {};
    };
    let is_read_only = context.as_of().stale || (verdict == Verdict::ReadOnly && !unreachable.is_empty());
    let takes_no_pushes = is_read_only || are_pushes_blocked;
    if !takes_no_pushes && unreachable.is_empty() {
        return html! {};
    }
    let tone = if takes_no_pushes { Tone::BAD } else { Tone::WARNING };
    html! {
        div.notice.(tone.class) #outage role="status" {
            (tone.icon())
            div {
                p.strong { (pulls) @if takes_no_pushes { " Pushes are unavailable here." } }
                @if is_read_only { p { "Read-only: " (context.describe_lost_quorum()) "." } }
                @for (region, outage) in &unreachable {
                    p { strong { (region) } " has been unreachable " (since(outage)) "." }
                }
                p {
                    @if is_read_only { "This page may be out of date, and changes are refused. " }
                    a href="/console/regions" { "See the cause and what to do" }
                }
            }
        }
    }
}
