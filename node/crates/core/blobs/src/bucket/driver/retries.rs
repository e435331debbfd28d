//! Decides which requests to a bucket or its credential service are repeated, and when. No I/O.

use std::time::Duration;

use http::{Method, StatusCode};
use object_store::client::HttpRequest;
use runtime::retry::RetryPolicy;

use crate::bucket::xml;

/// Source: "Performance design patterns for Amazon S3", on timeouts and retries.
const SILENCE: Duration = Duration::from_secs(2);
const LARGE_WRITE_SILENCE: Duration = Duration::from_secs(4);
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Longer bodies report their progress in pieces of this size.
pub(super) const PIECE_BYTES: usize = 256 * 1024;
/// S3 and STS can send these with status 400, or with 200 for a completion.
const TRANSIENT_CODES: [&str; 5] =
    ["SlowDown", "InternalError", "RequestTimeout", "Throttling", "IDPCommunicationError"];

tokio::task_local! {
    static PATIENCE: Patience;
}

/// How long the caller of a request can wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::bucket) enum Patience {
    /// The caller tries other members, and then this bucket again.
    Read,
    /// The error must still reach a client within the response deadline.
    #[default]
    Client,
    /// No client waits. A silent write is repeated late, because the original could undo the caller's next write.
    Background,
}

impl Patience {
    pub(super) fn current() -> Patience {
        PATIENCE.try_with(|patience| *patience).unwrap_or_default()
    }

    /// Applies to all requests of `work`.
    pub(in crate::bucket) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        PATIENCE.scope(self, work)
    }

    /// `last_write` is how long the last large write took.
    pub(super) fn policy(self, request: &HttpRequest, last_write: Duration) -> RetryPolicy {
        let window = Duration::from_secs(match self {
            Patience::Read => 8,
            Patience::Client => 15,
            Patience::Background => 45,
        });
        let is_part = has_parameter(request, "partNumber=");
        let silence = if self == Patience::Background && !request.method().is_safe() {
            SILENCE_MAX
        } else if is_part || is_large(request) {
            (last_write * 2).clamp(LARGE_WRITE_SILENCE, SILENCE_MAX)
        } else {
            SILENCE
        };
        // With server-side encryption, each copy of a part gets another ETag, and only the last one is valid.
        RetryPolicy { window, silence, is_hedged: !is_part }
    }
}

fn has_parameter(request: &HttpRequest, start: &str) -> bool {
    request.uri().query().unwrap_or_default().split('&').any(|pair| pair.starts_with(start))
}

pub(super) fn is_large(request: &HttpRequest) -> bool {
    request.body().content_length() > PIECE_BYTES
}

pub(super) fn is_completion(request: &HttpRequest) -> bool {
    has_parameter(request, "comp=blocklist")
        || (request.method() == Method::POST && has_parameter(request, "uploadId="))
}

/// True if a gateway has timed out, while the server behind it may continue.
pub(super) fn is_gateway_failure(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502 | 504 | 520..=599)
}

/// `body` must not be the content of an object.
pub(super) fn is_transient_response(status: StatusCode, body: &str) -> bool {
    // The missing 5xx statuses include "not implemented" and "insufficient storage".
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504 | 509 | 520..=599)
        || xml::text(body, "Code").is_some_and(|code| TRANSIENT_CODES.contains(&code.as_str()))
}
