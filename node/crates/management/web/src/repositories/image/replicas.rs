//! How much of an image each region holds.

use admin::monitor::Outage;
use admin::types::ImageRegion;
use api::resources::status;
use maud::{Html, html};

use crate::{PageRequest, Tone, outage, ui};

pub(super) fn card(request: &PageRequest, regions: &[ImageRegion], is_blocked: bool) -> Html {
    let outages = status::summary(&request.api).map(|summary| summary.unreachable).unwrap_or_default();
    let tiles = html! {
        ul.replicas {
            @for region in regions {
                @let outage = outages.iter().find(|(name, _)| *name == region.region).map(|(_, outage)| outage);
                (tile(region, outage, is_blocked))
            }
        }
    };
    ui::card("Regions", tiles)
}

fn tile(region: &ImageRegion, outage: Option<&Outage>, is_blocked: bool) -> Html {
    let (tone, state, explanation) = match region.state.as_str() {
        "complete" if is_blocked => (Tone::GOOD, "Stored", ""),
        "complete" => (Tone::GOOD, "Complete", ""),
        "partial" => (Tone::NEUTRAL, "Partly cached", "It has everything that was fetched."),
        "missing_layers" => (Tone::NEUTRAL, "Missing layers", "It has everything that is in the repository."),
        "unavailable" => (Tone::BAD, "Unavailable", "No region can serve some of the blobs."),
        "paused" => (Tone::PAUSED, "Paused", "Replication continues when an operator resumes it."),
        "not_placed" => (Tone::NEUTRAL, "Not stored here", "The policy places this repository in other regions."),
        "lost" => (Tone::BAD, "Unavailable", "No region has the rest. Push the image again."),
        _ if outage.is_some() => (Tone::WARNING, "Incomplete", ""),
        _ if is_blocked => (Tone::BUSY, "Replicating", ""),
        _ => (Tone::BUSY, "Replicating", "Pulls fetch the rest from other regions."),
    };
    let total = region.held_bytes + region.remaining_bytes;
    let arrived = region.transfer.map_or(region.held_bytes, |transfer| transfer.arrived_bytes);
    let (held, total) = if tone == Tone::GOOD { (1, 1) } else { (arrived, total) };
    let pulls = region.pulls.unwrap_or_default();
    html! {
        li id={ "region-" (region.region) } {
            div.row { h3 { (region.region) } (ui::badge(tone, state)) }
            (ui::meter(tone, &format!("Stored in {}", region.region), held, total))
            p.small {
                @if tone == Tone::GOOD {
                    (region.held_layers) " of " (ui::plural(region.layers, "layer", "layers"))
                } @else if tone != Tone::NEUTRAL && region.state != "unavailable" {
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
