//! A single tag: its target, its history, and rollback.

use boxed::boxed;
use domain::{RepositoryName, Tag};
use schemars::JsonSchema;
use serde::Serialize;
use state::Resource;

use crate::images::marks::BlockMark;
use crate::images::tags::unknown_tag;
use crate::resources::deletions::TagInput;
use crate::types::{RollbackTagRequest, RollbackTagResponse, TagHistoryRequest, TagHistoryResponse};
use crate::{Change, Context, Error};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TagTarget {
    pub name: String,
    pub digest: String,
    pub immutable: bool,
    /// When retention deletes the tag, as in a listing of tags.
    pub expiry: String,
    /// Set if `expiry` is `due` or `scheduled`.
    pub expires_at_ms: Option<u64>,
    /// The reason, if the image is blocked.
    pub blocked: String,
    /// The image is an index that is not blocked itself, but lists a blocked image.
    pub partly_blocked: bool,
    /// The version, for a conditional rollback or deletion.
    pub etag: Option<String>,
}

fn parse(context: &Context, repository: &str, tag: &str) -> Result<(RepositoryName, Tag), Error> {
    let tag = crate::parse::parse_tag(tag)?;
    Ok((context.visible_repository(repository)?, tag))
}

#[boxed]
pub async fn tag(context: &Context, input: TagInput) -> Result<TagTarget, Error> {
    let (repository, tag) = parse(context, &input.repository, &input.tag)?;
    let read = move |context: &Context| {
        let unknown = || unknown_tag(context, &repository, &tag);
        let row = context.view().tag(&repository, &tag)?.ok_or_else(unknown)?;
        let digest = row.digest.to_string();
        let block = BlockMark::of(context.view(), &repository, row.digest)?;
        let outlook = context.view().tag_outlooks(&repository, &[(tag.clone(), row)])?.pop().ok_or_else(unknown)?;
        let (expiry, expires_at_ms) = crate::images::tags::describe_expiry(outlook.expiry);
        Ok(TagTarget {
            name: tag.to_string(),
            digest,
            immutable: outlook.is_immutable,
            expiry: expiry.to_owned(),
            expires_at_ms,
            blocked: block.reason,
            partly_blocked: block.is_partial,
            etag: context.etag(&Resource::Tag(repository, tag))?,
        })
    };
    context.blocking(read).await
}

#[boxed]
pub async fn history(context: &Context, request: TagHistoryRequest) -> Result<TagHistoryResponse, Error> {
    let (repository, tag) = parse(context, &request.repository, &request.tag)?;
    let read = move |context: &Context| {
        let history = crate::images::tags::history_in(context, &repository, &tag, request.limit)?;
        if history.moves.is_empty() { Err(unknown_tag(context, &repository, &tag)) } else { Ok(history) }
    };
    context.blocking(read).await
}

#[boxed]
pub async fn rollback(context: &Context, request: RollbackTagRequest) -> Result<Change<RollbackTagResponse>, Error> {
    context.run(&request).await
}
