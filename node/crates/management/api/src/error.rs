//! The stable code, the HTTP status and the JSON form of an error.

use admin::{Error, ErrorKind};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;

/// Why a request failed. Codes are stable, but messages may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ErrorCode")]
enum Code {
    InvalidArgument,
    Unauthenticated,
    PermissionDenied,
    CrossSiteRequest,
    NotFound,
    MethodNotAllowed,
    Conflict,
    PreconditionFailed,
    TooLarge,
    UnsupportedMediaType,
    ResourceExhausted,
    Internal,
    Unavailable,
    OutcomeUnknown,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ErrorBody {
    code: Code,
    /// What failed and why.
    message: String,
    /// What to do next. May be empty.
    hint: String,
}

impl From<Error> for ErrorBody {
    fn from(error: Error) -> ErrorBody {
        let error = error.shortened();
        ErrorBody { code: classify(error.kind).0, hint: error.hint().to_owned(), message: error.message }
    }
}

fn classify(kind: ErrorKind) -> (Code, StatusCode) {
    match kind {
        ErrorKind::NotFound | ErrorKind::UnknownTarget => (Code::NotFound, StatusCode::NOT_FOUND),
        ErrorKind::OutOfRange | ErrorKind::FailedPrecondition | ErrorKind::Aborted | ErrorKind::Rejected => {
            (Code::Conflict, StatusCode::CONFLICT)
        }
        // Another region would refuse as well, so this is no reason for a load balancer to fail over.
        ErrorKind::Blocked => (Code::Conflict, StatusCode::CONFLICT),
        ErrorKind::InvalidArgument => (Code::InvalidArgument, StatusCode::BAD_REQUEST),
        ErrorKind::Unauthenticated => (Code::Unauthenticated, StatusCode::UNAUTHORIZED),
        ErrorKind::PermissionDenied => (Code::PermissionDenied, StatusCode::FORBIDDEN),
        ErrorKind::CrossSiteRequest => (Code::CrossSiteRequest, StatusCode::FORBIDDEN),
        ErrorKind::MethodNotAllowed => (Code::MethodNotAllowed, StatusCode::METHOD_NOT_ALLOWED),
        ErrorKind::PreconditionFailed => (Code::PreconditionFailed, StatusCode::PRECONDITION_FAILED),
        ErrorKind::TooLarge => (Code::TooLarge, StatusCode::PAYLOAD_TOO_LARGE),
        ErrorKind::UnsupportedMediaType => (Code::UnsupportedMediaType, StatusCode::UNSUPPORTED_MEDIA_TYPE),
        ErrorKind::ResourceExhausted => (Code::ResourceExhausted, StatusCode::TOO_MANY_REQUESTS),
        ErrorKind::Internal => (Code::Internal, StatusCode::INTERNAL_SERVER_ERROR),
        ErrorKind::Unavailable => (Code::Unavailable, StatusCode::SERVICE_UNAVAILABLE),
        ErrorKind::OutcomeUnknown => (Code::OutcomeUnknown, StatusCode::GATEWAY_TIMEOUT),
    }
}

pub fn status(error: &Error) -> StatusCode {
    classify(error.kind).1
}
