//! The Image page: how to pull an image, where it is complete, and what it consists of.

mod block;
mod contents;
mod inside;
pub(super) mod manifest;
mod replicas;
mod scan;
mod verdict;

use admin::images::inventory::PAGE_WAIT;
use admin::types::values::Actions;
use admin::types::{ImageSummary, ShowImageRequest, ShowImageResponse};
use health::images::{ImageState, block_label, describe_deployments, image_name};
use maud::{Html, html};

use super::{derived, history, parts, retag, tag_list, trashed};
use crate::{Nav, Page, PageRequest, Tone, ui};

const TAGS_SHOWN: usize = 30;

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let (repository, reference) = (request.get("repository"), request.get("reference"));
    let query = ShowImageRequest { repository: repository.to_owned(), reference: reference.to_owned() };
    let shown = match api::resources::contents::image(&request.api, query, PAGE_WAIT).await {
        Err(error) if error.kind == api::ErrorKind::NotFound => {
            return trashed::page(&request, repository, reference).await?.ok_or(error);
        }
        result => result?,
    };
    let image = shown.image.clone().unwrap_or_default();
    let is_tag = shown.tagged.is_some();
    let may_pull = api::resources::contents::may_pull(&request.api, repository);
    let mut history = html! {};
    let mut retention = html! {};
    if is_tag {
        history = history::card(&request, repository, reference).await?;
        retention = tag_list::status(&request, repository, reference).await?;
    }
    let inside_cards = inside::cards(&request, &shown).await?;
    let (verdict, scan) = tokio::join!(
        verdict::card(&request, repository, &image.digest),
        scan::card(&request, repository, &image.digest, may_pull),
    );
    let is_blocked = block_label(&image.blocked, image.partly_blocked).is_some();
    let pull = |reference| ui::command(&pull_command(&request.origin, repository, reference, &image.kind));
    let body = html! {
        (block::notice(&request, &shown, &image))
        (notices(&request, &shown, ImageState::from_code(&image.availability)))
        @if !is_blocked { (pull(reference)) }
        (figures(&shown, &image))
        (replicas::card(&request, &shown.regions, is_blocked))
        div.columns.with-aside {
            div.stack {
                (verdict) (scan) (inside_cards)
                (contents::platforms(&shown)) (contents::attachments(&shown, may_pull)) (history)
            }
            div.stack.aside {
                (details(&request, &shown, &image, retention, (is_tag && !is_blocked).then(|| pull(&image.digest))))
                @if let Some(contents) = &shown.contents { (inside::labels(contents)) }
                (contents::annotations(&shown.annotations))
            }
        }
    };
    let body = if is_blocked { ui::without_green(body) } else { body };
    let actions = actions(&request, &shown, &image, may_pull);
    let (separator, label) = if is_tag { (':', reference) } else { ('@', ui::short_digest(reference)) };
    let page = Page::new(Nav::Repositories, format!("{repository}{separator}{label}"), body).actions(actions);
    let description = shown.annotations.iter().find(|entry| entry.name == "org.opencontainers.image.description");
    let subtitle = html! {
        (ui::public_badge(&request, repository))
        @if let Some(entry) = description { " " (contents::shortened(&entry.value)) }
    };
    let subtitle = ui::non_empty(subtitle);
    Ok(parts::within_repository(Page { subtitle, ..page }, repository, label))
}

fn actions(request: &PageRequest, shown: &ShowImageResponse, image: &ImageSummary, may_pull: bool) -> Html {
    let repository = shown.repository.as_str();
    let reference = request.get("reference");
    html! {
        @if block_label(&image.blocked, image.partly_blocked).is_none() {
            (retag::button(request, repository, reference))
        }
        @if may_pull && image.blocked.is_empty() {
            (contents::sbom_buttons(shown, &image.digest))
            @let params = [("repository", repository), ("reference", &image.digest)];
            (ui::button("View manifest", &ui::url(manifest::PATH, &params)))
        }
        (block::button(request, shown, image))
        @if parts::is_allowed(request, repository, Actions::DELETE) {
            @if shown.tagged.is_some() {
                @let params = [("repository", repository), ("tag", reference)];
                (ui::button("Delete tag", &ui::url("/console/tag/delete", &params)))
            }
            @let params = [("repository", repository), ("digest", &image.digest)];
            (ui::danger_button("Delete image", &ui::url("/console/image/delete", &params)))
        }
    }
}

/// Uses the client that can pull this kind of content.
fn pull_command(origin: &str, repository: &str, reference: &str, kind: &str) -> String {
    let (scheme, host) = origin.split_once("://").unwrap_or_default();
    let name = format!("{host}/{}", image_name(repository, reference));
    let plain_http = if scheme == "http" { " --plain-http" } else { "" };
    match kind {
        "image" | "index" => ui::shell(["docker", "pull", &name]),
        "chart" if reference.contains(':') => ui::shell(["helm", "pull", &format!("oci://{name}")]) + plain_http,
        "chart" => {
            // Helm stores the `+` of a version as `_`, because a tag cannot contain it.
            let version = reference.replace('_', "+");
            ui::shell(["helm", "pull", &format!("oci://{host}/{repository}"), "--version", &version]) + plain_http
        }
        _ => ui::shell(["oras", "pull", &name]) + plain_http,
    }
}

