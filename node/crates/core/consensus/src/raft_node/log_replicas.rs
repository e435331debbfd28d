//! Counts the regions that have persisted a log entry. A commit guarantees a majority of the voters, but they may be
//! siblings, and a repository's durability policy can require more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{Durability, MemberId, NodeId, RepositoryName, Revision};
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock::{self, Instant};
use state::rows::{Placement, Requirement};
use state::view;

use super::context::Context;
use super::quorum::QuorumTracker;
use super::topology::{Topology, TopologyCache};
use crate::model::{ChannelClass, LogRequirement};
use crate::network::calls;

/// How long the leader holds a request open. The caller then retries with the current leader.
const LONG_POLL_MAX: Duration = Duration::from_secs(2);
/// Delay before retrying when no leader responds.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The number of regions that any commit under one membership reaches, if the member `known` has the entry too. A joint
/// membership needs a majority of each set.
fn guaranteed_by_commit(
    rule: &Requirement,
    voter_sets: &[BTreeSet<NodeId>],
    known: Option<MemberId>,
    member_of: impl Fn(NodeId) -> Option<MemberId>,
) -> u32 {
    let further_member = |node: &NodeId| member_of(*node).filter(|member| rule.gains_from(*member, known.as_slice()));
    let guaranteed = |voters: &BTreeSet<NodeId>| {
        let members: Vec<Option<MemberId>> = voters.iter().map(further_member).collect();
        rule.guaranteed_by_majority(&members)
    };
    rule.count(known) + voter_sets.iter().map(guaranteed).max().unwrap_or(0)
}

/// Apart from witnesses, every rule for logs counts the same members.
fn counting_rule(topology: &Topology, required: LogRequirement) -> Requirement {
    let durability = if required.counts_witnesses { Durability::Majority } else { Durability::All };
    topology.domains.for_log(durability, &Placement::Everywhere)
}

pub(crate) struct LogReplicas {
    pub(super) context: Arc<Context>,
    pub(super) quorum: Arc<QuorumTracker>,
    pub(super) topology: Arc<TopologyCache>,
}

impl LogReplicas {
    /// See [`crate::Writes::required_log_replicas`].
    pub(crate) fn required(&self, repository: &RepositoryName) -> Result<Option<LogRequirement>, view::Error> {
        let topology = self.topology.get()?;
        let durability = self.topology.durability(repository)?;
        let rule = topology.log_requirement(repository, durability);
        let counts_witnesses = durability.allows_stand_ins();
        let required = LogRequirement { need: rule.need(), counts_witnesses };
        Ok((self.guaranteed(&topology, &rule, None) < required.need).then_some(required))
    }

    fn guaranteed(&self, topology: &Topology, rule: &Requirement, known: Option<MemberId>) -> u32 {
        // During a change of voters, the write may have committed under either membership.
        let memberships = self.context.membership().committed_and_latest_voter_sets();
        let under = |sets: &Vec<_>| guaranteed_by_commit(rule, sets, known, |node| topology.member_of(node));
        memberships.iter().map(under).min().unwrap_or(0)
    }

    /// The regions that have a committed entry according to the commit and to this node's own log. In a region with
    /// few votes, that saves a round trip to the leader.
    fn count_locally(&self, index: Revision, required: LogRequirement) -> Option<u32> {
        let committed = self.context.raft.watch_commit_progress().get()?;
        let flushed = self.context.raft.watch_log_progress().get()?.last_log_id?;
        if committed.index < index.0 || flushed < committed {
            return None;
        }
        let topology = self.topology.get().ok()?;
        let own = topology.member_of(self.context.identity.node)?;
        Some(self.guaranteed(&topology, &counting_rule(&topology, required), Some(own)))
    }

    /// Waits up to `LONG_POLL_MAX` for `required` regions to persist the entry, and returns the count. Returns `None`
    /// on a follower.
    pub(crate) async fn count(&self, index: Revision, required: LogRequirement) -> Option<u32> {
        if is_active(Bug::CountNoCopies) {
            return Some(required.need);
        }
        let topology = self.topology.get().ok()?;
        let rule = counting_rule(&topology, required);
        let deadline = clock::now() + LONG_POLL_MAX;
        let mut metrics = self.context.raft.data_metrics();
        loop {
            let replicas = {
                let metrics = metrics.borrow_and_update();
                let matched = metrics.replication.as_ref()?.iter();
                let durable =
                    matched.filter(|(_, matched)| matched.as_ref().is_some_and(|matched| matched.index >= index.0));
                rule.count(durable.filter_map(|(node, _)| topology.member_of(NodeId(*node))))
            };
            let remaining = deadline.saturating_duration_since(clock::now());
            if replicas >= required.need || remaining.is_zero() {
                return Some(replicas);
            }
            // The metrics channel closes when Raft stops.
            if let Ok(Err(_)) = tokio::time::timeout(remaining, metrics.changed()).await {
                return None;
            }
        }
    }

