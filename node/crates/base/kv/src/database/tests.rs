//! Tests of transactions, snapshots and file handling.

use std::io::{Seek as _, Write as _};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use test_support::skip::{Requirement, skip, skip_if_portable};

use super::*;

const TABLES: &[&str] = &["rows", "meta"];

fn keys(scan: impl Iterator<Item = Result<Entry, Error>>) -> Vec<Vec<u8>> {
    scan.map(|item| item.unwrap().0).collect()
}

fn filled() -> Database {
    let db = Database::in_memory(TABLES).unwrap();
    let write = db.write().unwrap();
    {
        let mut table = write.table("rows").unwrap();
        for key in [&b"a"[..], b"b\x00", b"b\xff", b"c", b"\xff\xff"] {
            table.put(key, key).unwrap();
        }
    }
    write.commit(CommitMode::Visible).unwrap();
    db
}

#[test]
fn snapshot_is_isolated_from_later_writes() {
    let db = filled();
    let before = db.read().unwrap();
    let write = db.write().unwrap();
    write.table("rows").unwrap().put(b"a", b"new").unwrap();
    assert_eq!(db.read().unwrap().get("rows", b"a").unwrap().unwrap(), b"a");
    write.commit(CommitMode::Visible).unwrap();
    assert_eq!(before.get("rows", b"a").unwrap().unwrap(), b"a");
    assert_eq!(db.read().unwrap().get("rows", b"a").unwrap().unwrap(), b"new");
    assert_eq!(db.read().unwrap().get("meta", b"a").unwrap(), None);
}

#[test]
fn commit_cache_is_shared_until_the_next_commit() {
    let db = filled();
    let count_use = || db.read().unwrap().commit_cache::<AtomicU64>().unwrap().fetch_add(1, Ordering::Relaxed);
    assert_eq!([count_use(), count_use()], [0, 1]);
    for mode in [CommitMode::Visible, CommitMode::Durable] {
        db.writer().commit("rows", vec![(b"a".to_vec(), None)], mode).unwrap();
        assert_eq!([count_use(), count_use()], [0, 1]);
    }
}

#[test]
fn dropped_transaction_rolls_back() {
    let db = filled();
    let write = db.write().unwrap();
    write.table("rows").unwrap().delete(b"a").unwrap();
    drop(write);
    assert!(db.read().unwrap().get("rows", b"a").unwrap().is_some());
}

#[test]
fn scans_honour_prefix_bounds_and_direction() {
    let snapshot = filled().read().unwrap();
    assert_eq!(keys(snapshot.scan_prefix("rows", b"b").unwrap()), [b"b\x00", b"b\xff"]);
    assert_eq!(keys(snapshot.scan_prefix("rows", b"b").unwrap().rev()), [b"b\xff", b"b\x00"]);
    assert_eq!(keys(snapshot.scan_prefix("rows", b"\xff").unwrap()), [b"\xff\xff"]);
    assert_eq!(keys(snapshot.scan_prefix("rows", b"").unwrap()).len(), 5);
    let after = (Bound::Excluded(&b"b\x00"[..]), Bound::Excluded(&b"c"[..]));
    assert_eq!(keys(snapshot.scan("rows", after).unwrap()), [b"b\xff"]);
    let crossed = (Bound::Excluded(&b"c"[..]), Bound::Excluded(&b"a"[..]));
    assert_eq!(keys(snapshot.scan("rows", crossed).unwrap()).len(), 0);
    assert!(matches!(snapshot.get("other", b"a"), Err(Error::NoTable { .. })));
}

#[test]
fn prefix_end_is_above_every_key_with_the_prefix() {
    assert_eq!(prefix_end(b"a\xff"), Some(b"b".to_vec()));
    assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
    assert_eq!(prefix_end(b"\xff\xff"), None);
    assert_eq!(prefix_end(b""), None);
}

#[test]
fn ranges_are_deleted_in_bounded_steps() {
    let db = filled();
    let write = db.write().unwrap();
    {
        let mut table = write.table("rows").unwrap();
        let below = (Bound::Unbounded, Bound::Excluded(&b"c"[..]));
        assert_eq!(table.delete_range_counted(below, 2).unwrap().0, 2);
        assert!(table.get(b"b\xff").unwrap().is_some(), "the lowest keys are deleted first");
        assert_eq!(table.delete_range_counted(below, 2).unwrap().0, 1);
        assert_eq!(table.delete_range_counted(below, 2).unwrap().0, 0);
        assert_eq!(table.last().unwrap().unwrap().0, b"\xff\xff");
    }
    write.commit(CommitMode::Durable).unwrap();
    assert_eq!(keys(db.read().unwrap().scan_all("rows").unwrap()).len(), 2);
}

#[test]
fn commits_survive_reopen_and_file_is_locked() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let db = Database::open(&path, 1 << 20, TABLES).unwrap();
    let write = db.write().unwrap();
    write.table("meta").unwrap().put(b"k", b"v").unwrap();
    write.commit(CommitMode::Visible).unwrap();
    db.sync().unwrap();
    assert!(matches!(Database::open(&path, 1 << 20, TABLES), Err(Error::InUse)));
    drop(db);
    let db = Database::open(&path, 1 << 20, TABLES).unwrap();
    assert_eq!(db.read().unwrap().get("meta", b"k").unwrap().unwrap(), b"v");
}

