//! Lists each namespace's replication locations, quota, retention rules and protections.

use api::Error;
use api::resources::policies::{
    self, ExpiryRule, Policy, PolicyLayer, PolicyUsage, QuotaLimits, RetentionRules, SetBy,
};
use maud::{Html, html};

use super::policy_actions::{EDIT, NEW, REMOVE, describe_durability};
use super::{input, parts};
use crate::{Icon, NamespaceTab, Nav, Page, PageRequest, Tone, ui};

const HEADINGS: &[&str] = &["Namespace", "Replication locations", "Quota", "Retention", "Immutable tags", "Trash", ""];
const TEAM_LINKS_MAX: usize = 10;

pub(super) async fn page(request: PageRequest) -> Result<Page, Error> {
    let page = policies::list(&request.api, input::listing(&request)).await?;
    let regions = parts::storage_regions(&request).await?;
    let rows = html! { @for policy in &page.items { (row(&request, policy, &regions)) } };
    let has_only_default = matches!(&page.items[..], [only] if only.prefix.is_empty() && request.get("q").is_empty());
    let explanation = "Give a namespace its own policy to keep its images in certain regions, limit its size, \
                       delete old tags or protect releases.";
    let body = html! {
        @if !has_only_default { (ui::search(&request, "q", "Filter by namespace")) }
        (ui::panel(parts::paged(&request, &page, ui::table("Policies", HEADINGS, rows), html! {})))
        @if has_only_default {
            (ui::panel(ui::empty(Icon::SLIDERS, "Every repository follows the default policy", explanation, html! {})))
        }
        p.muted.small { (ui::prose("To keep these settings in git, start with `cluster-cli apply --export`.")) }
    };
    Ok(Page::new(Nav::Policies, "Policies", body)
        .subtitle("Where each namespace is stored, how large it may grow and what is kept. Unset values are inherited.")
        .actions(parts::create_button(&request, "New policy", NEW)))
}

fn row(request: &PageRequest, policy: &Policy, regions: &[String]) -> Html {
    let Policy { prefix, settings, effective, .. } = policy;
    let url = |path| ui::url(path, &[("prefix", input::prefix_value(prefix))]);
    let subject = if prefix.is_empty() { "the default policy" } else { prefix };
    let edit = ("Edit", url(EDIT));
    let buttons: &[_] = if prefix.is_empty() { &[edit] } else { &[("Remove", url(REMOVE)), edit] };
    html! {
        tr id={ "policy-" (prefix) } {
            td {
                (parts::namespace(prefix))
                @if let Some(ms) = settings.gc_grace_ms { span.sub { "GC grace period " (ui::duration(ms)) } }
                @if settings.scan == Some(true) { span.sub { "Scanned for vulnerabilities" } }
                @if settings.schema1 == Some(true) { span.sub { "Accepts schema 1 manifests" } }
                @if settings.sparse == Some(true) { span.sub { "Accepts sparse manifests" } }
                (team_links(&policy.teams))
            }
            td.full-width { (locations(policy, regions)) }
            td { (quota(policy)) }
            td {
                (retention(&effective.retention))
                @if settings.retention.is_none() { span.sub { "inherited" } }
                @if !effective.expire.is_empty() {
                    (expiry(&effective.expire))
                    @if settings.expire.is_none() { span.sub { "inherited" } }
                }
            }
            td {
                (parts::chips(&effective.immutable_tags))
                @if policy.inherited.immutable_tags.is_some() { span.sub { "inherited" } }
            }
            td.nowrap {
                (trash(effective.trash_ms))
                @if settings.trash_ms.is_none() {
                    span.sub { @if policy.sources.contains_key("trash") { "inherited" } @else { "default" } }
                }
            }
            td { (parts::row_buttons(request.can_operate(), subject, buttons)) }
        }
    }
}

fn team_links(teams: &[PolicyLayer]) -> Html {
    html! {
        @for prefix in teams.iter().take(TEAM_LINKS_MAX).map(|team| &team.prefix) {
            span.sub { a href=(NamespaceTab::POLICY.url(prefix)) { "Team policy of " (ui::text(prefix)) } }
        }
        @if teams.len() > TEAM_LINKS_MAX { span.sub { "and more team policies" } }
    }
}