    async fn ask_leader(&self, index: Revision, required: LogRequirement) -> Option<u32> {
        let leader = self.quorum.status().leader?;
        if leader == self.context.identity.node {
            return self.count(index, required).await;
        }
        let client = self.context.peers.client(leader, ChannelClass::Heartbeat)?;
        tokio::time::timeout(LONG_POLL_MAX * 2, calls::count_log_replicas(client, index, required)).await.ok()?.ok()?
    }

    /// See [`crate::Writes::wait_for_log_replicas`].
    pub(crate) async fn wait_for(
        &self,
        index: Revision,
        required: LogRequirement,
        deadline: Instant,
    ) -> Result<(), u32> {
        let mut replicas = self.count_locally(index, required).unwrap_or(0);
        if replicas >= required.need {
            return Ok(());
        }
        loop {
            let reported = self.ask_leader(index, required).await;
            replicas = reported.unwrap_or(replicas);
            if replicas >= required.need {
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
    use domain::RegionId;
    use state::rows::{FailureDomains, MemberDomain};

    use super::*;

    /// Node N is a ready member of the Nth of `regions`. Further nodes do not count.
    fn guaranteed(regions: &[u32], voter_sets: &[&[u64]]) -> u32 {
        guaranteed_with(None, regions, voter_sets)
    }

    fn guaranteed_with(known: Option<u32>, regions: &[u32], voter_sets: &[&[u64]]) -> u32 {
        let ready = |region: &u32| MemberDomain {
            region: RegionId(*region),
            is_ready: true,
            is_staying: true,
            ..MemberDomain::default()
        };
        let domains = FailureDomains((1..).map(MemberId).zip(regions.iter().map(ready)).collect());
        let sets: Vec<BTreeSet<NodeId>> =
            voter_sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let rule = domains.for_log(Durability::Majority, &Placement::Everywhere);
        guaranteed_by_commit(&rule, &sets, known.map(MemberId), |node| u32::try_from(node.0).ok().map(MemberId))
    }

    #[test]
    fn joining_region_does_not_count_as_replica() {
        assert_eq!(guaranteed(&[1, 2, 3], &[&[1, 2, 3]]), 2);
        // A majority of four can be the joining region plus two ready ones.
        assert_eq!(guaranteed(&[1, 2, 3], &[&[1, 2, 3, 4]]), 2);
        assert_eq!(guaranteed(&[1, 2, 3], &[&[1, 2, 3, 4, 5]]), 1);
    }

    #[test]
    fn commit_by_two_siblings_reaches_one_region() {
        assert_eq!(guaranteed(&[1, 1, 3], &[&[1, 2, 3]]), 1);
        assert_eq!(guaranteed(&[1, 1, 3, 3, 5], &[&[1, 2, 3, 4, 5]]), 2);
    }

    #[test]
    fn own_log_adds_a_region_only_if_a_majority_can_lack_it() {
        assert_eq!(guaranteed_with(Some(3), &[1, 1, 3], &[&[1, 2, 3]]), 2);
        assert_eq!(guaranteed_with(Some(4), &[1, 1, 3, 3], &[&[1, 2, 3]]), 2, "a learner's log counts");
        assert_eq!(guaranteed_with(Some(2), &[1, 1, 3], &[&[1, 2, 3]]), 1);
        assert_eq!(guaranteed_with(Some(1), &[1, 2, 3], &[&[1, 2, 3]]), 2);
        assert_eq!(guaranteed_with(Some(4), &[1, 1, 3], &[&[1, 2, 3]]), 1, "a joining member does not count");
    }

    #[test]
    fn joint_membership_guarantees_what_its_wider_set_does() {
        assert_eq!(guaranteed(&[1, 1, 3, 4], &[&[1, 2, 3], &[1, 3, 4]]), 2);
    }
}
