//! The advisory database, the scan queue and the workers.

use admin::types::{ScanDatabase, ScanStatusResponse, ScanWorker, ScheduledRefusal};
use api::resources::scan::database::{self, AcceptDatabase, PutDatabase};
use api::resources::scan::status::{self, RetryScans};
use api::{Access, Error, ErrorKind, NoInput, Operation};
use domain::units::exact_duration;
use maud::{Html, html};

use super::frame::{self, SCANNING};
use crate::administration::{input, parts};
use crate::{Field, Form, Nav, Outcome, Page, PageRequest, Route, Tone, action, ui};

const SET: &str = "/console/admin/scanning/database";
const ACCEPT: &str = "/console/admin/scanning/accept";
const REMOVE: &str = "/console/admin/scanning/remove";
const RETRY: &str = "/console/admin/scanning/retry";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(SCANNING, Access::Role(Operation::ScanStatus), page),
        action::route(SET, Access::Role(Operation::SetScanDatabase), form, set),
        action::route(ACCEPT, Access::Role(Operation::SetScanDatabase), form, accept),
        action::route(REMOVE, Access::Role(Operation::SetScanDatabase), form, remove),
        action::route(RETRY, Access::Role(Operation::RetryScans), form, retry),
    ]
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let status = status::get(&request.api, NoInput {}).await?;
    let body = html! {
        @for warning in &status.warnings { (ui::notice(Tone::WARNING, &ui::sentence(warning), "", "")) }
        @if !status.scheduled_refusals.is_empty() { (refusals_card(&status.scheduled_refusals)) }
        (database_card(&request, status.database.as_ref()))
        (queue_card(&request, &status))
        (workers_card(&status.workers))
    };
    Ok(frame::page(&request, "Scanning", None, body).subtitle("What finds the vulnerabilities, and why a scan waits."))
}

fn refusals_card(refusals: &[ScheduledRefusal]) -> Html {
    let rows = html! {
        @for image in refusals {
            tr {
                td { (parts::image_link(&image.repository, &image.digest)) }
                td { (ui::duration(image.grace_ends_in_ms)) }
                td { (ui::text(&image.reason)) }
            }
        }
    };
    ui::card("Pulls will be refused", ui::table("Images in a grace period", &["Image", ">Time left", "Reason"], rows))
}

fn database_card(request: &PageRequest, database: Option<&ScanDatabase>) -> Html {
    let buttons = html! {
        @if request.can_operate() {
            @if database.is_some() { (ui::danger_button("Remove", REMOVE)) }
            @if let Some(database) = database.filter(|database| !database.rejected_digest.is_empty()) {
                (ui::button("Accept losses", &ui::url(ACCEPT, &[("digest", database.rejected_digest.as_str())])))
            }
            (ui::button("Set database", SET))
        }
    };
    let body = match database {
        Some(database) => ui::facts(database_facts(database)),
        None => html! { p.muted { "None is set, so nothing is scanned." } },
    };
    ui::card_with("Advisory database", "When its tag moves, a worker checks it and rescans all images.", buttons, body)
}

fn database_facts(database: &ScanDatabase) -> Vec<(&'static str, Html)> {
    let settings = database.settings.clone().unwrap_or_default();
    let in_use = html! {
        @if let Some(built_ms) = database.built_ms {
            (ui::digest(&database.digest)) ", built " (ui::ago(built_ms)) " "
            @if database.stale { (ui::badge(Tone::BAD, "Stale")) }
        } @else {
            (ui::badge(Tone::WARNING, "None yet"))
        }
    };
    let mut facts = vec![
        ("Artifact", ui::code(&settings.artifact)),
        ("Java index", if settings.java.is_empty() { ui::none() } else { ui::code(&settings.java) }),
        ("Maximum age", ui::duration(settings.max_age_ms)),
        ("In use", in_use),
    ];
    if !database.candidate.is_empty() {
        facts.push(("Next", html! { (ui::digest(&database.candidate)) ", once a worker has checked it" }));
    }
    if !database.rejection.is_empty() {
        facts.push(("Rejected", ui::text(&database.rejection)));
    }
    facts
}

