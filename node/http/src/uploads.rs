//! Blob uploads: chunked sessions, monolithic uploads and cross-repository mounts.

use std::sync::Arc;

use axum::body::Body;
use blobs::handle::{TenantId, Uploader};
use bytes::Bytes;
use domain::content_range::{self, Chunk};
use domain::limits::BLOB_BYTES_MAX;
use domain::{Algorithm, Digest, RepositoryName};
use futures_util::{StreamExt, stream};
use http::response::Builder;
use http::{Method, Response, StatusCode, header};
use registry::overtime::{ActivePush, PushKind};
use registry::upload::{BlobCommit, Body as UploadBody, BodyError, CloseRequest, Error, MountOutcome, Patch, Session};
use tokio_util::sync::CancellationToken;

use super::body::RequestBody;
use super::error::{ApiError, Code, HttpResult};
use super::rate_limit::Charge;
use super::{RequestContext, header_names, headers, ollama, parse_digest};

/// `POST /v2/NAME/blobs/uploads/`.
pub(super) async fn begin(request: &RequestContext, name: RepositoryName, body: RequestBody) -> HttpResult {
    let push = begin_push(request, &body);
    announced_algorithm(request)?;
    request.query.require_single(&["mount", "from", "digest", "digest-algorithm"]).map_err(ApiError::unsupported)?;
    if let Some(text) = request.query.get("mount") {
        let digest = parse_digest(text)?;
        // Treat an invalid source name like a repository that lacks the blob.
        return match request.query.get("from").map(RepositoryName::parse).transpose() {
            Ok(from) => mount(request, name, digest, from).await,
            Err(_) => start_session(request, &name).await,
        };
    }
    let Some(text) = request.query.get("digest") else { return start_session(request, &name).await };
    let digest = parse_digest(text)?;
    let chunk = parse_chunk(request, &body)?;
    if chunk.is_some_and(|chunk| chunk.offset != 0) {
        return Err(ApiError::bad_request(Code::BlobUploadInvalid, "a monolithic upload must start at byte 0"));
    }
    let length = body.length();
    let budget = body.timer.budget.clone();
    let body = non_empty_body(request, &name, body);
    let closing = CloseRequest { digest, chunk, length, budget, body, actor: request.origin().actor };
    let uploader = uploader(request);
    let recorded = request.registry().uploads().upload_monolithic(&name, &uploader, closing).await?;
    push.record_upload();
    created(&name, digest, recorded)
}

/// A hint for hashing during the upload. The final digest may use any supported algorithm.
fn announced_algorithm(request: &RequestContext) -> Result<Option<Algorithm>, ApiError> {
    let algorithm = request.query.get("digest-algorithm").map(Algorithm::parse).transpose();
    algorithm.map_err(|error| ApiError::bad_request(Code::DigestInvalid, error))
}

fn uploader(request: &RequestContext) -> Uploader {
    Uploader { client: request.permit.client().clone(), tenant: TenantId::of(request.permit.holder().tenant()) }
}

fn begin_push(request: &RequestContext, body: &RequestBody) -> Arc<ActivePush> {
    body.timer.begin_push(request.registry().pushes(), PushKind::Blob, &request.headers)
}

/// `/v2/NAME/blobs/uploads/ID`.
pub(super) async fn serve(
    request: &RequestContext,
    name: RepositoryName,
    signed_id: &str,
    body: RequestBody,
) -> HttpResult {
    let id = request.authorizer().verify_upload_id(&request.client, signed_id).ok_or(Error::Unknown)?;
    match request.method {
        Method::PATCH => {
            let chunk = parse_chunk(request, &body)?;
            let push = begin_push(request, &body);
            let length = body.length();
            let budget = body.timer.budget.clone();
            let body = revocable_upload(request, &name, body);
            let mut patch = Patch { chunk, length, budget, body };
            if ollama::is_client(&request.headers)
                && let Ok(session) = request.registry().uploads().status(&name, id).await
            {
                patch = Box::pin(skip_received(patch, session.offset)).await?;
            }
            let session = request.registry().uploads().append(&name, id, &uploader(request), patch).await;
            let session = session.map_err(|error| upload_error(error, &location(request, &name, id)))?;
            push.record_upload();
            headers::finish(session_response(request, StatusCode::ACCEPTED, &name, &session), Body::empty())
        }
        Method::PUT => close(request, &name, id, body).await,
        Method::DELETE => {
            request.registry().uploads().cancel(&name, id).await?;
            headers::finish(Response::builder().status(StatusCode::NO_CONTENT), Body::empty())
        }
        _ => {
            let session = request.registry().uploads().status(&name, id).await?;
            headers::finish(session_response(request, StatusCode::NO_CONTENT, &name, &session), Body::empty())
        }
    }
}

