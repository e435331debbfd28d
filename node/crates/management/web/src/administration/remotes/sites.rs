//! Lists edge sites with their lag, and removes retired ones.

use admin::types::{ListSitesRequest, SiteStatus};
use api::resources::sites::{self, SiteName};
use api::{Access, Error, Operation};
use maud::{Html, html};

use super::common::{self, SITES};
use crate::administration::{input, parts};
use crate::{Form, Icon, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const REMOVE: &str = "/console/admin/site/remove";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(SITES, Access::Role(Operation::ListSites), list),
        action::route(REMOVE, Access::Role(Operation::RemoveSite), form, remove),
    ]
}

fn state(site: &SiteStatus) -> Html {
    match site.state.as_str() {
        "idle" => ui::badge(Tone::GOOD, "Idle"),
        "silent" => ui::badge(Tone::BAD, "Silent"),
        other => common::state(other),
    }
}

fn lag(site: &SiteStatus) -> Html {
    html! {
        @if site.lag_ms == 0 {
            "Up to date"
        } @else {
            span.strong { (ui::duration(site.lag_ms)) }
            span.sub {
                @if site.needs_full_sync { "needs a full pass" }
                @else { (ui::plural(site.pending_changes, "change", "changes")) " pending" }
            }
        }
    }
}

fn row(request: &PageRequest, site: &SiteStatus) -> Html {
    let id = format!("{}/{}", site.account, site.name);
    let remove = ui::url(REMOVE, &[("name", site.name.as_str()), ("account", site.account.as_str())]);
    html! {
        tr id={ "site-" (id) } {
            td.strong { (ui::text(&site.name)) }
            td { (ui::text(&site.account)) }
            td { (state(site)) }
            td { (lag(site)) }
            td { (ui::ago(site.last_contact_ms)) }
            td { (parts::row_buttons(request.can_operate(), &id, &[("Remove", remove)])) }
        }
    }
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let is_filtered = request.get("view") == "behind";
    let query = ListSitesRequest {
        q: request.get("q").to_owned(),
        behind: is_filtered,
        after: request.get("after").to_owned(),
        limit: input::ROWS_PER_PAGE,
    };
    let found = sites::list(&request.api, query).await?;
    let views = [
        (format!("All ({})", ui::format_count(found.sites)), SITES.to_owned(), !is_filtered),
        (
            format!("Behind ({})", ui::format_count(found.sites_behind)),
            ui::url(SITES, &[("view", "behind")]),
            is_filtered,
        ),
    ];
    let empty = if found.sites == 0 {
        let explanation = "A site appears here once its import follows the changes of this registry.";
        ui::empty(Icon::SERVER, "No sites yet", explanation, html! {})
    } else {
        ui::empty(Icon::CHECK, "Every site is up to date", "No site has a lag, fails or is silent.", html! {})
    };
    let page = api::Page { items: found.items, next: found.next };
    let rows = html! { @for site in &page.items { (row(&request, site)) } };
    let table = ui::table("Sites", &["Site", "Account", "State", "Lag", "Last contact", ""], rows);
    let body = html! {
        div.list-controls { (ui::tabs("Sites to show", views)) (ui::search(&request, "q", "Filter sites")) }
        (ui::panel(parts::paged(&request, &page, table, empty)))
    };
    Ok(common::list_page(&request, "Sites", body).subtitle("Edge sites that follow this registry, and their lag."))
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let form = Form::new(Nav::Registries, format!("Remove the site {}", request.get("name")), "Remove site", SITES);
    Ok(form.intro("The site keeps its images and its access. If it still polls, it appears again."))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    let name = SiteName { account: request.get("account").to_owned(), site: request.get("name").to_owned() };
    Ok(parts::outcome(&sites::delete(&request.api, name).await?))
}
