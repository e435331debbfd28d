//! Tests placements, witnesses and the handover of replicas during a decommission.

use std::collections::BTreeSet;

use domain::{Durability, MemberId, RegionId};

use super::backfill::{numbered_digest, record};
use super::fixture::{Fixture, admit, digest, policy, put, store_id};
use crate::command::{Command, SetPolicy};
use crate::level::SAFETY_LEVEL;
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::{MemberState, Placement};

pub(super) fn regions(ids: &[u32]) -> Placement {
    Placement::Regions(ids.iter().copied().map(RegionId).collect())
}

fn placement_command(prefix: &str, placement: Placement) -> Command {
    Command::SetPolicy(SetPolicy { placement: Some(placement), ..policy(prefix) })
}

impl Fixture {
    pub(super) fn set_placement(&mut self, prefix: &str, placement: Placement) {
        self.run_ok(placement_command(prefix, placement));
        self.finish_move();
    }

    /// Runs the current placement move to completion.
    fn finish_move(&mut self) {
        while let Some(placement_move) = self.view().placement_move().unwrap() {
            self.run_ok(Command::AdvancePlacementMove { from: placement_move.last });
        }
        self.check_invariants();
    }

    /// Releases every surplus replica, as nodes do once they have confirmed the remaining ones.
    pub(super) fn release_surplus(&mut self) {
        for store in self.view().stores().unwrap().into_iter().filter(|store| store.open) {
            let replicas = self.view().surplus(store.id, None, 500).unwrap();
            self.run_ok(Command::ReleaseReplicas { claim: self.claim(store.id.0[0]), replicas });
        }
    }

    pub(super) fn holder_members(&self, number: u8) -> Vec<u32> {
        let holders = self.view().holders(&digest(number)).unwrap();
        holders.iter().map(|holder| holder.member.0).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn backlog_members(&self, number: u8) -> Vec<u32> {
        (1..=5).filter(|member| self.view().is_wanted(MemberId(*member), &digest(number)).unwrap()).collect()
    }
}

#[test]
fn replica_outside_placement_is_dropped_after_handover() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1, 2]));
    fixture.record("eu/app", 7, 3);
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![3], vec![1, 2]));
    fixture.replicate(1, &[7]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(7), [1, 3], "region 2 may still need to fetch from region 3");
    fixture.replicate(2, &[7]);
    fixture.release_surplus();
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![1, 2], vec![]));
    assert_eq!(fixture.view().condemned(store_id(3), 9).unwrap().len(), 1, "the surplus replica is condemned");
    // Other prefixes replicate to all regions.
    fixture.record("us/app", 8, 3);
    assert_eq!(fixture.backlog_members(8), [1, 2]);
    fixture.check_invariants();
}

#[test]
fn targets_are_union_of_entry_placements() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1]));
    fixture.set_placement("us", regions(&[2]));
    fixture.record("eu/app", 7, 1);
    assert_eq!(fixture.backlog_members(7), Vec::<u32>::new());
    let mount = |to: &str| Command::MountBlob { from: None, to: super::fixture::repo(to), digest: digest(7) };
    fixture.run_ok(mount("us/app"));
    assert_eq!(fixture.backlog_members(7), [2]);
    fixture.replicate(2, &[7]);
    fixture.run_ok(mount("all"));
    assert_eq!(fixture.backlog_members(7), [3], "an entry without a placement targets all regions");
    fixture.run_ok(Command::DeleteBlobEntry { repository: super::fixture::repo("all"), digest: digest(7) });
    assert_eq!(fixture.backlog_members(7), Vec::<u32>::new());
    fixture.run_ok(Command::DeleteBlobEntry { repository: super::fixture::repo("eu/app"), digest: digest(7) });
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(7), [2]);
    fixture.run_ok(Command::DeleteBlobEntry { repository: super::fixture::repo("us/app"), digest: digest(7) });
    assert_eq!(fixture.holder_members(7), [2], "a blob without entries keeps its replicas until garbage collection");
    fixture.check_invariants();
}

