//! Errors from reading or fetching a blob.

use domain::Digest;

/// A failure of background work, which is only logged or shown to the operator.
pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum FetchError {
    /// No open store holds the blob. GET returns 503, HEAD returns 404, and a mount returns 202.
    #[error("blob `{digest}` has no holder")]
    NoHolder { digest: Digest },
    /// HTTP 503 with `Retry-After`. Here and in `Busy`, `detail` lists the error from each holder that was tried.
    #[error("blob `{digest}` has no reachable holder: {detail}")]
    Unreachable { digest: Digest, detail: String },
    /// A holder is healthy but at its concurrency limit. HTTP 429 with `Retry-After`.
    #[error("the regions that hold blob `{digest}` are busy: {detail}")]
    Busy { digest: Digest, detail: String },
    /// The local disk is full or failing, or the local state is unreadable.
    #[error("blob `{digest}` cannot be read: {detail}")]
    Local { digest: Digest, detail: String },
}
