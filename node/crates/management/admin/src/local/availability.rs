//! Decides whether an image can be pulled, and whether a prefix can take pushes. Status, metrics, `wait`, `verify`,
//! the inventory and the console all take their answers from here.
//!
//! Every node answers from its own state and the last status of each node. Nothing here is replicated or does I/O.
//!
//! ```text
//! tracker      follows the state, to know the faulty content without a scan per request
//! report       names the affected images and their repair
//! pushes       the prefixes that cannot take pushes
//! content      the state of an image and of its parts
//! conditions   what each node can read and write
//! ```

pub(crate) mod conditions;
pub(crate) mod content;
mod pushes;
mod report;
mod tracker;

use std::sync::Arc;

use domain::NodeId;
use parking_lot::Mutex;
use proto::admin::HeldBlobs;

use self::conditions::{Conditions, NodeCondition};
pub use self::report::Report;
use self::tracker::Tracker;
use crate::types::NodeStatusResponse;

/// This node's latest knowledge.
#[derive(Default)]
pub struct Availability {
    conditions: Mutex<Arc<Conditions>>,
    held: Mutex<Vec<(NodeId, HeldBlobs)>>,
    pub(crate) tracker: Arc<tokio::sync::Mutex<Tracker>>,
    pub(crate) report: Arc<Mutex<Arc<Report>>>,
}

impl Availability {
    /// Records a node's status, or with `None` that it did not answer.
    pub(crate) fn observe(&self, node: NodeId, status: Option<&NodeStatusResponse>) {
        let mut held = self.held.lock();
        held.retain(|(other, _)| *other != node);
        held.extend(status.iter().flat_map(|status| &status.held).map(|blobs| (node, blobs.clone())));
        drop(held);
        let condition = NodeCondition::of(status);
        let mut conditions = self.conditions.lock();
        if *conditions.of(node) != condition {
            Arc::make_mut(&mut conditions).0.insert(node, condition);
        }
    }

    /// What the running nodes hold for other members.
    pub(crate) fn held(&self) -> Vec<HeldBlobs> {
        self.held.lock().iter().map(|(_, blobs)| blobs.clone()).collect()
    }

    pub(crate) fn conditions(&self) -> Arc<Conditions> {
        Arc::clone(&self.conditions.lock())
    }

    /// True if repositories without a policy of their own cannot take pushes.
    pub(crate) fn is_root_blocked(&self) -> bool {
        self.report().status.prefixes.first().is_some_and(String::is_empty)
    }

    pub fn report(&self) -> Arc<Report> {
        Arc::clone(&self.report.lock())
    }
}

#[cfg(test)]
mod tests;
