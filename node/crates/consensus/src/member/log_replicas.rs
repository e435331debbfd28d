//! Counts the regions that have persisted a log entry. A commit guarantees a majority of the voters, but a repository's
//! durability policy can require more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{NodeId, RegionId, RepositoryName, Revision};
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock::{self, Instant};
use state::view;

use super::context::Context;
use super::quorum::QuorumTracker;
use super::topology::TopologyCache;
use crate::model::ChannelClass;
use crate::network::calls;

/// How long the leader holds a request open. The caller then retries with the current leader.
const LONG_POLL_MAX: Duration = Duration::from_secs(2);
/// Delay before retrying when no leader responds.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The number of eligible regions that any commit reaches. In the worst case, the majority includes every ineligible
/// voter.
fn guaranteed_by_commit(voters: &BTreeSet<NodeId>, eligible: &BTreeMap<NodeId, RegionId>) -> u32 {
    let ineligible = voters.iter().filter(|node| !eligible.contains_key(node)).count();
    u32::try_from((voters.len() / 2 + 1).saturating_sub(ineligible)).unwrap_or(u32::MAX)
}

pub(crate) struct LogReplicas {
    pub(super) context: Arc<Context>,
    pub(super) quorum: Arc<QuorumTracker>,
    pub(super) topology: Arc<TopologyCache>,
}

impl LogReplicas {
    /// See [`crate::Writes::required_log_replicas`].
    pub(crate) fn required(&self, repository: &RepositoryName) -> Result<Option<u32>, view::Error> {
        let topology = self.topology.get()?;
        let required = topology.durability(repository).required_replicas(topology.placement_size(repository));
        Ok((required > guaranteed_by_commit(&self.context.membership().voters(), &topology.durable_nodes))
            .then_some(required))
    }

    /// Waits up to `LONG_POLL_MAX` for `required` regions to persist the entry, and returns the count. Returns `None`
    /// on a follower.
    pub(crate) async fn count(&self, index: Revision, required: u32) -> Option<u32> {
        if is_active(Bug::CountNoCopies) {
            return Some(required);
        }
        let topology = self.topology.get().ok()?;
        let deadline = clock::now() + LONG_POLL_MAX;
        let mut metrics = self.context.raft.data_metrics();
        loop {
            let replicas = {
                let metrics = metrics.borrow_and_update();
                let matched = metrics.replication.as_ref()?.iter();
                let durable =
                    matched.filter(|(_, matched)| matched.as_ref().is_some_and(|matched| matched.index >= index.0));
                let regions: BTreeSet<&RegionId> =
                    durable.filter_map(|(node, _)| topology.durable_nodes.get(&NodeId(*node))).collect();
                u32::try_from(regions.len()).unwrap_or(u32::MAX)
            };
            let remaining = deadline.saturating_duration_since(clock::now());
            if replicas >= required || remaining.is_zero() {
                return Some(replicas);
            }
            // The metrics channel closes when Raft stops.
            if let Ok(Err(_)) = tokio::time::timeout(remaining, metrics.changed()).await {
                return None;
            }
        }
    }

    async fn ask_leader(&self, index: Revision, required: u32) -> Option<u32> {
        let leader = self.quorum.status().leader?;
        if leader == self.context.identity.node {
            return self.count(index, required).await;
        }
        let client = self.context.peers.client(leader, ChannelClass::Heartbeat)?;
        tokio::time::timeout(LONG_POLL_MAX * 2, calls::count_log_replicas(client, index, required)).await.ok()?.ok()?
    }

    /// See [`crate::Writes::wait_for_log_replicas`].
    pub(crate) async fn wait_for(&self, index: Revision, required: u32, deadline: Instant) -> Result<(), u32> {
        let mut replicas = 0;
        loop {
            let reported = self.ask_leader(index, required).await;
            replicas = reported.unwrap_or(replicas);
            if replicas >= required {
                return Ok(());
            }
            if clock::now() >= deadline {
                return Err(replicas);
            }
            if reported.is_none() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_region_does_not_count_as_replica() {
        let voters = |count| (1..=count).map(NodeId).collect::<BTreeSet<_>>();
        let eligible: BTreeMap<NodeId, RegionId> = (1..=3).map(|node| (NodeId(node), RegionId(node as u32))).collect();
        assert_eq!(guaranteed_by_commit(&voters(3), &eligible), 2);
        // A majority of four can be the joining region plus two ready ones.
        assert_eq!(guaranteed_by_commit(&voters(4), &eligible), 2);
        assert_eq!(guaranteed_by_commit(&voters(5), &eligible), 1);
    }
}
