//! Tests of the fetch planner.

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const LARGE: u64 = 10 * 1024 * 1024;

fn digest(byte: u8) -> Digest {
    Digest::Sha256([byte; 32])
}

fn candidate(byte: u8, size: u64) -> Candidate {
    Candidate {
        digest: digest(byte),
        size,
        since_ms: u64::from(byte),
        urgency: Urgency::Backlog,
        rank: UNRANKED,
        retry_at_ms: 0,
        holders: vec![A],
        predecessor: None,
    }
}

fn decide(candidates: &[Candidate], in_flight: &[u8], sources: &BTreeMap<NodeId, PeerStats>, slots: usize) -> Plan {
    let slots = FreeSlots { backlog: slots, in_region: 0, urgent_large: slots, urgent_small: slots };
    let in_flight = in_flight.iter().map(|byte| digest(*byte)).collect();
    plan(&Input { now_ms: 1000, candidates, in_flight: &in_flight, sources, slots })
}

fn fetch(byte: u8, urgency: Urgency) -> Action {
    Action::Fetch { digest: digest(byte), size: LARGE, urgency }
}

#[test]
fn fills_slots_by_urgency_then_age() {
    let mut candidates: Vec<_> = (1..=5).map(|byte| candidate(byte, LARGE)).collect();
    candidates[4].urgency = Urgency::Urgent;
    let plan = decide(&candidates, &[2], &BTreeMap::new(), 2);
    assert_eq!(
        plan.actions,
        [fetch(5, Urgency::Urgent), fetch(1, Urgency::Backlog), fetch(3, Urgency::Backlog)],
        "2 is in flight, 4 has no slot"
    );
    assert_eq!(decide(&candidates, &[], &BTreeMap::new(), 0).actions, []);
}

#[test]
fn slot_classes_are_independent() {
    let mut urgent = candidate(1, LARGE);
    urgent.urgency = Urgency::Urgent;
    let mut small = candidate(2, 1000);
    small.urgency = Urgency::Urgent;
    let candidates = [candidate(3, LARGE), urgent, small];
    let with = |slots| {
        plan(&Input {
            now_ms: 0,
            candidates: &candidates,
            in_flight: &BTreeSet::new(),
            sources: &BTreeMap::new(),
            slots,
        })
    };
    let full = FreeSlots { backlog: 0, in_region: 0, urgent_large: 4, urgent_small: 2 };
    let quick = Action::Fetch { digest: digest(2), size: 1000, urgency: Urgency::Urgent };
    assert_eq!(with(full).actions, [fetch(1, Urgency::Urgent), quick.clone()]);
    assert_eq!(with(FreeSlots { urgent_large: 0, ..full }).actions, [quick]);
}

#[test]
fn duplicate_digest_is_fetched_once() {
    let mut urgent = candidate(1, LARGE);
    urgent.urgency = Urgency::Urgent;
    let plan = decide(&[urgent, candidate(1, LARGE)], &[], &BTreeMap::new(), 4);
    assert_eq!(plan.actions, [fetch(1, Urgency::Urgent)]);
}

