//! Finds the blobs that only a new upload can restore. Clients skip the upload of a blob that the registry claims to
//! have, so it must not claim these.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, NodeId, ReplicaId};
use futures_util::future::join_all;

use super::ReplicaHealth;
use crate::model::findings::{CheckOptions, ReplicaCondition};
use crate::peers::network;

/// A client waits for these checks. A replica whose check takes longer counts as intact.
const TIMEOUT: Duration = Duration::from_secs(1);

impl ReplicaHealth {
    /// Makes a node, possibly this one, check its replicas of `digests`.
    #[boxed]
    pub async fn check_at(
        self: &Arc<Self>,
        node: NodeId,
        digests: &[Digest],
        options: CheckOptions,
    ) -> Result<Vec<ReplicaCondition>, String> {
        if node != self.context.cluster.node() {
            return network::check(&self.context, node, digests, options).await.map_err(|error| error.to_string());
        }
        self.check_all(digests, options).await.map_err(|error| error.to_string())
    }

    /// False if this node knows of nothing wrong with its own replica. Reads no metadata and no file.
    pub fn may_be_damaged(&self, digest: Digest, replica: ReplicaId) -> bool {
        let is_bad = self.state.lock().bad.contains_key(&digest);
        is_bad
            || self.is_suspect(replica)
            || self.context.blobs.is_suspect(digest, replica)
            || self.known_damage(digest, replica).is_some()
    }

    /// The holders of a blob, if the replica of each is corrupt or missing. A local replica without known damage costs
    /// no I/O. Other members are asked nearest first, until one has an intact replica.
    pub(crate) async fn damaged_holders(self: &Arc<Self>, digest: Digest) -> Option<Vec<NodeId>> {
        let (info, bad) = self.blob_info(&digest).ok()?;
        let cluster = &self.context.cluster;
        let mut holders = info.holders;
        let is_shared_trusted =
            info.shared_replica.is_some_and(|shared| self.known_damage(digest, shared.copy).is_none());
        if is_shared_trusted || info.local_replica.is_none() && holders.is_empty() && bad.is_none() {
            return None;
        }
        if let Some(copy) = info.local_replica {
            let is_bad = self.is_suspect(copy)
                || self.context.blobs.is_suspect(digest, copy)
                || self.known_damage(digest, copy).is_some()
                    && is_damaged(self.condition_at(cluster.node(), digest, false).await);
            if !is_bad {
                return None;
            }
        }
        holders.sort_by_cached_key(|holder| cluster.round_trip(*holder));
        let nodes = self.context.nodes();
        let mut damaged = Vec::new();
        for holder in &holders {
            cluster.round_trip(*holder)?;
            let condition = self.condition_at(*holder, digest, false).await;
            // Of the siblings in a bucket, only one has a replica of its own.
            let is_reader = condition == Some(ReplicaCondition::Absent)
                && nodes.iter().any(|peer| peer.node == *holder && peer.has_partial_store);
            if is_damaged(condition) {
                damaged.push(*holder);
            } else if !is_reader {
                return None;
            }
        }
        damaged.extend(info.local_replica.map(|_| cluster.node()));
        (!damaged.is_empty() || holders.is_empty()).then_some(damaged)
    }

    /// True if every replica is damaged. Their members then mark them as lost, within their loss budgets.
    /// Call it before a new replica is recorded, so that they fetch that one and do not count towards its durability.
    #[boxed]
    pub async fn prepare_repair(self: &Arc<Self>, digest: Digest) -> bool {
        let Some(mut holders) = self.damaged_holders(digest).await else { return false };
        // The upload replaces the local replica.
        holders.retain(|holder| *holder != self.context.cluster.node());
        join_all(holders.into_iter().map(|holder| self.condition_at(holder, digest, true))).await;
        true
    }

    /// `None` if the node does not answer in time.
    async fn condition_at(self: &Arc<Self>, node: NodeId, digest: Digest, repair: bool) -> Option<ReplicaCondition> {
        let digests = [digest];
        let check = self.check_at(node, &digests, CheckOptions { deep: false, repair });
        tokio::time::timeout(TIMEOUT, check).await.ok()?.ok()?.pop()
    }
}

fn is_damaged(condition: Option<ReplicaCondition>) -> bool {
    matches!(condition, Some(ReplicaCondition::Corrupt | ReplicaCondition::Missing))
}
