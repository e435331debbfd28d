//! Lists imports, and shows the progress and problems of one.

use admin::types::ImportStatus;
use api::resources::remotes::imports;
use api::{Access, Error, Operation};
use health::remotes::{
    import_problem_count, import_settings, import_summary, is_working, seconds, verification_summary,
};
use health::units::{count, rate, thousands};
use maud::{Html, html};

use super::common::{self, IMPORTS, buttons};
use super::import_actions::{CUTOVER, EDIT, FINISH, IMPORT, NEW, PAUSE, REMOVE, RESUME, SYNC, VERIFY, find};
use crate::administration::{input, parts};
use crate::{Icon, Nav, Page, PageRequest, Route, Tone, ui};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(IMPORTS, Access::Role(Operation::ShowImports), list),
        Route::page(IMPORT, Access::Role(Operation::ShowImports), page),
    ]
}

fn progress_bar(import: &ImportStatus) -> Html {
    let progress = import.progress.unwrap_or_default();
    let tone = match (import.busy, progress.images_failed) {
        (true, _) => Tone::BUSY,
        (false, 0) => Tone::GOOD,
        (false, _) => Tone::WARNING,
    };
    html! {
        (ui::meter(tone, "Images processed", progress.images_done, progress.images_total))
        span.sub { (ui::text(&import_summary(import))) }
    }
}

async fn list(request: PageRequest) -> Result<Page, Error> {
    let page = imports::list(&request.api, input::listing(&request)).await?;
    let rows = html! {
        @for import in page.items.iter().map(|item| &item.status) {
            tr id={ "import-" (import.name) } {
                (common::name_cell(IMPORT, &import.name, &import.remote))
                td { (common::state(&import.state)) @if import.cutover { span.sub { "cut over" } } }
                td { (progress_bar(import)) }
                td { (ui::ago(import.last_pass_ms)) }
            }
        }
    };
    let table = ui::table("Imports", &["Import", "State", "Progress", "~Last pass"], rows);
    let explanation = "Copy Harbor, Quay, GitLab, distribution or an OCI layout. Every image keeps its digest.";
    let empty = ui::empty(Icon::COPY, "No imports yet", explanation, html! {});
    Ok(common::list_page(&request, "Imports", ui::panel(parts::paged(&request, &page, table, empty)))
        .subtitle("Copies of other registries, made once, on a schedule or continuously.")
        .actions(parts::create_button(&request, "New import", NEW)))
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let import = find(&request).await?;
    let offer = |actions: &[(&str, &str)]| html! { @if import.state != "finished" { (buttons(&request, actions)) } };
    let mut next_steps = vec![("Run again", SYNC), ("Verify", VERIFY), ("Cut over", CUTOVER), ("Finish", FINISH)];
    next_steps.retain(|(_, path)| import.state != "paused" && !(import.cutover && *path == CUTOVER));
    let body = html! {
        (common::error_notice("The last attempt failed", &import.last_error, "Fix the cause, and run it again."))
        @for notice in &import.notices { (ui::notice(Tone::WARNING, "Note", notice, "")) }
        (figures(&import))
        (ui::card_with("Migration", "", offer(&next_steps), steps(&import)))
        (common::problems_card("Problems", &import.problems, import_problem_count(&import)))
        @if let Some(result) = &import.verification {
            (common::problems_card("Differences", &result.differences, result.difference_count))
            (common::problems_card("Not checked", &result.unchecked, result.unchecked_count))
            (common::problems_card("Unavailable at the source", &result.unavailable, result.unavailable_count))
        }
        (common::settings_card(import_settings(&import), offer(&[("Edit", EDIT)])))
    };
    let toggle = if import.state == "paused" { ("Resume", RESUME) } else { ("Pause", PAUSE) };
    Ok(Page::new(Nav::Registries, &import.name, body)
        .crumb("Imports", IMPORTS)
        .subtitle(common::subtitle(&import.state, &import.remote))
        .actions(html! { (offer(&[toggle])) (buttons(&request, &[("Remove", REMOVE)])) }))
}

fn figures(import: &ImportStatus) -> Html {
    let progress = import.progress.unwrap_or_default();
    let total =
        format!("of {} in {}", thousands(progress.images_total), count(progress.repositories_total, "repository"));
    let timing = if is_working(import) {
        let left = progress.eta_seconds.map_or("Estimating the time left".to_owned(), |left| seconds(left) + " left");
        ui::stat("Rate", rate(progress.bytes_per_second as f64), left)
    } else {
        let next = html! {
            @if import.next_pass_ms > 0 { "Next " (ui::ago(import.next_pass_ms)) }
            @else { (ui::plural(import.passes, "pass", "passes")) " completed" }
        };
        ui::stat("Last pass", ui::ago(import.last_pass_ms), next)
    };
    ui::stats([
        ui::stat("Images", ui::count(progress.images_done), total),
        ui::stat("Downloaded", ui::size(progress.bytes_copied), count(progress.blobs_copied, "blob") + " in this pass"),
        timing,
        ui::stat("Failed", ui::count(progress.images_failed), count(progress.conflicts, "tag conflict")),
    ])
}

fn steps(import: &ImportStatus) -> Html {
    let verification = html! {
        @if let Some(result) = &import.verification {
            @let tone = if result.difference_count + result.unchecked_count == 0 { Tone::GOOD } else { Tone::WARNING };
            span.row { (ui::badge(tone, &verification_summary(result))) (ui::ago(result.at_ms)) }
            @for limitation in &result.limitations { span.sub { "Not checked: " (ui::text(limitation)) } }
        } @else { "Not verified yet" }
    };
    let cutover = match (import.state.as_str(), import.cutover) {
        ("finished", _) => "Finished. The source is detached.",
        (_, true) => "Pushes are accepted, and reads fall back to the source. Switch DNS, then finish.",
        (_, false) => "Not yet. The repositories that this import created are read-only.",
    };
    ui::facts([("Copy", progress_bar(import)), ("Verification", verification), ("Cutover", html! { (cutover) })])
}
