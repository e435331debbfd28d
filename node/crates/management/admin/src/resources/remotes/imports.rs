//! Imports. An action returns immediately, and `busy` stays true until the work that it started has ended.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;
use state::rows::RemoteKind::Import;

use super::common::{Subject, Versioned, transfer};
use crate::omitted::Partial;
use crate::registries::remotes::imports::{find, survey};
use crate::runner::{Mutation as _, Summary, Write};
use crate::types::change_import_request::Change as Action;
use crate::types::{
    ChangeImportRequest, CutoverImport, FinishImport, ImportSettings, ImportStatus, PlanImportResponse,
    RemoteConnection, StartImportRequest,
};
use crate::{Change, Context, Error, Listing, Operation, Page};

#[derive(Deserialize, JsonSchema)]
pub struct ImportName {
    pub import: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct PutImport {
    pub import: String,
    /// The URL may also be an absolute path on a node, s3://BUCKET/PATH, or `backup:TIME` for this cluster's backup.
    /// Absent keeps the stored connection.
    pub connection: Option<RemoteConnection>,
    /// Replaces all settings.
    #[serde(default)]
    pub settings: ImportSettings,
    /// Set by the console, whose form does not show all settings.
    #[serde(skip)]
    pub keep: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
pub struct Cutover {
    import: String,
    /// The source's second address, which still reaches it after the DNS switch. Empty keeps the address.
    #[serde(default)]
    source_url: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct Finish {
    import: String,
    /// Detach the source even if it is unreachable or differences remain.
    #[serde(default)]
    force: bool,
    /// Items that may differ or stay unchecked, as the verification names them, such as `team/app:v1`.
    #[serde(default)]
    waive: Vec<String>,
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

async fn prepare(context: &Context, input: PutImport) -> Result<(Write, StartImportRequest), Error> {
    let PutImport { import: name, connection, settings, keep } = input;
    let write = Subject(Import, &name).begin(context, Operation::StartImport).await?;
    // The name of a finished import starts a new one.
    let replace = find(&write, &name)?.is_some_and(|status| status.state != "finished");
    let connection =
        if replace { Subject(Import, &name).new_connection(&write, connection, &keep) } else { connection };
    let request = StartImportRequest { name, connection, settings: Some(settings), replace, keep };
    let request = Partial(request).completed(&write)?;
    Ok((write, request))
}

#[boxed]
pub async fn put(context: &Context, input: PutImport) -> Result<Change, Error> {
    let (mut write, request) = prepare(context, input).await?;
    write.run(&request).await
}

#[boxed]
pub async fn plan(context: &Context, input: PutImport) -> Result<Change<PlanImportResponse>, Error> {
    let (write, request) = prepare(context, input).await?;
    let command = request.plan(&write).await.map_err(|error| write.refused(error))?.change.command + " --dry-run";
    let summary =
        Summary { action: Some(crate::runner::Action::Plan), subject: format!("the import {}", request.name) };
    let etag = write.etag(&Resource::Remote(Import, request.name.clone()))?;
    let result = transfer(&command, survey(&write, request)).await.map_err(|error| write.refused(error))?;
    Ok(Change { dry_run: write.is_dry_run(), summary, command, etag, result, ..Change::default() })
}

#[boxed]
pub async fn act(context: &Context, name: &str, action: Action) -> Result<Change, Error> {
    context.run(&ChangeImportRequest { name: name.to_owned(), change: Some(action) }).await
}

crate::resources::actions! {
    cancel(ImportName { import }) = Action::Cancel(true);
    sync(ImportName { import }) = Action::Sync(true);
    verify(ImportName { import }) = Action::Verify(true);
    cutover(Cutover { import, source_url }) = Action::Cutover(CutoverImport { source_url });
    finish(Finish { import, force, waive }) = Action::Finish(FinishImport { force, waive });
    pause(ImportName { import }) = Action::Pause(true);
    resume(ImportName { import }) = Action::Pause(false);
}
