//! Enforces the gates of the `state` crate, and gathers the facts on which they decide.
//!
//! The verdict is a pure function of the state. These modules do what it cannot: they verify signatures and read
//! findings. A push carries such facts in its own proposal, and background tasks record the others, so a pull only
//! reads rows.

mod decisions;
mod evidence;
mod explain;
mod image;
mod layers;
mod promotion;
mod pull;
mod refresh;

use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Tasks;
use runtime::clock::Instant;

use self::decisions::Decisions;
pub use self::decisions::{DecisionKind, DecisionResult};
pub use self::evidence::SignatureCheck;
pub use self::explain::Explanation;
pub(crate) use self::promotion::{Ruling, WaitLimits};
pub use self::pull::Clearance;
use crate::read::MetadataClient;
use crate::scan_documents::ScanDocuments;

/// Cheap to clone.
#[derive(Clone)]
pub struct Gates {
    metadata: MetadataClient,
    replication: replication::Handle,
    documents: ScanDocuments,
    decisions: Arc<Decisions>,
    /// When an import last waited in vain.
    import_timeout: Arc<Mutex<Option<Instant>>>,
}

impl Gates {
    pub(crate) fn start(
        metadata: MetadataClient,
        replication: replication::Handle,
        documents: ScanDocuments,
        tasks: &Tasks,
    ) -> Gates {
        let gates =
            Gates { metadata, replication, documents, decisions: Arc::default(), import_timeout: Arc::default() };
        let worker = gates.clone();
        let shutdown = tasks.token();
        tasks.supervise("gate facts", move || worker.clone().refresh_facts(shutdown.clone()));
        gates
    }

    /// This node's decisions since it started.
    pub fn decision_counts(&self) -> Vec<(DecisionKind, DecisionResult, u64)> {
        self.decisions.counts()
    }
}
