//! Tests of the leader's lease table, with explicit times.

use super::*;
use crate::network::read_lease::suspension::Progress;

const LEADER: LeaderId = LeaderId { term: 5, node_id: 1 };
const PREVIOUS: LeaderId = LeaderId { term: 4, node_id: 2 };
const LEASE: Duration = Duration::from_secs(1);
const NEAR: NodeId = NodeId(2);
const FAR: NodeId = NodeId(3);
/// Further followers, for the tests that need five voters.
const FOURTH: NodeId = NodeId(4);
const FIFTH: NodeId = NodeId(5);

struct Fixture {
    grantor: Grantor,
    start: Instant,
    /// The leader's process has run until then.
    running_ms: u64,
    /// All of them vote.
    followers: Vec<NodeId>,
    duration_max: Duration,
}

impl Fixture {
    fn candidate() -> Self {
        let start = runtime::clock::now();
        Fixture { grantor: Grantor::new(start), start, running_ms: 0, followers: vec![NEAR, FAR], duration_max: LEASE }
    }

    /// A leader whose followers have entry 10. `FAR` holds a lease until 1,000 ms.
    fn with_holder() -> Self {
        let mut fixture = Self::with_followers(&[NEAR, FAR], LEASE);
        fixture.renew(0).unwrap();
        fixture
    }

