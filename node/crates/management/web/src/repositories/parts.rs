//! What the repository pages have in common.

use admin::types::values::Actions;
use admin::types::{ContentSize, PullTotals, PushInfo, QuotaUsage};
use domain::{RepositoryName, actor};
use maud::{Html, html};

use crate::{Icon, Page, PageRequest, Tone, ui};

pub(super) const PAGE_SIZE: u32 = 50;

pub(super) fn prefix_url(prefix: &str) -> String {
    ui::url("/console/repositories", &[("prefix", prefix)])
}

/// Adds breadcrumbs for the prefixes above `name`.
pub(super) fn with_path(page: Page, name: &str) -> Page {
    let last_component = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let page = Page { last_crumb: Some(last_component(name)), ..page.crumb("Repositories", &prefix_url("")) };
    let prefixes = name.match_indices('/').map(|(end, _)| &name[..end]);
    prefixes.fold(page, |page, prefix| page.crumb(&last_component(prefix), &prefix_url(prefix)))
}

/// Adds breadcrumbs for a page that belongs to a repository.
pub(super) fn within_repository(page: Page, repository: &str, label: &str) -> Page {
    let mut page = with_path(page, repository);
    let name = page.last_crumb.replace(label.to_owned()).unwrap_or_default();
    page.crumb(&name, &ui::repository_url(repository))
}

/// Decides only which buttons to offer. The `api` crate authorizes.
pub(super) fn is_allowed(request: &PageRequest, repository: &str, action: Actions) -> bool {
    let is_granted = |name| request.viewer.permissions(&name).actions.includes(action);
    request.can_operate() || RepositoryName::parse(repository).is_ok_and(is_granted)
}

/// The first cell of a row: an icon, a link and a second line.
pub(super) fn entry(icon: Icon, name: &str, href: &str, note: Html) -> Html {
    html! {
        div.entry {
            span.entry-icon { (ui::icon(icon)) }
            div { a.strong href=(href) { (ui::text(name)) } span.sub { (note) } }
        }
    }
}

pub(super) fn digest_link(repository: &str, digest: &str) -> Html {
    html! { a href=(ui::image_url(repository, digest)) { (ui::digest(digest)) } }
}

pub(super) fn author(actor: &str, region: &str) -> Html {
    html! { "by " (ui::text(admin::types::values::client_name(actor).unwrap_or(actor))) " in " (region) }
}

pub(super) fn pushed(push: Option<&PushInfo>) -> Html {
    let Some(push) = push else { return ui::none() };
    html! { (ui::ago(push.at_ms)) span.sub { (author(&actor::label(&push.actor, &push.actor_type), &push.region)) } }
}

/// The day in UTC, such as `2026-03-01`.
pub(super) fn date(at_ms: u64) -> String {
    domain::calendar::format_utc(at_ms).split(' ').next().unwrap_or_default().to_owned()
}

pub(super) fn kind_label(kind: &str) -> &'static str {
    match kind {
        "image" => "Image",
        "index" => "Index",
        "chart" => "Helm chart",
        "signature" => "Signature",
        "sbom" => "SBOM",
        "attestation" => "Attestation",
        _ => "Artifact",
    }
}

/// `others` names what the shared layers are shared with.
pub(super) fn size_stat(size: Option<ContentSize>, others: &str) -> Html {
    let size = size.unwrap_or_default();
    let note = html! {
        @if size.shared_bytes == 0 { "Each layer counts once" }
        @else { (ui::size(size.shared_bytes)) " shared with " (others) }
    };
    ui::stat("Size", ui::size(size.bytes), note)
}

pub(super) fn quota_meter(quota: &QuotaUsage) -> Html {
    let amount = match quota.resource.as_str() {
        "bytes" => format!("{} of {}", ui::format_size(quota.used), ui::format_size(quota.limit)),
        unit => format!("{} of {} {unit}", ui::format_count(quota.used), ui::format_count(quota.limit)),
    };
    let (tone, state) = match quota.used {
        _ if quota.counting => (Tone::BUSY, Some("Counting")),
        used if used >= quota.limit => (Tone::BAD, Some("Full")),
        used if used >= quota.limit - quota.limit / 10 => (Tone::WARNING, Some("Almost full")),
        _ => (Tone::BUSY, None),
    };
    html! {
        div.quota {
            div.row.small { (amount) @if let Some(state) = state { (ui::badge(tone, state)) } }
            (ui::meter(tone, "Quota used", quota.used, quota.limit))
        }
    }
}

pub(super) fn quota_title(quota: &QuotaUsage) -> String {
    format!("Quota of {}", if quota.prefix.is_empty() { "the registry" } else { &quota.prefix })
}

pub(super) fn quota_notices(quotas: &[QuotaUsage]) -> Html {
    html! {
        @for quota in quotas.iter().filter(|quota| quota.used >= quota.limit) {
            (ui::notice(
                Tone::WARNING,
                &format!("{} is full", quota_title(quota)),
                &format!("Pushes that add {} are refused.", quota.resource),
                &ui::sentence(api::resources::refusals::quota_advice(&quota.resource)),
            ))
        }
    }
}

pub(super) fn push_commands(request: &PageRequest, repository: &str) -> Html {
    let target = format!("{}/{repository}:1.0", request.host());
    html! {
        div.stack {
            @if !request.viewer.is_registry_open() { (ui::command(&ui::shell(["docker", "login", request.host()]))) }
            (ui::command(&ui::shell(["docker", "tag", "app", &target])))
            (ui::command(&ui::shell(["docker", "push", &target])))
        }
    }
}

pub(super) fn last_used(pulls: PullTotals) -> Html {
    html! {
        @if pulls.last_used_at_ms == 0 { "No pull recorded" } @else { "Last used " (ui::ago(pulls.last_used_at_ms)) }
    }
}
