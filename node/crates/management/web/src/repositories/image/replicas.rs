//! How much of an image each region holds.

use admin::monitor::Outage;
use admin::types::ImageRegion;
use maud::{Markup, html};

use crate::{PageRequest, Tone, outage, ui};

pub(super) fn card(request: &PageRequest, regions: &[ImageRegion]) -> Markup {
    let outages = outage::unreachable_regions(&request.api);
    let tiles = html! {
        ul.replicas {
            @for region in regions {
                (tile(region, outages.iter().find(|(name, _)| *name == region.region).map(|(_, outage)| outage)))
            }
        }
    };
    ui::card("Regions", tiles)
}

fn tile(region: &ImageRegion, outage: Option<&Outage>) -> Markup {
    let (tone, state, explanation) = match region.state.as_str() {
        "complete" => (Tone::Good, "Complete", ""),
        "partial" => (Tone::Neutral, "Partly cached", "It has everything that was fetched."),
        "missing_layers" => (Tone::Neutral, "Missing layers", "It has everything that is in the repository."),
        "unavailable" => (Tone::Bad, "Unavailable", "No region can serve some of the blobs."),
        "paused" => (Tone::Paused, "Paused", "Replication continues when an operator resumes it."),
        "not_placed" => (Tone::Neutral, "Not stored here", "The policy places this repository in other regions."),
        "lost" => (Tone::Bad, "Unavailable", "No region has the rest. Push the image again."),
        _ if outage.is_some() => (Tone::Warning, "Incomplete", ""),
        _ => (Tone::Busy, "Replicating", "Pulls fetch the rest from other regions."),
    };
    let total = region.held_bytes + region.remaining_bytes;
    let arrived = region.transfer.map_or(region.held_bytes, |transfer| transfer.arrived_bytes);
    let (held, total) = if tone == Tone::Good { (1, 1) } else { (arrived, total) };
    let pulls = region.pulls.unwrap_or_default();
    html! {
        li id={ "region-" (region.region) } {
            div.row { h3 { (region.region) } (ui::badge(tone, state)) }
            (ui::meter(tone, &format!("Stored in {}", region.region), held, total))
            p.small {
                @if tone == Tone::Good {
                    (region.held_layers) " of " (ui::plural(region.layers, "layer", "layers"))
                } @else if tone != Tone::Neutral && region.state != "unavailable" {
                    (region.summary)
                }
            }
            @if let Some(outage) = outage {
                p.small.warning { "Last known state. Unreachable " (outage::since(outage)) "." }
            }
            p.sub { (explanation) }
            p.sub {
                (ui::plural(pulls.pulls, "pull", "pulls"))
                @if pulls.last_used_at_ms > 0 { ", last used " (ui::ago(pulls.last_used_at_ms)) }
            }
        }
    }
}
