//! Converts errors to gRPC statuses. The code determines the CLI's exit code, the message gives the cause, and metadata
//! carries a hint.

use admin::error::{Error, ErrorKind};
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
        ErrorKind::InvalidArgument => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::OutOfRange => Code::OutOfRange,
        ErrorKind::FailedPrecondition | ErrorKind::PreconditionFailed => Code::FailedPrecondition,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::PermissionDenied => Code::PermissionDenied,
        ErrorKind::ResourceExhausted => Code::ResourceExhausted,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::OutcomeUnknown => Code::DeadlineExceeded,
        ErrorKind::Aborted => Code::Aborted,
        ErrorKind::Internal => Code::Internal,
    };
    refuse(code, error.message, &error.hint)
}