fn queue_card(request: &PageRequest, status: &ScanStatusResponse) -> Html {
    let rows = html! {
        @for wait in &status.waits {
            tr {
                td { (parts::namespace(&wait.repository)) }
                td { (ui::count(wait.jobs)) }
                td { (ui::duration(wait.oldest_ms)) }
                td { (ui::text(&wait.reason)) }
            }
        }
    };
    let empty = html! { p.muted { "No scan is waiting." } };
    let body = html! {
        (ui::table_or(empty, "Waiting scans", &["Repository", ">Jobs", ">Oldest", "Reason"], rows))
        @if status.more { p.sub { "More jobs are waiting than are listed." } }
        @if status.backfilling { p.sub { "Earlier images are still being added." } }
    };
    let images = ui::plural(status.queued_images, "image", "images");
    let rescans = ui::plural(status.queued_rescans, "rescan", "rescans");
    let buttons = html! { @if request.can_operate() { (ui::button("Retry scans", RETRY)) } };
    ui::card_with("Queue", &format!("{images} and {rescans}."), buttons, body)
}

fn workers_card(workers: &[ScanWorker]) -> Html {
    let rows = html! {
        @for worker in workers {
            tr {
                td.strong { (ui::text(&worker.name)) span.sub { (ui::text(&worker.account)) } }
                td { (ui::text(&worker.region)) }
                td { (ui::text(&worker.scanner)) }
                td { (ui::text(&worker.isolation)) }
                td { (ui::duration(worker.seen_ago_ms)) " ago" }
            }
        }
    };
    let empty = html! { p.muted { (ui::prose("No worker is running. Start one with `cluster-cli scan worker`.")) } };
    let headings = ["Worker", "Region", "Scanner", "Isolation", ">Last seen"];
    ui::card("Workers", ui::table_or(empty, "Workers", &headings, rows))
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let form = |title: &str, submit: &str| Form::new(Nav::SupplyChain, title, submit, SCANNING);
    if request.path == RETRY {
        let help = "This image is scanned again, whatever its status. Without it, the failed and incomplete scans in \
                    the repository and under it are repeated.";
        return Ok(form("Retry scans", "Scan again")
            .field(Field::text("repository", "Repository").value(request.get("repository")).required())
            .field(Field::text("reference", "Tag or digest").value(request.get("reference")).help(help)));
    }
    if request.path == ACCEPT {
        return Ok(form("Accept a database that has lost advisories", "Accept database"));
    }
    if request.path == REMOVE {
        return Ok(form("Remove the advisory database", "Remove database"));
    }
    let current = match database::get(&request.api, NoInput {}).await {
        Err(error) if error.kind == ErrorKind::NotFound => None,
        found => Some(found?),
    };
    let current = current.as_ref();
    Ok(form("Advisory database", "Save database").fields([
        Field::text("artifact", "Artifact")
            .values(current.map(|database| &database.artifact))
            .placeholder("tools/trivy-db:2")
            .help("Trivy's database in this registry. Push it, import it, or name it under a pull-through cache.")
            .required(),
        Field::text("java", "Java index")
            .values(current.and_then(|database| database.java.as_ref()))
            .help("Without it, the scans of images with JAR files are incomplete.")
            .half(),
        Field::text("max_age", "Maximum age")
            .values(current.map(|database| exact_duration(database.max_age_ms)))
            .placeholder("7d")
            .help("An older database raises an alert, and stops gated promotions.")
            .half(),
    ]))
}

async fn set(request: PageRequest) -> Result<Outcome, Error> {
    let settings = PutDatabase {
        artifact: request.local_name("artifact")?.to_owned(),
        java: Some(request.local_name("java")?.to_owned()).filter(|java| !java.is_empty()),
        max_age_ms: input::duration_ms(&request, "max_age", "Maximum age")?,
    };
    Ok(parts::outcome(&database::put(&request.api, settings).await?))
}

async fn accept(request: PageRequest) -> Result<Outcome, Error> {
    let digest = request.get("digest").to_owned();
    Ok(parts::outcome(&database::accept(&request.api, AcceptDatabase { digest }).await?))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&database::delete(&request.api, NoInput {}).await?))
}

async fn retry(request: PageRequest) -> Result<Outcome, Error> {
    let (repository, reference) = request.image("repository", "reference")?;
    if repository.is_empty() {
        return Err(Error::invalid("the repository is empty", "enter one, or `/` for all repositories"));
    }
    let scans = RetryScans {
        repository: repository.trim_end_matches('/').to_owned(),
        reference: Some(reference).filter(|reference| !reference.is_empty()),
        all: false,
    };
    Ok(parts::outcome(&status::retry(&request.api, scans).await?))
}
