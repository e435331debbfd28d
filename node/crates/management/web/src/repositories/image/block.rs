//! The notice on a blocked image, and the buttons that block and unblock an image.

use admin::types::{ImageSummary, ShowImageResponse};
use health::images::image_name;
use maud::{Html, html};

use crate::{PageRequest, Tone, ui};

/// Empty unless the image, or one that it lists, is blocked.
pub(super) fn notice(request: &PageRequest, shown: &ShowImageResponse, image: &ImageSummary) -> Html {
    let is_blocked = !image.blocked.is_empty();
    if !is_blocked && !image.partly_blocked {
        return html! {};
    }
    let current = shown.deployed.iter().filter(|deployment| deployment.protected_for_ms.is_none());
    let running = Vec::from_iter(current.map(|deployment| deployment.reporter.as_str()));
    html! {
        div.notice.(Tone::BAD.class) #blocked {
            (Tone::BAD.icon())
            div {
                @if is_blocked {
                    p.strong { "This image is blocked" }
                    p { "Reason: " (ui::text(&image.blocked)) }
                    p {
                        "Clients cannot pull or push it. "
                        @if shown.blocked_by != image.digest {
                            "It is covered by the block of " (ui::digest(&shown.blocked_by)) ". "
                        }
                        @if request.can_view() { a href=(ui::block_url(&shown.blocked_by)) { "Show the block" } }
                    }
                } @else {
                    p.strong { "Part of this image is blocked" }
                    p { "Clients cannot pull the blocked images in this index." }
                }
                @if !running.is_empty() {
                    p { "A block stops no running container. Replace it at " (ui::text(&running.join(", "))) "." }
                }
            }
        }
    }
}

/// Names the digest, because the tag could move before the confirmation.
pub(super) fn button(request: &PageRequest, shown: &ShowImageResponse, image: &ImageSummary) -> Html {
    html! {
        @if request.can_operate() {
            @if shown.blocked_by == image.digest {
                (ui::button("Unblock", &ui::url("/console/admin/block/remove", &[("digest", &image.digest)])))
            } @else if image.blocked.is_empty() {
                @let name = image_name(&shown.repository, &image.digest);
                (ui::danger_button("Block image", &ui::url("/console/admin/block/new", &[("image", &name)])))
            }
        }
    }
}
