//! Applies seeded random logs. Checks the invariants, and that batching, restarts and snapshots do not change the
//! state.
//!
//! To use another seed: `LONGSHORE_SEED=7 cargo test -p state random_ -- --include-ignored`.

use std::collections::BTreeMap;

use domain::Revision;
use kv::database::{Builder, CommitMode, Database};

use super::fixture::{Fixture, is_refused};
use super::generator::{CommandGenerator, SplitMix64};
use crate::apply::{CommandResponse, apply};
use crate::command::{Command, Proposal};
use crate::outcome::{Outcome, Refusal};
use crate::table::access_control::{self, ReadAccess as _};
use crate::table::derived::{self, DerivedIndex as _};
use crate::table::gate_index::GateIndex;
use crate::table::zones::Zones;
use crate::table::{Batch, TABLE, row_counts};
use crate::view::invariants;
use crate::view::{Freshness, View};
use crate::wire::{decode_proposal, encode_proposal};

const COMMANDS: usize = 10_000;
/// Number of command variants other than `Genesis` and `Recover`.
const COMMAND_KINDS: usize = 44;

fn seed() -> u64 {
    let seed = std::env::var("LONGSHORE_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(20_240);
    println!("seed {seed}; replay: LONGSHORE_SEED={seed} cargo test -p state random_ -- --include-ignored");
    seed
}

/// Generates and applies `commands` entries, including retries and stale requests. Returns them with their responses.
fn write_log(
    fixture: &mut Fixture,
    generator: &mut CommandGenerator,
    commands: usize,
) -> Vec<(Proposal, CommandResponse)> {
    let mut log: Vec<(Proposal, CommandResponse)> = Vec::new();
    while log.len() < commands {
        let proposal = match generator.rng.below(40) {
            0 if !log.is_empty() => {
                let back = generator.rng.below(log.len().min(400)) + 1;
                log[log.len() - back].0.clone()
            }
            1 => {
                let mut proposal = fixture
                    .proposal(Command::ReplicasStored { claim: generator.claim(&fixture.view()), replicas: vec![] });
                proposal.as_of = Revision(fixture.index.saturating_sub(generator.rng.below(400) as u64));
                proposal
            }
            _ => {
                let command = generator.command(fixture);
                fixture.member = generator.member(&fixture.view());
                let mut proposal = fixture.proposal(command);
                generator.vary_source(&fixture.view(), &mut proposal);
                proposal
            }
        };
        // The recorded log must hold what was applied.
        assert_eq!(decode_proposal(encode_proposal(&proposal)).as_ref(), Ok(&proposal));
        let response = fixture.propose(&proposal);
        if matches!(proposal.command, Command::Auth(_) | Command::Team(_) | Command::Gate(_)) {
            assert_indexes_equal_rebuild(&fixture.database);
        }
        log.push((proposal, response));
        let is_decommission_step = matches!(log[log.len() - 1].0.command, Command::AdvanceDecommission { .. });
        if is_decommission_step || log.len().is_multiple_of(500) {
            invariants::check(fixture.database.read().unwrap(), generator.store_reopened);
        }
    }
    log
}

fn assert_indexes_equal_rebuild(database: &Database) {
    let rows = database.read().unwrap();
    assert_eq!(*rows.access().unwrap(), access_control::load(&rows).unwrap());
    assert_eq!(*derived::read::<Zones>(&rows).unwrap(), Zones::load(&rows).unwrap());
    assert_eq!(*derived::read::<GateIndex>(&rows).unwrap(), GateIndex::load(&rows).unwrap());
    row_counts::check_invariants(&rows);
}

fn run(seed: u64, reopen: bool) -> (Fixture, Vec<(Proposal, CommandResponse)>) {
    let mut fixture = Fixture::three_regions();
    fixture.set_grace(200_000);
    let mut generator = CommandGenerator::new(seed, reopen);
    let log = write_log(&mut fixture, &mut generator, COMMANDS);
    (fixture, log)
}

/// Returns the full log of the first short run in which every command succeeds, starting with `Genesis`.
pub(super) fn recording() -> Vec<Proposal> {
    let record = |seed| {
        let mut fixture = Fixture::three_regions();
        fixture.set_grace(200_000);
        let done = count_by_kind(&write_log(&mut fixture, &mut CommandGenerator::new(seed, true), 4_000));
        super::teams::removal::remove_completely(&mut fixture, "team");
        (done.len() == COMMAND_KINDS).then_some(fixture.log)
    };
    (2_030..2_060).find_map(record).expect("every command except Genesis must succeed at least once")
}

/// Counts the successful commands by variant.
fn count_by_kind(log: &[(Proposal, CommandResponse)]) -> BTreeMap<String, usize> {
    let mut kinds = BTreeMap::new();
    for (proposal, _) in log.iter().filter(|(_, response)| !is_refused(&response.outcome)) {
        let text = format!("{:?}", proposal.command);
        let kind = text.split([' ', '(']).next().unwrap_or_default();
        *kinds.entry(kind.to_owned()).or_default() += 1;
    }
    kinds
}

/// Replays a log into a second state file in batches of random size. Reopens the file at random, and rebuilds it once
/// from its rows, as a snapshot install does.
fn replay(seed: u64, log: &[(Proposal, CommandResponse)], first: &Fixture) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let mut database = Database::open(&path, 4 << 20, &[TABLE]).unwrap();
    // Both begin from the same three regions.
    let mut twin = Fixture::three_regions();
    twin.set_grace(200_000);
    std::mem::swap(&mut twin.database, &mut database);
    let mut database = copy_rows(&database, Builder::for_database(twin.database.clone()));
    let (mut rng, mut at, mut index, mut rebuilt) = (SplitMix64(!seed), 0, twin.index, false);
    drop(twin);
    while at < log.len() {
        let mut batch = Batch::begin(&database).unwrap();
        for (proposal, expected) in log.iter().skip(at).take(rng.below(64) + 1) {
            (at, index) = (at + 1, index + 1);
            assert_eq!(apply(&mut batch, index, proposal).unwrap(), *expected, "entry {index}");
            batch.set_last_applied(&index.to_be_bytes()).unwrap();
        }
        batch.commit(CommitMode::Visible).unwrap();
        assert_indexes_equal_rebuild(&database);
        if rng.one_in(40) {
            database.sync().unwrap();
            drop(database);
            database = Database::open(&path, 4 << 20, &[TABLE]).unwrap();
        }
        if !rebuilt && at > log.len() / 2 {
            rebuilt = true;
            let rebuilt_path = folder.path().join("copy");
            database = copy_rows(&database, Builder::create(&rebuilt_path, 4 << 20, &[TABLE]).unwrap());
            drop(database);
            std::fs::rename(&rebuilt_path, &path).unwrap();
            database = Database::open(&path, 4 << 20, &[TABLE]).unwrap();
        }
    }
    let view = View::new(database.read().unwrap(), Revision(index), Freshness::Local);
    assert_eq!(view.state_hash().unwrap(), first.view().state_hash().unwrap());
    assert_eq!(view.recompute_hash().unwrap(), first.view().recompute_hash().unwrap());
}

