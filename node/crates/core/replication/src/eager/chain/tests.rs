//! Runs the chain's decisions over a modelled network, in which node 0 is the origin.

use runtime::clock;

use super::*;

const MIB: u64 = 1024 * 1024;
const TICK: Duration = Duration::from_millis(250);
/// Bytes in each tick.
const FAST: u64 = 2 * MIB;
const SLOW: u64 = FAST / 20;
const SIZE: u64 = 160 * MIB;
/// The ticks in which one copy is sent.
const LIMIT: usize = (SIZE / FAST) as usize;

struct Upload {
    chain: Chain,
    now: Instant,
    targets: ReplicaTargets,
    candidates: Vec<Candidate>,
    /// The nodes that the chain has found to be slow.
    slow: Vec<u64>,
}

/// When each receiver had all bytes, and how many the origin sent.
struct Outcome {
    finished: Vec<Option<usize>>,
    sent: u64,
}

fn per_second(bytes_per_tick: u64) -> f64 {
    bytes_per_tick as f64 / TICK.as_secs_f64()
}

fn upload(receivers: u64, needed: usize) -> Upload {
    let near = Candidate { round_trip: Some(Duration::from_millis(100)), ..Candidate::default() };
    let groups = (1..=receivers).map(|node| vec![NodeId(node)]).collect();
    let now = clock::now();
    let targets = ReplicaTargets { needed, groups, stand_ins: Vec::new() };
    let candidates = (1..=9).map(|node| Candidate { node: NodeId(node), ..near }).collect();
    Upload { chain: Chain::new(NodeId(0), now), now, targets, candidates, slow: Vec::new() }
}

impl Upload {
    /// Each receiver with its source, and whether the client waits for it.
    fn hops(&mut self) -> Vec<(u64, u64, bool)> {
        self.chain.set_targets(self.targets.clone(), &self.candidates, &|_, _| None, self.now);
        self.chain.roles().map(|(node, role)| (role.source.map_or(0, |it| it.0), node.0, role.is_awaited)).collect()
    }

    /// The hops from one node share its `uplink`, and each is also limited by its `pair`.
    fn run(&mut self, uplink: impl Fn(u64) -> u64, pair: impl Fn(u64, u64) -> u64) -> Outcome {
        let mut outcome = Outcome { finished: vec![None; self.targets.groups.len()], sent: 0 };
        let mut length = 0;
        for tick in 0..4 * LIMIT {
            let hops = self.hops();
            while length < SIZE && self.chain.keep_up_with(length) {
                length += MIB / 4;
            }
            if length == SIZE && self.chain.have(SIZE) {
                self.chain.record_size(SIZE);
            }
            let bytes = |node| if node == 0 { length } else { self.chain.acked(NodeId(node)) };
            let moving = Vec::from_iter(hops.iter().filter(|(from, to, _)| bytes(*from) > bytes(*to)));
            let steps = Vec::from_iter(moving.iter().map(|(from, to, _)| {
                let share = uplink(*from) / moving.iter().filter(|(other, ..)| other == from).count() as u64;
                (*from, *to, bytes(*to), share.min(pair(*from, *to)).min(bytes(*from) - bytes(*to)))
            }));
            for (from, to, before, step) in steps {
                self.chain.record_ack(NodeId(to), before + step, if from == 0 { 10 * step } else { 0 });
                if from == 0 {
                    self.candidates[to as usize - 1].speed = Some(per_second(uplink(0).min(pair(0, to))));
                }
                outcome.sent += if from == 0 { step } else { 0 };
                outcome.finished[to as usize - 1] = (before + step == SIZE).then_some(tick);
            }
            self.now += TICK;
            let totals = Vec::from_iter((0..10).map(|node| self.chain.acked(NodeId(node))));
            let slow = self.chain.review(self.now, &|node| totals[node.0 as usize], &|_, _| None);
            if let Some(node) = slow {
                self.slow.push(node.0);
                self.candidates[node.0 as usize - 1].is_slow = true;
            }
        }
        outcome
    }
}