fn notices(request: &PageRequest, shown: &ShowImageResponse, state: ImageState) -> Html {
    let repair =
        if request.can_view() { "`cluster-cli status` shows the repair." } else { "Retry later, or tell an operator." };
    html! {
        @if shown.lost_blobs > 0 {
            @let cause = format!("No region has a replica of {}.", ui::plural(shown.lost_blobs, "blob", "blobs"));
            (ui::notice(Tone::BAD, "Part of this image is lost", &cause, "Push the image again."))
        } @else if state == ImageState::Unavailable {
            @let cause = "The regions that store some of its blobs are down, or their replicas are damaged.";
            (ui::notice(Tone::BAD, "This image cannot be pulled", cause, repair))
        }
        @if state == ImageState::PartlyCached {
            @let cause = "Its platforms and layers are fetched from the other registry when they are first pulled.";
            (ui::notice(Tone::NEUTRAL, "Only part of this image is stored here", cause, ""))
        } @else if shown.missing > 0 && state != ImageState::Available {
            @let missing = ui::plural(shown.missing, "manifest or blob", "manifests or blobs");
            @let cause = format!("It references {missing} that the repository does not have.");
            @let next_step = "Push the image again, or restore the deleted parts from the trash.";
            (ui::notice(Tone::WARNING, "Part of this image is missing", &cause, next_step))
        }
        @if shown.truncated {
            (ui::notice(Tone::NEUTRAL, "Long lists are shortened", "Sizes and regions cover the whole image.", ""))
        }
    }
}

fn figures(shown: &ShowImageResponse, image: &ImageSummary) -> Html {
    let push = shown.tagged.as_ref().or(image.pushed.as_ref()).cloned().unwrap_or_default();
    let pulls = image.pulls.unwrap_or_default();
    let placed = shown.regions.iter().filter(|region| region.state != "not_placed").count();
    let complete = shown.regions.iter().filter(|region| region.state == "complete").count();
    let actor = domain::actor::label(&push.actor, &push.actor_type);
    ui::stats([
        parts::size_stat(shown.size, "other images"),
        ui::stat("Replicas", format!("{complete} of {placed}"), "Regions that have every layer"),
        ui::stat("Pulls", ui::count(pulls.pulls), parts::last_used(pulls)),
        ui::stat("Pushed", ui::ago(push.at_ms), parts::author(&actor, &push.region)),
    ])
}

/// Links to the pulls of the image, and to the images that were built on it.
fn trace_links(request: &PageRequest, repository: &str, image: &ImageSummary) -> Option<Html> {
    let derived_url = ui::url(derived::PATH, &[("repository", repository), ("reference", &image.digest)]);
    let links = html! {
        @if request.api.may_read_namespace(repository) {
            (ui::button("Who pulled it", &ui::pulls_url(&image_name(repository, &image.digest))))
        }
        @if matches!(image.kind.as_str(), "image" | "index") { (ui::button("Built on it", &derived_url)) }
    };
    ui::non_empty(links).map(|links| html! { div.row { (links) } })
}

fn details(
    request: &PageRequest,
    shown: &ShowImageResponse,
    image: &ImageSummary,
    retention: Html,
    pull_by_digest: Option<Html>,
) -> Html {
    let repository = &shown.repository;
    let tags = html! {
        div.row {
            @for tag in image.tags.iter().take(TAGS_SHOWN) { a.chip href=(ui::image_url(repository, tag)) { (tag) } }
            @if image.has_more_tags || image.tags.len() > TAGS_SHOWN { span.muted { "and more" } }
            @if image.tags.is_empty() { span.muted { "Untagged" } }
        }
    };
    let kind = html! {
        (parts::kind_label(&image.kind))
        @for name in [&image.media_type, &shown.artifact_type] { span.sub { (ui::text(name)) } }
    };
    let mut facts = vec![("Tags", tags)];
    facts.extend(ui::non_empty(retention).map(|retention| ("Retention", retention)));
    if !shown.deployed.is_empty() {
        facts.push(("Deployed at", ui::text(&describe_deployments(&shown.deployed))));
    }
    facts.extend(trace_links(request, repository, image).map(|links| ("Trace", links)));
    facts.extend(shown.contents.iter().flat_map(|contents| &contents.build).flat_map(inside::build_facts));
    facts.extend([("Type", kind), ("Digest", ui::copyable("digest", &image.digest))]);
    facts.extend(pull_by_digest.map(|command| ("Pull by digest", command)));
    facts.extend(shown.subject.iter().map(|digest| ("Attached to", parts::digest_link(repository, digest))));
    if !shown.parents.is_empty() {
        facts.push((
            "Part of",
            html! { div.row { @for index in &shown.parents { (parts::digest_link(repository, index)) } } },
        ));
    }
    ui::card("Details", ui::facts(facts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_command_uses_the_client_for_the_content() {
        for (origin, reference, kind, expected) in [
            ("https://example.com", "sha256:ab", "index", "docker pull example.com/app@sha256:ab"),
            ("https://example.com", "1.0.0_b", "chart", "helm pull oci://example.com/app --version 1.0.0+b"),
            ("http://[::1]:5000", "1", "sbom", "oras pull '[::1]:5000/app:1' --plain-http"),
        ] {
            assert_eq!(pull_command(origin, "app", reference, kind), expected);
        }
    }
}