    /// The same without a holder.
    fn with_followers(followers: &[NodeId], duration_max: Duration) -> Self {
        let mut fixture = Fixture { followers: followers.to_vec(), duration_max, ..Self::candidate() };
        fixture.set_policy(followers);
        for node in followers {
            assert_eq!(fixture.ack(*node, 10, 0), Ok(()));
        }
        fixture
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    /// Lets time pass as in a running leader, and returns the new time.
    fn run_until(&mut self, ms: u64) -> Instant {
        while self.running_ms + 100 <= ms {
            self.running_ms += 100;
            self.grantor.advance(LEADER, self.at(self.running_ms));
        }
        self.at(ms)
    }

    fn set_policy(&mut self, eligible: &[NodeId]) {
        let voters = vec![self.followers.iter().copied().chain([NodeId(1)]).collect()];
        let policy = GrantPolicy {
            nodes: self.followers.iter().copied().collect(),
            eligible: eligible.iter().copied().collect(),
            duration_min: LEASE,
            duration_max: self.duration_max,
            granting: Granting::Enabled { committed: LogId::new(LEADER, 10), voters },
        };
        self.grantor.set_policy(LEADER, policy, self.start);
    }

    fn reply(&mut self, node: NodeId, round_trip_ms: u64, ms: u64) {
        let now = self.run_until(ms);
        self.grantor.record_reply(LEADER, node, self.at(ms - round_trip_ms), Some(1), now);
    }

    fn grant(&mut self, node: NodeId, ms: u64) -> Option<Grant> {
        self.grantor.grant(LEADER, node, |_| LEASE_MAX, self.at(ms))
    }

    fn renew(&mut self, ms: u64) -> Option<Grant> {
        self.reply(FAR, 0, ms);
        self.grant(FAR, ms)
    }

    fn send(&mut self, node: NodeId, index: u64, ms: u64) {
        let now = self.run_until(ms);
        self.grantor.record_sent(node, LogId::new(LEADER, index), now);
    }

    /// Like [`Fixture::ack_only`], for an entry that every follower has been sent.
    fn ack(&mut self, node: NodeId, index: u64, ms: u64) -> Result<(), u128> {
        for follower in self.followers.clone() {
            self.send(follower, index, ms);
        }
        self.ack_only(node, index, ms)
    }

    /// Fails with the time until which the entry may not commit.
    fn ack_only(&mut self, node: NodeId, index: u64, ms: u64) -> Result<(), u128> {
        let entry = LogId::new(LEADER, index);
        let now = self.run_until(ms);
        self.grantor.record_ack(node, entry, now);
        self.grantor.release(entry, now).map_err(|until| (until - self.start).as_millis())
    }

    fn far(&self, ms: u64) -> MemberLease {
        self.grantor.leases(LEADER, self.at(ms))[1]
    }

    fn lease_ms(&self) -> Vec<u128> {
        self.grantor.leases(LEADER, self.start).iter().map(|lease| lease.duration.as_millis()).collect()
    }

    /// A vote reports 800 ms, and `previous` wrote entry 9 at the end of the candidate's log.
    fn elect(&mut self, previous: LeaderId) {
        let last = Some(LogId::new(previous, 9));
        self.grantor.succession.record_report(LEADER, last, Duration::from_millis(800), self.start);
    }

    /// The target of a transfer from `PREVIOUS`, elected after `previous`.
    fn successor(handover: Handover, previous: LeaderId) -> Self {
        let mut fixture = Self::candidate();
        fixture.grantor.succession.receive_handover(PREVIOUS, handover, fixture.start);
        fixture.elect(previous);
        fixture.set_policy(&[NEAR, FAR]);
        fixture
    }
}

fn handover_of(holder: NodeId, remaining: Duration) -> Handover {
    Handover { holders: [(NodeId(1), remaining), (holder, remaining)].into(), ..Handover::default() }
}

#[test]
fn entry_commits_once_every_holder_has_it() {
    let mut fixture = Fixture::with_holder();
    assert_eq!(fixture.ack(NEAR, 11, 100), Err(1000));
    assert_eq!(fixture.far(150).write_wait, Some(Duration::from_millis(50)));
    assert_eq!(fixture.ack(FAR, 11, 200), Ok(()));
    assert_eq!((fixture.far(200).state, fixture.far(200).write_wait), (LeaseState::Held, None));
}

#[test]
fn new_lease_waits_until_a_reopened_stream_cannot_be_paused() {
    let mut fixture = Fixture::with_holder();
    drop(fixture.grantor.open_stream(FAR));
    assert!(fixture.renew(2000).is_none(), "the stream is closed");
    let _stream = fixture.grantor.open_stream(FAR);
    assert_eq!(fixture.ack(FAR, 10, 2100), Ok(()));
    assert!(fixture.renew(3000).is_none());
    assert!(fixture.renew(3100).is_some());
}

#[test]
fn stalled_holder_that_keeps_renewing_delays_a_write_by_one_lease() {
    let mut fixture = Fixture::with_holder();
    for ms in (100..1100).step_by(100) {
        assert!(fixture.ack(NEAR, 11, ms).is_err());
        fixture.renew(ms);
    }
    assert_eq!(fixture.ack(NEAR, 11, 1100), Ok(()));
    assert!(matches!(fixture.far(1100).state, LeaseState::Suspended { .. }));
}

#[test]
fn flapping_node_gets_no_lease_until_it_stays_healthy() {
    let mut fixture = Fixture::with_holder();
    assert_eq!((fixture.ack(NEAR, 11, 900), fixture.ack(NEAR, 11, 1000)), (Err(1000), Ok(())));
    fixture.ack(FAR, 11, 2000).unwrap();
    let mut up = (2000..90_000).step_by(100).filter(|ms| ms % 10_000 >= 2000 || *ms >= 62_000);
    assert_eq!(up.find(|ms| fixture.renew(*ms).is_some()), Some(72_100));
    assert_eq!(fixture.far(72_100).suspensions, 1);
}

#[test]
fn outage_that_delayed_no_write_causes_no_suspension() {
    let mut fixture = Fixture::with_holder();
    fixture.ack(NEAR, 11, 2000).unwrap();
    assert_eq!((fixture.renew(3000), fixture.far(3000).state), (None, LeaseState::Lagging));
    fixture.ack(FAR, 11, 3100).unwrap();
    assert!(fixture.renew(3100).is_some());
}

#[test]
fn required_entry_covers_entries_that_committed_without_the_node() {
    let mut fixture = Fixture::with_holder();
    fixture.ack(NEAR, 15, 2000).unwrap();
    assert_eq!(fixture.renew(2010).unwrap().required_entry.index, 15);
}

#[test]
fn lease_ends_before_the_backing_of_the_majority() {
    let mut fixture = Fixture::with_holder();
    let (requested, now) = (fixture.at(2000), fixture.at(2100));
    fixture.grantor.record_reply(LEADER, FAR, requested, Some(7), requested);
    assert_eq!(fixture.grantor.grant(LEADER, FAR, |_| Duration::ZERO, now), None);
    let grant = fixture.grantor.grant(LEADER, FAR, |_| Duration::from_millis(300), now).unwrap();
    assert_eq!((grant.token, grant.duration.as_millis(), fixture.ack(NEAR, 11, 2100)), (7, 375, Err(2400)));
}

#[test]
fn declining_ends_the_lease_unless_a_later_grant_exists() {
    let mut fixture = Fixture::with_holder();
    fixture.renew(200).unwrap();
    fixture.grantor.record_reply(LEADER, FAR, fixture.at(100), None, fixture.at(210));
    assert_eq!(fixture.ack(NEAR, 11, 210), Err(1200));
    fixture.grantor.record_reply(LEADER, FAR, fixture.at(200), None, fixture.at(220));
    assert_eq!(fixture.ack(NEAR, 11, 220), Ok(()));
}

#[test]
fn excluded_node_keeps_its_lease_until_it_expires() {
    let mut fixture = Fixture::with_holder();
    fixture.set_policy(&[NEAR]);
    assert_eq!((fixture.renew(900), fixture.ack(NEAR, 11, 950)), (None, Err(1000)));
    assert_eq!(fixture.ack(NEAR, 11, 1000), Ok(()));
    assert_eq!((fixture.far(1000).state, fixture.far(1000).suspensions), (LeaseState::Ineligible, 0));
}

#[test]
fn new_leader_waits_for_every_member_while_earlier_leases_may_be_valid() {
    let mut fixture = Fixture::candidate();
    fixture.elect(PREVIOUS);
    assert_eq!(fixture.ack(NEAR, 10, 0), Err(850), "the nodes are not known yet");
    fixture.set_policy(&[]);
    assert_eq!((fixture.ack(NEAR, 10, 10), fixture.far(10).state), (Err(850), LeaseState::Inherited));
    assert_eq!(fixture.ack(FAR, 10, 20), Ok(()));
    assert_eq!((fixture.ack(NEAR, 11, 30), fixture.ack(NEAR, 11, 850)), (Err(850), Ok(())));
}

#[test]
fn handover_names_the_holders_unless_another_leader_came_between() {
    let between = LeaderId { term: 4, node_id: 3 };
    for (holder, previous, expected) in [(NEAR, PREVIOUS, Ok(())), (FAR, PREVIOUS, Err(850)), (NEAR, between, Err(850))]
    {
        let mut fixture = Fixture::successor(handover_of(holder, LEASE_MAX), previous);
        assert_eq!(fixture.ack(NEAR, 10, 0), expected);
    }
}

#[test]
fn leader_grants_nothing_after_a_handover() {
    let mut fixture = Fixture::with_holder();
    let handover = fixture.grantor.hand_over(LEADER, fixture.at(100)).unwrap();
    assert_eq!(handover.holders, BTreeMap::from([(FAR, Duration::from_millis(900))]));
    assert_eq!(fixture.renew(100), None);
}

#[test]
fn leader_reports_its_leases_with_its_vote_and_grants_no_more() {
    let mut fixture = Fixture::with_holder();
    let (candidate, now) = (LeaderId { term: 6, node_id: 2 }, fixture.at(100));
    assert_eq!(fixture.grantor.succession.record_vote(candidate, now).as_millis(), 900);
    assert_eq!(fixture.renew(100), None);
}

#[test]
fn second_short_stall_causes_a_suspension() {
    let mut fixture = Fixture::with_holder();
    for (index, ms, suspensions) in [(11, 100, 0), (13, 2000, 1)] {
        fixture.renew(ms).unwrap();
        assert!(fixture.ack(NEAR, index, ms).is_err() && fixture.ack(NEAR, index + 1, ms + 10).is_err());
        assert_eq!([index, index + 1].map(|index| fixture.ack(FAR, index, ms + 400)), [Ok(()); 2]);
        assert_eq!(fixture.far(ms + 400).suspensions, suspensions);
    }
}

#[test]
fn only_an_ineligible_holder_is_asked_to_return_its_lease() {
    let mut fixture = Fixture::with_holder();
    assert!(!fixture.grantor.should_revoke(FAR, fixture.at(100)));
    fixture.set_policy(&[]);
    assert_eq!([NEAR, FAR].map(|node| fixture.grantor.should_revoke(node, fixture.at(100))), [false, true]);
    assert_eq!(fixture.ack(NEAR, 11, 100), Err(1000), "the request may get lost");
    fixture.grantor.record_reply(LEADER, FAR, fixture.at(100), None, fixture.at(110));
    assert_eq!((fixture.ack(NEAR, 11, 110), fixture.far(110).state), (Ok(()), LeaseState::Ineligible));
}

#[test]
fn two_frozen_holders_delay_writes_by_one_lease() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR, FOURTH, FIFTH], LEASE);
    for (node, ms) in [(FAR, 0), (FIFTH, 50)] {
        fixture.reply(node, 0, ms);
        fixture.grant(node, ms).unwrap();
    }
    assert!(fixture.ack(NEAR, 11, 60).is_err() && fixture.ack(FOURTH, 11, 60).is_err());
    assert_eq!([1000, 1050].map(|ms| fixture.ack(NEAR, 11, ms)), [Err(1050), Ok(())]);
    assert_eq!(fixture.ack(NEAR, 12, 1060), Ok(()));
}

