//! Background tasks that every node runs: store registration, log compaction, certificate renewal, and tracking of peer
//! addresses.

mod addresses;
mod certificate;
mod lease_policy;
mod log_compaction;
mod purge;
mod store;

pub(crate) use self::addresses::{publish_own_address, sync_peer_addresses};
pub(crate) use self::certificate::renew_on_ca_rotation;
pub(crate) use self::lease_policy::maintain_lease_policy;
pub(crate) use self::log_compaction::maintain_log;
pub(crate) use self::store::open_store;