/// Discards the bytes of a chunk before `offset`. After a broken connection, Ollama repeats its whole chunk without
/// asking for the offset. The final digest still covers every stored byte.
async fn skip_received(mut patch: Patch, offset: u64) -> Result<Patch, Error> {
    let overlaps = |chunk: &Chunk| chunk.offset < offset && offset - chunk.offset <= chunk.length;
    let Some(chunk) = patch.chunk.filter(overlaps).filter(|_| patch.length.is_some()) else { return Ok(patch) };
    let mut repeated = offset - chunk.offset;
    let length = chunk.length - repeated;
    let mut rest = Bytes::new();
    while repeated > 0 {
        let piece = patch.body.next().await.and_then(Result::ok);
        rest = piece.ok_or_else(|| Error::Body { detail: "the repeated chunk is incomplete".to_owned() })?;
        repeated -= rest.split_to(rest.len().min(usize::try_from(repeated).unwrap_or(usize::MAX))).len() as u64;
    }
    let body: UploadBody = Box::pin(stream::iter((!rest.is_empty()).then_some(Ok(rest))).chain(patch.body));
    Ok(Patch { chunk: (length > 0).then_some(Chunk { offset, length }), length: Some(length), body, ..patch })
}

async fn close(request: &RequestContext, name: &RepositoryName, id: &str, body: RequestBody) -> HttpResult {
    let missing = || ApiError::bad_request(Code::DigestInvalid, "the `digest` parameter is missing");
    request.query.require_single(&["digest"]).map_err(ApiError::unsupported)?;
    let digest = parse_digest(request.query.get("digest").ok_or_else(missing)?)?;
    let chunk = parse_chunk(request, &body)?;
    let push = begin_push(request, &body);
    let length = body.length();
    let budget = body.timer.budget.clone();
    let (body, body_done) = notify_on_drop(non_empty_body(request, name, body));
    let closing = CloseRequest { digest, chunk, length, budget, body, actor: request.origin().actor };
    let uploader = uploader(request);
    let mut closing = std::pin::pin!(request.registry().uploads().close(name, id, &uploader, closing));
    // The request counts as an active push while its body arrives. After that it may become a waiter.
    let recorded = tokio::select! {
        biased;
        recorded = &mut closing => recorded,
        () = body_done.cancelled() => request.permit.run_write(closing).await,
    };
    let recorded = recorded.map_err(|error| upload_error(error, &location(request, name, id)))?;
    push.record_upload();
    created(name, digest, recorded)
}

/// Returns the body with a token that is cancelled when the body is dropped, or immediately if there is none.
fn notify_on_drop(body: Option<UploadBody>) -> (Option<UploadBody>, CancellationToken) {
    let has_ended = CancellationToken::new();
    let guard = has_ended.clone().drop_guard();
    let body = body.map(|body| -> UploadBody {
        Box::pin(body.inspect(move |_| {
            // Capture the guard, so that it is dropped with the body.
            let _guard = &guard;
        }))
    });
    (body, has_ended)
}

async fn mount(
    request: &RequestContext,
    name: RepositoryName,
    digest: Digest,
    from: Option<RepositoryName>,
) -> HttpResult {
    // Knowing a digest does not grant access to the blob.
    let from = match from {
        Some(from) => request.authorizer().may_pull(&request.client, &from)?.then_some(Some(from)),
        None => {
            let found = request.authorizer().find_mount_source(&request.client, &name, digest).await;
            found.map_err(|error| ApiError::from_auth(error, &request.origin, &request.registry().service()))?
        }
    };
    let Some(from) = from else { return start_session(request, &name).await };
    match request.registry().uploads().mount(&name, digest, from, request.origin(), &uploader(request)).await? {
        MountOutcome::Mounted(recorded) => created(&name, digest, recorded),
        MountOutcome::Session(session) => new_session_response(request, &name, &session),
    }
}

async fn start_session(request: &RequestContext, name: &RepositoryName) -> HttpResult {
    let session = request.registry().uploads().create(name, &uploader(request)).await?;
    new_session_response(request, name, &session)
}

