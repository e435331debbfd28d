//! The configuration of this crate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use domain::{NodeId, StoreId, Token};
use identity::{SealKeys, SecretFiles};

use super::LeaseMode;

/// Timing presets for the latency between regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Follows the cluster's timing setting, which a new cluster derives from measured round trips.
    #[default]
    Auto,
    /// Round trips of a few milliseconds: heartbeat 100 ms, election 400–800 ms.
    Lan,
    /// Round trips of 50–250 ms: heartbeat 500 ms, election 2–4 s.
    Wan,
}

/// Settings for starting a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the identity, log, state and snapshots.
    pub data: PathBuf,
    /// The `host:port` that this node advertises to peers.
    pub peer_address: String,
    /// Overrides the advertised addresses of peers. Used for NAT, and by tests to inject latency and partitions.
    pub via: BTreeMap<NodeId, String>,
    /// Selects the timeouts and HTTP/2 window sizes.
    pub profile: Profile,
    /// How long a pull waits for a linearizable read before using local state. `None` uses the profile's value.
    pub strict_wait_ms_max: Option<u64>,
    /// How long a request waits for a failover. `None` uses the profile's value.
    pub failover_wait_ms_max: Option<u64>,
    /// The leases that this node relies on. Without any, each read needs a round trip to a quorum.
    pub read_leases: LeaseMode,
    /// How long a region must dominate the writes before this node hands leadership to it.
    pub leader_placement_window: Duration,
    pub log_cache_bytes: usize,
    pub state_cache_bytes: usize,
    /// Number of applied entries that a purge retains.
    pub log_entries_kept: u64,
    /// Number of entries between snapshots, and therefore between purges.
    pub snapshot_every: u64,
    /// Above this size, the log is purged even if a peer still needs the entries.
    pub log_bytes_max: u64,
    /// The newest incarnation that the blob store has seen, or 0. `recover` and `restore` choose a higher one.
    pub store_incarnation: u32,
    /// Creates or joins a cluster without mTLS. Peer traffic is then neither authenticated nor encrypted.
    pub insecure: bool,
    /// Joins as a witness region, which votes but is in no placement.
    pub witness: bool,
    /// Requires registry clients to log in. Applies only when this node initializes the cluster.
    pub login: bool,
    /// The keys that encrypt this node's secrets at rest.
    pub seal_keys: SealKeys,
    /// The join token for a cluster with mTLS.
    pub token: Option<Token>,
    /// See [`domain::StoreIdentity::bucket`]. Filled in when the store is opened.
    pub bucket: Option<StoreId>,
    /// For a join, the blob store that is already on the disk.
    pub existing_store: Option<StoreId>,
    /// The highest format level that the node agrees to, from `state::FORMAT_LEVEL_MIN` to `state::FORMAT_LEVEL`.
    pub format_level_max: u32,
    /// Connects to peers through a simulated network.
    #[cfg(feature = "simulated")]
    pub dial: Option<crate::simulated::Dial>,
}

impl Config {
    /// Access to this node's secret files.
    pub fn secrets(&self) -> SecretFiles {
        SecretFiles { dir: self.data.clone(), seal_keys: self.seal_keys.clone() }
    }
}

#[cfg(test)]
impl Config {
    /// Test defaults, without a data directory.
    pub(crate) fn for_tests(profile: Profile) -> Self {
        Config {
            data: PathBuf::new(),
            peer_address: String::new(),
            via: BTreeMap::new(),
            profile,
            strict_wait_ms_max: None,
            failover_wait_ms_max: None,
            read_leases: LeaseMode::All,
            log_cache_bytes: 0,
            state_cache_bytes: 0,
            log_entries_kept: 0,
            leader_placement_window: Duration::from_secs(60),
            snapshot_every: 0,
            log_bytes_max: 0,
            store_incarnation: 0,
            insecure: true,
            witness: false,
            login: false,
            seal_keys: SealKeys::default(),
            token: None,
            existing_store: None,
            bucket: None,
            format_level_max: state::FORMAT_LEVEL,
        }
    }
}