/// One row for each layer. A viewer may have no access to its prefix, so there are no links.
pub(crate) fn layers_table(label: &str, layers: &[PolicyLayer]) -> Html {
    let layer_row = |PolicyLayer { prefix, set_by, settings }: &PolicyLayer| {
        let is_team = *set_by == SetBy::Team;
        html! {
            tr {
                td { @if prefix.is_empty() { "All repositories" } @else { (ui::text(prefix)) } }
                td {
                    @if is_team { "Its team" } @else { "Operators" }
                    @if settings.scan { span.sub { "Turns on scanning" } }
                }
                td { (settings.retention.as_ref().map_or_else(ui::none, retention)) }
                td { (expiry(&settings.expire)) }
                td { (parts::chips(&settings.immutable_tags)) }
                td.nowrap { (settings.trash_ms.map_or_else(ui::none, trash)) }
            }
        }
    };
    let rows = html! { @for layer in layers { (layer_row(layer)) } };
    ui::table(label, &["Namespace", "Set by", "Retention", "Expiry", "Immutable tags", "Trash"], rows)
}

pub(crate) fn trash(period_ms: u64) -> Html {
    html! { @if period_ms == 0 { "Off" } @else { (ui::duration(period_ms)) } }
}

fn locations(policy: &Policy, regions: &[String]) -> Html {
    let placement = &policy.effective.placement;
    html! {
        div.row.chips {
            @for region in regions {
                @if placement.is_empty() || placement.contains(region) {
                    span.location { (ui::icon(Icon::SERVER)) (region) }
                } @else {
                    s.location title="Outside the placement" { span.sr-only { "not " } (region) }
                }
            }
            @if policy.effective.is_resident() { (ui::badge(Tone::NEUTRAL, "Strict residency")) }
            @if policy.moving { (ui::badge(Tone::BUSY, "Moving")) }
        }
        span.sub {
            "A push waits for " (describe_durability(&policy.effective.durability))
            @if policy.inherited.durability.is_some() { " (inherited)" }
        }
    }
}

fn quota(policy: &Policy) -> Html {
    let Some((limits, usage)) = policy.settings.quota.zip(policy.usage) else { return ui::none() };
    quota_gauges(limits, usage)
}

pub(crate) fn quota_gauges(limits: QuotaLimits, usage: PolicyUsage) -> Html {
    html! {
        (gauge(usage.bytes, limits.bytes, ui::size, ""))
        (gauge(usage.repositories, limits.repositories, ui::count, " repositories"))
        (gauge(usage.manifests, limits.manifests, ui::count, " manifests"))
        (gauge(usage.tags, limits.tags, ui::count, " tags"))
        @if usage.trash_bytes > 0 { span.sub { (ui::size(usage.trash_bytes)) " in the trash" } }
        @if usage.counting { span.sub { "still counting" } }
    }
}

pub(crate) fn gauge(used: u64, limit: Option<u64>, figure: fn(u64) -> Html, unit: &str) -> Html {
    let Some(limit) = limit else { return html! {} };
    let (tone, note) = match limit.saturating_sub(used) {
        0 => (Tone::BAD, "Full"),
        left if left <= limit / 10 => (Tone::WARNING, "Almost full"),
        _ => (Tone::BUSY, ""),
    };
    html! {
        div.gauge {
            span.nowrap { (figure(used)) span.muted { " of " (figure(limit)) (unit) } }
            (ui::meter(tone, "Quota used", used, limit))
            @if !note.is_empty() { span.sub { (note) } }
        }
    }
}

pub(crate) fn retention(
    RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }: &RetentionRules,
) -> Html {
    let mut kept = Vec::from_iter(last.map(|last| format!("the newest {last}")));
    kept.extend(pushed_ms.map(|ms| format!("tags pushed within {}", ui::format_duration(ms))));
    kept.extend(pulled_ms.map(|ms| format!("tags pulled within {}", ui::format_duration(ms))));
    html! {
        span {
            "Keep "
            @if kept.is_empty() { "all tags" } @else {
                (kept.join(", "))
                @if !matching.is_empty() { ", and tags that match" }
                @for glob in matching { " " (ui::code(glob)) }
            }
        }
        @if let Some(ms) = untagged_ms { span.sub { "untagged for " (ui::duration(*ms)) } }
        @if let Some(bytes) = size_bytes { span.sub { "evict above " (ui::size(*bytes)) } }
    }
}

pub(crate) fn expiry(rules: &[ExpiryRule]) -> Html {
    html! {
        @if rules.is_empty() { (ui::none()) }
        @for rule in rules { div { (ui::code(&rule.pattern)) " expires after " (ui::duration(rule.age_ms)) " unused" } }
    }
}
