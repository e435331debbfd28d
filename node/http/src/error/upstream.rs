//! Maps the errors of requests that may involve another registry. Its failure is never reported as 404.

use cache::{Error, Failure, FailureKind};
use http::StatusCode;
use serde_json::json;

use super::{ApiError, Code, RETRY_AFTER_S};

const RETRY_AFTER_S_MAX: u16 = 3600;

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        if failure.kind == FailureKind::Permanent {
            return ApiError::denied(&failure);
        }
        let error = if failure.kind == FailureKind::RateLimited {
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, Code::TooManyRequests, &failure)
        } else {
            ApiError::unavailable(&failure)
        };
        let seconds =
            failure.retry_after.map(|delay| u16::try_from(delay.as_millis().div_ceil(1000)).unwrap_or(u16::MAX));
        error.retry_after(seconds.unwrap_or(RETRY_AFTER_S).clamp(1, RETRY_AFTER_S_MAX))
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error {
            Error::Excluded { .. } => ApiError::not_found(Code::NameUnknown, &error),
            Error::Unknown { ref reference, .. } => ApiError::not_found(Code::ManifestUnknown, &error)
                .with_detail(json!({ "reference": reference.to_string() })),
            Error::Source(failure) => failure.into(),
            Error::Get(error) => error.into(),
            Error::Put(error) => error.into(),
            Error::Delete(error) => error.into(),
            Error::List(error) => error.into(),
            Error::Read(fault) => fault.into(),
        }
    }
}
