//! Searches a namespace's images by advisory or package.

use admin::images::inventory::PAGE_WAIT;
use admin::types::{FindImagesRequest, FindImagesResponse, FoundImage};
use api::{Error, ErrorKind};
use maud::{Html, html};

use crate::administration::input::ROWS_PER_PAGE;
use crate::repositories::{findings, found};
use crate::{Field, PageRequest, Tone, ui};

const WINDOWS: [(&str, &str); 4] =
    [("", "Any image"), ("1d", "In the last day"), ("7d", "In the last 7 days"), ("30d", "In the last 30 days")];

pub(super) async fn card(request: &PageRequest, namespace: &str) -> Result<Html, Error> {
    let query = FindImagesRequest {
        advisory: request.get("advisory").to_owned(),
        package: request.get("package").to_owned(),
        prefix: namespace.to_owned(),
        used: request.get("used").to_owned(),
        after: request.get("after").to_owned(),
        limit: ROWS_PER_PAGE,
        ..Default::default()
    };
    let results = if query.advisory.is_empty() && query.package.is_empty() {
        html! {}
    } else {
        match api::resources::scan::find::search(&request.api, query, PAGE_WAIT).await {
            Ok(found) => results(request, &found),
            Err(error) if matches!(error.kind, ErrorKind::InvalidArgument | ErrorKind::FailedPrecondition) => {
                ui::notice(Tone::BAD, &ui::sentence(&error.message), "", &ui::sentence(error.hint()))
            }
            Err(error) => return Err(error),
        }
    };
    let text = |name: &str, label: &str| Field::text(name, label).value(request.get(name));
    let body = html! {
        form.toolbar role="search" aria-label="Find images" action=(request.path) {
            input type="hidden" name="name" value=(namespace);
            (text("advisory", "Advisory").placeholder("CVE-2099-0001"))
            (text("package", "Package").placeholder("NAME or NAME@VERSION"))
            (Field::select("used", "Used", WINDOWS).value(request.get("used")))
            button.button { "Search" }
        }
    };
    let description = "Enter either an advisory or a package.";
    Ok(html! { (ui::card_with("Find images", description, html! {}, body)) (results) })
}

fn results(request: &PageRequest, found: &FindImagesResponse) -> Html {
    let rows = html! { @for image in &found.items { (row(image)) } };
    let empty = html! {
        p.muted {
            @if found.partial { "The search is incomplete, so an image may still be affected." }
            @else { "No searched image matches." }
        }
    };
    let body = html! {
        (ui::table_or(empty, "Matching images", &["Image", "Packages", "Last used", "Deployed at"], rows))
        (ui::pager(request, "after", found.next.as_deref()))
    };
    let title = ui::plural(found.total, "matching image", "matching images");
    html! { (findings::warnings(&found.warnings)) (ui::card_with(&title, &found.summary, html! {}, body)) }
}

fn row(image: &FoundImage) -> Html {
    html! {
        tr {
            td { (found::name(image)) }
            td {
                @for found in &image.packages {
                    div.row {
                        (ui::text(&found.package)) (findings::version(&found.version))
                        @if !found.severity.is_empty() { (findings::severity_badge(&found.severity, found.excepted)) }
                        @if !found.fixed_version.is_empty() {
                            span.muted { "fixed in " (findings::version(&found.fixed_version)) }
                        }
                    }
                }
                @if image.has_more_packages { span.sub { "and more" } }
            }
            td { (found::last_uses(image)) }
            td { (found::deployments(image)) }
        }
    }
}
