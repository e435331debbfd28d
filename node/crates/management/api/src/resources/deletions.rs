//! Deletes repositories, images and tags.

use admin::operation::Operation;
use admin::trash::{self, DeleteImageRequest, DeleteRepositoryRequest, DeleteTagsRequest, TrashOperation};
use boxed::boxed;
use domain::{RepositoryName, Tag};
use health::images::image_name;
use registry::WriteFault;
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;
use state::rows::Actions;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::{Code, Error};
use crate::route::Route;
use crate::syntax::TAG;

pub(super) type ChangeResult = Result<Change<TrashOperation>, Error>;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::delete("/repositories/{repository}", "deleteRepository", "Delete a repository", delete_repository),
        Route::delete(
            "/repositories/{repository}/images/{reference}",
            "deleteImage",
            "Delete an image with its tags, platforms and signatures",
            delete_image,
        ),
        Route::delete("/repositories/{repository}/tags/{tag}", "deleteTag", "Delete a tag", delete_tag),
        // No tag, and no part of a repository's name, can be `-`.
        Route::post("/repositories/{repository}/tags/-/delete", "deleteTags", "Delete several tags", delete_tags),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub struct RepositoryInput {
    pub repository: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct ImageInput {
    pub repository: String,
    /// A tag or a digest.
    pub reference: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct TagInput {
    pub repository: String,
    pub tag: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct TagsInput {
    pub repository: String,
    /// Either all are deleted, or none. The error names each tag that cannot be deleted.
    #[schemars(length(min = 1, max = trash::TAGS_MAX), inner(pattern(TAG.pattern)))]
    pub tags: Vec<String>,
}

/// Checks the caller's permission on the repository. `apply` checks it again, and also checks each tag.
pub(super) fn authorize(context: &Context, operation: Operation, repository: &str) -> Result<RepositoryName, Error> {
    let name = context.visible_repository(repository)?;
    let (is_open, granted) = (context.viewer().is_registry_open(), context.viewer().permissions(&name).actions);
    let (is_allowed, needed) = match operation {
        Operation::DeleteRepository | Operation::DeleteImage | Operation::DeleteTags => {
            (is_open || granted.delete, "delete")
        }
        Operation::RestoreTrash => (is_open || granted.push, "push"),
        Operation::PurgeTrash => (!is_open && granted.admin, "admin"),
        // No grant permits any other operation.
        _ => return context.authorize(operation).map(|()| name),
    };
    if is_allowed || context.may(operation) {
        return Ok(name);
    }
    let message = format!("this needs the `{needed}` permission on `{name}`, or the role `{}`", operation.role());
    Err(context.denied(message, "ask an operator for access"))
}

/// The argument with which `cluster-cli` names an image or a repository.
pub(super) fn target(repository: &str, reference: Option<&str>) -> String {
    image_name(repository, reference.unwrap_or_default())
}

pub(super) fn report(write: &Write, operation: TrashOperation, command: CliCommand) -> ChangeResult {
    let change = write.changed(operation.revision, &operation.summary, command)?;
    let is_noop = operation.manifests + operation.tags == 0 && operation.skipped_tags > 0 && operation.state == "done";
    Ok(Change { changed: !is_noop, ..change }.with_result(operation))
}

/// Adds the account and its tag limits to a denial. The message stays complete, because it may list tags.
pub(super) fn explain(context: &Context, repository: &str, needed: Actions, error: admin::error::Error) -> Error {
    let message = error.message.clone();
    let error = Error::from(error);
    match RepositoryName::parse(repository) {
        Ok(repository) if error.code == Code::PermissionDenied => {
            let denial = context.explain_denial(&repository, needed, WriteFault::Denied.into());
            Error { message: format!("{message}; {}", denial.message), ..denial }
        }
        _ => Error { message, ..error },
    }
}

/// If-Match applies to the tag or the repository. A digest has no versions.
async fn begin(
    context: &Context,
    operation: Operation,
    repository: &str,
    reference: Option<&str>,
) -> Result<Write, Error> {
    let name = authorize(context, operation, repository)?;
    let resource = match reference {
        Some(reference) => Tag::parse(reference).ok().map(|tag| Resource::Tag(name.clone(), tag)),
        None => Some(Resource::Repository(name.clone())),
    };
    let write = context.begin(resource).await?;
    if write.view().repository(&name)?.is_some() { Ok(write) } else { Err(Error::unknown_repository(name)) }
}

#[boxed]
pub async fn delete_repository(context: &Context, RepositoryInput { repository }: RepositoryInput) -> ChangeResult {
    let write = begin(context, Operation::DeleteRepository, &repository, None).await?;
    let command = CliCommand::new("repo delete").arg(&repository).flag("--yes");
    let request = DeleteRepositoryRequest { repository: repository.clone(), dry_run: write.is_dry_run() };
    let result = trash::delete_repository(write.services(), write.origin(), request).await;
    report(&write, result.map_err(|error| explain(&write, &repository, Actions::DELETE, error))?, command)
}

#[boxed]
pub async fn delete_image(context: &Context, ImageInput { repository, reference }: ImageInput) -> ChangeResult {
    let write = begin(context, Operation::DeleteImage, &repository, Some(&reference)).await?;
    let command = CliCommand::new("image delete").arg(target(&repository, Some(&reference))).flag("--yes");
    let request = DeleteImageRequest { repository: repository.clone(), reference, dry_run: write.is_dry_run() };
    let result = trash::delete_image(write.services(), write.origin(), request).await;
    report(&write, result.map_err(|error| explain(&write, &repository, Actions::DELETE, error))?, command)
}

#[boxed]
pub async fn delete_tag(context: &Context, TagInput { repository, tag }: TagInput) -> ChangeResult {
    let write = begin(context, Operation::DeleteTags, &repository, Some(&tag)).await?;
    let command = CliCommand::new("tags delete").arg(&repository).arg(&tag);
    let request = DeleteTagsRequest { repository: repository.clone(), tags: vec![tag], dry_run: write.is_dry_run() };
    let result = trash::delete_tags(write.services(), write.origin(), request).await;
    report(&write, result.map_err(|error| explain(&write, &repository, Actions::DELETE, error))?, command)
}

#[boxed]
pub async fn delete_tags(context: &Context, TagsInput { repository, tags }: TagsInput) -> ChangeResult {
    let write = begin(context, Operation::DeleteTags, &repository, None).await?;
    let command = tags.iter().fold(CliCommand::new("tags delete").arg(&repository), CliCommand::arg);
    let request = DeleteTagsRequest { repository: repository.clone(), tags, dry_run: write.is_dry_run() };
    let result = trash::delete_tags(write.services(), write.origin(), request).await;
    report(&write, result.map_err(|error| explain(&write, &repository, Actions::DELETE, error))?, command)
}
