//! Protobuf messages and gRPC services, generated from `proto/*.proto`.
//!
//! This crate has no logic. Its users convert these types to their own at the network or storage boundary.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    clippy::too_many_lines,
    clippy::wildcard_imports,
    reason = "generated code"
)]

/// The codec of all services, for calls that do not go through a generated client.
#[cfg(feature = "services")]
pub use tonic_prost::ProstCodec as Codec;

/// The admin API that `cluster-cli` uses.
#[cfg(feature = "services")]
pub mod admin {
    tonic::include_proto!("longshore.admin.v1");
    pub use crate::rpc::AdminClient;

    impl PlannedDeletion {
        pub fn image(&self) -> String {
            let PlannedDeletion { repository, tag, digest, .. } = self;
            if tag.is_empty() { format!("{repository}@{digest}") } else { format!("{repository}:{tag}") }
        }
    }

    /// Metadata key of the UTF-8 hint that tells the operator what to do after an error.
    pub const HINT_KEY: &str = "longshore-next-bin";
    /// Metadata key that marks a forwarded request, so that it is not forwarded again.
    pub const FORWARDED_KEY: &str = "longshore-passed-on";
}
#[cfg(feature = "services")]
mod base64_field;
/// Blob transfers between members.
#[cfg(feature = "services")]
pub mod blobs {
    tonic::include_proto!("longshore.blobs.v1");
}
/// Coordination of fetches from upstream registries.
#[cfg(feature = "services")]
pub mod cache {
    tonic::include_proto!("longshore.cache.v1");
}
/// Segments of blob transfers, spread over several connections.
#[cfg(feature = "services")]
pub mod link {
    tonic::include_proto!("longshore.link.v1");
}
/// Encoding of log entries, on disk and on the wire.
pub mod log {
    include!(concat!(env!("OUT_DIR"), "/longshore.log.v1.rs"));
}
/// Raft and forwarded proposals.
#[cfg(feature = "services")]
pub mod raft {
    tonic::include_proto!("longshore.raft.v1");
}
/// Forwarding of upload requests to the node that owns the session.
#[cfg(feature = "services")]
pub mod sessions {
    tonic::include_proto!("longshore.sessions.v1");
}
#[cfg(feature = "services")]
pub mod rpc;
