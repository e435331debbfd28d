//! Migration tests. `testdata/cc11a46/*.bin` hold logs that the first release applied, with its rows at checkpoints.
//! `testdata/cc11a46/record` generates them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kv::database::{CommitMode, Database};

use super::*;
use crate::apply::apply_entry;
use crate::level::FORMAT_LEVEL;
use crate::table::Batch;
use crate::wire::{decode_entry, decode_proposal, mark_legacy};

const CLUSTER: ClusterId = ClusterId([9; 16]);

/// Log entries by index, and all rows after the last of them.
#[derive(Default)]
struct Checkpoint {
    entries: Vec<Entry>,
    rows: Vec<Entry>,
}

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/cc11a46")
}

fn read_history(path: &Path) -> Vec<Checkpoint> {
    let raw = std::fs::read(path).unwrap();
    let (mut reader, mut history, mut current) = (Reader(&raw), Vec::new(), Checkpoint::default());
    while let Ok(kind) = reader.u8() {
        let record = (reader.bytes().unwrap().to_vec(), reader.bytes().unwrap().to_vec());
        match kind {
            b'E' => current.entries.push(record),
            b'R' => current.rows.push(record),
            _ => history.push(std::mem::take(&mut current)),
        }
    }
    history
}

fn sample() -> Checkpoint {
    read_history(&testdata().join("random.bin")).swap_remove(0)
}

fn database_with(rows: &[Entry]) -> Database {
    let mut builder = Builder::for_database(Database::in_memory(&[TABLE]).unwrap());
    for (key, value) in rows {
        builder.push(TABLE, key.clone(), value.clone()).unwrap();
    }
    builder.finish().unwrap()
}

fn converted(rows: &[Entry]) -> Result<Database, Error> {
    let mut target = Builder::for_database(database_with(&[]));
    convert_state(&database_with(rows).read().unwrap(), CLUSTER, &mut target)?;
    Ok(target.finish().unwrap())
}

fn all_rows(database: &Database) -> BTreeSet<Entry> {
    database.read().unwrap().scan_all(TABLE).unwrap().map(Result::unwrap).collect()
}

#[test]
fn nodes_that_migrate_at_different_indexes_reach_equal_states() {
    let mut commands = BTreeSet::new();
    let files = std::fs::read_dir(testdata()).unwrap().map(|file| file.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "bin")) {
        let early = converted(&[]).unwrap();
        for (number, Checkpoint { entries, rows }) in read_history(&path).into_iter().enumerate() {
            let mut batch = Batch::begin(&early).unwrap();
            for (index, entry) in entries {
                let (proposal, legacy) = decode_entry(mark_legacy(&entry)).unwrap();
                commands.insert(proposal.command.summary().name);
                apply_entry(&mut batch, Reader(&index).u64().unwrap(), &proposal, legacy.as_ref()).unwrap();
                batch.set_last_applied(&index).unwrap();
            }
            assert_eq!(batch.commit(CommitMode::Visible).unwrap().divergence, None);
            let differing = &all_rows(&early) ^ &all_rows(&converted(&rows).unwrap());
            assert!(differing.is_empty(), "{}, checkpoint {number}: {differing:02x?}", path.display());
        }
    }
    assert_eq!(commands.len(), 22, "the logs must cover every legacy command: {commands:?}");
}

#[test]
fn conversion_refuses_rows_that_do_not_match_their_hash() {
    let mut rows = sample().rows;
    rows.pop();
    assert!(matches!(converted(&rows), Err(Error::Corrupt { .. })));
}

#[test]
fn legacy_entry_cannot_be_proposed() {
    for (_, entry) in sample().entries {
        assert!(decode_proposal(mark_legacy(&entry)).is_err());
    }
}

#[test]
fn rows_of_another_release_are_not_reported_as_corrupt() {
    let old = sample().rows;
    assert!(matches!(database_with(&old).read().unwrap().meta(), Err(Error::NotMigrated)));

    let read = |value: Vec<u8>| database_with(&[(space::root(Space::Meta), value)]).read().unwrap().meta();
    let meta = |level| Meta::new(CLUSTER, [0; 32], level, 0).encode();
    let longer = |level| [meta(level), vec![0]].concat();
    assert!(matches!(read([&[2], &meta(1)[1..]].concat()), Err(Error::UnknownVersion { space: 1 })));
    assert!(matches!(read(longer(FORMAT_LEVEL + 1)), Err(Error::UnsupportedLevel { .. })));
    assert!(matches!(read(longer(FORMAT_LEVEL)), Err(Error::Corrupt { .. })));
}
