//! A single tag: its target, its history, and rollback.

use admin::operation::Operation;
use admin::types::{RollbackTagRequest, RollbackTagResponse, TagHistoryRequest, TagHistoryResponse};
use boxed::boxed;
use domain::{RepositoryName, Tag};
use registry::manifest::PutError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::{Code, Error};

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct TagInput {
    pub repository: String,
    pub tag: String,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TagTarget {
    pub name: String,
    pub digest: String,
    pub immutable: bool,
    /// When retention deletes the tag, as in a listing of tags.
    pub expiry: String,
    /// Set if `expiry` is `due` or `scheduled`.
    pub expires_at_ms: Option<u64>,
    /// The version, for a conditional rollback or deletion.
    pub etag: Option<String>,
}

fn parse(context: &Context, repository: &str, tag: &str) -> Result<(RepositoryName, Tag), Error> {
    let tag = admin::parse::parse_tag(tag)?;
    Ok((context.visible_repository(repository)?, tag))
}

fn unknown_tag(context: &Context, repository: &RepositoryName, tag: &Tag) -> Error {
    match context.view().repository(repository) {
        Ok(Some(_)) => Error::not_found(format!("there is no tag `{tag}` in `{repository}`"), "check the list of tags"),
        Ok(None) => Error::unknown_repository(repository),
        Err(error) => error.into(),
    }
}

#[boxed]
pub async fn tag(context: &Context, input: TagInput) -> Result<TagTarget, Error> {
    let (repository, tag) = parse(context, &input.repository, &input.tag)?;
    let read = move |context: &Context| {
        let unknown = || unknown_tag(context, &repository, &tag);
        let row = context.view().tag(&repository, &tag)?.ok_or_else(unknown)?;
        let digest = row.digest.to_string();
        let outlook = context.view().tag_outlooks(&repository, &[(tag.clone(), row)])?.pop().ok_or_else(unknown)?;
        let (expiry, expires_at_ms) = admin::tags::describe_expiry(outlook.expiry);
        Ok(TagTarget {
            name: tag.to_string(),
            digest,
            immutable: outlook.is_immutable,
            expiry: expiry.to_owned(),
            expires_at_ms,
            etag: context.etag(&Resource::Tag(repository, tag))?,
        })
    };
    context.blocking(read).await
}

#[boxed]
pub async fn history(context: &Context, request: TagHistoryRequest) -> Result<TagHistoryResponse, Error> {
    let (repository, tag) = parse(context, &request.repository, &request.tag)?;
    let read = move |context: &Context| {
        let history = admin::tags::history_in(context.view(), &repository, &tag, request.limit)?;
        if history.moves.is_empty() { Err(unknown_tag(context, &repository, &tag)) } else { Ok(history) }
    };
    context.blocking(read).await
}

#[boxed]
pub async fn rollback(context: &Context, request: RollbackTagRequest) -> Result<Change<RollbackTagResponse>, Error> {
    let (repository, tag) = parse(context, &request.repository, &request.tag)?;
    // `apply` also checks the tag against the globs of the grants.
    if !context.may(Operation::RollbackTag) && !context.viewer().permissions(&repository).actions.push {
        let message = format!("a rollback needs the permission to push to `{repository}`");
        return Err(context.denied(message, "ask an operator for access"));
    }
    let write = context.begin(Some(Resource::Tag(repository.clone(), tag.clone()))).await?;
    write.visible_repository(&request.repository)?;
    if write.view().tag_history(&repository, &tag, 1)?.is_empty() {
        return Err(unknown_tag(&write, &repository, &tag));
    }
    let result = admin::tags::restore(write.services(), write.origin(), &repository, &tag, request.to).await;
    let result = result.map_err(|error| write.explain_denial(&repository, auth::PUSH, explain(&write, error)))?;
    let command = CliCommand::new("tags rollback").arg(&repository).arg(&tag).options("--to", request.to);
    let RollbackTagResponse { revision, from, to } = &result;
    let change = if from == to {
        write.unchanged(format!("Leave {repository}:{tag} at {to:.19}"), command)
    } else if from.is_empty() {
        write.changed(*revision, format!("Restore the deleted tag {repository}:{tag} to {to:.19}"), command)?
    } else {
        write.changed(*revision, format!("Roll {repository}:{tag} back from {from:.19} to {to:.19}"), command)?
    };
    Ok(change.with_result(result))
}

fn explain(write: &Write, error: registry::history::Error) -> Error {
    match error {
        registry::history::Error::Put(PutError::Write(fault)) => fault.into(),
        registry::history::Error::Put(PutError::Precondition { .. }) => {
            // A conflict is not retried automatically, which would undo the push that caused it.
            let code = if write.precondition.is_empty() { Code::Conflict } else { Code::PreconditionFailed };
            Error::new(code, "the tag was changed concurrently", "check its history before you repeat the rollback")
        }
        other => write.refused(other.into()),
    }
}
