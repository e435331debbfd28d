//! Converts transport failures into openraft errors.

use openraft::errors::{NetworkError, RPCError, Unreachable};

use crate::raft::types::RpcError;
use crate::raft::wire;

pub(super) fn unreachable(detail: &str) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&std::io::Error::other(detail.to_owned())))
}

pub(super) fn from_status(status: &tonic::Status) -> RpcError {
    let error = std::io::Error::other(status.to_string());
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::Unknown | tonic::Code::FailedPrecondition => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        _ => RPCError::Network(NetworkError::new(&error)),
    }
}

pub(super) fn malformed(error: &wire::Error) -> RpcError {
    RPCError::Network(NetworkError::new(error))
}