#[test]
fn small_blobs_share_a_stream_and_a_slot() {
    let numbered = |number: u16| {
        let mut raw = [0; 32];
        raw[..2].copy_from_slice(&number.to_be_bytes());
        Candidate { digest: Digest::Sha256(raw), since_ms: u64::from(number), ..candidate(1, 1000) }
    };
    let candidates: Vec<_> = (1..=300).map(numbered).collect();
    let plan = decide(&candidates, &[], &BTreeMap::new(), 1);
    let [Action::FetchSmall { source: A, blobs, urgency: Urgency::Backlog }] = &plan.actions[..] else {
        panic!("{plan:?}")
    };
    assert_eq!(blobs.len(), SMALL_BATCH_BLOBS_MAX, "the oldest blobs fill the batch and the rest wait for a slot");
    assert_eq!(blobs[0].0, candidates[0].digest);
    let plan = decide(&candidates, &[], &BTreeMap::new(), 2);
    let sizes: Vec<usize> = plan
        .actions
        .iter()
        .map(|action| match action {
            Action::FetchSmall { blobs, .. } => blobs.len(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(sizes, [256, 44]);
}

#[test]
fn a_batch_is_bounded_in_bytes() {
    let size = SMALL_BLOB_BYTES - 1;
    let candidates: Vec<_> = (1..=40).map(|byte| candidate(byte, size)).collect();
    for action in decide(&candidates, &[], &BTreeMap::new(), 8).actions {
        let Action::FetchSmall { blobs, .. } = action else { panic!("{action:?}") };
        assert!(blobs.iter().map(|(_, size)| size).sum::<u64>() <= SMALL_BATCH_BYTES_MAX);
    }
}

#[test]
fn wakes_at_earliest_retry_time() {
    let mut late = candidate(1, LARGE);
    late.retry_at_ms = 1500;
    let mut later = candidate(2, LARGE);
    later.retry_at_ms = 9000;
    let plan = decide(&[later, late], &[], &BTreeMap::new(), 4);
    assert_eq!(plan, Plan { actions: vec![], wake_at_ms: Some(1500) });
}

#[test]
fn only_urgent_fetch_ignores_source_backoff() {
    let backing_off = PeerStats { backoff_until_ms: 3000, failures: 2, ..PeerStats::default() };
    let sources = BTreeMap::from([(A, backing_off)]);
    let plan = decide(&[candidate(1, LARGE)], &[], &sources, 4);
    assert_eq!(plan, Plan { actions: vec![], wake_at_ms: Some(3000) });
    let mut urgent = candidate(1, LARGE);
    urgent.urgency = Urgency::Urgent;
    assert_eq!(decide(&[urgent], &[], &sources, 4).actions, [fetch(1, Urgency::Urgent)]);
    let mut elsewhere = candidate(1, LARGE);
    elsewhere.holders = vec![A, B];
    assert_eq!(decide(&[elsewhere], &[], &sources, 4).actions, [fetch(1, Urgency::Backlog)]);
}

#[test]
fn blob_without_holder_backs_off() {
    let mut lost = candidate(1, LARGE);
    lost.holders.clear();
    assert_eq!(decide(&[lost], &[], &BTreeMap::new(), 4).actions, [Action::BackOff { digest: digest(1) }]);
}

#[test]
fn small_blobs_are_batched_per_source() {
    let mut candidates: Vec<_> = (1..=4).map(|byte| candidate(byte, 10)).collect();
    candidates[2].holders = vec![B];
    candidates[3].holders = vec![B];
    let plan = decide(&candidates, &[], &BTreeMap::new(), 4);
    let batch = |source, bytes: [u8; 2]| Action::FetchSmall {
        source,
        blobs: bytes.map(|byte| (digest(byte), 10)).to_vec(),
        urgency: Urgency::Backlog,
    };
    assert_eq!(plan.actions, [batch(A, [1, 2]), batch(B, [3, 4])]);
}

#[test]
fn batches_do_not_mix_urgencies() {
    let mut candidates: Vec<_> = (1..=4).map(|byte| candidate(byte, 10)).collect();
    candidates[2..].iter_mut().for_each(|urgent| urgent.urgency = Urgency::Urgent);
    let with = |backlog| {
        let (in_flight, sources) = (BTreeSet::new(), BTreeMap::new());
        let slots = FreeSlots { backlog, in_region: 0, urgent_large: 4, urgent_small: 2 };
        plan(&Input { now_ms: 0, candidates: &candidates, in_flight: &in_flight, sources: &sources, slots }).actions
    };
    let batch = |bytes: [u8; 2], urgency| Action::FetchSmall {
        source: A,
        blobs: bytes.map(|byte| (digest(byte), 10)).to_vec(),
        urgency,
    };
    assert_eq!(with(0), [batch([3, 4], Urgency::Urgent)]);
    assert_eq!(with(1), [batch([3, 4], Urgency::Urgent), batch([1, 2], Urgency::Backlog)]);
}
