//! Nodes of an earlier incarnation that are running again, for `status` to report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use domain::{KeyId, NodeId};
use identity::contains_key;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::context::Context;

/// A fenced node calls every few seconds. After this long without a call it counts as stopped.
const IDLE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct FencedNodes {
    context: Arc<Context>,
    /// The time of each fenced node's last call. Bounded by the number of nodes in the state.
    calls: Mutex<BTreeMap<NodeId, Instant>>,
}

impl FencedNodes {
    pub(super) fn new(context: Arc<Context>) -> Self {
        FencedNodes { calls: Mutex::default(), context }
    }

    /// Records a call from a node of an earlier incarnation, if the caller authenticated with that node's key.
    pub(crate) fn record_call(&self, node: NodeId, key: Option<KeyId>) {
        let Ok(Some(row)) = self.context.local_view().and_then(|view| view.node(node)) else { return };
        if self.context.peers.keys().is_none() || key.is_some_and(|key| contains_key(&row.certificate, key)) {
            self.calls.lock().insert(node, clock::now());
        }
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        let calls = self.calls.lock();
        calls.iter().filter(|(_, at)| at.elapsed() < IDLE_MAX).map(|(node, _)| *node).collect()
    }
}
