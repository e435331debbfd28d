//! What a node can do for clients, and the results of the background checks that readiness depends on.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use runtime::clock::Instant;
use tokio::sync::watch;

/// Ordered from worst to best. Nodes exchange the names of the variants, so never rename one.
#[derive(Clone, Copy, Debug, Default, derive_more::Display, PartialEq, Eq, PartialOrd, Ord)]
#[display(rename_all = "snake_case")]
pub enum ServiceLevel {
    #[default]
    None,
    /// Pulls from a state that has gone backwards.
    OutdatedPulls,
    StalePulls,
    /// Current pulls, but only of blobs that other members have.
    RemotePulls,
    Pulls,
    /// Pulls and pushes.
    Full,
}

impl ServiceLevel {
    /// True if the node's answers include every acknowledged write.
    pub fn is_current(self) -> bool {
        self > Self::StalePulls
    }

    pub fn parse(name: &str) -> Option<Self> {
        let all = [Self::None, Self::OutdatedPulls, Self::StalePulls, Self::RemotePulls, Self::Pulls, Self::Full];
        all.into_iter().find(|level| level.to_string() == name)
    }
}

/// The result of looking for a node, in any region, that is current while this one may be stale.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    pub started: Instant,
    pub has_found: bool,
}

#[derive(Default)]
pub struct ServiceChecks {
    /// `None` until the first search has ended.
    pub search: watch::Sender<Option<Search>>,
    /// The volume with the Raft log and the state.
    pub data_volume: blobs::VolumeProbe,
    /// See [`crate::readiness::HealthSnapshot::best_alternative`].
    pub best_alternative: Mutex<ServiceLevel>,
    /// See [`crate::readiness::HealthSnapshot::should_shed_clients`]. Every response reads it.
    pub sheds_clients: AtomicBool,
    /// See [`crate::readiness::HealthSnapshot::are_pushes_blocked`].
    pub are_pushes_blocked: AtomicBool,
    /// The node has created the cluster, but not its first account and settings yet.
    pub is_setting_up: AtomicBool,
    /// Why `bootstrap.settings_file` is not applied.
    pub settings_error: Mutex<Option<String>>,
    /// The cause and the remedy, if the region has fewer pods than members.
    pub scaled_below_members: Mutex<Option<String>>,
    /// Describes each running node of another incarnation that still serves clients.
    pub separate_nodes: Mutex<Vec<String>>,
}

impl ServiceChecks {
    pub fn new(is_setting_up: bool) -> Self {
        ServiceChecks { is_setting_up: is_setting_up.into(), ..ServiceChecks::default() }
    }
}
