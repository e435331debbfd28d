//! The heartbeat and election timers under adjustable timing. openraft's own cannot change while it runs, and wait for
//! an election timeout on top of the vote lease.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use runtime::random;

use crate::model::Timing;
use crate::raft_node::RaftNode;

/// Spreads the first candidates after a leader fails. It can be shorter than a round trip, because openraft orders the
/// candidates of one term by node id, so that they cannot split the vote.
const FAILOVER_JITTER: Duration = Duration::from_millis(200);
const JITTER_STEPS: u32 = 256;

/// Runs until Raft stops.
pub(crate) async fn send_heartbeats(raft_node: RaftNode) {
    let mut role = raft_node.raft.server_metrics();
    loop {
        // openraft ignores the trigger on a follower. A leader that is removing itself must keep sending.
        let vote = role.borrow_watched().vote;
        let may_lead = vote.is_committed() && vote.leader_id.node_id == raft_node.identity.node.0;
        if may_lead && raft_node.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        if let Ok(Err(_)) = tokio::time::timeout(raft_node.timing().heartbeat, role.changed()).await {
            return;
        }
    }
}

/// What the election timer needs to know of Raft's state.
#[derive(Clone, Copy)]
struct Observation {
    role: ServerState,
    is_sole_voter: bool,
    has_leader: bool,
    /// Time since the node last heard from its leader, or voted.
    silence: Duration,
}

impl Observation {
    /// How long to wait before looking again. Zero if the node should campaign now.
    fn remaining(self, timing: &Timing, jitter: u8) -> Duration {
        match (self.role, self.is_sole_voter) {
            // A sole candidate is only waiting for its disk.
            (ServerState::Leader, _) | (ServerState::Candidate, true) => timing.election_min,
            (_, true) => Duration::ZERO,
            _ if self.has_leader => {
                let timeout = timing.leader_timeout() + FAILOVER_JITTER * u32::from(jitter) / JITTER_STEPS;
                timeout.saturating_sub(self.silence)
            }
            _ => retry_timeout(timing, jitter).saturating_sub(self.silence),
        }
    }
}

fn retry_timeout(timing: &Timing, jitter: u8) -> Duration {
    timing.election_min + timing.election_min * u32::from(jitter) / JITTER_STEPS
}

/// Runs until Raft stops. Every campaign starts with a pre-vote, so one that is early or repeated disturbs no leader.
pub(crate) async fn run_election_timer(raft_node: RaftNode) {
    let [mut jitter] = random::bytes();
    while let Some(observation) = observe(&raft_node).await {
        let timing = raft_node.timing();
        let remaining = observation.remaining(&timing, jitter);
        let pause = if !remaining.is_zero() {
            remaining.min(timing.election_min)
        } else if raft_node.vote_lease.campaign().await {
            [jitter] = random::bytes();
            retry_timeout(&timing, jitter)
        } else {
            timing.heartbeat / 4
        };
        tokio::time::sleep(pause).await;
    }
}

async fn observe(raft_node: &RaftNode) -> Option<Observation> {
    let me = raft_node.identity.node.0;
    let observation = raft_node.raft.with_raft_state(move |state| Observation {
        role: state.server_state,
        is_sole_voter: state.membership_state.effective().voter_ids().eq([me]),
        has_leader: state.vote_ref().is_committed(),
        silence: state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()),
    });
    observation.await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: Observation =
        Observation { role: ServerState::Follower, is_sole_voter: false, has_leader: true, silence: Duration::ZERO };

    fn range_ms(observation: Observation) -> [u128; 2] {
        [0, u8::MAX].map(|jitter| observation.remaining(&Timing::for_round_trip(250), jitter).as_millis())
    }

    #[test]
    fn follower_campaigns_soon_after_its_vote_lease_ends() {
        assert_eq!(range_ms(FOLLOWER), [1_500, 1_699]);
        assert_eq!(range_ms(Observation { silence: Duration::from_millis(1_600), ..FOLLOWER }), [0, 99]);
    }

    #[test]
    fn undecided_election_gets_three_to_six_round_trips() {
        assert_eq!(range_ms(Observation { has_leader: false, ..FOLLOWER }), [750, 1_497]);
    }

    #[test]
    fn sole_voter_campaigns_immediately_and_only_once() {
        let sole = Observation { is_sole_voter: true, ..FOLLOWER };
        assert_eq!(range_ms(sole), [0, 0]);
        assert_eq!(range_ms(Observation { role: ServerState::Candidate, silence: Duration::MAX, ..sole }), [750, 750]);
    }
}
