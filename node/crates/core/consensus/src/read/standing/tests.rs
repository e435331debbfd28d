//! Tests of when a node counts as current, catching up or stale.

use super::CatchUpStatus::{CatchingUp, Current, Stale};
use super::*;

const STEP: Duration = Duration::from_millis(100);

struct Node {
    tracker: Tracker,
    now: Instant,
}

fn in_contact() -> Facts {
    Facts { has_quorum: true, may_get_quorum: true, ..Facts::default() }
}

/// The peers answer, but no leader has called.
fn without_leader() -> Facts {
    Facts { may_get_quorum: true, ..Facts::default() }
}

impl Node {
    fn started() -> Node {
        let now = runtime::clock::now();
        Node { tracker: Tracker::new(Timing::LAN, now), now }
    }

    fn current() -> Node {
        let mut node = Node::started();
        node.run(in_contact(), 1);
        assert_eq!(node.confirm(), Current);
        node
    }

    fn run(&mut self, facts: Facts, steps: u32) -> CatchUpStatus {
        for _ in 0..steps {
            self.now += STEP;
            self.tracker.observe(facts, Timing::LAN, self.now);
        }
        self.tracker.status
    }

    /// The leader keeps answering, and the node never applies its read index.
    fn lag(&mut self, facts: Facts, seconds: u32) -> CatchUpStatus {
        for _ in 0..seconds {
            self.tracker.record_lag(self.now);
            self.run(facts, 10);
        }
        self.tracker.status
    }

    fn confirm(&mut self) -> CatchUpStatus {
        self.tracker.record_confirmation(self.tracker.epoch, self.now);
        self.tracker.status
    }
}

#[test]
fn restarted_node_catches_up_from_the_first_moment_and_for_as_long_as_it_takes() {
    let mut node = Node::started();
    assert_eq!(node.tracker.status, CatchingUp);
    assert_eq!(node.run(without_leader(), 30), CatchingUp);
    assert_eq!(node.lag(in_contact(), 600), CatchingUp);
    assert!(node.tracker.is_far_behind(node.now));
    assert_eq!(node.confirm(), Current);
}

#[test]
fn restarted_node_stops_waiting_for_a_leader_that_does_not_come() {
    assert_eq!(Node::started().run(Facts::default(), 1), Stale, "most peers are silent");
    assert_eq!(Node::started().run(without_leader(), 100), Stale);
    assert_eq!(Node::started().run(in_contact(), 100), Stale, "the leader gives no read index");
}

#[test]
fn partitioned_node_is_stale_at_once_and_catches_up_when_the_leader_returns() {
    let mut node = Node::current();
    assert_eq!(node.run(without_leader(), 1), Stale);
    assert_eq!(node.run(in_contact(), 1), CatchingUp);
    assert!(!node.tracker.is_far_behind(node.now), "an election must not make every node unready");
}

#[test]
fn pause_voids_an_earlier_read_index() {
    let mut node = Node::current();
    let epoch = node.tracker.epoch;
    node.now += Duration::from_secs(30);
    assert_eq!(node.run(in_contact(), 1), CatchingUp);
    node.tracker.record_confirmation(epoch, node.now);
    assert_eq!(node.tracker.status, CatchingUp);
    assert_eq!(node.confirm(), Current);
}

#[test]
fn thawed_node_waits_until_its_pings_can_be_trusted() {
    let mut node = Node::current();
    node.now += Duration::from_secs(30);
    assert_eq!(node.run(Facts::default(), 20), CatchingUp);
    assert_eq!(node.run(without_leader(), 20), CatchingUp, "a peer answers again");
    assert_eq!(node.run(Facts::default(), 1), Stale);
    node.now += Duration::from_secs(30);
    assert_eq!(node.run(Facts::default(), 1), Stale, "it was already cut off");
}

#[test]
fn slow_log_puts_the_state_in_doubt_without_any_read() {
    let mut node = Node::current();
    for applied in 0..100 {
        node.run(Facts { applied, leader_end: Some(applied + 3), ..in_contact() }, 1);
    }
    assert!(node.tracker.doubted_epoch().is_none());
    for applied in 100..130 {
        node.run(Facts { applied, leader_end: Some(5_000), ..in_contact() }, 1);
    }
    assert!(node.tracker.doubted_epoch().is_some());
}

#[test]
fn slow_leader_is_not_far_behind() {
    for is_leader in [false, true] {
        let mut node = Node::current();
        assert_eq!(node.lag(Facts { is_leader, ..in_contact() }, 5), CatchingUp);
        assert_eq!(node.tracker.is_far_behind(node.now), !is_leader);
    }
}

#[test]
fn node_that_cannot_advance_is_stale() {
    let waiting = |seconds| Facts {
        link: LeaderLink { log_wait: Duration::from_secs(seconds), ..LeaderLink::default() },
        ..in_contact()
    };
    assert_eq!(Node::current().lag(waiting(8), 1), Stale);
    assert_eq!(Node::started().lag(waiting(8), 1), CatchingUp, "a snapshot may be on its way");
    assert_eq!(Node::started().lag(waiting(60), 1), Stale);
    assert_eq!(Node::started().lag(Facts { is_unable_to_apply: true, ..in_contact() }, 1), Stale);
}
