//! A table of images from several repositories, with their last use and where they run.

use admin::types::FoundImage;
use health::images::describe_deployments;
use maud::{Html, html};

use crate::ui;

/// `empty` stands in for a table without rows.
pub(crate) fn table(label: &str, images: &[FoundImage], empty: &str) -> Html {
    let rows = html! {
        @for image in images { tr { td { (name(image)) } td { (last_uses(image)) } td { (deployments(image)) } } }
    };
    ui::table_or(html! { p.muted { (empty) } }, label, &["Image", "Last used", "Deployed at"], rows)
}

pub(crate) fn name(image: &FoundImage) -> Html {
    html! {
        a.strong href=(ui::image_url(&image.repository, &image.digest)) { (ui::text(&image.repository)) }
        " " (ui::block_badge(&image.blocked, false))
        span.sub {
            (ui::digest(&image.digest))
            @if !image.tags.is_empty() { " · tagged " (ui::text(&image.tags.join(", "))) }
            @if image.has_more_tags { " and more" }
        }
    }
}

pub(crate) fn last_uses(image: &FoundImage) -> Html {
    html! {
        @for last in &image.used { div { (last.region) " " span.muted { (ui::ago(last.last_used_at_ms)) } } }
        @if image.used.is_empty() { span.muted { "No pull recorded" } }
    }
}

pub(crate) fn deployments(image: &FoundImage) -> Html {
    if image.deployed.is_empty() { ui::none() } else { ui::text(&describe_deployments(&image.deployed)) }
}
