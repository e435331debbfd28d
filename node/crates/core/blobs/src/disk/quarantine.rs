//! The quarantine keeps corrupt replicas for inspection, as long as there is space.

use std::io;
use std::os::unix::fs::MetadataExt;

use super::eviction::{EvictionCandidate, EvictionLimits, evict_oldest, oldest_first};
use super::layout::Layout;
use super::space::Reclaimable;

const LIMITS: EvictionLimits = EvictionLimits { files: 1_000, bytes: 10 * 1024 * 1024 * 1024 };

#[derive(Debug)]
pub(crate) struct Quarantine {
    layout: Layout,
}

impl Quarantine {
    pub(crate) fn new(layout: &Layout) -> Self {
        Quarantine { layout: layout.clone() }
    }

    /// The quarantined replicas, oldest first. Blocks.
    fn list(&self) -> io::Result<Vec<EvictionCandidate>> {
        oldest_first(&self.layout.quarantine(), |metadata| (metadata.ctime(), metadata.ctime_nsec()))
    }

    /// Deletes the oldest replicas beyond the limits. Blocks.
    pub(crate) fn trim(&self) -> io::Result<()> {
        self.reclaim(0).map(|_| ())
    }
}

impl Reclaimable for Quarantine {
    fn name(&self) -> &'static str {
        "quarantine"
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.list()?.iter().map(|copy| copy.bytes).sum())
    }

    fn reclaim(&self, bytes: u64) -> io::Result<u64> {
        let mut files = self.list()?;
        let before = files.len();
        let freed = evict_oldest(&mut files, LIMITS, bytes)?;
        if files.len() < before {
            let (count, remaining) = (before - files.len(), files.len());
            tracing::warn!(
                code = "quarantine_trimmed",
                count,
                remaining,
                "deleted the oldest replicas from quarantine"
            );
        }
        Ok(freed)
    }
}