impl Outcome {
    #[track_caller]
    fn assert_finished(&self, except: usize, extra_ticks: usize) {
        let mut others = (1..).zip(&self.finished).filter(|(node, _)| *node != except);
        assert!(others.all(|(_, tick)| tick.is_some_and(|it| it <= LIMIT + extra_ticks)), "{:?}", self.finished);
    }
}

#[test]
fn origin_sends_one_copy_to_any_number_of_regions() {
    for receivers in [1, 2, 3, 4, 8] {
        let outcome = upload(receivers, receivers.div_ceil(2) as usize).run(|_| FAST, |_, _| FAST);
        outcome.assert_finished(0, 16);
        assert_eq!(outcome.sent, SIZE, "{receivers} receivers");
    }
}

#[test]
fn region_that_receives_slowly_or_not_at_all_delays_the_others_for_seconds() {
    for (slow, rate) in [(2, SLOW), (3, SLOW), (2, 0), (3, 0)] {
        let outcome = upload(4, 2).run(|_| FAST, |_, to| if to == slow { rate } else { FAST });
        outcome.assert_finished(slow as usize, 32);
    }
}

#[test]
fn slow_first_region_moves_back_if_another_link_is_known_to_be_faster() {
    let mut upload = upload(4, 2);
    upload.candidates[2].speed = Some(per_second(FAST));
    upload.run(|_| FAST, |_, to| if to == 1 { SLOW } else { FAST }).assert_finished(1, 32);
    assert_eq!(upload.slow, [1]);
}

#[test]
fn very_slow_region_is_bypassed_before_a_period_has_ended() {
    // A period has 12 ticks, and each hop adds one.
    for slow in [2, 3] {
        upload(4, 2).run(|_| FAST, |_, to| if to == slow { SLOW } else { FAST }).assert_finished(slow as usize, 10);
    }
}

#[test]
fn slow_first_region_gives_way_to_one_whose_link_is_not_measured() {
    let outcome = upload(4, 2).run(|_| FAST, |_, to| if to == 1 { SLOW } else { FAST });
    outcome.assert_finished(1, 16);
    assert!(outcome.sent <= SIZE + FAST, "{}", outcome.sent);
}

#[test]
fn slow_origin_tries_one_other_region_and_blames_none() {
    let mut upload = upload(4, 2);
    upload.run(|node| if node == 0 { SLOW } else { FAST }, |_, _| FAST);
    assert_eq!(upload.candidates.iter().filter(|candidate| candidate.speed.is_some()).count(), 2);
    assert!(upload.slow.is_empty(), "{:?}", upload.slow);
}

#[test]
fn two_slow_regions_do_not_push_the_others_behind_them() {
    let outcome = upload(6, 3).run(|_| FAST, |_, to| if to == 2 || to == 3 { SLOW } else { FAST });
    let others = [0, 3, 4, 5].map(|index| outcome.finished[index]);
    assert!(others.iter().all(|tick| tick.is_some_and(|tick| tick < 2 * LIMIT)), "{others:?}");
}

#[test]
fn region_that_sends_slowly_moves_to_the_end() {
    for slow in [1, 2] {
        let mut upload = upload(4, 2);
        upload.run(|node| if node == slow { SLOW } else { FAST }, |_, _| FAST).assert_finished(0, 36);
        assert_eq!(upload.hops()[3].1, slow);
        assert_eq!(upload.slow.last(), Some(&slow));
    }
}

#[test]
fn last_two_regions_swap_only_if_the_client_needs_both() {
    let uplink = |node| if node == 1 { SLOW } else { FAST };
    upload(2, 2).run(uplink, |_, _| FAST).assert_finished(0, 16);
    let mut upload = upload(2, 1);
    upload.run(uplink, |_, _| FAST).assert_finished(2, 8);
    assert_eq!(upload.hops(), [(0, 1, true), (1, 2, false)]);
}