#[test]
fn distant_node_does_not_lengthen_the_lease_of_a_near_one() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR], LEASE_MAX);
    fixture.reply(FAR, 480, 500);
    fixture.reply(NEAR, 2, 500);
    assert_eq!(fixture.lease_ms(), [1000, 2880]);
    fixture.grant(NEAR, 500).unwrap();
    assert_eq!(fixture.ack(FAR, 11, 600), Err(1500));
}

#[test]
fn lease_covers_the_round_trip_of_the_majority() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR, FOURTH, FIFTH], LEASE_MAX);
    for (node, round_trip_ms) in [(NEAR, 2), (FAR, 200), (FOURTH, 300), (FIFTH, 700)] {
        fixture.reply(node, round_trip_ms, 700);
    }
    assert_eq!(fixture.lease_ms(), [1200, 1200, 1800, 3000]);
    for (node, round_trip_ms) in [(NEAR, 2), (FOURTH, 300), (FIFTH, 700)] {
        fixture.reply(node, round_trip_ms, 3000);
    }
    assert_eq!(fixture.lease_ms()[0], 1800, "a silent voter is not part of the majority");
}

#[test]
fn lease_follows_a_slower_link_but_not_one_slow_heartbeat() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR], LEASE_MAX);
    let leases = [(2, 500), (400, 1000), (400, 1500)].map(|(round_trip_ms, ms)| {
        fixture.reply(FAR, round_trip_ms, ms);
        fixture.far(ms).duration.as_millis()
    });
    assert_eq!(leases, [1000, 1000, 2400]);
}