#[test]
fn garbage_file_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    std::fs::write(&path, vec![7; 8192]).unwrap();
    let Err(error) = Database::open(&path, 1 << 20, TABLES) else { panic!("opened garbage") };
    assert!(matches!(error, Error::Format { .. } | Error::Corrupt { .. }), "{error:?}");
}

#[test]
fn builder_loads_several_batches() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("copy");
    let mut builder = Builder::create(&path, 1 << 20, TABLES).unwrap();
    // Above one batch, so that several commits are needed.
    for number in 0..100_u64 {
        builder.push("rows", number.to_be_bytes().to_vec(), vec![1; 100_000]).unwrap();
    }
    let copy = builder.finish().unwrap();
    assert_eq!(keys(copy.read().unwrap().scan_all("rows").unwrap()).len(), 100);
    assert!(Builder::create(&path, 1 << 20, TABLES).is_err());
}

#[test]
fn builder_accepts_rows_in_any_order() {
    let mut builder = Builder::for_database(Database::in_memory(TABLES).unwrap());
    for (key, value) in [(2, 0), (1, 0), (3, 0), (2, 1), (3, 1)] {
        builder.push("rows", vec![key], vec![value]).unwrap();
    }
    let db = builder.finish().unwrap();
    let rows: Vec<Entry> = db.read().unwrap().scan_all("rows").unwrap().map(Result::unwrap).collect();
    assert_eq!(rows, [(vec![1], vec![0]), (vec![2], vec![1]), (vec![3], vec![1])]);
}

#[test]
fn repack_fills_pages_and_keeps_every_row() {
    const ROWS: u32 = 12_000;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state.redb");
    let mut db = Database::open_verified(&path, 1 << 20, TABLES).unwrap();
    let row = |number: u32| (number.to_be_bytes().to_vec(), number.to_be_bytes().repeat(99));
    let write = db.write().unwrap();
    let mut table = write.table("rows").unwrap();
    // Descending keys leave the pages half full. The rows need more than one commit of the repack.
    (0..ROWS).rev().map(row).for_each(|(key, value)| table.put(&key, &value).unwrap());
    drop(table);
    write.commit(CommitMode::Durable).unwrap();
    db.repack("rows").unwrap();
    let (_, after) = db.compact(&path).unwrap();
    assert!(after < u64::from(ROWS) * 500, "{after} bytes");
    assert!(db.read().unwrap().scan_all("rows").unwrap().map(Result::unwrap).eq((0..ROWS).map(row)));
}

#[test]
fn interrupted_creation_is_retried() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state.redb");
    std::fs::write(directory.path().join("state.redb.new"), vec![0; 1_000_000]).unwrap();
    let db = Database::open(&path, 1 << 20, &["a"]).unwrap();
    let write = db.write().unwrap();
    write.table("a").unwrap().put(b"key", b"value").unwrap();
    write.commit(CommitMode::Durable).unwrap();
    drop(db);
    assert!(!directory.path().join("state.redb.new").exists());
    let db = Database::open(&path, 1 << 20, &["a"]).unwrap();
    assert_eq!(db.read().unwrap().get("a", b"key").unwrap().as_deref(), Some(b"value".as_slice()));
}

/// Bytes that this thread has read from block devices, or None if the kernel does not count them.
fn read_from_disks() -> Option<u64> {
    let counted = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counted.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

/// After a failed sync, the page cache can hold clean pages that never reached the disk.
#[test]
fn reopen_bypasses_page_cache() {
    if skip_if_portable("the fallback cannot drop the page cache") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let other = folder.path().join("other");
    std::fs::write(&other, [7; 1 << 20]).unwrap();
    let since = |before: Option<u64>| read_from_disks().zip(before).map(|(now, before)| now - before);
    let before = read_from_disks();
    let file = std::fs::File::open(&other).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    std::fs::read(&other).unwrap();
    let counted = since(before).is_some_and(|read| read > 1 << 19);
    let path = folder.path().join("raft.redb");
    let db = Database::open(&path, 1 << 20, TABLES).unwrap();
    let write = db.write().unwrap();
    for number in 0..100_u64 {
        write.table("rows").unwrap().put(&number.to_be_bytes(), &[7; 100_000]).unwrap();
    }
    write.commit(CommitMode::Durable).unwrap();
    drop(db);
    if !counted {
        skip(Requirement::DiskStatistics, "the kernel counts no disk reads for the temporary directory");
        return;
    }
    let before = read_from_disks();
    let db = Database::open(&path, 1 << 20, TABLES).unwrap();
    assert_eq!(keys(db.read().unwrap().scan_all("rows").unwrap()).len(), 100);
    let read = since(before).unwrap();
    assert!(read > 9_000_000, "only {read} of 10 million bytes came from the disk; the rest came from the page cache");
}

#[test]
fn read_ahead_fills_page_cache() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state.redb");
    let mut file = std::fs::File::create(&path).unwrap();
    let data = vec![7; 4 << 20];
    file.write_all(&data).unwrap();
    file.seek(std::io::SeekFrom::Start(1 << 30)).unwrap();
    file.write_all(&data).unwrap();
    // Returns the disk reads caused by touching both data extents after a read-ahead.
    let read = |ahead| {
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        read_ahead(&path, ahead).unwrap();
        let before = read_from_disks()?;
        let file = std::fs::File::open(&path).unwrap();
        for offset in [0, 2 << 20, 1 << 30, (1 << 30) + (2 << 20)] {
            file.read_exact_at(&mut [0; 4096], offset).unwrap();
        }
        read_from_disks().map(|now| now - before)
    };
    if read(0).is_none_or(|bytes| bytes < 4 * 4096) {
        skip(Requirement::DiskStatistics, "the kernel counts no disk reads for the temporary directory");
        return;
    }
    assert_eq!(read(u64::MAX), Some(0), "both extents are cached");
    assert!(read(4 << 20) > Some(0), "only the first extent is cached");
    read_ahead(&folder.path().join("none"), 1).unwrap_err();
}

