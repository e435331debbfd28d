//! Tests that the result of `apply` depends on the active format level and never on the release.
//!
//! `testdata/level-N.bin` is a recorded log of random commands, and `level-N.hashes` has the state hash that it
//! produces at each level. A level that adds commands adds a log. The files of a released level never change. To record
//! the log of a new level, run `LONGSHORE_RECORD=1 cargo unit recorded_log` and add it to `RECORDINGS`.

use std::ops::RangeInclusive;
use std::path::Path;

use bytes::{Buf, Bytes};
use domain::digest::encode_hex;
use domain::{MemberId, NodeId};

use super::fixture::{Fixture, admit, is_refused, new_node, put, repo, store_id, tag};
use crate::command::{Command, Precondition, Proposal};
use crate::level::FORMAT_LEVEL;
use crate::outcome::{InvalidCommand, Refusal};
use crate::wire::{decode_proposal, encode_proposal};

/// The levels that a log covers, the log, and the expected state hash at each level.
type Recording = (RangeInclusive<u32>, &'static [u8], &'static str);

macro_rules! recording {
    ($levels:expr, $name:literal) => {
        (
            $levels,
            include_bytes!(concat!("../../../testdata/", $name, ".bin")),
            include_str!(concat!("../../../testdata/", $name, ".hashes")),
        )
    };
}

const RECORDINGS: [Recording; 20] = [
    recording!(1..=2, "level-1-2"),
    recording!(3..=3, "level-3"),
    recording!(4..=4, "level-4"),
    recording!(5..=5, "level-5"),
    recording!(6..=6, "level-6"),
    recording!(7..=7, "level-7"),
    recording!(8..=8, "level-8"),
    recording!(9..=9, "level-9"),
    recording!(10..=10, "level-10"),
    recording!(11..=11, "level-11"),
    recording!(12..=12, "level-12"),
    recording!(13..=13, "level-13"),
    recording!(14..=14, "level-14"),
    recording!(15..=15, "level-15"),
    recording!(16..=16, "level-16"),
    recording!(17..=17, "level-17"),
    recording!(18..=18, "level-18"),
    recording!(19..=19, "level-19"),
    recording!(20..=20, "level-20"),
    recording!(21..=FORMAT_LEVEL, "level-21"),
];

const RELEASED_LEVELS: [u32; 7] = [1, 9, 13, 14, 16, 18, 20];

/// Decodes a sequence of length-prefixed proposals.
fn read_log(mut raw: Bytes) -> Vec<Proposal> {
    let mut log = Vec::new();
    while raw.has_remaining() {
        let length = raw.get_u32() as usize;
        log.push(decode_proposal(raw.split_to(length)).expect("recorded entries must stay decodable"));
    }
    log
}

fn write_log(log: &[Proposal]) -> Vec<u8> {
    let mut raw = Vec::new();
    for proposal in log {
        let entry = encode_proposal(proposal);
        raw.extend_from_slice(&u32::try_from(entry.len()).unwrap().to_be_bytes());
        raw.extend_from_slice(&entry);
    }
    raw
}

/// Replays a log in a cluster that starts at `level`, and returns the state hash.
fn state_hash(log: &[Proposal], level: u32) -> String {
    let mut fixture = Fixture::uninitialized();
    let (mut recorded, mut late) = (0, 0);
    for (at, proposal) in log.iter().enumerate() {
        let mut proposal = proposal.clone();
        if at == 0 {
            let Command::Genesis { format_level, .. } = &mut proposal.command else {
                panic!("the log must start with Genesis")
            };
            *format_level = level;
        }
        if let Command::RaiseFormat { level: requested } = &mut proposal.command {
            // Make the entry a no-op instead of dropping it, because fencing tokens are log indexes.
            *requested = level;
        }
        let response = fixture.propose(&proposal);
        if at >= log.len() / 2 && matches!(proposal.command, Command::RecordBlob { .. }) {
            late += 1;
            recorded += usize::from(!is_refused(&response.outcome));
        }
    }
    assert!(
        recorded > late / 2,
        "level {level}: only {recorded} of {late} uploads in the second half succeeded, so the log covers too little"
    );
    let view = fixture.view();
    assert_eq!(view.meta().unwrap().unwrap().format_level, level);
    encode_hex(&view.recompute_hash().unwrap())
}

fn hashes(log: &[Proposal], levels: RangeInclusive<u32>) -> String {
    levels.map(|level| format!("{level} {}\n", state_hash(log, level))).collect()
}

