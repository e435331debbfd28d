//! Tracks the replicas that a working bucket does not return. They may be intact, so they are reported and avoided,
//! but never marked as lost.

use std::collections::BTreeMap;
use std::time::Duration;

use blobs::handle::{ReadError, ReplicaDescriptor};
use domain::{ByteRange, Digest, ReplicaId};
use tracing::warn;

use super::ReplicaHealth;
use crate::model::config::TRACKED_DIGESTS_MAX;

const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A round of rechecks ends after this many failures, because a bucket charges for each request.
const RECHECK_FAILURES_MAX: usize = 5;

/// Each replica with its error.
pub(super) type RefusedReplicas = BTreeMap<ReplicaId, (ReplicaDescriptor, String)>;

impl ReplicaHealth {
    pub(super) fn record_refused(&self, replica: ReplicaDescriptor, error: &str) {
        let refused = &mut self.state.lock().refused;
        if refused.len() < TRACKED_DIGESTS_MAX && refused.insert(replica.copy, (replica, error.to_owned())).is_none() {
            warn!(
                code = "object_unreadable",
                digest = %replica.digest,
                copy = %replica.copy,
                error,
                "cannot read a replica in the bucket; check the object's storage class, key and permissions"
            );
        }
    }

    pub(super) fn is_refused(&self, copy: ReplicaId) -> bool {
        self.state.lock().refused.contains_key(&copy)
    }

    /// The number of refused replicas, and the blob and error of one.
    pub fn refused_replicas(&self) -> Option<(usize, Digest, String)> {
        let state = self.state.lock();
        state.refused.values().next().map(|(replica, error)| (state.refused.len(), replica.digest, error.clone()))
    }

    /// Forgets the replicas that were restored, replaced or deleted. Never returns.
    pub(crate) async fn recheck_refused(&self) {
        let mut unchecked: Vec<ReplicaDescriptor> = Vec::new();
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if unchecked.is_empty() {
                unchecked.extend(self.state.lock().refused.values().map(|(replica, _)| *replica));
            }
            let mut failures = 0;
            while failures < RECHECK_FAILURES_MAX
                && let Some(replica) = unchecked.pop()
            {
                if self.is_still_refused(replica).await {
                    failures += 1;
                } else {
                    self.state.lock().refused.remove(&replica.copy);
                }
            }
        }
    }

    async fn is_still_refused(&self, replica: ReplicaDescriptor) -> bool {
        let digest = replica.digest;
        if self.blob_info(&digest).is_ok_and(|(info, _)| info.readable_replica(digest) != Some(replica)) {
            return false;
        }
        let read = self.context.blobs.read(replica, ByteRange { start: 0, end: 1 }).await;
        matches!(read, Err(ReadError::Refused { .. } | ReadError::Storage { .. }))
    }
}
