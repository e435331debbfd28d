//! The pages for deployed images: the reporters, and the list of each.

use admin::types::{DeployedImage, ListDeploymentsRequest, ListReportersRequest, RemoveReporterRequest, Reporter};
use api::resources::deployed;
use api::{Access, Error};
use maud::{Html, html};

use crate::administration::input::ROWS_PER_PAGE;
use crate::administration::parts;
use crate::{Form, Icon, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const REPORTERS: &str = "/console/deployed";
const REPORTER: &str = "/console/deployed/reporter";
const REMOVE: &str = "/console/deployed/remove";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::page(REPORTERS, Access::AccountOrOpen, reporters),
        Route::page(REPORTER, Access::AccountOrOpen, images),
        action::route(REMOVE, Access::Account, form, remove),
    ]
}

async fn reporters(request: PageRequest) -> Result<Page, Error> {
    let query = ListReportersRequest { after: request.get("after").to_owned(), limit: ROWS_PER_PAGE };
    let found = deployed::reporters(&request.api, query).await?;
    let rows = html! { @for reporter in &found.items { (reporter_row(&request, reporter)) } };
    let explanation = "Retention keeps the images that a cluster reports. Repeat this command on a schedule:";
    let command = ui::command("kubectl get all -A -o json | cluster-cli deployed report prod-eu -f -");
    let (title, explanation) = if request.api.may(api::Operation::ListReporters) {
        ("No cluster reports its images", explanation.to_owned())
    } else {
        let others = "Lists of tags mark the images that other reporters run.";
        ("You and your teams have no reporter", format!("{others} {explanation}"))
    };
    let empty = ui::empty(Icon::SERVER, title, &explanation, command);
    let body = ui::panel(html! {
        (ui::table_or(empty, "Reporters", &["Reporter", "State", ">Images", ">Last report", ""], rows))
        (ui::pager(&request, "after", found.next.as_deref()))
    });
    let page = Page::new(Nav::Deployed, "Deployed images", body);
    Ok(page.subtitle("The clusters that report what they run. No rule deletes those images."))
}

fn reporter_row(request: &PageRequest, reporter: &Reporter) -> Html {
    let id = reporter.reporter.as_str();
    let url = |path| ui::url(path, &[("reporter", id)]);
    html! {
        tr {
            td { (parts::name_link(Icon::SERVER, id, &url(REPORTER))) }
            td {
                @if reporter.silent {
                    (ui::badge(Tone::WARNING, "Silent"))
                    span.sub { "Its last list stays in force." }
                } @else if !reporter.problem.is_empty() {
                    (ui::badge(Tone::WARNING, "Incomplete"))
                } @else {
                    (ui::badge(Tone::GOOD, "Reporting"))
                }
                @if !reporter.problem.is_empty() { span.sub { (ui::prose(&ui::sentence(&reporter.problem))) } }
            }
            td { (ui::count(reporter.images)) }
            td { (ui::ago(reporter.reported_at_ms)) }
            td { (parts::row_buttons(may_remove(request, id), id, &[("Remove", url(REMOVE))])) }
        }
    }
}

/// Decides only whether to offer the button.
fn may_remove(request: &PageRequest, reporter: &str) -> bool {
    admin::images::deployments::is_accessible(&request.api, reporter, api::Operation::RemoveReporter)
}

async fn images(request: PageRequest) -> Result<Page, Error> {
    let reporter = request.get("reporter");
    let after = request.get("after").to_owned();
    let query = ListDeploymentsRequest { reporter: reporter.to_owned(), after, limit: ROWS_PER_PAGE };
    let found = deployed::images(&request.api, query).await?;
    let rows = html! { @for image in &found.items { (image_row(image)) } };
    let empty = html! { p.muted { "This page of the list has no image that you may see." } };
    let body = ui::panel(html! {
        (ui::table_or(empty, "Images", &["Image", "State"], rows))
        (ui::pager(&request, "after", found.next.as_deref()))
    });
    let actions = html! {
        @if may_remove(&request, reporter) {
            (ui::danger_button("Remove reporter", &ui::url(REMOVE, &[("reporter", reporter)])))
        }
    };
    let page = Page::new(Nav::Deployed, reporter, body).crumb("Deployed images", REPORTERS).actions(actions);
    Ok(page.subtitle("The tags and digests that this reporter protects."))
}

fn image_row(item: &DeployedImage) -> Html {
    let (repository, tag, digest) = domain::image_name::split(&item.image);
    let reference = digest.or(tag).unwrap_or_default();
    let name = ui::short_name(repository, reference);
    html! {
        tr {
            td { a.strong href=(ui::image_url(repository, reference)) { (ui::text(&name)) } }
            td { div.row {
                (ui::block_badge(&item.blocked, item.partly_blocked))
                @match item.protected_for_ms {
                    Some(ms) => { span.muted { "No longer reported, and protected for " (ui::duration(ms)) } }
                    None => { span { "Deployed" } }
                }
            } }
        }
    }
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let title = format!("Remove the reporter {}", request.get("reporter"));
    let form = Form::new(Nav::Deployed, title, "Remove reporter", REPORTERS);
    Ok(form.intro("Do this when you retire a cluster. If it still reports, it appears again."))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    let reporter = request.get("reporter").to_owned();
    Ok(parts::outcome(&deployed::remove(&request.api, RemoveReporterRequest { reporter }).await?))
}
