//! Who pulled an image, in all regions.

use admin::types::{ListPullsRequest, PullGap, PullRecord};
use api::resources::pulls;
use api::{Access, Error, Operation};
use maud::{Html, html};

use crate::{Field, Icon, Nav, Page, PageRequest, Route, Tone, ui};

const PATH: &str = "/console/pulls";
const ROWS_PER_PAGE: u32 = 50;
const FILTERS: [&str; 3] = ["image", "account", "since"];

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::page(PATH, Access::RoleOrTeam(Operation::ListPulls), page)]
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let query = ListPullsRequest {
        image: request.local_name("image")?.to_owned(),
        account: request.get("account").to_owned(),
        since: request.get("since").to_owned(),
        after: request.get("after").to_owned(),
        limit: ROWS_PER_PAGE,
    };
    let list = match pulls::list(&request.api, query).await {
        Ok(found) => {
            let explanation = match found.next {
                Some(_) => "None of the pulls searched so far matches. The next page searches older ones.",
                None if found.partial => "The records that could be searched have no such pull.",
                None => "No region has served such a pull in this period.",
            };
            let empty = ui::empty(Icon::LIST, "No pulls", explanation, html! {});
            let rows = html! { @for pull in &found.items { (row(&request, pull)) } };
            let table = ui::table_or(empty, "Pulls", &["Image", "Account", "Address", "~Region", ">Time"], rows);
            let pager = ui::pager(&request, "after", found.next.as_deref());
            html! { (gaps(&found.gaps)) (ui::panel(html! { (table) (pager) })) }
        }
        // The form stays, so that the viewer can correct it.
        Err(error) if matches!(error.kind, api::ErrorKind::InvalidArgument | api::ErrorKind::NotFound) => {
            crate::error_page::notice(&error)
        }
        Err(error) => return Err(error),
    };
    let page = Page::new(Nav::Pulls, "Pulls", html! { (filter(&request)) (list) });
    // An update would search the logs of all nodes again.
    Ok(page.subtitle("Who pulled what, in every region. Newest first.").without_updates())
}

fn filter(request: &PageRequest) -> Html {
    let field = |name, label, placeholder| Field::text(name, label).value(request.get(name)).placeholder(placeholder);
    html! {
        form.toolbar role="search" aria-label="Filter the pulls" action=(PATH) {
            (field("image", "Image, prefix or digest", "Any"))
            (field("account", "Account", "Any"))
            (field("since", "Period", "All that is kept").suggestions(["1h", "24h", "7d", "30d"]))
            button.button { "Filter" }
            @if FILTERS.iter().any(|name| !request.get(name).is_empty()) { (ui::button("Clear", PATH)) }
        }
    }
}

fn gaps(gaps: &[PullGap]) -> Html {
    let causes = Vec::from_iter(gaps.iter().map(|gap| gap.message.as_str())).join("; ") + ".";
    html! { @if !gaps.is_empty() { (ui::notice(Tone::WARNING, "Some pulls may be missing", &causes, "")) } }
}

fn row(request: &PageRequest, pull: &PullRecord) -> Html {
    let name = if pull.tag.is_empty() { pull.repository.clone() } else { format!("{}:{}", pull.repository, pull.tag) };
    let filters = FILTERS.map(|name| (name, if name == "account" { pull.account.as_str() } else { request.get(name) }));
    html! {
        tr id={ "pull-" (pull.id) } {
            td.full-width {
                @if pull.stored {
                    a.strong href=(ui::image_url(&pull.repository, &pull.digest)) { (ui::text(&name)) }
                } @else {
                    span.strong { (ui::text(&name)) } " " (ui::chip("no longer stored"))
                }
                span.sub { (ui::digest(&pull.digest)) @if pull.request == "check" { " · only checked the digest" } }
            }
            td {
                @if pull.account.is_empty() {
                    span.muted { "Anonymous" }
                } @else if pull.address.is_empty() {
                    span.muted { (ui::text(&pull.account)) }
                } @else {
                    a href=(ui::url(PATH, &filters)) { (ui::text(&pull.account)) }
                }
            }
            td.nowrap {
                @if pull.address.is_empty() { (ui::none()) } @else { (ui::text(&pull.address)) }
                @if pull.proxy { span.sub { "a proxy" } }
            }
            td {
                (ui::text(&pull.region))
                @if pull.member != pull.region { span.sub { (ui::text(&pull.member)) } }
            }
            td.nowrap { (ui::timestamp(pull.at_ms)) }
        }
    }
}
