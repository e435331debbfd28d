//! GET, HEAD, PUT and DELETE of manifests.

use std::time::Duration;

use auth::Exemptions;
use axum::body::Body;
use bytes::Bytes;
use cache::ManifestRequest;
use domain::limits::{MANIFEST_BYTES_MAX, TAGS_PER_PUT_MAX};
use domain::query::Query;
use domain::{Reference, RepositoryName, Tag, manifest, reference};
use http::{Method, Response, StatusCode, header};
use itertools::Itertools as _;
use registry::PullKind;
use registry::gate::Clearance;
use registry::manifest::{GetError, PutRequest, StoredManifest, WaitPolicy};
use registry::overtime::PushKind;
use registry::read::Consistency;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body::{CollectError, RequestBody};
use super::error::{ApiError, Code, HttpResult, Overload};
use super::pools::RequestPermit;
use super::{RequestContext, access, blocks, header_names, headers, upstream_warning};

/// Maximum number of `tag` parameters, including duplicates.
const TAG_VALUES_MAX: usize = 1000;
/// Maximum number of `OCI-Tag` header lines.
const TAG_LINES_MAX: usize = 32;
/// The user agents that skip a push if HEAD finds its manifest. Others always find it: a runtime may have the lost
/// layers, and a proxy would delete its copy after a 404.
const SKIPPING_CLIENTS: [&str; 4] = ["go-containerregistry", "regclient", "oras", "Helm"];
/// How long a request waits for the manifest memory budget.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(10);
/// Total time allowed for sending a manifest, because even a steady slow client holds part of the memory budget.
const BODY_TIMEOUT: Duration = Duration::from_mins(2);

/// `/v2/NAME/manifests/REFERENCE`.
pub(super) async fn serve(
    request: &RequestContext,
    name: RepositoryName,
    reference: &str,
    body: RequestBody,
) -> HttpResult {
    let reference = Reference::parse(reference).map_err(|error| match error {
        reference::Error::Digest(error) => ApiError::bad_request(Code::DigestInvalid, error),
        reference::Error::Tag(error) => ApiError::bad_request(Code::ManifestInvalid, error),
    })?;
    match request.method {
        // Box the write futures, which are much larger than the read future. See `dispatch`.
        Method::PUT => Box::pin(put(request, name, reference, body)).await,
        Method::DELETE => Box::pin(delete(request, name, &reference)).await,
        _ => get(request, name, &reference).await,
    }
}

async fn get(request: &RequestContext, name: RepositoryName, reference: &Reference) -> HttpResult {
    let (options, is_head) = (request.read_options, request.is_head());
    let may_be_pushing = is_head && request.client.may_be_pushing(&name);
    let served = request
        .cache()
        .manifest(ManifestRequest { repository: &name, reference, options, is_head, may_be_pushing })
        .await?;
    // Security control: block-pull
    if !matches!(served.value.clearance, Clearance::Ungated | Clearance::Passed) {
        Box::pin(blocks::check_manifest(request, &name, reference, &served.value)).await?;
    }
    if may_be_pushing && should_hide(request, &name, &served.value).await? {
        let revision = served.value.as_of.revision;
        return Err(GetError::Unknown { repository: name, reference: reference.clone(), revision }.into());
    }
    let Exemptions { is_scanner, may_bypass } = access::exemptions(request, &name).await?;
    // HEAD is always answered, because containerd shows no reason for its refusal, and pushes begin with it.
    // Security control: pull-gate
    if !is_head {
        let is_cleared = may_bypass || matches!(served.value.clearance, Clearance::Ungated | Clearance::Passed);
        let prepared = if is_cleared { Ok(()) } else { request.cache().prepare_pull(&name, served.value.digest).await };
        let denial = request.registry().manifests().check_pull(&name, reference, &served.value, may_bypass).await?;
        if let Some(denial) = denial {
            return Err(prepared.map_or_else(ApiError::from, |()| ApiError::gated(&denial)));
        }
    }
    upstream_warning::add(respond(request, name, reference, served.value, is_scanner), served.warning)
}

/// True if the client must not find the manifest, so that its push repairs the image. A stale read never returns 404.
async fn should_hide(
    request: &RequestContext,
    name: &RepositoryName,
    manifest: &StoredManifest,
) -> Result<bool, ApiError> {
    let agent = request.headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(SKIPPING_CLIENTS.iter().any(|client| agent.contains(client))
        && !manifest.as_of.stale
        && request.read_options.consistency != Some(Consistency::Local)
        && request.registry().repairs().needs_push(name, manifest.digest).await?)
}

