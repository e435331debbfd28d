//! GET, HEAD and DELETE of blobs, including range requests and redirects to the bucket.

mod cold;
mod residency;

use std::net::IpAddr;

use axum::body::Body;
use domain::range::{RangeSelection, parse_range};
use domain::{ByteRange, Digest, RepositoryName};
use futures_util::{StreamExt, TryStreamExt as _, stream};
use http::response::Builder;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body::Body as _;
use registry::blob::{BlobInfo, ReadError};
use registry::{AsOf, Consistency, ReadFault};
use state::view::Extent;

use super::byteranges::{MultipartLayout, content_range, merge_ranges, merge_remote_ranges};
use super::error::{ApiError, HttpResult};
use super::rate_limit::{Charge, ClientLimiter};
use super::{RequestContext, access, blocks, caching, header_names, headers, ollama, parse_digest};

/// Serving a smaller blob directly is faster than a redirect.
const REDIRECTED_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The ranges of one request that are read from another region at a time.
const REMOTE_RANGES_MAX: usize = 8;
/// Smaller responses fit in the socket buffer before the first recheck would run.
// Security control: download-recheck
const RECHECKED_BYTES_MIN: u64 = 256 * 1024;

/// `/v2/NAME/blobs/DIGEST`.
pub(super) async fn serve(request: &RequestContext, name: RepositoryName, digest: &str) -> HttpResult {
    let digest = parse_digest(digest)?;
    match request.method {
        Method::DELETE => {
            let condition = headers::condition(&request.headers)?;
            let deleting = request.registry().blobs().delete(&name, digest, condition, request.origin());
            request.accepted(Box::pin(request.permit.run_write(deleting)).await?)
        }
        _ => Ok(revocable_download(request, &name, paced_download(request, get(request, &name, digest).await?))),
    }
}

/// Applies the client's bandwidth limit, if it has one.
fn paced_download(request: &RequestContext, response: Response<Body>) -> Response<Body> {
    let Some(limiter) = request.rate_limit.clone().filter(|_| !response.body().is_end_stream()) else {
        return response;
    };
    response.map(|body| Body::from_stream(limiter.pace(Charge::Download, body.into_data_stream())))
}

/// Wraps a blob response, so that the connection is closed if access is revoked.
fn revocable_download(request: &RequestContext, name: &RepositoryName, response: Response<Body>) -> Response<Body> {
    let length = response.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if request.is_head() || length.is_none_or(|length| length < RECHECKED_BYTES_MIN) {
        return response;
    }
    response.map(|body| {
        let (authorizer, body) = (request.authorizer(), body.into_data_stream());
        Body::from_stream(authorizer.abort_on_revocation(&request.client, name, auth::PULL, body, axum::Error::new))
    })
}

/// Serves GET and HEAD. Each large step is boxed, because thousands of requests may wait for their first bytes.
async fn get(request: &RequestContext, name: &RepositoryName, digest: Digest) -> HttpResult {
    let found = match request.method {
        Method::HEAD => Box::pin(request.registry().blobs().head(name, digest, request.read_options)).await,
        _ => Box::pin(request.registry().blobs().find(name, digest, request.read_options)).await,
    };
    // The lookup comes first, because it brings the local policies up to date.
    if !request.is_head()
        && let Some(outside) = request.registry().residency().outside(name.as_str()).map_err(ReadFault::from)?
    {
        return residency::redirect(request, name, digest, &outside);
    }
    let blob = match found {
        Ok(blob) => blob,
        Err(miss) => return Box::pin(cold::get(request, name, digest, miss)).await,
    };
    // Security control: block-blob
    blocks::check_blob(request, name, digest).await?;
    let response = blob_headers(request, digest, blob.as_of);
    headers::if_match(&request.headers, &digest)?;
    let is_conditional = request.headers.contains_key(header::IF_NONE_MATCH);
    if is_conditional && headers::if_none_match(&request.headers, &headers::etag(&digest)) {
        return headers::not_modified(response);
    }
    let size = blob.row.size;
    if request.is_head() {
        return full_response(request, name, response, digest, blob).await;
    }
    if !request.headers.contains_key(header_names::COPY) && !access::exemptions(request, name).await?.is_scanner {
        // A download that resumes has a range without an end.
        let is_partial = request.headers.get(header::RANGE).is_some_and(|range| !range.as_bytes().ends_with(b"-"));
        request.registry().record_blob_use(name, digest, if is_partial { Extent::Ranges } else { Extent::Whole });
    }
    if should_redirect(request, size)
        && let Some(address) = Box::pin(request.registry().replication().presigned_url(digest)).await
    {
        return redirect(request, digest, &blob, address);
    }
    match requested_ranges(request, &digest, size) {
        RangeSelection::Full => full_response(request, name, response, digest, blob).await,
        RangeSelection::One(range) => {
            let body = read(request, name, digest, &blob, range).await?;
            let response = response
                .status(StatusCode::PARTIAL_CONTENT)
                .header(header::CONTENT_TYPE, "application/octet-stream")
                .header(header::CONTENT_RANGE, content_range(range, size))
                .header(header::CONTENT_LENGTH, range.bytes());
            headers::finish(response, body)
        }
        RangeSelection::Many(ranges) => {
            Box::pin(multipart_response(request, name, response, digest, blob, &ranges)).await
        }
        RangeSelection::Unsatisfiable => unsatisfiable(request, blob.as_of, size),
    }
}

