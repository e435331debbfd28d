//! Layer 7: enforces the gates of the `state` crate, and gathers the facts on which they decide.
//!
//! The verdict is a pure function of the state. These modules do what it cannot: they verify signatures and read
//! findings. A push carries such facts in its own proposal, and background tasks record the others, so a pull only
//! reads rows.
//!
//! ```text
//! checks                              implements the trait that `registry` calls
//! explain                             verdicts for users
//! promotion, pull, refresh            tag moves; pulls; background checks
//! evidence                            verifies signatures and assesses findings
//! layers                              lists the layers that may hold a signature
//! image, decisions, scan_documents    the examined image; counters; reads the documents of scans
//! ```

mod checks;
mod decisions;
mod evidence;
mod explain;
mod image;
mod layers;
mod promotion;
mod pull;
mod refresh;
pub mod scan_documents;

use std::sync::Arc;

use parking_lot::Mutex;
pub use registry::gate::DecisionResult;
use registry::read::MetadataClient;
use runtime::Tasks;
use runtime::clock::Instant;

pub use self::decisions::DecisionKind;
use self::decisions::Decisions;
pub use self::evidence::SignatureCheck;
pub use self::explain::Explanation;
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
    /// Starts the background checks on `tasks`.
    pub fn start(metadata: MetadataClient, replication: replication::Handle, tasks: &Tasks) -> Gates {
        let documents = ScanDocuments::new(metadata.clone(), replication.clone());
        let gates =
            Gates { metadata, replication, documents, decisions: Arc::default(), import_timeout: Arc::default() };
        let worker = gates.clone();
        let shutdown = tasks.token();
        tasks.supervise("gate facts", move || worker.clone().refresh_facts(shutdown.clone()));
        gates
    }

    pub fn scan_documents(&self) -> &ScanDocuments {
        &self.documents
    }

    /// This node's decisions since it started.
    pub fn decision_counts(&self) -> Vec<(DecisionKind, DecisionResult, u64)> {
        self.decisions.counts()
    }
}
