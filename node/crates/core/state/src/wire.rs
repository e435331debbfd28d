//! Encodes log entries and outcomes as protobuf (`proto/proto/log.proto`), for both disk and network.
//!
//! The encoding is independent of the Raft library, so upgrading that library never changes the on-disk format. Invalid
//! input returns an error and never panics.

mod auth;
mod command;
mod condition;
mod consensus;
mod deployments;
mod dns;
mod events;
mod fields;
mod gates;
mod identity;
mod invalid;
mod legacy;
mod members;
mod outcome;
mod pulls;
mod remote;
mod retention;
mod scan;
mod team;
mod trash;

use bytes::Bytes;
use prost::Message;

pub(crate) use self::legacy::annotations_json;
pub use self::legacy::{decode_entry, mark_legacy};
use crate::command::Proposal;
use crate::outcome::Outcome;

/// A log entry or outcome could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are not a valid protobuf message of the expected type.
    #[error("cannot decode log data: {detail}")]
    Malformed { detail: String },
    /// The entry contains a command that this release does not know.
    #[error("a log entry was written by a newer release; install it on this node")]
    NewerRelease,
    #[error("log field `{field}` is missing or malformed")]
    Field { field: &'static str },
}

pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    Bytes::from(command::proposal(proposal).encode_to_vec())
}

/// Decodes a proposal. Manifest bodies reference `bytes` without copying.
pub fn decode_proposal(bytes: Bytes) -> Result<Proposal, Error> {
    let message = proto::log::Proposal::decode(bytes).map_err(|e| Error::Malformed { detail: e.to_string() })?;
    command::read_proposal(message)
}

pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    Bytes::from(outcome::outcome(outcome).encode_to_vec())
}

pub fn decode_outcome(bytes: Bytes) -> Result<Outcome, Error> {
    let message = proto::log::Outcome::decode(bytes).map_err(|e| Error::Malformed { detail: e.to_string() })?;
    outcome::read_outcome(message)
}

#[cfg(test)]
mod tests;
