//! Compares the state hash with the voters before a snapshot is sent. Otherwise a diverged leader could spread its
//! state until that state had a majority.

use std::collections::BTreeMap;

use domain::{NodeId, Revision};
use state::{Command, Divergence};

use super::verdict::{Verdict, compare_hashes};
use super::{RETRY_BACKOFF, poll_voters};
use crate::model::{Origin, StateHash};
use crate::propose::Proposer;

/// Number of polling rounds after which unresponsive voters are ignored.
const ROUNDS: u32 = 8;

/// The voters' view of a state that is about to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    /// A majority has the same hash.
    Confirmed,
    /// No voter has a different hash, but too few have responded.
    Pending,
    /// A voter has this different hash, and the local one has no majority.
    Mismatch(StateHash),
}

fn classify(verdict: &Verdict, ours: StateHash, votes: &BTreeMap<NodeId, StateHash>) -> Confirmation {
    let other = votes.values().find(|theirs| **theirs != ours);
    match (verdict, other) {
        (Verdict::Majority { .. }, _) => Confirmation::Confirmed,
        (Verdict::Minority { hash, .. }, _) => Confirmation::Mismatch(*hash),
        (Verdict::NoMajority { .. }, Some(other)) => Confirmation::Mismatch(*other),
        (Verdict::NoMajority { .. }, None) => Confirmation::Pending,
    }
}

/// Verifies the state each time a snapshot transfer requests it, until shutdown.
pub(crate) async fn run_snapshot_checks(proposer: Proposer) {
    let file = &proposer.raft_node.state_file;
    let (mut requests, verified) = (file.requested_index.subscribe(), &file.verified_index);
    loop {
        let requested = *requests.borrow_and_update();
        while *verified.borrow() < requested {
            if verify_with_voters(&proposer, Revision(requested)).await {
                verified.send_replace(requested);
            } else {
                tokio::time::sleep(RETRY_BACKOFF.0).await;
            }
        }
        if requests.changed().await.is_err() {
            return;
        }
    }
}

/// Compares the state at `index` or later with the voters. True if a majority confirms it or no voter contradicts it.
async fn verify_with_voters(proposer: &Proposer, index: Revision) -> bool {
    let raft_node = &proposer.raft_node;
    let file = &raft_node.state_file;
    if !file.is_healthy() {
        return false;
    }
    let mut tick = file.last_tick();
    if tick.is_none_or(|(at, _)| at < index) {
        // A tick makes every node record its state hash. Without quorum it cannot commit, so the previous tick is used.
        let (hash_index, hash) = tick.unwrap_or_default();
        let ticking = proposer.propose(Origin::system(), Command::Tick { elapsed_ms: 0, hash_index, hash });
        let timeout = raft_node.timing().failover_wait;
        if let Ok(Ok(applied)) = tokio::time::timeout(timeout, ticking).await {
            raft_node.wait_applied(applied.revision, timeout).await;
            tick = file.last_tick();
        }
    }
    let Some((at, ours)) = tick else { return true };
    for _ in 0..ROUNDS {
        let votes = poll_voters(raft_node, at, ours).await.hashes;
        let verdict = compare_hashes((raft_node.identity.node, ours), &votes, &raft_node.membership().voters());
        match classify(&verdict, ours, &votes) {
            Confirmation::Confirmed => return true,
            Confirmation::Mismatch(theirs) => {
                tracing::warn!(
                    code = "snapshot_withheld",
                    log_index = %at,
                    "state differs from a peer's; withholding snapshot"
                );
                file.hash_mismatch.send_replace(Some(Divergence { index: at, ours, theirs }));
                return false;
            }
            // The voters may not have applied the tick yet.
            Confirmation::Pending => tokio::time::sleep(raft_node.timing().heartbeat).await,
        }
    }
    // The other voters are unreachable. The last remaining node must still be able to send its state.
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_needs_majority_or_no_contradiction() {
        let (a, b): (StateHash, StateHash) = ([1; 32], [2; 32]);
        let check = |votes: &[(u64, StateHash)], voters: &[u64]| {
            let votes = votes.iter().map(|(node, hash)| (NodeId(*node), *hash)).collect();
            let voters = voters.iter().copied().map(NodeId).collect();
            classify(&compare_hashes((NodeId(1), a), &votes, &voters), a, &votes)
        };
        assert_eq!(check(&[], &[1]), Confirmation::Confirmed, "a single voter is a majority");
        assert_eq!(check(&[(2, a)], &[1, 2, 3]), Confirmation::Confirmed);
        assert_eq!(check(&[(2, a), (3, b)], &[1, 2, 3]), Confirmation::Confirmed, "node 3 has diverged");
        assert_eq!(check(&[], &[1, 2, 3]), Confirmation::Pending);
        assert_eq!(check(&[(2, b)], &[1, 2, 3]), Confirmation::Mismatch(b), "neither hash has a majority");
        assert_eq!(check(&[(2, b), (3, b)], &[1, 2, 3]), Confirmation::Mismatch(b));
    }
}
