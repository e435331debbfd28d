//! Peer connections, RPC clients and openraft's transport. Protobuf types are converted here and not passed further.

pub(crate) mod address_book;
mod appends;
pub(crate) mod calls;
mod campaign_backoff;
pub(crate) mod connectivity;
pub(crate) mod correlation;
mod errors;
pub(crate) mod forward;
pub(crate) mod join_protocol;
pub(crate) mod lease;
mod observations;
pub(crate) mod path_mtu;
pub(crate) mod peers;
pub(crate) mod read_lease;
pub(crate) mod release;
pub(crate) mod responses;
pub(crate) mod snapshots;
pub(crate) mod transport;
