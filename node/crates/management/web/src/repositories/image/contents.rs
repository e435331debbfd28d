//! The platforms, layers, attachments and annotations of an image. Its author chooses how many there are, so each list
//! has a limit.

use admin::types::{ImageAnnotation, ImageManifest, ImageSbom, ShowImageResponse};
use itertools::Itertools as _;
use maud::{Html, html};

use crate::repositories::parts;
use crate::{Icon, Tone, ui};

const ITEMS_MAX: usize = 50;
/// Divided among the platforms of an index.
const LAYERS_MAX: usize = 300;
/// Of one attachment.
const SBOMS_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 400;

pub(super) fn shortened(text: &str) -> Html {
    html! { (ui::text(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)])) @if text.len() > TEXT_BYTES_MAX { "…" } }
}

fn omitted(total: usize, limit: usize) -> Html {
    html! {
        @if total > limit { p.sub { "The first " (limit) " of " (total) " are shown. The management API lists more." } }
    }
}

/// A Dockerfile's continuation lines leave runs of tabs in a command.
pub(super) fn one_line(command: &str) -> String {
    command.split_whitespace().join(" ")
}

/// The API accepts the console's session.
pub(super) fn download_url(repository: &str, digest: &str, file: &str) -> String {
    format!("/api/v1/repositories/{}/images/{digest}/{file}", domain::query::escape(repository))
}

/// Empty for a layer that the repository lacks.
fn sbom_button(repository: &str, sbom: &ImageSbom, image: &str) -> Html {
    let href = ui::url(&download_url(repository, image, "sbom"), &[("digest", &sbom.digest)]);
    html! {
        @if !sbom.missing {
            a.button href=(href) { "Download SBOM" span.sr-only { " " (ui::short_digest(&sbom.digest)) } }
        }
    }
}

/// The buttons for the SBOMs in the layers of one manifest.
pub(super) fn sbom_buttons(shown: &ShowImageResponse, manifest: &str) -> Html {
    let image = shown.image.as_ref().map_or("", |image| &image.digest);
    let sboms = shown.sboms.iter().filter(|sbom| sbom.manifest == manifest).take(SBOMS_MAX);
    html! { @for sbom in sboms { (sbom_button(&shown.repository, sbom, image)) } }
}

pub(super) fn platforms(shown: &ShowImageResponse) -> Html {
    let layers_max = LAYERS_MAX / shown.manifests.len().clamp(1, ITEMS_MAX);
    ui::card(
        "Platforms and layers",
        html! {
            @if shown.manifests.is_empty() { p.muted { "This index is empty." } } @else {
                div.platforms {
                    @for (position, manifest) in shown.manifests.iter().take(ITEMS_MAX).enumerate() {
                        (platform(shown, manifest, position == 0, layers_max))
                    }
                }
            }
            (omitted(shown.manifests.len(), ITEMS_MAX))
        },
    )
}

fn platform(shown: &ShowImageResponse, manifest: &ImageManifest, is_open: bool, layers_max: usize) -> Html {
    let repository = &shown.repository;
    let is_child = shown.image.as_ref().is_some_and(|image| image.digest != manifest.digest);
    let name = if manifest.platform.is_empty() { ui::short_digest(&manifest.digest) } else { &manifest.platform };
    let largest = manifest.layers.iter().map(|layer| layer.bytes).max().unwrap_or(0);
    html! {
        details data-key=(name) open[is_open] {
            summary {
                strong { (shortened(name)) }
                (ui::block_badge(&manifest.blocked, manifest.partly_blocked))
                @if manifest.missing { (ui::badge(Tone::WARNING, "Missing")) } @else {
                    span.muted { (ui::plural(manifest.layers.len() as u64, "layer", "layers")) }
                    (ui::size(manifest.bytes))
                }
            }
            @if is_child && manifest.blocked != shown.blocked && !manifest.blocked.is_empty() {
                p.small { "Reason for the block: " (ui::text(&manifest.blocked)) }
            }
            ol.layers aria-label={ "Layers of " (name) } {
                @for layer in manifest.layers.iter().take(layers_max) {
                    li title=(layer.media_type) {
                        div {
                            (ui::digest(&layer.digest)) " "
                            @if layer.missing { (ui::badge(Tone::WARNING, "Missing")) }
                            @else if layer.shared { span.muted { "shared" } }
                            @if !layer.title.is_empty() { span.sub { (shortened(&layer.title)) } }
                        }
                        div aria-hidden="true" { (ui::meter(Tone::BUSY, "Size", layer.bytes, largest)) }
                        (ui::size(layer.bytes))
                        @if !layer.command.is_empty() { code.layer-note { (shortened(&one_line(&layer.command))) } }
                    }
                }
            }
            (omitted(manifest.layers.len(), layers_max))
            p.sub {
                "Manifest " (parts::digest_link(repository, &manifest.digest))
                @if let Some(config) = &manifest.config { " · Config " (ui::digest(&config.digest)) }
                @if is_child && !manifest.missing {
                    " · " a href=(ui::image_url(repository, &manifest.digest)) { "Configuration and commands" }
                }
            }
        }
    }
}

pub(super) fn attachments(shown: &ShowImageResponse, may_pull: bool) -> Html {
    const TITLE: &str = "Signatures and SBOMs";
    if shown.attachments.is_empty() {
        let text =
            "Nothing is attached in this repository. What you add with `cosign sign` or `oras attach` appears here.";
        return ui::card(TITLE, html! { p.muted { (ui::prose(text)) } });
    }
    let rows = html! {
        @for item in shown.attachments.iter().take(ITEMS_MAX) {
            @let icon = if item.kind == "signature" { Icon::SHIELD } else { Icon::FILE };
            @let subject = shown.manifests.iter().find(|child| child.digest == item.subject);
            @let note = html! {
                (shortened(&item.artifact_type))
                @if let Some(child) = subject.filter(|child| !child.platform.is_empty()) {
                    " for " (shortened(&child.platform))
                }
            };
            @let href = ui::image_url(&shown.repository, &item.digest);
            tr {
                td { (parts::entry(icon, parts::kind_label(&item.kind), &href, note)) }
                td { (ui::size(item.bytes)) }
                td { (parts::pushed(item.pushed.as_ref())) }
                td { @if may_pull && item.kind == "sbom" { div.row { (sbom_buttons(shown, &item.digest)) } } }
            }
        }
    };
    let table = ui::table(TITLE, &["Artifact", ">Size", ">Pushed", ""], rows);
    let body = html! { (table) (omitted(shown.attachments.len(), ITEMS_MAX)) };
    ui::card_with(TITLE, "A signature is verified only under a gate that names its signer.", html! {}, body)
}

pub(super) fn annotations(annotations: &[ImageAnnotation]) -> Html {
    entries("Annotations", &annotations.iter().map(|entry| (&entry.name, &entry.value)).collect_vec(), ITEMS_MAX)
}

/// A card of names and values, unless there are none. Values are never links, because anyone who may push chooses them.
pub(super) fn entries(title: &str, entries: &[(&String, &String)], limit: usize) -> Html {
    if entries.is_empty() {
        return html! {};
    }
    let body = html! {
        dl.facts {
            @for (name, value) in entries.iter().take(limit) {
                div { dt { (shortened(name)) } dd { (shortened(value)) } }
            }
        }
        (omitted(entries.len(), limit))
    };
    ui::card(title, body)
}