#[test]
fn placement_change_moves_existing_blobs() {
    let mut fixture = Fixture::three_regions();
    for number in 1..=40 {
        fixture.record("team/app", number, 1);
        fixture.replicate(2, &[number]);
        fixture.replicate(3, &[number]);
    }
    fixture.record("team-b", 50, 1);
    fixture.set_placement("team", regions(&[2, 3]));
    fixture.release_surplus();
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![2, 3], vec![]));
    assert_eq!(fixture.backlog_members(50), [2, 3], "`team-b` is not below `team`");
    fixture.set_placement("team/app", regions(&[1]));
    assert_eq!(
        (fixture.holder_members(7), fixture.backlog_members(7)),
        (vec![2, 3], vec![1]),
        "old replicas stay until region 1 has the blob"
    );
    fixture.replicate(1, &[7]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(7), [1]);
    // A parent's placement does not affect a prefix that has its own.
    fixture.set_placement("team", Placement::Everywhere);
    assert_eq!(fixture.holder_members(7), [1]);
    fixture.set_placement("team/app", Placement::Everywhere);
    assert_eq!(fixture.backlog_members(7), [2, 3]);
}

#[test]
fn entries_added_during_move_are_counted_once() {
    let mut fixture = Fixture::three_regions();
    for number in 0..400 {
        record(&mut fixture, number * 2, 1);
    }
    fixture.run_ok(placement_command("r", regions(&[1])));
    let placement_move = fixture.view().placement_move().unwrap().expect("the move is still in progress");
    assert!(placement_move.last.is_some(), "the first entries have moved");
    assert_eq!(
        fixture.run_refused(placement_command("", regions(&[1]))),
        InvalidCommand::MoveInProgress { prefix: "r".to_owned() }.into()
    );
    assert_eq!(
        fixture.run_refused(Command::AdvancePlacementMove { from: None }),
        InvalidCommand::StaleMoveCursor.into()
    );
    record(&mut fixture, 1, 1);
    record(&mut fixture, 799, 1);
    fixture.check_invariants();
    let wants = |fixture: &Fixture, number| fixture.view().is_wanted(MemberId(2), &numbered_digest(number)).unwrap();
    assert!(!wants(&fixture, 1) && wants(&fixture, 799), "a new entry uses the placement on its side of the cursor");
    fixture.finish_move();
    assert!(!wants(&fixture, 799));
}

#[test]
fn only_placement_regions_count_for_durability() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("eu", regions(&[1, 2]));
    fixture.record("eu", 7, 3);
    let refusal = fixture.view().dry_run_ingest(&put("eu", 100, &[7], &["t"]), MemberId(3), None, &[]).unwrap();
    assert_eq!(refusal, Some(Refusal::NotYetDurable { digests: vec![digest(7)], have: 0, need: 2 }));
    fixture.replicate(1, &[7]);
    fixture.replicate(2, &[7]);
    fixture.put_ok(put("eu", 100, &[7], &["t"]));
    let durability = |prefix, replicas| {
        Command::SetPolicy(SetPolicy { durability: Some(Durability::AtLeast(replicas)), ..policy(prefix) })
    };
    assert_eq!(
        fixture.run_refused(durability("eu/app", 3)),
        InvalidCommand::NotEnoughRegions { replicas: 3, regions: 2 }.into()
    );
    fixture.run_ok(durability("us", 3));
    assert_eq!(
        fixture.run_refused(placement_command("us/east", regions(&[3]))),
        InvalidCommand::NotEnoughRegions { replicas: 3, regions: 1 }.into()
    );
    assert_eq!(
        fixture.run_refused(placement_command("eu", regions(&[9]))),
        InvalidCommand::UnknownRegion(RegionId(9)).into()
    );
}

#[test]
fn witness_has_no_backlog_and_adds_no_durability() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 7, 1);
    let Command::AdmitNode { node, replace, format_level_max, join_attempt, .. } = admit("d", None, 60) else {
        panic!()
    };
    fixture.run_ok(Command::AdmitNode { node, replace, format_level_max, join_attempt, witness: true, token: None });
    fixture.open(4, 4, 4);
    fixture.set_state(4, MemberState::Backfilling);
    let row = fixture.view().member(MemberId(4)).unwrap().unwrap();
    assert!(row.witness && row.state == MemberState::Ready && !row.counts_for_durability());
    assert_eq!(fixture.backlog_members(7), [2, 3]);
    // A witness hands a pushed blob over to the other regions.
    fixture.record("r", 8, 4);
    assert_eq!(fixture.backlog_members(8), [1, 2, 3]);
    fixture.replicate(1, &[8]);
    fixture.replicate(2, &[8]);
    fixture.put_ok(put("r", 100, &[8], &["t"]));
    fixture.replicate(3, &[8]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(8), [1, 2, 3]);
    assert_eq!(
        fixture.run_refused(placement_command("r", regions(&[4]))),
        InvalidCommand::WitnessConflict(MemberId(4)).into()
    );
    assert_eq!(fixture.run_refused(admit("d", Some(4), 61)), InvalidCommand::WitnessConflict(MemberId(4)).into());
    fixture.check_invariants();
}

