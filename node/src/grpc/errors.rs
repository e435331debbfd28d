//! Converts errors to gRPC statuses. The code determines the CLI's exit code, the message gives the cause, and metadata
//! carries a hint.

use admin::Error;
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
    let hint = error.hint().to_owned();
    refuse(admin::rpc::status_code(error.kind), error.message, &hint)
}
