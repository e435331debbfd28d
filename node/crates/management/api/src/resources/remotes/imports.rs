//! Imports. An action returns immediately, and `busy` stays true until the work that it started has ended.

use admin::operation::Operation;
use admin::types::change_import_request::Change as Action;
use admin::types::{
    ChangeImportRequest, CutoverImport, FinishImport, ImportSettings, ImportStatus, PlanImportResponse,
    RemoteConnection, StartImportRequest,
};
use boxed::boxed;
use domain::units::exact_duration;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::RemoteKind::Import;

use super::common::{IS_OWNER, Put, Subject, Versioned, non_empty, transfer, url};
use crate::change::{Change, Write};
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;

// The status fills these in, so they count as not set when settings are compared.
const CONCURRENCY_DEFAULT: u32 = 32;
const PRUNE_PERCENT_DEFAULT: u32 = 25;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/imports", "listImports", "List imports", list).needs(Operation::ShowImports),
        Route::get("/imports/{import}", "getImport", "Show an import's progress and problems", get)
            .needs(Operation::ShowImports),
        Route::put("/imports/{import}", "putImport", "Start an import, or replace its settings", put)
            .needs(Operation::StartImport),
        Route::delete("/imports/{import}", "cancelImport", "Remove an import, and keep its images", cancel)
            .needs(Operation::ChangeImport),
        Route::post("/imports/{import}/plan", "planImport", "Report what an import would copy", plan)
            .needs(Operation::PlanImport),
        Route::post("/imports/{import}/sync", "syncImport", "Start another pass", sync).needs(Operation::ChangeImport),
        Route::post("/imports/{import}/verify", "verifyImport", "Start a comparison with the source", verify)
            .needs(Operation::ChangeImport),
        Route::post(
            "/imports/{import}/cutover",
            "cutoverImport",
            "Accept pushes, with the source as fallback",
            cutover,
        )
        .needs(Operation::ChangeImport),
        Route::post("/imports/{import}/finish", "finishImport", "Start the last pass, then detach the source", finish)
            .needs(Operation::ChangeImport),
        Route::post("/imports/{import}/pause", "pauseImport", "Pause an import", pause).needs(Operation::ChangeImport),
        Route::post("/imports/{import}/resume", "resumeImport", "Resume an import", resume)
            .needs(Operation::ChangeImport),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub struct ImportName {
    pub import: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct PutImport {
    pub import: String,
    /// The URL may also be an absolute path on a node, or s3://BUCKET/PATH. Absent keeps the stored connection.
    pub connection: Option<RemoteConnection>,
    /// Replaces all settings.
    #[serde(default)]
    pub settings: ImportSettings,
}

#[derive(Deserialize, JsonSchema)]
struct Cutover {
    import: String,
    /// The source's second address, which still reaches it after the DNS switch. Empty keeps the address.
    #[serde(default)]
    source_url: String,
}

#[derive(Deserialize, JsonSchema)]
struct Finish {
    import: String,
    /// Detach the source even if it is unreachable or differences remain.
    #[serde(default)]
    force: bool,
}

fn find(context: &Context, name: &str) -> Result<Option<ImportStatus>, Error> {
    Ok(context.services().imports.statuses(context.view(), Some(name))?.pop())
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Versioned<ImportStatus>>, Error> {
    context.authorize(Operation::ShowImports)?;
    let page = input.page(context.services().imports.statuses(context.view(), None)?, |status| status.name.clone());
    page.try_map(|status| Subject(Import, &status.name.clone()).found(context, Some(status)))
}

#[boxed]
pub async fn get(context: &Context, ImportName { import }: ImportName) -> Result<Versioned<ImportStatus>, Error> {
    let subject = Subject(Import, &import);
    subject.authorize(context, Operation::ShowImports)?;
    subject.found(context, find(context, &import)?)
}

fn options(settings: &ImportSettings) -> Settings {
    Settings::default()
        .with("prefix", non_empty(&settings.prefix))
        .with("map", &settings.map)
        .with("include", &settings.include)
        .with("exclude", &settings.exclude)
        .with("tag", &settings.tags)
        .with_flag("no-tags", settings.no_tags)
        .with("repository", &settings.repositories)
        .with("gitlab-api", non_empty(&settings.gitlab_api))
        .with("gitlab-path", non_empty(&settings.gitlab_path))
        .with("every", (settings.every_ms > 0).then(|| exact_duration(settings.every_ms)))
        .with_flag("follow", settings.follow)
        .with("site", non_empty(&settings.site))
        .with("bandwidth", non_empty(&settings.bandwidth))
        .with("bandwidth-hours", non_empty(&settings.bandwidth_hours))
        .with_flag("prune", settings.prune)
        .with(
            "prune-max",
            settings.prune_max_percent.filter(|percent| settings.prune && *percent != PRUNE_PERCENT_DEFAULT),
        )
        .with_flag("overwrite", settings.overwrite)
        .with_flag("link-existing", settings.link_existing)
        .with_flag("restore", settings.restore)
        .with("base", &settings.bases)
        .with("via", non_empty(&settings.via))
        .with("concurrency", Some(settings.concurrency).filter(|count| ![0, CONCURRENCY_DEFAULT].contains(count)))
}

async fn prepare(
    context: &Context,
    operation: Operation,
    input: PutImport,
) -> Result<(Write, Put, StartImportRequest), Error> {
    let PutImport { import: name, connection, settings } = input;
    let write = Subject(Import, &name).begin(context, operation).await?;
    // The name of a finished import starts a new one.
    let before = find(&write, &name)?.filter(|status| status.state != "finished").and_then(|status| status.settings);
    let connection =
        if before.is_some() { Subject(Import, &name).new_connection(&write, connection) } else { connection };
    let command = Subject(Import, &name).command("start").options("--from", url(&connection));
    let put = Put::new(command, &connection, &options(&settings), before.as_ref().map(options));
    let request = StartImportRequest { name, connection, settings: Some(settings), replace: put.replaces };
    Ok((write, put, request))
}

#[boxed]
pub async fn put(context: &Context, input: PutImport) -> Result<Change, Error> {
    let name = input.import.clone();
    let subject = Subject(Import, &name);
    let (write, put, request) = prepare(context, Operation::StartImport, input).await?;
    if put.is_redundant {
        return Ok(write.kept(&subject.phrase(), put.command));
    }
    let result = admin::remotes::start_import(write.services(), write.pinned_origin(), IS_OWNER, request).await;
    subject.stored(&write, result, put)
}

async fn plan(context: &Context, input: PutImport) -> Result<Change<PlanImportResponse>, Error> {
    let (write, put, request) = prepare(context, Operation::PlanImport, input).await?;
    let (summary, command) = (format!("Plan the import {}", request.name), put.command.flag("--dry-run"));
    let plan = transfer(&write, &command, admin::remotes::plan_import(write.services(), IS_OWNER, request)).await?;
    Ok(write.unchanged(summary, command).with_result(plan))
}

#[boxed]
pub async fn act(context: &Context, name: &str, action: Action) -> Result<Change, Error> {
    let subject = Subject(Import, name);
    let write = subject.begin(context, Operation::ChangeImport).await?;
    let before = subject.found(&write, find(&write, name)?)?.status;
    let (verb, command) = match &action {
        Action::Pause(true) => ("Pause", subject.command("pause")),
        Action::Pause(false) => ("Resume", subject.command("resume")),
        Action::PreviewResume(_) => ("Preview", subject.command("resume").flag("--dry-run")),
        Action::Cancel(_) => ("Remove", subject.command("cancel")),
        Action::Sync(_) => ("Start another pass of", subject.command("sync")),
        Action::Verify(_) => ("Start the verification of", subject.command("verify")),
        Action::Cutover(CutoverImport { source_url }) => {
            ("Start the cutover of", subject.command("cutover").options("--source-url", non_empty(source_url)))
        }
        Action::Finish(FinishImport { force }) => {
            ("Start to finish", subject.command("finish").flag_if(*force, "--force"))
        }
    };
    if action == Action::Pause(before.state == "paused") {
        return Ok(write.kept(&subject.phrase(), command));
    }
    let request = ChangeImportRequest { name: name.to_owned(), change: Some(action) };
    let result = admin::remotes::change_import(write.services(), write.origin(), IS_OWNER, request).await;
    subject.changed(&write, result, verb, command)
}

async fn cancel(context: &Context, input: ImportName) -> Result<Change, Error> {
    act(context, &input.import, Action::Cancel(true)).await
}

async fn sync(context: &Context, input: ImportName) -> Result<Change, Error> {
    act(context, &input.import, Action::Sync(true)).await
}

async fn verify(context: &Context, input: ImportName) -> Result<Change, Error> {
    act(context, &input.import, Action::Verify(true)).await
}

async fn cutover(context: &Context, Cutover { import, source_url }: Cutover) -> Result<Change, Error> {
    act(context, &import, Action::Cutover(CutoverImport { source_url })).await
}

async fn finish(context: &Context, Finish { import, force }: Finish) -> Result<Change, Error> {
    act(context, &import, Action::Finish(FinishImport { force })).await
}

async fn pause(context: &Context, input: ImportName) -> Result<Change, Error> {
    act(context, &input.import, Action::Pause(true)).await
}

async fn resume(context: &Context, input: ImportName) -> Result<Change, Error> {
    act(context, &input.import, Action::Pause(false)).await
}