fn respond(
    request: &RequestContext,
    name: RepositoryName,
    reference: &Reference,
    manifest: StoredManifest,
    is_scanner: bool,
) -> HttpResult {
    let tag = headers::etag(&manifest.digest);
    let response = headers::response_with_etag(&tag);
    let response = headers::with_as_of(response, manifest.as_of, &request.registry().region());
    headers::if_match(&request.headers, &manifest.digest)?;
    let is_cached = headers::if_none_match(&request.headers, &tag);
    let kind = if is_cached || request.is_head() { PullKind::Check } else { PullKind::Download };
    // Any client can claim to make a copy, so the log has every request.
    request.shared.pulls.record(&pull_log::Pull {
        repository: name.as_str(),
        tag: if let Reference::Tag(tag) = reference { tag.as_str() } else { "" },
        digest: manifest.digest,
        account: request.client.name().unwrap_or_default(),
        address: request.address,
        is_proxy: request.address != request.grant_address,
        is_download: kind == PullKind::Download,
        revision: manifest.as_of.revision,
    });
    if !is_scanner && !request.headers.contains_key(header_names::COPY) {
        request.registry().count_pull(name, manifest.digest, kind);
    }
    if is_cached {
        return headers::not_modified(response);
    }
    let response =
        response.header(header::CONTENT_TYPE, manifest.media_type).header(header::CONTENT_LENGTH, manifest.size);
    headers::finish(response, if request.is_head() { Body::empty() } else { Body::from(manifest.body) })
}

