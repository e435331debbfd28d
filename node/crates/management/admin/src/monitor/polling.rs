//! Polls the status of each peer, and remembers since when it has not answered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::rows::{self, MemberState};

use super::demand::Demand;
use crate::Services;
use crate::peers::fetch_status;
use crate::types::NodeStatusResponse;

const INTERVAL: Duration = Duration::from_secs(1);
/// For a healthy peer while the console is idle. An unanswered ping ends the pause, so an outage has a known start.
const IDLE_INTERVAL: Duration = Duration::from_secs(8);
/// An older answer says nothing about the present. It occurs after this process was suspended.
const AGE_MAX: Duration = Duration::from_secs(12);

/// A shorter outage may be a restart or a burst of load.
const LASTING_OUTAGE_MS: u64 = 5_000;
/// A new node is listed before it has its keys and its metadata, and cannot answer until then.
const JOIN_SILENCE_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Unix time of the first request that failed.
    pub since_ms: u64,
    /// False if this node did not see the peer just before, for example because it restarted.
    pub is_start_known: bool,
}

#[derive(Clone)]
pub(crate) struct Poll {
    pub(crate) at: Instant,
    pub(crate) answer: Result<NodeStatusResponse, String>,
    outage: Option<Outage>,
    is_joining: bool,
}

impl Poll {
    /// `None` also while a joining node is still expected to be silent.
    pub(crate) fn reported_outage(&self) -> Option<Outage> {
        self.outage
            .filter(|outage| !self.is_joining || clock::wall_ms().abs_diff(outage.since_ms) >= JOIN_SILENCE_MS_MAX)
    }

    fn after(previous: Option<&Poll>, answer: Result<NodeStatusResponse, String>, asked_ms: u64) -> Poll {
        let new_outage = Outage { since_ms: asked_ms, is_start_known: previous.is_some() };
        let outage = answer.is_err().then(|| previous.and_then(|poll| poll.outage).unwrap_or(new_outage));
        Poll { at: clock::now(), answer, outage, is_joining: false }
    }

    fn is_due_when_idle(&self) -> bool {
        self.at.elapsed() + INTERVAL / 2 >= IDLE_INTERVAL
            || !self.answer.as_ref().is_ok_and(|status| status.problems.is_empty() && status.broken_links.is_empty())
    }
}

#[derive(Default)]
pub(crate) struct Poller {
    pub(crate) demand: Demand,
    polls: Mutex<BTreeMap<NodeId, Poll>>,
}

impl Poller {
    pub(crate) fn latest(&self, node: NodeId) -> Option<Poll> {
        self.polls.lock().get(&node).filter(|poll| poll.at.elapsed() < AGE_MAX).cloned()
    }

    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        self.polls.lock().iter().filter(|(_, poll)| poll.outage.is_some()).map(|(node, _)| *node).collect()
    }

    pub(crate) fn lasting_outages(&self) -> Vec<u64> {
        let is_lasting = |outage: Outage| clock::wall_ms().abs_diff(outage.since_ms) >= LASTING_OUTAGE_MS;
        let polls = self.polls.lock();
        polls.iter().filter(|(_, poll)| poll.reported_outage().is_some_and(is_lasting)).map(|(id, _)| id.0).collect()
    }

    pub(crate) async fn run(&self, services: &Services) {
        loop {
            let next_round = clock::now() + INTERVAL;
            // Requests report an unreadable state themselves.
            let mut peers = services.peer_nodes().unwrap_or_default();
            self.polls.lock().retain(|id, _| peers.iter().any(|node| node.id == *id));
            if !self.demand.is_active()
                && services.metadata.quorum().has_quorum
                && services.metadata.peers.is_fully_connected()
                && !services.availability.is_root_blocked()
            {
                peers.retain(|node| self.polls.lock().get(&node.id).is_none_or(Poll::is_due_when_idle));
            }
            join_all(peers.iter().map(|node| self.poll(services, node))).await;
            drop(tokio::time::timeout_at(next_round, self.demand.resumed()).await);
        }
    }

    async fn poll(&self, services: &Services, node: &rows::Node) {
        let member = services.metadata.local_view().and_then(|view| view.member(node.member)).ok().flatten();
        let is_joining = member.is_some_and(|member| member.state == MemberState::Joining);
        let asked_ms = clock::wall_ms();
        let answer = fetch_status(services, node.id).await;
        let poll = Poll::after(self.latest(node.id).as_ref(), answer, asked_ms);
        self.polls.lock().insert(node.id, Poll { is_joining, ..poll });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The outage after polls at the times 0, 1, 2 and so on.
    fn outage_after(answered: &[bool]) -> Option<Outage> {
        let poll = |previous: Option<Poll>, (at_ms, has_answered): (u64, &bool)| {
            let answer = has_answered.then(NodeStatusResponse::default).ok_or_else(String::new);
            Some(Poll::after(previous.as_ref(), answer, at_ms))
        };
        (0..).zip(answered).fold(None, poll)?.outage
    }

    #[test]
    fn outage_lasts_from_the_first_failure_to_the_next_answer() {
        assert_eq!(outage_after(&[false, true, false, false]), Some(Outage { since_ms: 2, is_start_known: true }));
        assert_eq!(outage_after(&[true, false, true]), None);
    }

    #[test]
    fn silence_of_a_joining_node_is_reported_only_if_it_lasts() {
        let is_reported = |is_joining, age_ms| {
            let poll = Poll::after(None, Err(String::new()), clock::wall_ms() - age_ms);
            Poll { is_joining, ..poll }.reported_outage().is_some()
        };
        assert_eq!([is_reported(true, 0), is_reported(true, 61_000), is_reported(false, 0)], [false, true, true]);
    }

    #[test]
    fn outage_of_a_peer_that_never_answered_has_no_known_start() {
        assert_eq!(outage_after(&[false, false]), Some(Outage { since_ms: 0, is_start_known: false }));
    }
}
