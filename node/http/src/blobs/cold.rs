//! GET and HEAD of a blob that must come from an upstream, or from the source of a cut-over.

use axum::body::Body;
use cache::blob::Error;
use domain::range::RangeSelection;
use domain::{ByteRange, Digest, RepositoryName};
use http::{StatusCode, header};
use registry::blob::ReadError;
use registry::{AsOf, Consistency};

use super::{blob_headers, requested_ranges, unsatisfiable};
use crate::byteranges::{MultipartLayout, content_range, merge_ranges};
use crate::error::{ApiError, Code, HttpResult, Overload};
use crate::{RequestContext, blocks, headers};

/// Answers with `miss`, the error of the local lookup, unless a source has the blob.
pub(super) async fn get(
    request: &RequestContext,
    name: &RepositoryName,
    digest: Digest,
    miss: ReadError,
) -> HttpResult {
    let options = request.read_options;
    let needs_quorum = options.consistency == Some(Consistency::Strict) || options.min_revision.is_some();
    let missed = match miss {
        ReadError::Unknown { revision, .. } => AsOf::at(revision),
        _ if needs_quorum => return Err(miss.into()),
        _ => AsOf { revision: request.registry().revisions().applied, stale: true },
    };
    let Some(source) = request.cache().sources().resolve(name)? else { return Err(miss.into()) };
    // Security control: block-cached-blob
    blocks::check_blob(request, name, digest).await?;
    let failed = |error: Error| if error == Error::NotFound { ApiError::from(miss.clone()) } else { error.into() };
    let blobs = request.cache().blobs();
    let is_not_modified = headers::if_none_match(&request.headers, &headers::etag(&digest));
    let condition = headers::if_match(&request.headers, &digest);
    if request.is_head() || is_not_modified || condition.is_err() {
        let size = blobs.head(&source, digest).await.map_err(failed)?;
        condition?;
        let response = blob_headers(request, digest, blobs.as_of_fetch(missed)?);
        if is_not_modified {
            return headers::not_modified(response);
        }
        let response = response.header(header::CONTENT_TYPE, "application/octet-stream");
        return headers::finish(response.header(header::CONTENT_LENGTH, size), Body::empty());
    }
    let blob = blobs.open(&source, digest).await.map_err(failed)?;
    let as_of = blobs.as_of_fetch(missed)?;
    let response = blob_headers(request, digest, as_of);
    let size = blob.size();
    let selection = requested_ranges(request, &digest, size);
    // A blob that is being fetched is read once, so only ascending ranges can be served.
    if let RangeSelection::Many(ranges) = &selection
        && blob.supports_ranges()
        && let [span] = merge_ranges(ranges, u64::MAX)[..]
        // The whole blob can stream, whereas parts wait for its verification.
        && span.bytes() < size
        && let Some(layout) = MultipartLayout::new(&digest, size, ranges)
    {
        let content = blob.for_multipart().read(span).await.map_err(failed)?;
        return layout.into_response(response, vec![span], content).map_err(|error| ApiError::internal(&error));
    }
    let response = response.header(header::CONTENT_TYPE, "application/octet-stream");
    let (response, range) = match selection {
        RangeSelection::Unsatisfiable => return unsatisfiable(request, as_of, size),
        RangeSelection::One(range) if blob.supports_ranges() => {
            let response = response.status(StatusCode::PARTIAL_CONTENT);
            (response.header(header::CONTENT_RANGE, content_range(range, size)), range)
        }
        // A server may ignore `Range` (RFC 9110 §14.2).
        _ => (response, ByteRange { start: 0, end: size }),
    };
    let body = blob.read(range).await.map_err(failed)?;
    headers::finish(response.header(header::CONTENT_LENGTH, range.bytes()), Body::from_stream(body))
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match &error {
            Error::NotFound => ApiError::new(StatusCode::NOT_FOUND, Code::BlobUnknown, &error),
            Error::Permanent { .. } => ApiError::new(StatusCode::FORBIDDEN, Code::Denied, &error),
            Error::RateLimited { retry_after, .. } => {
                let seconds = retry_after.map_or(1, |wait| wait.as_secs().max(1));
                ApiError::too_many(Overload::Fetches, &error).with_header(header::RETRY_AFTER, &seconds.to_string())
            }
            Error::Unavailable { .. } | Error::Invalid { .. } | Error::Storage { .. } | Error::NotKept { .. } => {
                ApiError::unavailable(&error)
            }
        }
    }
}