async fn put(request: &RequestContext, name: RepositoryName, reference: Reference, body: RequestBody) -> HttpResult {
    if request.headers.contains_key(header::CONTENT_RANGE) {
        // RFC 9110 §14.5: ignoring the header would store a fragment as the complete manifest.
        return Err(ApiError::bad_request(Code::ManifestInvalid, "Content-Range is not supported for manifests"));
    }
    let tags = query_tags(&reference, &request.query)?;
    let condition = headers::condition(&request.headers)?;
    let content_type = request.headers.get(header::CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let content_type = content_type.map(std::borrow::Cow::into_owned);
    let timer = body.timer.clone();
    let push = timer.begin_push(request.registry().pushes(), PushKind::Manifest, &request.headers);
    let (body, permits) = read_body(request, body).await?;
    let location = format!("/v2/{name}/manifests/");
    let (origin, permit) = (request.origin(), request.permit.clone());
    let (budget, held) = (request.shared.limits.manifest_bytes(), body.len());
    let budget_max = request.shared.limits.settings().manifest_bytes_max;
    let wait_policy =
        WaitPolicy::new(push, timer.budget.waited(), move || may_wait(&budget, budget_max, held, &permit));
    let put = PutRequest { repository: name, reference, tags, body, content_type, condition, origin, wait_policy };
    let stored = request.permit.run_write(request.cache().manifest_put(put)).await?;
    drop(permits);
    let mut response = Response::builder()
        .status(StatusCode::CREATED)
        .header(header::LOCATION, format!("{location}{}", stored.digest))
        .header(header_names::DIGEST, stored.digest.to_string())
        .header(header_names::REVISION, stored.revision.0)
        .header(header::CONTENT_LENGTH, 0);
    if let Some(subject) = stored.subject {
        response = response.header(header_names::SUBJECT, subject.to_string());
    }
    for line in tag_lines(&stored.tags) {
        response = response.header(header_names::TAG, line);
    }
    headers::finish(response, Body::empty())
}

async fn delete(request: &RequestContext, name: RepositoryName, reference: &Reference) -> HttpResult {
    let condition = headers::condition(&request.headers)?;
    let deleting = request.cache().manifest_delete(&name, reference, condition, request.origin());
    request.accepted(request.permit.run_write(deleting).await?)
}

/// Whether a manifest may hold its memory while it waits for blob durability, which can take minutes. It may not if
/// other manifests use more than half of the budget, because new pushes would soon starve.
fn may_wait(budget: &Semaphore, budget_max: usize, held: usize, permit: &RequestPermit) -> bool {
    budget.available_permits() + held >= budget_max / 2 && permit.start_waiting()
}

/// The values of `OCI-Tag`: one tag per line, or several if there are many. Common HTTP libraries reject responses with
/// more than 100 header lines.
fn tag_lines(tags: &[Tag]) -> Vec<String> {
    let join = |tags: &[Tag]| tags.iter().map(Tag::as_str).join(", ");
    tags.chunks(tags.len().div_ceil(TAG_LINES_MAX).max(1)).map(join).collect()
}

/// The distinct tags in `?tag=`. The parameter is ignored if the path already has a tag.
fn query_tags(reference: &Reference, query: &Query) -> Result<Vec<Tag>, ApiError> {
    let mut tags = Vec::new();
    if matches!(reference, Reference::Tag(_)) {
        return Ok(tags);
    }
    let too_many = || {
        let message = format!("a manifest PUT can set at most {TAGS_PER_PUT_MAX} tags");
        ApiError::new(StatusCode::URI_TOO_LONG, Code::ManifestInvalid, message)
    };
    for (count, text) in query.all("tag").enumerate() {
        if count == TAG_VALUES_MAX {
            return Err(too_many());
        }
        let tag = Tag::parse(text).map_err(|error| ApiError::bad_request(Code::ManifestInvalid, error))?;
        if tags.contains(&tag) {
            continue;
        }
        if tags.len() == TAGS_PER_PUT_MAX {
            return Err(too_many());
        }
        tags.push(tag);
    }
    Ok(tags)
}

/// Buffers the body within the account's and the listener's manifest memory budgets.
async fn read_body(
    request: &RequestContext,
    body: RequestBody,
) -> Result<(Bytes, Vec<OwnedSemaphorePermit>), ApiError> {
    let limits = &request.shared.limits;
    let budgets = [&limits.manifest_bytes_of(request.permit.holder()), &limits.manifest_bytes()];
    let incomplete = |detail: String| {
        ApiError::bad_request(Code::ManifestInvalid, format_args!("incomplete request body: {detail}"))
    };
    match tokio::time::timeout(BODY_TIMEOUT, body.collect(MANIFEST_BYTES_MAX, &budgets, BUDGET_TIMEOUT)).await {
        Ok(Ok(read)) => Ok(read),
        Ok(Err(CollectError::TooLarge { given })) => Err(manifest::Error::TooLarge { given }.into()),
        Ok(Err(CollectError::Busy)) => {
            Err(ApiError::too_many(Overload::Manifests, "too many concurrent manifest pushes"))
        }
        Ok(Err(CollectError::Interrupted(error))) => Err(incomplete(error.to_string())),
        Err(_) => Err(incomplete(format!("not received within {} s", BODY_TIMEOUT.as_secs()))),
    }
}

#[cfg(test)]
mod tests {
    use domain::Digest;
    use domain::fair_share::Client;

    use super::super::pools::Pool;
    use super::super::{Limits, Settings};
    use super::*;

    #[test]
    fn waiting_manifests_use_at_most_half_the_budget() {
        let limits = Limits::new(Settings { pushes_max: 1, waiters_max: 1, ..Settings::default() });
        let pools = limits.pools();
        let permit = pools.try_acquire(Pool::Pushes, Client::from_address([127, 0, 0, 1].into())).expect("free");
        let budget = Semaphore::new(100);
        let (held, _others) = (budget.try_acquire_many(30).expect("free"), budget.try_acquire_many(50).expect("free"));
        let may_wait = || super::may_wait(&budget, 100, held.num_permits(), &permit);
        let one_more = budget.try_acquire().expect("free");
        assert!(!may_wait(), "other manifests use more than half");
        drop(one_more);
        assert!(may_wait());
    }

    #[test]
    fn tag_header_lines_are_bounded() {
        let tags: Vec<Tag> = (0..100).map(|index| Tag::parse(&format!("t{index}")).expect("valid")).collect();
        assert_eq!(tag_lines(&tags[..2]), ["t0", "t1"]);
        assert!(tag_lines(&[]).is_empty());
        let lines = tag_lines(&tags);
        assert!(lines.len() <= TAG_LINES_MAX);
        assert_eq!(lines.join(", ").split(", ").count(), 100);
    }

    #[test]
    fn query_tags_are_distinct_bounded_and_need_digest() {
        let digest = Reference::Digest(Digest::Sha256([0; 32]));
        let read = |reference: &Reference, text: &str| {
            query_tags(reference, &Query::parse(text)).map(|tags| tags.iter().map(Tag::to_string).collect::<Vec<_>>())
        };
        assert_eq!(read(&digest, "tag=a&tag=b&tag=a").ok(), Some(vec!["a".to_owned(), "b".to_owned()]));
        let tag = Reference::Tag(Tag::parse("t").expect("valid"));
        assert_eq!(read(&tag, "tag=a&tag=.bad").ok(), Some(Vec::new()));
        assert!(read(&digest, "tag=a&tag=.bad").is_err());
        let many = |count: usize| (0..count).map(|index| format!("tag=t{index}")).collect::<Vec<_>>().join("&");
        assert_eq!(read(&digest, &many(TAGS_PER_PUT_MAX)).map(|tags| tags.len()).ok(), Some(TAGS_PER_PUT_MAX));
        let again = format!("{}&tag=t0", many(TAGS_PER_PUT_MAX));
        assert_eq!(read(&digest, &again).map(|tags| tags.len()).ok(), Some(TAGS_PER_PUT_MAX));
        for text in [many(TAGS_PER_PUT_MAX + 1), "tag=a&".repeat(TAG_VALUES_MAX + 1)] {
            let refused = read(&digest, &text).err().map(|failure| failure.into_response().status());
            assert_eq!(refused, Some(StatusCode::URI_TOO_LONG));
        }
    }
}
