//! Detects and handles divergence: nodes that have different states at the same log index.
//!
//! Each tick carries the state hash that the leader recorded at the previous tick. A node that recorded a different
//! hash exchanges hashes with all voters. Every node that sees a mismatch, including the leader, then reaches its own
//! [`Verdict`]. A node that a majority contradicts marks itself as diverged and stops serving. While no hash has a
//! majority, all nodes refuse client writes.

mod snapshot_check;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::{NodeId, Revision};
use futures_util::future::join_all;
use runtime::{Backoff, clock};
use state::Divergence;

pub(crate) use self::snapshot_check::run_snapshot_checks;
use self::verdict::{Verdict, compare_hashes};
use crate::model::{ChannelClass, DivergenceStatus, StateHash, format_nodes, rejoin_hint};
use crate::network::calls;
use crate::network::responses::RecordedHash;
use crate::raft_node::RaftNode;
use crate::repair::{self, VerifyOutcome};
use crate::state_machine::DivergenceMarker;

/// Initial and maximum delay between comparison rounds.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// Returns the hash recorded at `index` to a peer that wants to compare. A mismatch also starts a divergence check on
/// this node.
pub(crate) fn handle_compare(raft_node: &RaftNode, from: NodeId, index: Revision, theirs: StateHash) -> RecordedHash {
    let file = &raft_node.state_file;
    let recorded = file.recorded_hashes().into_iter().find(|(at, _)| *at == index);
    match recorded {
        // A matching hash is still reported: it was correct when recorded, even if a row has become corrupt since.
        Some((_, ours)) if ours != theirs && *file.corrupt.borrow() => RecordedHash::Corrupt,
        Some((_, ours)) => {
            if ours != theirs {
                tracing::warn!(
                    code = "state_hash_mismatch",
                    log_index = %index,
                    node = %from,
                    "state hash differs from a peer's"
                );
                file.hash_mismatch.send_replace(Some(Divergence { index, ours, theirs }));
            }
            RecordedHash::Hash(ours)
        }
        None if raft_node.applied() < index => RecordedHash::NotReached,
        None => RecordedHash::NotRecorded,
    }
}

/// Resolves each reported hash mismatch, until shutdown.
pub(crate) async fn run(raft_node: RaftNode) {
    let mut mismatches = raft_node.state_file.hash_mismatch.subscribe();
    // Log replay may already have found a mismatch. One found before the restart is rediscovered by querying the peers.
    let mut mismatch = *mismatches.borrow_and_update();
    if mismatch.is_none() {
        mismatch = compare_at_start(&raft_node).await;
    }
    let mut resolved_through = Revision(0);
    loop {
        if let Some(mismatch) = mismatch.filter(|mismatch| mismatch.index > resolved_through)
            && !raft_node.is_diverged()
        {
            resolved_through = resolve_mismatch(&raft_node, mismatch).await.max(resolved_through);
        }
        if mismatches.changed().await.is_err() {
            return;
        }
        mismatch = *mismatches.borrow_and_update();
    }
}

/// Compares the latest tick's hash with the voters once, because a restart does not resolve a divergence.
async fn compare_at_start(raft_node: &RaftNode) -> Option<Divergence> {
    let (index, ours) = raft_node.state_file.last_tick()?;
    let votes = poll_voters(raft_node, index, ours).await.hashes;
    let theirs = *votes.values().find(|theirs| **theirs != ours)?;
    Some(Divergence { index, ours, theirs })
}

/// Polls the voters until it is clear which state is correct. Returns the index that was compared last.
async fn resolve_mismatch(raft_node: &RaftNode, mismatch: Divergence) -> Revision {
    let me = raft_node.identity.node;
    let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
    let (mut index, mut ours) = (mismatch.index, mismatch.ours);
    let mut dissenters = BTreeSet::new();
    loop {
        if *raft_node.state_file.corrupt.borrow() {
            // Local corruption explains the mismatch. Repair will replace this state with a peer's.
            resume_writes(raft_node);
            return index;
        }
        let responses = poll_voters(raft_node, index, ours).await;
        match compare_hashes((me, ours), &responses.hashes, &raft_node.membership().voters()) {
            Verdict::Majority { diverged } => {
                continue_with_majority(raft_node, index, &diverged);
                return index;
            }
            Verdict::Minority { majority, hash } => {
                let marker = DivergenceMarker { index, ours, theirs: hash, majority: majority.into_iter().collect() };
                if stop_serving(raft_node, marker).await {
                    return index;
                }
            }
            Verdict::NoMajority { .. } if responses.corruption_explains_mismatch(ours, &mut dissenters) => {
                tracing::info!(
                    log_index = %index,
                    nodes = format_nodes(&responses.corrupt),
                    "state hash mismatch was caused by corruption on peers; resuming writes"
                );
                resume_writes(raft_node);
                return index;
            }
            Verdict::NoMajority { unreachable } => suspend_writes(raft_node, index, &unreachable, backoff.attempts()),
        }
        tokio::time::sleep(backoff.next_delay()).await;
        // Peers keep only recent hashes. Comparing at a later tick works too, because a diverged state stays diverged.
        (index, ours) = raft_node.state_file.last_tick().unwrap_or((index, ours));
    }
}

