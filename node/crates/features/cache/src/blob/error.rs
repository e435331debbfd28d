//! Why a blob could not be fetched, and how that is passed between nodes.

use std::time::Duration;

use blobs::handle::UploadError;
use proto::cache::FlightFailure;
use proto::cache::flight_failure::Kind;
use upstream::ErrorKind;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the source registry does not have the blob")]
    NotFound,
    /// The source's rate limit, or this node's limit on downloads.
    #[error("cannot fetch the blob now: {detail}")]
    RateLimited { detail: String, retry_after: Option<Duration> },
    #[error("cannot fetch the blob from the source registry; retry later ({detail})")]
    Unavailable { detail: String },
    #[error("the source registry sent an invalid blob, which was not stored; check the source ({detail})")]
    Invalid { detail: String },
    /// Repeating the request cannot help.
    #[error("cannot fetch the blob from the source registry: {detail}")]
    Permanent { detail: String },
    /// This node's disk is full or failing.
    #[error("cannot store the blob; retry, or use another region ({detail})")]
    Storage { detail: String },
    /// A quota is exceeded, or there is no quorum. Clients still get the blob.
    #[error("the blob was not stored: {detail}")]
    NotKept { detail: String },
}

impl Error {
    pub(super) fn unavailable(detail: impl ToString) -> Self {
        Error::Unavailable { detail: detail.to_string() }
    }

    pub(super) fn too_many_downloads() -> Self {
        let detail = "too many downloads are running in this region; retry in a moment".to_owned();
        Error::RateLimited { detail, retry_after: None }
    }

    pub(super) fn storage(detail: impl ToString) -> Self {
        Error::Storage { detail: detail.to_string() }
    }

    /// None for a fault of this node, after which a follower should try for itself.
    pub(super) fn to_wire(&self) -> Option<FlightFailure> {
        let (kind, detail, retry_after) = match self.clone() {
            Error::NotFound => (Kind::NotFound, String::new(), None),
            Error::RateLimited { detail, retry_after } => (Kind::RateLimited, detail, retry_after),
            Error::Unavailable { detail } => (Kind::Unavailable, detail, None),
            Error::Invalid { detail } => (Kind::Invalid, detail, None),
            Error::Permanent { detail } => (Kind::Permanent, detail, None),
            Error::Storage { .. } | Error::NotKept { .. } => return None,
        };
        let retry_after_ms = retry_after.and_then(|wait| wait.as_millis().try_into().ok());
        Some(FlightFailure { kind: kind.into(), detail, retry_after_ms })
    }
}

impl From<FlightFailure> for Error {
    fn from(failure: FlightFailure) -> Self {
        let (kind, retry_after) = (failure.kind(), failure.retry_after_ms.map(Duration::from_millis));
        let detail = failure.detail;
        match kind {
            Kind::NotFound => Error::NotFound,
            Kind::RateLimited => Error::RateLimited { detail, retry_after },
            Kind::Unavailable => Error::Unavailable { detail },
            Kind::Permanent => Error::Permanent { detail },
            Kind::Invalid => Error::Invalid { detail },
        }
    }
}

impl From<upstream::Error> for Error {
    fn from(error: upstream::Error) -> Self {
        let detail = error.to_string();
        match error.kind {
            ErrorKind::NotFound => Error::NotFound,
            ErrorKind::RateLimited => Error::RateLimited { detail, retry_after: error.retry_after },
            _ if error.is_permanent() => Error::Permanent { detail },
            ErrorKind::Invalid => Error::Invalid { detail },
            _ => Error::Unavailable { detail },
        }
    }
}

impl From<UploadError> for Error {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::DigestMismatch { .. } => Error::Invalid { detail: error.to_string() },
            UploadError::Length { expected, .. } => {
                Error::Invalid { detail: format!("the body is longer than {expected} bytes") }
            }
            other => Error::storage(other),
        }
    }
}

impl From<state::view::Error> for Error {
    fn from(error: state::view::Error) -> Self {
        Error::storage(error)
    }
}