#[test]
fn successor_waits_only_for_the_rest_of_each_lease() {
    let mut fixture = Fixture::successor(handover_of(FAR, Duration::from_millis(320)), PREVIOUS);
    assert_eq!(fixture.ack(NEAR, 10, 0), Err(340));
}

#[test]
fn first_entry_skips_the_holders_only_if_they_have_all_earlier_ones() {
    let between = LeaderId { term: 4, node_id: 3 };
    for (released, previous, expected) in [
        (Some(9), PREVIOUS, Ok(())),
        (Some(8), PREVIOUS, Err(850)),
        (None, PREVIOUS, Err(850)),
        (Some(9), between, Err(850)),
    ] {
        let released = released.map(|index| LogId::new(PREVIOUS, index));
        let mut fixture = Fixture::successor(Handover { released, ..handover_of(FAR, LEASE_MAX) }, previous);
        assert_eq!(fixture.ack(NEAR, 10, 0), expected, "{released:?} after {previous:?}");
        assert_eq!(fixture.ack(NEAR, 11, 10), Err(850), "a write always waits");
    }
}

#[test]
fn handover_does_not_release_an_entry_that_a_holder_lacks() {
    let mut fixture = Fixture::with_holder();
    assert!(fixture.ack(NEAR, 11, 50).is_err());
    assert_eq!(fixture.grantor.hand_over(LEADER, fixture.at(100)).unwrap().released, Some(LogId::new(LEADER, 10)));
}

/// `FAR` answers every heartbeat, and acknowledges one entry per interval 700 ms after `NEAR`.
fn suspensions_after_slow_syncs(count: u64, interval_ms: u64) -> u64 {
    let mut fixture = Fixture::with_holder();
    let end_ms = count * interval_ms;
    for ms in (0..end_ms).step_by(100) {
        fixture.renew(ms);
        let index = 11 + ms / interval_ms;
        match ms % interval_ms {
            0 => assert!(fixture.ack(NEAR, index, ms).is_err(), "the lease is lost at {ms} ms"),
            700 => assert_eq!(fixture.ack(FAR, index, ms), Ok(())),
            _ => {}
        }
    }
    fixture.far(end_ms).suspensions
}

#[test]
fn holder_with_a_busy_disk_keeps_its_lease() {
    assert_eq!(suspensions_after_slow_syncs(9, 1_000), 0);
    assert_eq!(suspensions_after_slow_syncs(30, 7_000), 0);
}

#[test]
fn holder_whose_disk_stays_slow_is_suspended() {
    assert_eq!(suspensions_after_slow_syncs(10, 1_000), 1);
}

