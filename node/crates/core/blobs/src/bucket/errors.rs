//! Classifies and formats object store errors.

use std::io;

use itertools::Itertools as _;
use object_store::Error;
use object_store::client::{HttpError, HttpErrorKind};

use super::xml;
use crate::disk::BucketUnavailable;

/// Maps every error except "not found" to a transient one, because it says nothing about the disks behind the object
/// store.
pub(super) fn to_io_error(error: Error) -> io::Error {
    match error {
        Error::NotFound { .. } => io::Error::new(io::ErrorKind::NotFound, error),
        error => io::Error::other(BucketUnavailable(detail(&error))),
    }
}

/// Like [`to_io_error`], for writes. "Not found" is transient too: it refers to the bucket or the multipart upload, not
/// to the blob.
pub(super) fn to_write_error(error: Error) -> io::Error {
    match error {
        Error::Generic { store: DISK, source } => source.downcast().map_or_else(io::Error::other, |error| *error),
        error => io::Error::other(BucketUnavailable(detail(&error))),
    }
}

/// Pseudo store name that tags a local disk error.
const DISK: &str = "disk";

/// Wraps an error of the staged file, so that it does not count as a bucket failure.
pub(super) fn disk_error(source: io::Error) -> Error {
    Error::Generic { store: DISK, source: source.into() }
}

pub(super) fn is_disk_error(error: &Error) -> bool {
    matches!(error, Error::Generic { store: DISK, .. })
}

/// Pseudo store name that tags a message from this crate.
const VERBATIM: &str = "words";

/// An error whose message is shown verbatim.
pub(super) fn verbatim_error(message: String) -> Error {
    Error::Generic { store: VERBATIM, source: message.into() }
}

/// Pseudo store name that tags an exceeded deadline.
const TIMEOUT: &str = "timeout";

pub(super) fn timeout_error() -> Error {
    Error::Generic { store: TIMEOUT, source: "object store request timed out".into() }
}

/// True if the server was unreachable, overloaded or silent for as long as the request was retried.
pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Generic { store: TIMEOUT, .. }) || http_errors(error).next().is_some()
}

/// True if the server may have received the request, but its response did not arrive.
pub(super) fn is_unanswered(error: &Error) -> bool {
    http_errors(error).any(|cause| matches!(cause.kind(), HttpErrorKind::Interrupted | HttpErrorKind::Timeout))
}

fn http_errors(error: &Error) -> impl Iterator<Item = &HttpError> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |cause| (*cause).source()).filter_map(|cause| cause.downcast_ref())
}

/// True if the server has refused a read for a reason that can concern a single object, such as its storage class.
pub(super) fn may_concern_object(error: &Error) -> bool {
    let login_codes = ["InvalidAccessKeyId", "ExpiredToken", "RequestTimeTooSkewed", "AuthenticationFailed"];
    !matches!(error, Error::NotFound { .. } | Error::Unauthenticated { .. } | Error::Generic { store: VERBATIM, .. })
        && !is_outage(error)
        && !login_codes.into_iter().any(|code| detail(error).contains(code))
}

/// True for errors that a healthy object store returns.
pub(super) fn is_normal_response(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. } | Error::AlreadyExists { .. } | Error::Precondition { .. })
}

/// Extracts the server's own message from the library's error chain.
pub(super) fn detail(error: &Error) -> String {
    if let Error::Generic { store: VERBATIM | TIMEOUT, source } = error {
        return source.to_string();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let text = cause.to_string();
    let summary = match (xml::text(&text, "Code"), xml::text(&text, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        _ => text,
    };
    // Azure puts the request's id and time on further lines.
    let summary = summary.split_whitespace().join(" ");
    format!("object store error: {:.300}", domain::text::escape(&summary))
}

/// True if a completion names a part that the server lacks, or has with another ETag.
pub(super) fn is_part_refused(error: &Error) -> bool {
    detail(error).contains("InvalidPart")
}

/// True if the server no longer has a multipart upload or one of its parts, for example because it has expired.
pub(super) fn is_upload_lost(error: &Error) -> bool {
    let has_code = |code| detail(error).contains(code);
    let is_unknown = matches!(error, Error::NotFound { .. }) && !has_code("NoSuchBucket");
    is_unknown || ["NoSuchUpload", "InvalidPart", "InvalidBlockList"].into_iter().any(has_code)
}
