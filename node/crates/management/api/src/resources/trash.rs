//! Lists, restores and purges deleted content.

use admin::operation::Operation;
use admin::trash::{
    self, ListTrashRequest, ListTrashResponse, PurgeTrashRequest, RestoreTrashRequest, TrashItem, TrashOperation,
};
use boxed::boxed;
use domain::Reference;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::Actions;

use super::deletions::{ChangeResult, authorize, explain, report, target};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/trash", "listTrash", "List deleted images, tags and repositories", list),
        Route::post("/trash/{repository}/restore", "restoreTrash", "Restore an image or a repository", restore),
        Route::post("/trash/{repository}/purge", "purgeTrash", "Permanently remove content from the trash", purge),
        Route::get(
            "/trash/{repository}/operations/{revision}",
            "getTrashOperation",
            "Follow a deletion, restore or purge that continues in the background",
            operation,
        ),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub struct RestoreInput {
    pub repository: String,
    /// A tag or a digest. Without it, the whole repository is restored.
    pub reference: Option<String>,
    /// Without `reference`, restores what was deleted at or after this revision. The default is the repository's last
    /// deletion, or else 0.
    pub since: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
pub struct PurgeInput {
    pub repository: String,
    /// A tag or a digest. Without it, all of the repository's trash is purged.
    pub reference: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub struct OperationInput {
    pub repository: String,
    /// The revision at which the operation started.
    pub revision: u64,
}

#[boxed]
pub async fn list(context: &Context, input: ListTrashRequest) -> Result<ListTrashResponse, Error> {
    context.blocking(move |context| Ok(trash::page(context.view(), context.visibility(), &input)?)).await
}

/// The deletion of a tag or digest. `None` if it is not in the trash, or if the caller may not see it.
pub fn find(context: &Context, repository: &str, reference: &str) -> Result<Option<TrashItem>, Error> {
    let Ok(repository) = context.visible_repository(repository) else { return Ok(None) };
    let Ok(reference) = Reference::parse(reference) else { return Ok(None) };
    Ok(trash::find(context.view(), &repository, &reference)?)
}

#[boxed]
pub async fn operation(context: &Context, input: OperationInput) -> Result<TrashOperation, Error> {
    Ok(trash::operation(context.view(), &context.visible_repository(&input.repository)?, input.revision)?)
}

#[boxed]
pub async fn restore(context: &Context, RestoreInput { repository, reference, since }: RestoreInput) -> ChangeResult {
    authorize(context, Operation::RestoreTrash, &repository)?;
    if reference.is_some() && since.is_some() {
        return Err(Error::conflict("`since` applies only to whole repositories", "omit `since` or `reference`"));
    }
    let write = context.begin(None).await?;
    let command = CliCommand::new("trash restore").arg(target(&repository, reference.as_deref()));
    let request = RestoreTrashRequest {
        repository: repository.clone(),
        reference,
        since,
        dry_run: write.is_dry_run(),
        earlier: Vec::new(),
    };
    let result = trash::restore(write.services(), write.origin(), request).await;
    let operation = result.map_err(|error| explain(&write, &repository, Actions::PUSH, error))?;
    report(&write, operation, command.options("--since", since))
}

#[boxed]
pub async fn purge(context: &Context, PurgeInput { repository, reference }: PurgeInput) -> ChangeResult {
    authorize(context, Operation::PurgeTrash, &repository)?;
    let write = context.begin(None).await?;
    let command = CliCommand::new("trash purge").arg(target(&repository, reference.as_deref())).flag("--yes");
    let request = PurgeTrashRequest { repository, reference, dry_run: write.is_dry_run() };
    report(&write, trash::purge(write.services(), write.origin(), request).await?, command)
}