/// The responses of the voters that replied in time.
#[derive(Default)]
struct HashResponses {
    hashes: BTreeMap<NodeId, StateHash>,
    /// Voters whose state is corrupt on disk, which explains a mismatch.
    corrupt: BTreeSet<NodeId>,
}

impl HashResponses {
    /// Updates `dissenters`, the nodes that reported a different hash in any round. True if some peer reports
    /// corruption and no dissenter remains. A dissenter that stops responding still counts.
    fn corruption_explains_mismatch(&self, ours: StateHash, dissenters: &mut BTreeSet<NodeId>) -> bool {
        dissenters.extend(self.hashes.iter().filter(|(_, theirs)| **theirs != ours).map(|(node, _)| *node));
        dissenters.retain(|node| !self.corrupt.contains(node) && self.hashes.get(node) != Some(&ours));
        !self.corrupt.is_empty() && dissenters.is_empty()
    }
}

async fn poll_voters(raft_node: &RaftNode, index: Revision, ours: StateHash) -> HashResponses {
    let me = raft_node.identity.node;
    let timeout = raft_node.timing().election_max;
    let requests = raft_node.membership().voters().into_iter().filter(|node| *node != me).map(|node| async move {
        let client = raft_node.peers.client(node, ChannelClass::Heartbeat)?;
        Some((node, calls::within(timeout, node, "compare hash", calls::compare_hash(client, me, index, ours)).await?))
    });
    let mut responses = HashResponses::default();
    for (node, hash) in join_all(requests).await.into_iter().flatten() {
        match hash {
            RecordedHash::Hash(hash) => drop(responses.hashes.insert(node, hash)),
            RecordedHash::Corrupt => drop(responses.corrupt.insert(node)),
            RecordedHash::NotReached | RecordedHash::NotRecorded => {
                tracing::debug!(peer = %node, log_index = %index, "peer returned no state hash")
            }
        }
    }
    responses
}

fn continue_with_majority(raft_node: &RaftNode, index: Revision, diverged: &BTreeSet<NodeId>) {
    if !diverged.is_empty() {
        tracing::error!(
            code = "peers_diverged",
            log_index = %index,
            nodes = format_nodes(diverged),
            "peers have diverged from the majority; stop them, run `longshore-node reset --yes`, and rejoin them \
             with `cluster-cli join --replace`"
        );
    }
    if resume_writes(raft_node) {
        tracing::info!(log_index = %index, "a majority confirmed this node's state; resuming writes");
    }
}

/// Undoes [`suspend_writes`]. Returns false if writes were not suspended.
fn resume_writes(raft_node: &RaftNode) -> bool {
    raft_node.state_file.divergence_status.send_if_modified(|status| {
        let suspended = matches!(status, DivergenceStatus::NoMajority { .. });
        if suspended {
            *status = DivergenceStatus::InSync;
        }
        suspended
    })
}

