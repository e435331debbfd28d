//! Converts errors to gRPC statuses. The code determines the CLI's exit code, the message gives the cause, and metadata
//! carries a hint.

use admin::{Error, ErrorKind};
use proto::admin::HINT_KEY;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Builds an error status. An empty `hint` is omitted.
pub(super) fn refuse(code: Code, message: impl Into<String>, hint: &str) -> Status {
    let mut status = Status::new(code, message);
    if !hint.is_empty() {
        status.metadata_mut().insert_bin(HINT_KEY, MetadataValue::from_bytes(hint.as_bytes()));
    }
    status
}

pub(super) fn to_status(error: Error) -> Status {
    let code = match error.kind {
        ErrorKind::InvalidArgument | ErrorKind::UnknownTarget | ErrorKind::Rejected => Code::InvalidArgument,
        ErrorKind::MethodNotAllowed | ErrorKind::UnsupportedMediaType => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::OutOfRange | ErrorKind::TooLarge => Code::OutOfRange,
        ErrorKind::FailedPrecondition | ErrorKind::PreconditionFailed => Code::FailedPrecondition,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::PermissionDenied | ErrorKind::CrossSiteRequest => Code::PermissionDenied,
        ErrorKind::ResourceExhausted => Code::ResourceExhausted,
        ErrorKind::Unavailable | ErrorKind::Blocked => Code::Unavailable,
        ErrorKind::OutcomeUnknown => Code::DeadlineExceeded,
        ErrorKind::Aborted => Code::Aborted,
        ErrorKind::Internal => Code::Internal,
    };
    let hint = error.hint().to_owned();
    refuse(code, error.message, &hint)
}
