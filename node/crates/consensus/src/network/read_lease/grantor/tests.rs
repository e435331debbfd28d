//! Tests of the leader's lease table, with explicit times.

use super::*;

const LEADER: LeaderId = LeaderId { term: 5, node_id: 1 };
const PREVIOUS: LeaderId = LeaderId { term: 4, node_id: 2 };
const LEASE: Duration = Duration::from_secs(1);
const NEAR: NodeId = NodeId(2);
const FAR: NodeId = NodeId(3);

struct Fixture {
    grantor: Grantor,
    start: Instant,
}

impl Fixture {
    fn candidate() -> Self {
        let start = runtime::clock::now();
        Fixture { grantor: Grantor::new(start), start }
    }

    /// A leader whose followers have entry 10. `FAR` holds a lease until 1,000 ms.
    fn with_holder() -> Self {
        let mut fixture = Self::candidate();
        fixture.set_policy(&[NEAR, FAR]);
        assert_eq!([NEAR, FAR].map(|node| fixture.ack(node, 10, 0)), [Ok(()); 2]);
        fixture.renew(0).unwrap();
        fixture
    }

    fn at(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    fn set_policy(&mut self, eligible: &[NodeId]) {
        let policy = GrantPolicy {
            members: [NEAR, FAR].into(),
            eligible: eligible.iter().copied().collect(),
            duration: LEASE,
            granting: Granting::Enabled { committed: LogId::new(LEADER, 10), voters: Vec::new() },
        };
        self.grantor.set_policy(LEADER, policy, self.start);
    }

    fn renew(&mut self, ms: u64) -> Option<Grant> {
        self.grantor.record_reply(LEADER, FAR, self.at(ms), Some(1), self.at(ms));
        self.grantor.grant(LEADER, FAR, |_| LEASE, self.at(ms))
    }

    /// Fails with the time until which the entry may not commit.
    fn ack(&mut self, node: NodeId, index: u64, ms: u64) -> Result<(), u128> {
        let entry = LogId::new(LEADER, index);
        self.grantor.record_ack(node, entry, self.at(ms));
        self.grantor.release(entry, self.at(ms)).map_err(|until| (until - self.start).as_millis())
    }

    fn far(&self, ms: u64) -> MemberLease {
        self.grantor.members(LEADER, self.at(ms))[1]
    }

    /// A vote reports 800 ms, and `previous` wrote the end of the candidate's log.
    fn elect(&mut self, previous: LeaderId) {
        let last = Some(LogId::new(previous, 9));
        self.grantor.succession.record_report(LEADER, last, Duration::from_millis(800), self.start);
    }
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
    assert_eq!(fixture.ack(NEAR, 10, 0), Err(850), "the members are not known yet");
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
        let mut fixture = Fixture::candidate();
        let handover = Handover { holders: vec![NodeId(1), holder], suspended: Vec::new() };
        fixture.grantor.succession.receive_handover(PREVIOUS, handover);
        fixture.elect(previous);
        fixture.set_policy(&[]);
        assert_eq!(fixture.ack(NEAR, 10, 0), expected);
    }
}

#[test]
fn leader_grants_nothing_after_a_handover() {
    let mut fixture = Fixture::with_holder();
    assert_eq!(fixture.grantor.hand_over(LEADER, fixture.at(100)).unwrap().holders, [FAR]);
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
fn holder_is_not_blamed_while_its_own_acknowledgement_is_held() {
    let mut fixture = Fixture::with_holder();
    let dead = Follower { expiry: Some(fixture.at(900)), ..Follower::default() };
    fixture.grantor.term.followers.insert(NodeId(4), dead);
    assert!(fixture.ack(FAR, 11, 10).is_err() && fixture.ack(NEAR, 12, 20).is_err());
    assert_eq!((fixture.ack(FAR, 11, 900), fixture.ack(FAR, 12, 950)), (Ok(()), Ok(())));
    assert_eq!(fixture.far(950).suspensions, 0);
}