/// Takes this node out of service immediately, and permanently unless disk corruption caused the mismatch. Returns
/// false if the caller must retry.
async fn stop_serving(raft_node: &RaftNode, marker: DivergenceMarker) -> bool {
    let file = raft_node.state_file.clone();
    let details = marker.clone();
    let suspension = {
        let (file, marker) = (file.clone(), marker.clone());
        raft_node.state_file.threads.start(move || file.mark_diverged_in_memory(&marker))
    };
    // A snapshot has replaced the state, so compare again.
    if matches!(suspension.await, Ok(Ok(false))) {
        return false;
    }
    // Verifying every row is slow, so it follows the in-memory marker. Corruption needs no permanent marker, because
    // repair replaces the state with a peer's.
    match repair::verify_throttled(raft_node).await {
        VerifyOutcome::Intact => {}
        VerifyOutcome::Corrupt => {
            file.clear_divergence();
            return true;
        }
        // The marker is permanent, so it requires a completed verification. If Raft has stopped, the next start
        // verifies.
        VerifyOutcome::Unknown => return raft_node.has_stopped(),
    }
    let marking = raft_node.state_file.threads.start(move || file.mark_diverged(&marker)).await;
    match marking {
        Ok(Ok(true)) => {
            let DivergenceMarker { index, ours, theirs, majority } = details;
            let (ours, theirs) = (domain::digest::encode_hex(&ours), domain::digest::encode_hex(&theirs));
            tracing::error!(
                code = "node_diverged",
                log_index = %index, %ours, %theirs, majority = format_nodes(&majority),
                "state has diverged from the majority and this node has stopped serving; stop it, {}",
                rejoin_hint(raft_node.identity.node, raft_node.own_member().member_option())
            );
            true
        }
        // A snapshot has replaced the state, so compare again.
        Ok(Ok(false)) => false,
        Ok(Err(error)) => {
            // A failed commit is never retried on the same file. The in-memory marker lasts until the process exits.
            tracing::error!(code = "divergence_marker_write_failed", %error, "failed to persist the divergence marker");
            raft_node.state_file.has_failed()
        }
        Err(_) => false,
    }
}

fn suspend_writes(raft_node: &RaftNode, index: Revision, unreachable: &BTreeSet<NodeId>, attempts: u32) {
    if attempts == 0 {
        tracing::error!(
            code = "state_diverged_without_majority",
            log_index = %index,
            unreachable = format_nodes(unreachable),
            "regions have diverged and no state has a majority; refusing writes"
        );
        // Check whether local corruption is the cause.
        raft_node.state_file.check_requested.notify_one();
    }
    let detected_at = raft_node.applied();
    raft_node.state_file.divergence_status.send_if_modified(|status| match status {
        DivergenceStatus::InSync => {
            *status = DivergenceStatus::NoMajority { index, detected_at, since: clock::now() };
            true
        }
        DivergenceStatus::NoMajority { .. } | DivergenceStatus::Diverged { .. } => false,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Origin;
    use crate::state_machine::TABLES;

    /// The cause may be repairable corruption, but a persisted marker would make the next start skip the verification.
    #[tokio::test]
    async fn interrupted_verification_does_not_persist_divergence_marker() {
        let dir = tempfile::tempdir().unwrap();
        let (handle, tasks) = crate::tests::single_node::start_single_node(dir.path(), |_| {}).await;
        let tick = state::Command::Tick { elapsed_ms: 0, hash_index: Revision(0), hash: [0; 32] };
        handle.propose(Origin::new("test"), tick).await.unwrap();
        let raft_node = handle.raft_node();
        let (index, ours) = raft_node.state_file.last_tick().unwrap();
        let local_rows = || {
            raft_node.state_file.read().unwrap().scan_all(TABLES[1]).unwrap().map(Result::unwrap).collect::<Vec<_>>()
        };
        let before = local_rows();
        assert!(!before.is_empty(), "the table holds the identity header");
        tasks.cancel();
        let marker = DivergenceMarker { index, ours, theirs: [7; 32], majority: vec![NodeId(2), NodeId(3)] };
        assert!(!stop_serving(raft_node, marker).await);
        assert!(raft_node.is_diverged(), "the node must still stop serving");
        assert_eq!(local_rows(), before);
    }

    #[test]
    fn mismatch_clears_only_when_every_dissenter_is_explained() {
        let (ours, other): (StateHash, StateHash) = ([1; 32], [2; 32]);
        let responses = |hashes: &[(u64, StateHash)], corrupt: &[u64]| HashResponses {
            hashes: hashes.iter().map(|(node, hash)| (NodeId(*node), *hash)).collect(),
            corrupt: corrupt.iter().copied().map(NodeId).collect(),
        };
        let mut dissenters = BTreeSet::new();
        assert!(!responses(&[(2, other), (3, other)], &[]).corruption_explains_mismatch(ours, &mut dissenters));
        assert!(
            !responses(&[(3, other)], &[2]).corruption_explains_mismatch(ours, &mut dissenters),
            "node 3 still dissents"
        );
        assert!(
            !responses(&[], &[2]).corruption_explains_mismatch(ours, &mut dissenters),
            "an unreachable dissenter still counts"
        );
        assert!(responses(&[(3, ours)], &[2]).corruption_explains_mismatch(ours, &mut dissenters));
        assert!(
            responses(&[], &[2]).corruption_explains_mismatch(ours, &mut BTreeSet::new()),
            "corruption was found before the first round"
        );
        assert!(!responses(&[], &[]).corruption_explains_mismatch(ours, &mut BTreeSet::new()), "no peer has responded");
    }
}
