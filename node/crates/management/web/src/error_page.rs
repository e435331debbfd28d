//! Shows an error with its cause and the next step.

use api::ErrorKind;
use maud::{Html, html};

use crate::{Icon, Nav, Page, PageRequest, Tone, ui};

pub(crate) fn title(error: &api::Error) -> &'static str {
    match error.kind {
        ErrorKind::NotFound => "Not found",
        ErrorKind::Unauthenticated => "Login required",
        ErrorKind::PermissionDenied => "Permission denied",
        ErrorKind::ResourceExhausted => "Too many requests",
        ErrorKind::Unavailable => "Temporarily unavailable",
        ErrorKind::OutcomeUnknown => "Outcome unknown",
        ErrorKind::Internal => "Internal error",
        _ => "Request refused",
    }
}

pub(crate) fn notice(error: &api::Error) -> Html {
    let error = error.clone().shortened();
    html! {
        div role="alert" { (ui::notice(Tone::BAD, &ui::sentence(&error.message), "", &ui::sentence(error.hint()))) }
    }
}

/// The page is live, so it turns into the requested one once that exists or is allowed.
pub(crate) fn page(error: api::Error) -> Page {
    let icon = match error.kind {
        ErrorKind::NotFound => Icon::SEARCH,
        ErrorKind::PermissionDenied => Icon::SHIELD,
        _ => Icon::WARNING,
    };
    let link = ui::button("Browse repositories", "/console/repositories");
    let body = ui::panel(ui::empty(icon, &ui::sentence(&error.message), &ui::sentence(error.hint()), link));
    Page { status: api::status(&error), ..Page::new(Nav::None, title(&error), body) }
}

/// Turns every error into a page, except a missing login.
pub(crate) fn recover(request: &PageRequest, error: api::Error) -> Result<Page, api::Error> {
    if error.kind == ErrorKind::Unauthenticated { Err(error) } else { Ok(page(error.for_viewer(&request.viewer))) }
}
