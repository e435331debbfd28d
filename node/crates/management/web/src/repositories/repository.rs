//! The Repository page: its figures, its tags or manifests, and the policy that applies.

use admin::types::values::Actions;
use admin::types::{PullsOnDay, ShowRepositoryRequest, ShowRepositoryResponse};
use api::resources::inventory;
use maud::{Html, html};

use super::parts::{self, date};
use super::tag_list::{manifests, tags};
use crate::{Nav, Page, PageRequest, ui};

const DAY_MS: u64 = 86_400_000;
const CHART_DAYS: u64 = 30;

pub(super) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let name = request.get("name");
    let shown = inventory::repository(&request.api, ShowRepositoryRequest { repository: name.to_owned() }).await?;
    let summary = shown.repository.clone().unwrap_or_default();
    let pulls = summary.pulls.unwrap_or_default();
    let view = request.get("view");
    let listing = if view == "manifests" { manifests(&request, name).await? } else { tags(&request, name).await? };
    let tabs = [("Newest tags", ""), ("Tags by name", "name"), ("All manifests", "manifests")]
        .map(|(label, value)| (label, ui::url(&request.path, &[("name", name), ("view", value)]), view == value));
    let refused = crate::refusals::notice(&request, Some(name)).await?;
    let body = html! {
        (refused)
        (parts::quota_notices(&shown.quotas))
        (ui::stats([
            ui::stat("Tags", ui::count(summary.tags), ui::plural(summary.manifests, "manifest", "manifests")),
            parts::size_stat(summary.size, "other repositories"),
            ui::stat("Pulls", ui::count(pulls.pulls), parts::last_used(pulls)),
            ui::stat("Last push", ui::ago(summary.pushed_at_ms), html! {
                @if summary.pushed_at_ms > 0 { (date(summary.pushed_at_ms)) }
            }),
        ]))
        div.list-controls {
            (ui::tabs("Views", tabs))
            @if view != "manifests" { (ui::search(&request, "q", "Filter tags")) }
        }
        (ui::panel(listing))
        (super::description::card(&request, name, &shown.description))
        div.columns.equal-height { (storage(&shown)) (pull_chart(&shown.daily_pulls, runtime::clock::wall_ms())) }
    };
    let actions = html! {
        (ui::button("Deleted images", &ui::url("/console/trash", &[("prefix", name)])))
        @if parts::is_allowed(&request, name, Actions::DELETE) {
            (ui::danger_button("Delete repository", &ui::url("/console/repository/delete", &[("repository", name)])))
        }
    };
    let subtitle = html! { (ui::code(&format!("{}/{name}", request.host()))) " " (ui::public_badge(&request, name)) };
    let page = Page::new(Nav::Repositories, name, body).subtitle(subtitle);
    Ok(parts::with_path(page.actions(actions), name))
}

fn storage(shown: &ShowRepositoryResponse) -> Html {
    let chips = |labels: &[String]| {
        html! {
            div.row { @for label in labels { (ui::chip(label)) } @if labels.is_empty() { span.muted { "None" } } }
        }
    };
    let mut facts = vec![
        ("Stored in".to_owned(), chips(&shown.regions)),
        ("Durability".to_owned(), ui::text(&shown.durability)),
        ("Immutable tags".to_owned(), chips(&shown.immutable_tags)),
    ];
    facts.extend(shown.quotas.iter().map(|quota| (parts::quota_title(quota), parts::quota_meter(quota))));
    if shown.trash_bytes > 0 {
        facts.push(("In the trash".to_owned(), ui::size(shown.trash_bytes)));
    }
    if shown.unreferenced_bytes > 0 {
        let value = html! { (ui::size(shown.unreferenced_bytes)) ", until garbage collection" };
        facts.push(("Unreferenced".to_owned(), value));
    }
    ui::card("Storage and policy", ui::facts(facts))
}

fn pull_chart(days: &[PullsOnDay], now_ms: u64) -> Html {
    let first_day = (now_ms / DAY_MS).saturating_sub(CHART_DAYS - 1);
    let peak = days.iter().map(|day| day.pulls).max().unwrap_or(0);
    let total = ui::plural(days.iter().map(|day| day.pulls).sum(), "pull", "pulls");
    let summary = format!("{total} in {CHART_DAYS} days");
    ui::card(
        "Pulls per day",
        html! {
            div {
                svg.pull-chart viewBox="0 0 300 100" preserveAspectRatio="none" role="img" aria-label=(summary) {
                    @for offset in 0..CHART_DAYS {
                        @let day_ms = (first_day + offset) * DAY_MS;
                        @let pulls = days.iter().find(|day| day.day_ms == day_ms).map_or(0, |day| day.pulls);
                        @let height = 3 + pulls.saturating_mul(97) / peak.max(1);
                        rect.zero[pulls == 0] x=(offset * 10 + 1) y=(100 - height) width="8" height=(height) rx="1" {
                            title { (date(day_ms)) ": " (ui::plural(pulls, "pull", "pulls")) }
                        }
                    }
                }
                div.sub.pull-axis { span { (date(first_day * DAY_MS)) } span { (summary) } span { "Today" } }
            }
        },
    )
}