fn copy_rows(from: &Database, mut to: Builder) -> Database {
    for item in from.read().unwrap().scan_all(TABLE).unwrap() {
        let (key, value) = item.unwrap();
        to.push(TABLE, key, value).unwrap();
    }
    to.finish().unwrap()
}

#[test]
#[ignore = "runs by area"]
fn random_log_replays_to_identical_state() {
    let seed = seed();
    let (fixture, log) = run(seed, false);
    replay(seed, &log, &fixture);
    // The run is only meaningful with a mix of successful and refused commands.
    let refused = log.iter().filter(|(_, response)| is_refused(&response.outcome)).count();
    let too_old = log.iter().filter(|(_, response)| response.outcome == Outcome::Refused(Refusal::TooOld)).count();
    let put = log.iter().filter(|(_, response)| matches!(response.outcome, Outcome::ManifestPut { .. })).count();
    println!("{refused} refused, {too_old} of them too old, {put} manifests put");
    assert!(refused > COMMANDS / 20 && refused < COMMANDS * 3 / 4, "{refused} refused");
    let done = count_by_kind(&log);
    assert_eq!(done.len(), COMMAND_KINDS, "every command except Genesis must succeed at least once: {done:?}");
    let aborted =
        log.iter().filter(|(_, response)| matches!(response.outcome, Outcome::DecommissionAborted(_))).count();
    assert!(aborted > 0, "no decommission was aborted");
    assert!(too_old > 0 && put > COMMANDS / 50, "{too_old} too old, {put} put");
}

#[test]
#[ignore = "runs by area"]
fn random_log_with_reopened_stores_keeps_invariants() {
    let seed = seed().wrapping_add(1);
    let (fixture, log) = run(seed, true);
    replay(seed, &log, &fixture);
}

#[test]
#[ignore = "runs by area"]
fn random_namespace_is_removed_completely() {
    let mut fixture = Fixture::three_regions();
    write_log(&mut fixture, &mut CommandGenerator::new(seed(), false), 2_000);
    super::teams::removal::remove_completely(&mut fixture, "team");
}

#[test]
fn random_commands_are_deterministic_per_seed() {
    let first = Fixture::three_regions();
    let mut second = CommandGenerator::new(5, false);
    let mut generator = CommandGenerator::new(5, false);
    for _ in 0..1_000 {
        assert_eq!(generator.command(&first), second.command(&first));
    }
}