#[test]
fn recorded_logs_produce_golden_state_hashes() {
    if test_support::golden::should_rewrite("LONGSHORE_RECORD") {
        let level = FORMAT_LEVEL;
        assert!(
            !RELEASED_LEVELS.contains(&level),
            "level {level} is released and its log is final: add a format level"
        );
        let log = super::random::recording();
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/level-{level}"));
        std::fs::write(file.with_extension("bin"), write_log(&log)).unwrap();
        std::fs::write(file.with_extension("hashes"), hashes(&log, level..=level)).unwrap();
        return;
    }
    RECORDINGS.into_iter().filter(is_released_or_current).for_each(assert_golden_hashes);
}

#[test]
#[ignore = "runs by area"]
fn logs_between_releases_produce_golden_state_hashes() {
    RECORDINGS.into_iter().filter(|recording| !is_released_or_current(recording)).for_each(assert_golden_hashes);
}

fn is_released_or_current((levels, ..): &Recording) -> bool {
    levels.contains(&FORMAT_LEVEL) || RELEASED_LEVELS.iter().any(|level| levels.contains(level))
}

fn assert_golden_hashes((levels, log, expected): Recording) {
    let actual = hashes(&read_log(Bytes::from_static(log)), levels);
    assert_eq!(
        actual, expected,
        "the behaviour of apply or an encoding changed; this needs a new format level \
         (docs/internals/storage-format.md)"
    );
}

#[test]
fn command_is_refused_until_its_level_is_active() {
    let mut fixture = Fixture::initialized_at(1);
    fixture.open(1, 1, 1);
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
    let delete = || Command::DeleteTag {
        repository: repo("r"),
        tag: tag("t"),
        precondition: Some(Precondition::Matches(vec![super::fixture::digest(100)])),
    };
    assert_eq!(fixture.run_refused(delete()), Refusal::LevelNotActive { needed: 2, active: 1 });
    let leave = Command::RemoveMember { member: MemberId(1), force: false };
    assert_eq!(fixture.run_refused(leave), Refusal::LevelNotActive { needed: 2, active: 1 });
    fixture.run_ok(Command::RaiseFormat { level: 2 });
    fixture.run_ok(delete());
}

#[test]
fn level_requires_all_nodes_and_never_decreases() {
    let mut fixture = Fixture::initialized_at(1);
    fixture.open(1, 1, 1);
    let join = |level| match admit("b", None, 50) {
        Command::AdmitNode { node, replace, join_attempt, witness, .. } => {
            Command::AdmitNode { node, replace, join_attempt, witness, format_level_max: level, token: None }
        }
        other => other,
    };
    fixture.run_ok(join(1));
    let raise = |level| Command::RaiseFormat { level };
    assert_eq!(fixture.run_refused(raise(2)), InvalidCommand::UpgradeBlocked { node: NodeId(2), supported: 1 }.into());
    // An upgraded node reports its level when it opens its store.
    fixture.open(2, 2, 2);
    fixture.run_ok(raise(2));
    fixture.run_ok(raise(1));
    assert_eq!(fixture.view().meta().unwrap().unwrap().format_level, 2);
    let older = InvalidCommand::NodeTooOld { supported: 1, active: 2 };
    let open = Command::OpenStore {
        store: store_id(2),
        node: NodeId(2),
        member: MemberId(2),
        format_level_max: 1,
        bucket: None,
    };
    assert_eq!(fixture.run_refused(open), older.clone().into());
    let Command::AdmitNode { node, replace, join_attempt, witness, .. } = admit("c", None, 51) else {
        panic!("expected AdmitNode")
    };
    let joins = Command::AdmitNode { node, replace, join_attempt, witness, format_level_max: 1, token: None };
    assert_eq!(fixture.run_refused(joins), older.into());
}

/// Applying it with the wrong rules would make the node diverge from its peers.
#[test]
fn unsupported_level_fails_apply() {
    let mut fixture = Fixture::uninitialized();
    let genesis = fixture.proposal(Command::Genesis {
        cluster: domain::ClusterId([9; 16]),
        mac_key: [8; 32],
        node: new_node("a"),
        durability: domain::Durability::Majority,
        format_level: FORMAT_LEVEL + 1,
        login: false,
    });
    let mut batch = crate::table::Batch::begin(&fixture.database).unwrap();
    let applied = crate::apply::apply(&mut batch, 1, &genesis);
    assert!(matches!(applied, Err(crate::table::Error::UnsupportedLevel { active }) if active == FORMAT_LEVEL + 1));
}