#[test]
fn receivers_are_ranked_again_after_a_failure_but_not_for_jitter() {
    // The nodes are in a line, in which node 3 is between 1 and 2.
    let position = |node: NodeId| [0_u64, 100, 300, 200, 400][node.0 as usize];
    let distances = |from, to| Some(Duration::from_millis(position(from).abs_diff(position(to))));
    let Upload { mut chain, now, targets, mut candidates, .. } = upload(4, 2);
    let order = |chain: &mut Chain, candidates: &[Candidate]| {
        chain.set_targets(targets.clone(), candidates, &distances, now);
        Vec::from_iter(chain.roles().map(|(node, _)| node.0))
    };
    assert_eq!(order(&mut chain, &candidates), [1, 3, 2, 4]);
    candidates[3].round_trip = Some(Duration::from_millis(50));
    assert_eq!(order(&mut chain, &candidates), [1, 3, 2, 4]);
    chain.record_failure(NodeId(2), now);
    assert_eq!(order(&mut chain, &candidates), [4, 3, 1]);
}

#[test]
fn client_waits_for_as_many_receivers_as_the_durability_needs() {
    let mut upload = upload(3, 2);
    assert_eq!(upload.hops(), [(0, 1, true), (1, 2, true), (2, 3, false)]);
    upload.chain.record_ack(NodeId(1), 100 * MIB, 19 * MIB);
    upload.chain.record_ack(NodeId(2), 10 * MIB, 0);
    assert!(upload.chain.have(10 * MIB) && !upload.chain.have(10 * MIB + 1));
    // With two hops, the client leads by 4/3 of the first receiver's window.
    assert!(upload.chain.keep_up_with(37 * MIB) && !upload.chain.keep_up_with(38 * MIB));
}

#[test]
fn failed_receiver_is_bypassed_and_returns_at_the_end() {
    let mut upload = upload(3, 2);
    upload.hops();
    upload.chain.record_ack(NodeId(2), 10 * MIB, 0);
    upload.chain.record_failure(NodeId(1), upload.now);
    assert_eq!(upload.hops(), [(0, 2, true), (2, 3, true)]);
    upload.now += RETRY_AFTER;
    upload.hops();
    upload.chain.record_resume(NodeId(1), 0);
    assert_eq!(upload.hops(), [(0, 2, true), (2, 3, true), (3, 1, false)]);
}

#[test]
fn paused_regions_and_stand_ins_take_part_only_while_the_others_do_not_suffice() {
    let mut upload = upload(4, 1);
    upload.candidates[0].is_paused = true;
    upload.candidates[1..3].iter_mut().for_each(|candidate| candidate.is_stand_in = true);
    assert_eq!(upload.hops(), [(0, 4, true)]);
    upload.targets.needed = 3;
    assert_eq!(upload.hops(), [(0, 4, true), (4, 1, true), (1, 2, true)]);
    upload.chain.record_failure(NodeId(2), upload.now);
    assert_eq!(upload.hops(), [(0, 4, true), (4, 1, true), (1, 3, true)]);
}

#[test]
fn limited_region_is_awaited_only_until_another_returns() {
    let mut upload = upload(2, 1);
    upload.candidates[1].is_limited = true;
    upload.hops();
    upload.chain.record_failure(NodeId(1), upload.now);
    assert_eq!(upload.hops(), [(0, 2, true)]);
    upload.chain.record_resume(NodeId(1), 0);
    assert_eq!(upload.hops(), [(0, 1, true), (1, 2, false)]);
}

#[test]
fn sibling_replaces_a_receiver_unless_that_may_return_with_its_bytes() {
    for (acked, next) in [(MIB, 2), (1 << 30, 1)] {
        let mut upload = upload(1, 1);
        upload.targets.groups = vec![vec![NodeId(1), NodeId(2)]];
        upload.hops();
        upload.chain.record_ack(NodeId(1), acked, 0);
        upload.chain.record_failure(NodeId(1), upload.now);
        upload.now += RESTART_RETRY_AFTER;
        assert_eq!(upload.hops(), [(0, next, true)]);
    }
}

#[test]
fn client_stays_near_a_restarting_receiver_for_a_limited_time() {
    let mut upload = upload(1, 1);
    upload.hops();
    let Upload { mut chain, now, .. } = upload;
    chain.record_ack(NodeId(1), 1 << 30, 0);
    chain.record_failure(NodeId(1), now);
    assert!(chain.is_within(10, (1 << 30) + 10, now) && !chain.is_within(10, (1 << 30) + 11, now));
    assert!(chain.is_within(10, 2 << 30, now + RESTART_WAIT_MAX));
}