#[test]
fn compaction_shrinks_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state.redb");
    let mut db = Database::open(&path, 1 << 20, TABLES).unwrap();
    for round in 0..2 {
        let write = db.write().unwrap();
        {
            let mut table = write.table("rows").unwrap();
            for number in 0..200_u64 {
                let key = number.to_be_bytes();
                if round == 0 {
                    table.put(&key, &vec![1; 100_000]).unwrap();
                } else if number % 20 != 0 {
                    table.delete(&key).unwrap();
                }
            }
        }
        write.commit(CommitMode::Durable).unwrap();
    }
    let held = db.read().unwrap();
    assert!(matches!(db.compact(&path), Err(Error::InUse)), "a snapshot pins its pages");
    drop(held);
    let (before, after) = db.compact(&path).unwrap();
    assert!(before > 20_000_000 && after < 4_000_000, "{before} bytes became {after}");
    assert_eq!(keys(db.read().unwrap().scan_all("rows").unwrap()).len(), 10);
}

/// Progress is reported per row, because one transaction may read thousands of rows from a slow disk.
#[test]
fn progress_hook_fires_per_row_for_its_handle_only() {
    let db = filled();
    let rows = Arc::new(AtomicUsize::new(0));
    let counted = rows.clone();
    let watched = db.with_progress_hook(move || {
        counted.fetch_add(1, Ordering::Relaxed);
    });
    let take_count = || rows.swap(0, Ordering::Relaxed);
    watched.read().unwrap().get("rows", b"a").unwrap();
    assert_eq!(take_count(), 1);
    assert!(keys(watched.read().unwrap().scan_all("rows").unwrap().rev()).len() <= take_count());
    let write = watched.write().unwrap();
    write.table("rows").unwrap().put(b"a", b"new").unwrap();
    write.table("rows").unwrap().delete(b"c").unwrap();
    write.commit(CommitMode::Visible).unwrap();
    assert_eq!(take_count(), 2);
    db.read().unwrap().get("rows", b"a").unwrap();
    assert_eq!(take_count(), 0, "other handles do not call the hook");
}

#[test]
fn reads_are_linearizable() {
    const COMMITS: u64 = 20_000;
    let db = filled();
    let highest = AtomicU64::new(0);
    let number = |db: &Database| {
        let raw = db.read().unwrap().get("rows", b"number").unwrap();
        raw.map_or(0, |raw| u64::from_be_bytes(raw.try_into().unwrap()))
    };
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while highest.load(Ordering::SeqCst) < COMMITS {
                    let before = highest.load(Ordering::SeqCst);
                    let read = number(&db);
                    assert!(read >= before, "{read} was read after {before}");
                    highest.fetch_max(read, Ordering::SeqCst);
                }
            });
        }
        for commit in 1..=COMMITS {
            let write = db.write().unwrap();
            write.table("rows").unwrap().put(b"number", &commit.to_be_bytes()).unwrap();
            write.commit(CommitMode::Visible).unwrap();
            highest.fetch_max(commit, Ordering::SeqCst);
        }
    });
    assert_eq!(number(&db), COMMITS);
}

#[test]
fn a_newer_file_format_is_not_reported_as_corrupt() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    drop(Database::open(&path, 1 << 20, TABLES).unwrap());
    let [one_slot, both_slots] = VERSION_OFFSETS.map(|offset| {
        let mut bytes = std::fs::read(&path).unwrap();
        assert_eq!(bytes[offset], FILE_VERSION);
        bytes[offset] += 1;
        std::fs::write(&path, bytes).unwrap();
        Database::open(&path, 1 << 20, TABLES).err()
    });
    assert!(matches!(one_slot, Some(Error::Corrupt { .. })), "{one_slot:?}");
    assert!(matches!(both_slots, Some(Error::UnknownVersion { .. })), "{both_slots:?}");
}