#[test]
fn transfers_neither_lengthen_nor_restart_a_suspension() {
    let period = Duration::from_secs(20);
    let mut progress = Progress { period, remaining: Duration::from_secs(7) };
    for _ in 0..4 {
        let mut fixture = Fixture::candidate();
        // This node has suspended the follower before, so a new suspension would count as a repeat.
        let earlier = fixture.grantor.suspensions.entry(FAR).or_default();
        earlier.begin(fixture.start);
        earlier.observe(Some(period), fixture.start);
        let handover = Handover { suspended: [(FAR, progress)].into(), ..Handover::default() };
        fixture.grantor.succession.receive_handover(PREVIOUS, handover, fixture.start);
        fixture.elect(PREVIOUS);
        fixture.set_policy(&[NEAR, FAR]);
        assert_eq!((fixture.renew(250), fixture.far(250).suspensions), (None, 1));
        progress = fixture.grantor.hand_over(LEADER, fixture.at(250)).unwrap().suspended[&FAR];
    }
    assert_eq!(progress, Progress { period, remaining: Duration::from_secs(6) });
}

/// `FAR` answers only one heartbeat, and acknowledges entry 11 only 700 ms after `NEAR`. `cause` runs halfway.
fn suspensions_after_late_ack(is_sent_on_time: bool, cause: impl FnOnce(&mut Fixture)) -> u64 {
    let mut fixture = Fixture::with_holder();
    if is_sent_on_time {
        fixture.send(FAR, 11, 100);
    }
    assert!(fixture.ack_only(NEAR, 11, 100).is_err());
    fixture.renew(450);
    cause(&mut fixture);
    assert_eq!(fixture.ack(FAR, 11, 800), Ok(()));
    fixture.far(800).suspensions
}

#[test]
fn holder_is_blamed_only_from_when_the_entry_was_sent() {
    assert_eq!(suspensions_after_late_ack(true, |_| {}), 1);
    assert_eq!(suspensions_after_late_ack(false, |fixture| fixture.send(FAR, 11, 450)), 0);
}

#[test]
fn holder_is_not_blamed_for_the_search_for_its_log_end() {
    let send_again = |fixture: &mut Fixture| {
        fixture.grantor.record_conflict(FAR);
        fixture.send(FAR, 11, 450);
    };
    assert_eq!(suspensions_after_late_ack(true, send_again), 0);
}

#[test]
fn holder_is_blamed_while_its_stream_is_broken() {
    assert_eq!(suspensions_after_late_ack(false, |fixture| fixture.grantor.record_stream_failure(FAR)), 1);
}

#[test]
fn holder_is_not_blamed_for_a_pause_of_the_leader() {
    assert_eq!(suspensions_after_late_ack(true, |fixture| fixture.running_ms = 800), 0);
}

#[test]
fn holder_is_not_blamed_while_the_leader_lacks_a_majority() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR, FOURTH, FIFTH], LEASE);
    fixture.renew(0).unwrap();
    assert_eq!([100, 1100].map(|ms| fixture.ack(NEAR, 11, ms)), [Err(1000), Ok(())]);
    assert_eq!(fixture.far(1100).suspensions, 0);
}

#[test]
fn round_trip_of_a_link_that_became_slower_is_no_stall() {
    let mut fixture = Fixture::with_followers(&[NEAR, FAR], LEASE_MAX);
    fixture.renew(0).unwrap();
    fixture.reply(FAR, 350, 500);
    for (index, ms) in [(11, 1000), (12, 1500)] {
        fixture.reply(FAR, 350, ms);
        fixture.grant(FAR, ms).unwrap();
        assert!(fixture.ack(NEAR, index, ms).is_err());
        assert_eq!(fixture.ack(FAR, index, ms + 350), Ok(()));
    }
    assert_eq!(fixture.far(1850).suspensions, 0);
}

#[test]
fn outgoing_voters_back_no_lease_until_others_replace_them() {
    let mut fixture = Fixture::with_holder();
    let voters = || vec![[NodeId(1), NEAR, FAR].into()];
    let now = fixture.run_until(100);
    assert!(!fixture.grantor.drain(LEADER, voters(), now), "the lease is still valid");
    fixture.set_policy(&[NEAR, FAR]);
    assert!(fixture.renew(500).is_none());
    let now = fixture.run_until(1_000);
    assert!(fixture.grantor.drain(LEADER, voters(), now));
    fixture.followers.push(FOURTH);
    fixture.set_policy(&[NEAR, FAR]);
    assert!(fixture.renew(1_100).is_some());
}