fn new_session_response(request: &RequestContext, name: &RepositoryName, session: &Session) -> HttpResult {
    if let Some(algorithm) = announced_algorithm(request)? {
        request.registry().uploads().announce_algorithm(session, algorithm);
    }
    let mut response = session_response(request, StatusCode::ACCEPTED, name, session);
    if let Some(bytes) = request.shared.limits.settings().chunk_bytes_min {
        response = response.header(header_names::CHUNK_MIN, bytes);
    }
    headers::finish(response, Body::empty())
}

fn revocable_upload(request: &RequestContext, name: &RepositoryName, body: RequestBody) -> UploadBody {
    let body =
        request.authorizer().abort_on_revocation(&request.client, name, auth::PUSH, body, BodyError::from_client);
    match request.rate_limit.clone() {
        Some(limiter) => Box::pin(limiter.pace(Charge::Upload, body)),
        None => Box::pin(body),
    }
}

fn non_empty_body(request: &RequestContext, name: &RepositoryName, body: RequestBody) -> Option<UploadBody> {
    if body.is_empty() { None } else { Some(revocable_upload(request, name, body)) }
}

/// Parses `Content-Range`, which must agree with `Content-Length` if both are present. Neither may exceed the limit
/// of a blob.
fn parse_chunk(request: &RequestContext, body: &RequestBody) -> Result<Option<Chunk>, ApiError> {
    if body.content_length.is_some_and(|length| length > BLOB_BYTES_MAX) {
        return Err(Error::TooLarge.into());
    }
    let Some(value) = request.headers.get(header::CONTENT_RANGE) else { return Ok(None) };
    let chunk = content_range::parse(value.to_str().unwrap_or_default())?;
    match body.content_length {
        Some(given) if given != chunk.length => Err(Error::Length { expected: chunk.length, given }.into()),
        _ if chunk.offset.saturating_add(chunk.length) > BLOB_BYTES_MAX => Err(Error::TooLarge.into()),
        _ => Ok(Some(chunk)),
    }
}

fn location(request: &RequestContext, name: &RepositoryName, id: &str) -> String {
    format!("/v2/{name}/blobs/uploads/{}", request.authorizer().sign_upload_id(&request.client, id))
}

/// The inclusive range `0-LAST`. By convention an empty session also reports `0-0`.
fn range(offset: u64) -> String {
    format!("0-{}", offset.saturating_sub(1))
}

/// Converts an upload error. An offset mismatch gets the `Location` and `Range` that the client needs to resume.
fn upload_error(error: Error, location: &str) -> ApiError {
    let Error::Offset { offset } = error else { return error.into() };
    ApiError::from(error).with_header(header::LOCATION, location).with_header(header::RANGE, &range(offset))
}

fn session_response(request: &RequestContext, status: StatusCode, name: &RepositoryName, session: &Session) -> Builder {
    let response = Response::builder().status(status);
    // A 204 must not have a `Content-Length`.
    let response = if status == StatusCode::NO_CONTENT { response } else { response.header(header::CONTENT_LENGTH, 0) };
    response
        .header(header::LOCATION, location(request, name, &session.id))
        .header(header::RANGE, range(session.offset))
        .header(header_names::UPLOAD_UUID, &session.uuid)
}

fn created(name: &RepositoryName, digest: Digest, recorded: BlobCommit) -> HttpResult {
    let response = Response::builder()
        .status(StatusCode::CREATED)
        .header(header::LOCATION, format!("/v2/{name}/blobs/{digest}"))
        .header(header_names::DIGEST, digest.to_string())
        .header(header_names::REVISION, recorded.revision.0)
        .header(header::CONTENT_LENGTH, 0);
    headers::finish(response, Body::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_inclusive() {
        assert_eq!([range(0), range(1), range(1024)], ["0-0", "0-0", "0-1023"]);
    }

    #[test]
    fn dropping_body_cancels_token() {
        let (body, has_ended) = notify_on_drop(Some(Box::pin(stream::empty())));
        assert!(!has_ended.is_cancelled());
        drop(body);
        assert!(has_ended.is_cancelled());
        assert!(notify_on_drop(None).1.is_cancelled(), "no body to wait for");
    }

    #[test]
    fn offset_mismatch_reports_resume_position() {
        let location = "/v2/team/api/blobs/uploads/id";
        let response = upload_error(Error::Offset { offset: 1024 }, location).into_response();
        assert_eq!(response.status(), StatusCode::RANGE_NOT_SATISFIABLE);
        let value = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        assert_eq!(value(header::LOCATION), Some(location));
        assert_eq!(value(header::RANGE), Some("0-1023"));
        let other = upload_error(Error::Unknown, location).into_response();
        assert!(!other.headers().contains_key(header::LOCATION));
    }
}
