//! The pages of an action.

use admin::runner::risk;
use itertools::Itertools as _;
use maud::{Html, html};

use super::{Flow, Outcome};
use crate::{Field, Page, Tone, error_page, params, ui};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Details,
    Review,
    Done,
}

fn page(flow: &Flow, current: Step, error: Option<&api::Error>, body: Html) -> Page {
    let steps = [(Step::Details, "Details"), (Step::Review, "Review"), (Step::Done, "Done")];
    let body = html! {
        ol.steps aria-label="Steps" {
            @for (step, label) in steps.into_iter().skip(usize::from(!flow.form.has_inputs())) {
                li aria-current=[(step == current).then_some("step")] { (label) }
            }
        }
        @if let Some(error) = error { (error_page::notice(&for_form(error.clone().for_viewer(&flow.request.viewer)))) }
        (body)
    };
    Page {
        status: error.map(api::status).unwrap_or_default(),
        subtitle: flow.form.intro.clone().filter(|_| current != Step::Done),
        ..Page::new(flow.form.nav, &flow.form.title, body)
    }
}

fn for_form(error: api::Error) -> api::Error {
    let remedy = ui::without_flags(error.hint()).into();
    api::Error { message: ui::without_flags(&error.message), remedy, ..error }
}

pub(super) fn blank_form(flow: &Flow) -> Page {
    page(flow, Step::Details, None, form(flow, &flow.form.fields, &flow.version))
}

/// The form with what the user entered.
pub(super) fn filled_form(flow: &Flow, seen_version: &str, error: Option<&api::Error>) -> Page {
    if !flow.form.has_inputs() {
        return page(flow, Step::Review, error, html! { div.action { (ui::button("Back", &flow.form.back_url)) } });
    }
    let fields: Vec<Field> = flow.form.fields.iter().map(|field| field.refilled(&flow.entered)).collect();
    page(flow, Step::Details, error, form(flow, &fields, seen_version))
}

fn form(flow: &Flow, fields: &[Field], version: &str) -> Html {
    html! {
        form.action.card method="post" action=(flow.request.url) {
            div.card-body { div.fields { @for field in fields { (field) } } }
            @if flow.form.is_edit { (Field::hidden("_version", version)) }
            div.card-foot { button.button.primary { "Preview" } (ui::button("Cancel", &flow.form.back_url)) }
        }
    }
}

pub(super) fn preview(flow: &Flow, outcome: &Outcome, error: Option<&api::Error>) -> Page {
    let form = &flow.form;
    let is_destructive = form.name_to_type.is_some() || !flow.risks.is_empty();
    let consent = risk::keys(&flow.risks).map(|key| format!("{key:x}")).join(".");
    let tone = if is_destructive { Tone::WARNING } else { Tone::NEUTRAL };
    let body = html! {
        form.action.card method="post" action=(flow.request.url) {
            div.card-head { div { h2 { "Dry run" } p.muted { "This is what happens when you confirm." } } }
            div.card-body {
                (describe(tone, outcome))
                @if !flow.risks.is_empty() { p.strong { "This change " (risk::describe(&flow.risks)) "." } }
                @if let Some(name) = &form.name_to_type {
                    (Field::text("_confirm", &format!("Type `{name}` to confirm")).required())
                }
            }
            (Field::hidden("_values", params::encode(flow.entered.iter())))
            (Field::hidden("_version", &flow.version))
            (Field::hidden("_consent", consent))
            div.card-foot {
                button.button.primary.danger[is_destructive] name="_step" value="apply" { (form.submit_label) }
                @if form.has_inputs() { button.button name="_step" value="edit" formnovalidate { "Back" } }
                (ui::button("Cancel", &form.back_url))
            }
        }
    };
    page(flow, Step::Review, error, body)
}

pub(super) fn result(flow: &Flow, outcome: &Outcome) -> Page {
    let (label, url) = outcome.next.clone().unwrap_or_else(|| ("Continue".to_owned(), flow.form.back_url.clone()));
    let body = html! {
        div.action.card {
            div.card-head { h2 { "Result" } }
            div.card-body {
                @if let Some(notice) = ui::unapplied(&flow.request.api) { (notice) }
                (describe(Tone::GOOD, outcome))
            }
            div.card-foot { a.button.primary href=(url) data-after-change { (label) } }
        }
    };
    page(flow, Step::Done, None, body)
}

fn describe(tone: Tone, outcome: &Outcome) -> Html {
    html! {
        (ui::notice(tone, &outcome.summary, "", ""))
        (outcome.details)
        @if !outcome.command.is_empty() {
            div.field { p.help { "Equivalent command" } (ui::command(&outcome.command)) }
        }
    }
}
