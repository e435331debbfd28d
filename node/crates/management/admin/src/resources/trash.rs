//! Lists, restores and purges deleted content.

use boxed::boxed;
use domain::Reference;
use schemars::JsonSchema;
use serde::Deserialize;

use super::deletions::ChangeResult;
use crate::images::deployments;
use crate::images::trash::{self, ListTrashRequest, ListTrashResponse, Scope, TrashItem, TrashOperation};
use crate::{Context, Error};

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
    /// A deleted tag or digest. Without it, everything that was deleted from the repository is purged.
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
    let mut page = context.blocking(move |context| trash::page(context.view(), context.visibility(), &input)).await?;
    page.items.iter_mut().for_each(|item| redact(context, item));
    Ok(page)
}

fn redact(context: &Context, item: &mut TrashItem) {
    if !deployments::is_shown_to(context) {
        item.kept_while.clear();
    }
}

/// The deletion of a tag or digest. `None` if it is not in the trash, or if the caller may not see it.
pub fn find(context: &Context, repository: &str, reference: &str) -> Result<Option<TrashItem>, Error> {
    let Ok(repository) = context.visible_repository(repository) else { return Ok(None) };
    let Ok(reference) = Reference::parse(reference) else { return Ok(None) };
    let oldest = context.visibility().trash_start(context.view(), &repository)?.unwrap_or_default();
    let mut found = trash::find(context.view(), context.visibility(), &repository, &reference)?;
    found.iter_mut().for_each(|item| redact(context, item));
    Ok(found.filter(|item| item.deleted_revision >= oldest.0))
}

#[boxed]
pub async fn operation(context: &Context, input: OperationInput) -> Result<TrashOperation, Error> {
    let repository = context.visible_repository(&input.repository)?;
    let mut operation = trash::operation(context.view(), context.visibility(), &repository, input.revision)?;
    trash::mention_backups(context.services(), &mut operation).await;
    Ok(operation)
}

#[boxed]
pub async fn restore(context: &Context, RestoreInput { repository, reference, since }: RestoreInput) -> ChangeResult {
    context.run(&Scope::Restore { reference, since, earlier: Vec::new() }.of(repository)).await
}

#[boxed]
pub async fn purge(context: &Context, PurgeInput { repository, reference }: PurgeInput) -> ChangeResult {
    context.run(&Scope::Purge(reference).of(repository)).await
}
