//! Refuses what a block covers, without stopping the push that repairs it.

use domain::{Digest, Reference, RepositoryName};
use http::{HeaderMap, header};
use registry::manifest::{GetError, StoredManifest};

use super::error::ApiError;
use super::{RequestContext, header_names};

/// Fails if the manifest is blocked.
///
/// containerd and BuildKit begin a push with a HEAD of the tag, and stop after 403. They get 404 instead.
pub(super) async fn check_manifest(
    request: &RequestContext,
    name: &RepositoryName,
    reference: &Reference,
    manifest: &StoredManifest,
) -> Result<(), ApiError> {
    let Some(denial) = request.registry().manifests().check_block(name, manifest).await? else { return Ok(()) };
    let is_tag = matches!(reference, Reference::Tag(_));
    // A stale read never returns 404.
    if is_tag && !manifest.as_of.stale && announces_push(&request.headers) && may_begin_push(request, name)? {
        let revision = manifest.as_of.revision;
        return Err(GetError::Unknown { repository: name.clone(), reference: reference.clone(), revision }.into());
    }
    Err(ApiError::blocked(&denial))
}

/// Fails if the blob is blocked. A push may still find it, because the fixed image shares layers with the blocked one.
pub(super) async fn check_blob(
    request: &RequestContext,
    name: &RepositoryName,
    digest: Digest,
) -> Result<(), ApiError> {
    let blocks = request.registry().manifests().blocks();
    if !blocks.may_refuse_blob(name, digest)? || may_begin_push(request, name)? {
        return Ok(());
    }
    blocks.check_blob(name, digest).await?.map_or(Ok(()), |denial| Err(ApiError::blocked(&denial)))
}

fn may_begin_push(request: &RequestContext, name: &RepositoryName) -> Result<bool, ApiError> {
    let client = &request.client;
    Ok(request.is_head()
        && client.may_be_pushing(name)
        && (client.is_unrestricted() || request.registry().access()?.permissions(client.name(), name).actions.push))
}

/// To any other client, 404 would hide the block. A client with a token has asked for the scope `push`. Without one,
/// containerd and BuildKit accept a single type of manifest when they push, and all types when they pull.
fn announces_push(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let accepted = Vec::from_iter(values.flat_map(|value| value.split(',')).map(str::trim));
    let has_token = headers.get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer "));
    // A mirror must not take the tag for absent.
    !headers.contains_key(header_names::COPY) && (has_token || matches!(accepted[..], [_, "*/*"]))
}
