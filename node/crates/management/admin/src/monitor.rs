//! What a node has last learned about its peers in the background.

pub mod at_risk;
mod demand;
mod polling;

use std::collections::BTreeMap;
use std::sync::Arc;

use health::cluster::Cluster;
use health::verdict::Verdict;
use parking_lot::Mutex;
use runtime::clock::Instant;

use self::at_risk::Scanner;
pub use self::polling::Outage;
use self::polling::Poller;
use crate::types::NodeStatusResponse;

type LocalStatus = Arc<dyn Fn() -> NodeStatusResponse + Send + Sync>;

#[derive(Default)]
pub struct Monitor {
    pub(crate) poller: Poller,
    pub(crate) scanner: Scanner,
    pub(crate) local_status: Mutex<Option<LocalStatus>>,
    pub(crate) latest: Mutex<Option<(Instant, Arc<Overview>)>>,
}

impl Monitor {
    /// The ids of the nodes that have not answered for several seconds.
    pub fn unreachable_nodes(&self) -> Vec<u64> {
        self.poller.lasting_outages()
    }
}

/// The cluster as this node sees it.
pub struct Overview {
    pub cluster: Cluster,
    pub verdict: Verdict,
    pub summary: String,
    /// By node id. A node that has not been checked yet is absent.
    pub checks: BTreeMap<u64, Check>,
}

/// The last attempt to get a node's status.
#[derive(Clone, Copy)]
pub struct Check {
    pub at: Instant,
    pub outage: Option<Outage>,
}