fn unsatisfiable(request: &RequestContext, as_of: AsOf, size: u64) -> HttpResult {
    // This response must not be cached, so it omits the blob's caching headers.
    let response = headers::with_as_of(Response::builder(), as_of, &request.registry().region())
        .status(StatusCode::RANGE_NOT_SATISFIABLE)
        .header(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"))
        .header(header::CONTENT_RANGE, format!("bytes */{size}"))
        .header(header::CONTENT_LENGTH, 0);
    headers::finish(response, Body::empty())
}

/// Whether to redirect the client to the bucket. Requests with `If-Range` are served here, because the bucket uses
/// different ETags.
///
/// Ollama uses the target of its first request for the whole download, which may outlast a signed URL. Its range
/// requests have another `User-Agent`, so each of them is redirected.
fn should_redirect(request: &RequestContext, size: u64) -> bool {
    let settings = request.shared.limits.settings();
    let is_redirected = |address: IpAddr| settings.redirected_networks.iter().any(|network| network.contains(&address));
    size >= REDIRECTED_BYTES_MIN
        && request.address.is_some_and(is_redirected)
        && request.read_options.consistency != Some(Consistency::Strict)
        && !request.headers.contains_key(header::IF_RANGE)
        && request.headers.get(header::RANGE).is_none_or(is_supported_by_buckets)
        && !ollama::is_client(&request.headers)
        && !request.rate_limit.as_ref().is_some_and(ClientLimiter::limits_bandwidth)
}

/// Only `FIRST-` and `FIRST-LAST` work with every kind of bucket. For other ranges a bucket may send the whole object.
fn is_supported_by_buckets(range: &HeaderValue) -> bool {
    let list = range.as_bytes().strip_prefix(b"bytes=").unwrap_or_default();
    list.first().is_some_and(u8::is_ascii_digit) && !list.contains(&b',')
}

fn redirect(request: &RequestContext, digest: Digest, blob: &BlobInfo, address: String) -> HttpResult {
    let response = Response::builder()
        .status(StatusCode::TEMPORARY_REDIRECT)
        .header(header::LOCATION, address)
        .header(header_names::DIGEST, digest.to_string())
        .header(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))
        .header(header::CONTENT_LENGTH, 0);
    headers::finish(headers::with_as_of(response, blob.as_of, &request.registry().region()), Body::empty())
}

/// Parses `Range`, which is ignored if `If-Range` does not match.
fn requested_ranges(request: &RequestContext, digest: &Digest, size: u64) -> RangeSelection {
    let Some(range) = request.headers.get(header::RANGE).and_then(|value| value.to_str().ok()) else {
        return RangeSelection::Full;
    };
    match request.headers.get(header::IF_RANGE) {
        Some(condition) if condition.as_bytes() != headers::etag(digest).as_bytes() => RangeSelection::Full,
        Some(_) | None => parse_range(range, size),
    }
}

async fn full_response(
    request: &RequestContext,
    name: &RepositoryName,
    response: Builder,
    digest: Digest,
    blob: BlobInfo,
) -> HttpResult {
    let size = blob.row.size;
    let range = ByteRange { start: 0, end: size };
    let body =
        if size == 0 || request.is_head() { Body::empty() } else { read(request, name, digest, &blob, range).await? };
    let response =
        response.header(header::CONTENT_TYPE, const { HeaderValue::from_static("application/octet-stream") });
    headers::finish(response.header(header::CONTENT_LENGTH, size), body)
}

/// Opens the first range before sending the status, so that an unreadable blob gives an error status instead of a
/// truncated body.
async fn multipart_response(
    request: &RequestContext,
    name: &RepositoryName,
    response: Builder,
    digest: Digest,
    blob: BlobInfo,
    ranges: &[ByteRange],
) -> HttpResult {
    let is_local = request.registry().blobs().is_local(digest);
    let spans = if is_local { merge_ranges(ranges, 0) } else { merge_remote_ranges(ranges) };
    let Some((layout, first)) = MultipartLayout::new(&digest, blob.row.size, ranges).zip(spans.first()) else {
        return full_response(request, name, response, digest, blob).await;
    };
    let blobs = request.cache().blobs().clone();
    let name = name.clone();
    // Each range from another region takes a round trip, so several are opened together.
    let ahead = if is_local { 1 } else { REMOTE_RANGES_MAX };
    let first = blobs.read(&name, digest, blob.row.clone(), *first).await?;
    let rest = stream::iter(spans.clone()).skip(1).map(move |span| {
        let (blobs, name, row) = (blobs.clone(), name.clone(), blob.row.clone());
        async move { blobs.read(&name, digest, row, span).await.map(|body| body.map_err(ReadError::Fetch)) }
    });
    let content = first.map_err(ReadError::Fetch).chain(rest.buffered(ahead).try_flatten());
    layout.into_response(response, spans, content).map_err(|error| ApiError::internal(&error))
}

async fn read(
    request: &RequestContext,
    name: &RepositoryName,
    digest: Digest,
    blob: &BlobInfo,
    range: ByteRange,
) -> Result<Body, ApiError> {
    let body = request.cache().blobs().read(name, digest, blob.row.clone(), range).await?;
    // Capture the request id, because the body streams after the request's scope has ended.
    let id = runtime::correlation::current().map(tracing::field::display);
    Ok(Body::from_stream(body.inspect(move |piece| {
        if let Err(error) = piece {
            // The connection closes before `Content-Length` is reached. The repair task logs any corruption.
            tracing::warn!(code = "blob_response_aborted", request_id = &id, %digest, %error, "blob response aborted");
        }
    })))
}

/// The headers common to full and partial blob responses.
fn blob_headers(request: &RequestContext, digest: Digest, as_of: AsOf) -> Builder {
    let response = headers::response_with_etag(&headers::etag(&digest))
        .header(header::ACCEPT_RANGES, const { HeaderValue::from_static("bytes") })
        .header(header::CACHE_CONTROL, const { HeaderValue::from_static(caching::IMMUTABLE) });
    headers::with_as_of(response, as_of, &request.registry().region())
}
