//! Detects that this node was removed from the cluster, persists that fact and stops Raft.
//!
//! A node that was down during its removal never receives the log entry, and peers no longer contact it. So while it
//! has no quorum, it queries all known peers. Even a stale peer's report is valid, because removal is permanent and
//! node ids are never reused. The node accepts its removal once a majority of those peers confirms it.

pub(crate) mod fencing;

use std::collections::BTreeSet;
use std::time::Duration;

use domain::NodeId;
use futures_util::future::join_all;
use runtime::Backoff;
use runtime::clock::{self, Instant};
use state::{rows, view};

use crate::model::{ChannelClass, Removal};
use crate::network::calls;
use crate::raft_node::RaftNode;

/// A minority's report is accepted once it has persisted for this long while the node has no quorum.
const MINORITY_REPORT_DELAY: Duration = Duration::from_mins(10);
/// Maximum delay between polls.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Returns `Some(successor)` if `node` is removed. A removed node that is still in Raft is not reported, because
/// its vote is needed until its successor is promoted.
fn removal_status(nodes: &[rows::Node], in_raft: &BTreeSet<NodeId>, node: NodeId) -> Option<Option<NodeId>> {
    let row = nodes.iter().find(|row| row.id == node && row.removed)?;
    let successor =
        nodes.iter().filter(|other| !other.removed && other.member == row.member).map(|other| other.id).max();
    (!in_raft.contains(&node)).then_some(successor)
}

/// Looks up the removal of `node` in the local state. Returns `None` if it is active or unknown.
pub(crate) fn lookup(raft_node: &RaftNode, node: NodeId) -> Result<Option<Removal>, view::Error> {
    if raft_node.is_diverged() {
        return Ok(None);
    }
    let in_raft = raft_node.membership().latest_and_committed_nodes();
    let view = raft_node.local_view()?;
    let (revision, reported_by) = (view.revision(), raft_node.identity.node);
    let status = removal_status(&view.nodes()?, &in_raft, node);
    Ok(status.map(|successor| Removal { successor, revision, reported_by }))
}

/// Polls the peers while there is no quorum, until shutdown or until the removal is confirmed.
pub(crate) async fn run(raft_node: RaftNode) {
    let token = raft_node.tasks.token();
    let mut backoff = Backoff::new(raft_node.timing().election_max, POLL_INTERVAL_MAX);
    let mut reported_since = None;
    while raft_node.sleep(backoff.next_delay()).await {
        if raft_node.removal().is_some() {
            return;
        }
        if raft_node.quorum.status().has_quorum {
            backoff.reset();
            reported_since = None;
            continue;
        }
        let found = tokio::select! {
            found = detect(&raft_node, &mut reported_since) => found,
            () = token.cancelled() => return,
        };
        match found {
            Ok(Some(removal)) => return accept_removal(&raft_node, removal).await,
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "failed to check whether this node was removed"),
        }
    }
}

/// Checks the local state, then the peers. `reported_since` tracks how long peers have continuously reported the
/// removal.
async fn detect(raft_node: &RaftNode, reported_since: &mut Option<Instant>) -> Result<Option<Removal>, view::Error> {
    let me = raft_node.identity.node;
    if let Some(removal) = lookup(raft_node, me)? {
        return Ok(Some(removal));
    }
    let view = raft_node.local_view()?;
    let (applied, is_removed) = (view.revision(), view.node(me)?.is_some_and(|row| row.removed));
    drop(view);
    let timeout = raft_node.timing().election_max;
    let others: Vec<NodeId> = raft_node.peers.node_ids().into_iter().filter(|node| *node != me).collect();
    let requests = others.iter().copied().map(|node| async move {
        let channel = raft_node.peers.channel(node, ChannelClass::Heartbeat)?;
        let request = calls::check_removal(channel, raft_node.identity.cluster, raft_node.incarnation, me);
        calls::within(timeout, node, "check removal", request).await?
    });
    let reports = join_all(requests).await.into_iter().flatten();
    // Ignore reports that the local state contradicts at the same or a later revision.
    let reports: Vec<Removal> = reports.filter(|removal| is_removed || removal.revision > applied).collect();
    let first = if reports.is_empty() { None } else { Some(reported_since.unwrap_or_else(clock::now)) };
    *reported_since = first;
    let has_timed_out = first.is_some_and(|first| first.elapsed() >= MINORITY_REPORT_DELAY);
    Ok(confirmed_removal(reports, others.len(), has_timed_out))
}

/// Requires reports from a majority of the known peers, because one peer may itself be removed and malicious. Accepts a
/// minority after the timeout, because the other peers may be permanently gone.
fn confirmed_removal(mut reports: Vec<Removal>, others: usize, has_timed_out: bool) -> Option<Removal> {
    if has_timed_out || reports.len() * 2 > others { reports.pop() } else { None }
}

/// Persists the removal, so that a restart needs no peer to learn of it, and stops Raft.
async fn accept_removal(raft_node: &RaftNode, removal: Removal) {
    let file = raft_node.state_file.clone();
    let marking = raft_node.state_file.threads.start(move || file.mark_removed(removal)).await;
    if let Ok(Err(error)) = marking {
        tracing::error!(code = "removal_marker_write_failed", %error, "failed to persist the removal marker");
    }
    let reason = removal.describe(raft_node.identity.node);
    tracing::warn!(code = "node_removed", %reason, "this node was removed from the cluster and has stopped serving");
    raft_node.retire().await;
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;

    fn node(id: u64, member: u32, removed: bool) -> rows::Node {
        rows::Node {
            id: NodeId(id),
            member: MemberId(member),
            peer_address: String::new(),
            certificate: Vec::new(),
            format_level_max: 1,
            join_attempt: Default::default(),
            removed,
        }
    }

    #[test]
    fn minority_report_is_accepted_only_after_timeout() {
        let reported = |count: u64| {
            let one = |reported_by| Removal {
                successor: None,
                revision: domain::Revision(9),
                reported_by: NodeId(reported_by),
            };
            (0..count).map(one).collect::<Vec<_>>()
        };
        for (reports, others, is_confirmed) in [(1, 1, true), (1, 2, false), (2, 2, true), (2, 3, true), (2, 4, false)]
        {
            assert!(confirmed_removal(reported(reports), others, true).is_some());
            assert_eq!(
                confirmed_removal(reported(reports), others, false).is_some(),
                is_confirmed,
                "{reports} of {others}"
            );
        }
    }

    #[test]
    fn removal_is_reported_after_node_leaves_raft_membership() {
        let in_raft = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let replaced = [node(1, 1, false), node(2, 2, true), node(3, 3, true), node(4, 2, true), node(5, 2, false)];
        let status = |id, membership: &[u64]| removal_status(&replaced, &in_raft(membership), NodeId(id));
        assert_eq!(status(1, &[1, 5]), None, "node 1 is active");
        assert_eq!(status(9, &[1, 5]), None, "an unknown node may have just joined");
        assert_eq!(status(2, &[1, 2, 5]), None, "its successor is not a voter yet");
        assert_eq!(status(2, &[1, 5]), Some(Some(NodeId(5))));
        assert_eq!(status(4, &[1, 5]), Some(Some(NodeId(5))));
        assert_eq!(status(3, &[1, 5]), Some(None), "its member has left");
    }
}
