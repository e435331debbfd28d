//! Shows viewers why their pushes and pulls were refused.

use api::Error;
use api::resources::refusals::{self, ListOwnRefusals, OwnRefusal, Refusal};
use maud::{Html, html};

use crate::{PageRequest, Tone, ui};

const ROWS_MAX: u32 = 20;

fn target(Refusal { repository, reference, .. }: &Refusal) -> String {
    reference.as_ref().map_or_else(|| repository.clone(), |reference| ui::short_name(repository, reference))
}

/// The reason, without advice that the hint repeats.
fn cause(refusal: &Refusal, hint: &str) -> String {
    ui::sentence(refusal.reason.trim_end_matches(hint).trim_end_matches("; "))
}

/// Points out the viewer's latest refused push, to one repository or to any. Empty once a push there has succeeded.
pub(crate) async fn notice(request: &PageRequest, repository: Option<&str>) -> Result<Html, Error> {
    let Some(OwnRefusal { refusal, hint, .. }) = refusals::latest_unresolved(&request.api, repository).await? else {
        return Ok(html! {});
    };
    let title = if request.viewer.name() == Some(refusal.account.as_str()) {
        format!("Your push to `{}` was refused", target(&refusal))
    } else {
        format!("A push by the robot `{}` to `{}` was refused", refusal.account, target(&refusal))
    };
    Ok(ui::notice(Tone::WARNING, &title, &cause(&refusal, &hint), &ui::sentence(&hint)))
}

/// The refusals of the viewer, their robots and their teams' robots. Empty if there are none.
pub(crate) async fn own_card(request: &PageRequest) -> Result<Html, Error> {
    let input = ListOwnRefusals { limit: Some(ROWS_MAX), ..ListOwnRefusals::default() };
    let items = refusals::list_own(&request.api, input).await?.items;
    if items.is_empty() {
        return Ok(html! {});
    }
    let rows = html! { @for item in &items { (row(request, item)) } };
    let table = ui::table("Refused pushes and pulls", &["Image", "Reason", ">Last attempt"], rows);
    Ok(ui::card_with(
        "Refused pushes and pulls",
        "What the registry answered in the last week, newest first.",
        html! {},
        table,
    ))
}

fn row(request: &PageRequest, item: &OwnRefusal) -> Html {
    let refusal = &item.refusal;
    let is_robots = request.viewer.name() != Some(refusal.account.as_str());
    html! {
        tr id={ "refusal-" (refusal.id) } {
            td {
                span.strong { (ui::text(&target(refusal))) }
                span.sub { (refusal.operation) @if is_robots { " by " (ui::text(&refusal.account)) } }
            }
            td {
                (ui::prose(&cause(refusal, &item.hint)))
                span.sub { (ui::prose(&ui::sentence(&item.hint))) }
            }
            td.nowrap {
                (ui::ago(refusal.at_ms))
                @if refusal.attempts > 1 { span.sub { (ui::plural(refusal.attempts, "attempt", "attempts")) } }
            }
        }
    }
}