#[test]
fn decommission_waits_for_handover_of_last_replicas() {
    let mut fixture = Fixture::three_regions();
    for number in [3, 7, 9] {
        fixture.record("r", number, 3);
    }
    let leave = || Command::RemoveMember { member: MemberId(3), force: false };
    let step = |fixture: &mut Fixture| {
        let next = fixture
            .view()
            .member(MemberId(3))
            .unwrap()
            .unwrap()
            .decommission
            .expect("the region is being decommissioned")
            .next;
        let advance =
            Command::AdvanceDecommission { member: MemberId(3), from: next, blobs: 500, unreachable: Vec::new() };
        (next, fixture.run(advance))
    };
    fixture.run_ok(leave());
    assert_eq!(step(&mut fixture), (None, Outcome::Done));
    fixture.replicate(1, &[3]);
    assert_eq!(step(&mut fixture), (Some(digest(3)), Outcome::Done));
    assert_eq!(step(&mut fixture), (Some(digest(7)), Outcome::Done), "the cursor waits at the last replica");
    fixture.check_invariants();
    fixture.run_ok(Command::CancelDecommission { member: MemberId(3) });
    assert_eq!(
        fixture.run_refused(Command::CancelDecommission { member: MemberId(3) }),
        InvalidCommand::NotLeaving(MemberId(3)).into()
    );
    fixture.run_ok(leave());
    step(&mut fixture);
    fixture.replicate(2, &[7, 9]);
    step(&mut fixture);
    assert_eq!(fixture.view().member(MemberId(3)).unwrap().unwrap().state, MemberState::Leaving);
}

#[test]
fn decommission_fails_without_other_target_region() {
    let mut fixture = Fixture::three_regions();
    fixture.set_placement("jp", regions(&[3]));
    let leave = Command::RemoveMember { member: MemberId(3), force: false };
    assert_eq!(fixture.run_refused(leave.clone()), InvalidCommand::EmptyPlacement { prefix: "jp".to_owned() }.into());
    fixture.set_placement("jp", regions(&[2, 3]));
    fixture.record("jp", 7, 3);
    fixture.run_ok(leave);
    let unreachable = vec![MemberId(2)];
    let advance = Command::AdvanceDecommission { member: MemberId(3), from: None, blobs: 500, unreachable };
    let Outcome::DecommissionAborted(Refusal::LastReplicas { count, .. }) = fixture.run(advance) else {
        panic!("expected the decommission to abort")
    };
    assert_eq!(count, 1);
}

/// Blob 7 is in all three regions when its placement narrows to region 3.
fn narrowed_at(level: u32) -> Fixture {
    let mut fixture = Fixture::three_regions_at(level);
    fixture.record("team/app", 7, 1);
    fixture.replicate(2, &[7]);
    fixture.replicate(3, &[7]);
    fixture.set_placement("team", regions(&[3]));
    fixture
}

#[test]
fn surplus_replicas_stay_until_released() {
    assert_eq!(narrowed_at(SAFETY_LEVEL - 1).holder_members(7), [3]);
    let mut fixture = narrowed_at(SAFETY_LEVEL);
    assert_eq!(fixture.holder_members(7), [1, 2, 3]);
    fixture.release_surplus();
    assert_eq!(fixture.holder_members(7), [3]);
}

#[test]
fn release_is_ignored_once_the_replica_is_needed_again() {
    let changes = [placement_command("team", regions(&[1])), admit("c", Some(3), 61)];
    for change in changes {
        let mut fixture = narrowed_at(SAFETY_LEVEL);
        let replicas = fixture.view().surplus(store_id(1), None, 9).unwrap();
        assert_eq!(replicas.len(), 1);
        fixture.run_ok(change);
        fixture.run_ok(Command::ReleaseReplicas { claim: fixture.claim(1), replicas });
        assert!(fixture.holder_members(7).contains(&1));
    }
}

#[test]
fn surplus_replica_stays_while_durability_needs_it() {
    let losses = [admit("c", Some(3), 61), Command::RemoveMember { member: MemberId(3), force: true }];
    for loss in losses {
        let mut fixture = narrowed_at(SAFETY_LEVEL);
        fixture.set_placement("team", regions(&[2, 3]));
        fixture.run_ok(Command::SetPolicy(SetPolicy { durability: Some(Durability::AtLeast(2)), ..policy("team") }));
        fixture.run_ok(loss);
        fixture.release_surplus();
        assert_eq!(fixture.holder_members(7), [1, 2]);
    }
}
