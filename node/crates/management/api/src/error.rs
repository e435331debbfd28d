//! The stable code, the HTTP status and the JSON form of an error.

use admin::error::{Error, ErrorKind};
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
        ErrorBody { code: code(error.kind), hint: error.hint().to_owned(), message: error.message }
    }
}

fn code(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::NotFound | ErrorKind::UnknownTarget => Code::NotFound,
        ErrorKind::OutOfRange | ErrorKind::FailedPrecondition | ErrorKind::Aborted | ErrorKind::Rejected => {
            Code::Conflict
        }
        // Another region would refuse as well, so this is no reason for a load balancer to fail over.
        ErrorKind::Blocked => Code::Conflict,
        ErrorKind::InvalidArgument => Code::InvalidArgument,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::PermissionDenied => Code::PermissionDenied,
        ErrorKind::CrossSiteRequest => Code::CrossSiteRequest,
        ErrorKind::MethodNotAllowed => Code::MethodNotAllowed,
        ErrorKind::PreconditionFailed => Code::PreconditionFailed,
        ErrorKind::TooLarge => Code::TooLarge,
        ErrorKind::UnsupportedMediaType => Code::UnsupportedMediaType,
        ErrorKind::ResourceExhausted => Code::ResourceExhausted,
        ErrorKind::Internal => Code::Internal,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::OutcomeUnknown => Code::OutcomeUnknown,
    }
}

pub fn status(error: &Error) -> StatusCode {
    match code(error.kind) {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied | Code::CrossSiteRequest => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
        Code::Conflict => StatusCode::CONFLICT,
        Code::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
    }
}
