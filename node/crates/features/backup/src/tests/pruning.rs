//! Pruning deletes what no backup needs, and nothing else.

use std::fs;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backup_format::layout::{self, ListName};
use backup_format::list::{BlobList, BlobRef};
use backup_format::name::BackupName;
use blobs::Reserve;

use super::Fixture;
use super::fixture::Writer;
use crate::prune::Pruner;
use crate::transfer::Outcome;

/// Two backups. Only the first, whose file name is returned, needs the returned blob.
async fn start() -> (Fixture, Writer, String, BlobRef) {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let old = fixture.blob(1, 2 * 1024 * 1024);
    let kept = fixture.blob(2, 100);
    let first = writer.back_up(1, &[old, kept]).await;
    writer.back_up(2, &[kept]).await;
    (fixture, writer, first, old)
}

#[tokio::test]
async fn expired_backup_takes_only_its_own_blobs_with_it() {
    let (fixture, writer, _, old) = start().await;
    fs::write(fixture.path("README"), "a foreign file").unwrap();
    writer.sender.send(old, 1).await.unwrap();
    assert_eq!(writer.clean_up().await.unwrap(), 1);
    let copy = fixture.first_copy(old);
    assert!(!copy.exists() && !copy.with_extension("hashes").exists());
    assert!(fixture.can_restore(fixture.blob(2, 100)));
    assert_eq!(["lists", "locks", "repaired"].map(|folder| fixture.files(folder).len()), [2, 0, 0]);
}

#[tokio::test]
async fn incomplete_backup_of_another_cluster_keeps_its_blobs() {
    let (fixture, writer, _, old) = start().await;
    fixture.writer_with("paris", 2, Reserve::Bytes(0)).begin(1, &[old]).await;
    assert_eq!(writer.clean_up().await.unwrap(), 0);
    assert!(fixture.can_restore(old));
}

#[tokio::test]
async fn renamed_backup_keeps_its_blobs_until_it_is_deleted() {
    let other_member = format!("longshore-oslo-19700101T000001Z-{}-0-000001.backup", "01".repeat(16));
    for name in ["before-upgrade", "audit.backup", "kept/2027.backup", &other_member] {
        let (fixture, writer, first, old) = start().await;
        fs::create_dir(fixture.path("kept")).unwrap();
        fs::rename(fixture.path(&first), fixture.path(name)).unwrap();
        assert_eq!(writer.clean_up().await.unwrap(), 0, "{name}");
        assert!(fixture.can_restore(old), "{name}");
        fs::remove_file(fixture.path(name)).unwrap();
        assert_eq!(writer.clean_up().await.unwrap(), 1, "{name}");
    }
}

#[tokio::test]
async fn renamed_backup_is_listed_with_its_time_and_its_blobs() {
    let (fixture, _, first, _) = start().await;
    fs::rename(fixture.path(&first), fixture.path("before-upgrade")).unwrap();
    let renamed = fixture.reader().backups().unwrap().remove(0);
    assert_eq!((renamed.file.as_str(), renamed.name.clone()), ("before-upgrade", BackupName::parse(&first)));
    assert!(renamed.is_complete());
    assert_eq!(fixture.reader().blob_list(&renamed).unwrap().unwrap().blobs.len(), 2);
}

#[tokio::test]
async fn unreadable_backup_prevents_all_pruning() {
    for (name, content) in [("audit.backup", "garbage"), ("audit.backup.gz", ""), ("audit", "LSSNAP, truncated")] {
        let (fixture, writer, _, old) = start().await;
        fs::write(fixture.path(name), content).unwrap();
        let error = writer.clean_up().await.unwrap_err().to_string();
        assert!(error.contains(name) && fixture.can_restore(old), "{error}");
        fs::remove_file(fixture.path(name)).unwrap();
        assert_eq!(writer.clean_up().await.unwrap(), 1);
    }
}

#[tokio::test]
async fn damaged_or_missing_list_prevents_all_pruning() {
    let (fixture, writer, _, old) = start().await;
    let oslo = fixture.writer("oslo");
    let begun = oslo.begin(1, &[]).await;
    let list = fixture.path(&begun.0.to_string());
    oslo.complete(begun).await.unwrap();
    fs::write(&list, "garbage").unwrap();
    assert!(writer.clean_up().await.is_err());
    fs::remove_file(&list).unwrap();
    assert!(writer.clean_up().await.is_err());
    assert!(fixture.can_restore(old));
}

#[tokio::test]
async fn pin_keeps_the_backup_and_its_blobs() {
    let (fixture, writer, first, old) = start().await;
    let pin = fixture.reader().pin(&fixture.reader().backups().unwrap()[0]).unwrap();
    assert_eq!(writer.clean_up().await.unwrap(), 0);
    fs::remove_file(fixture.path(&first)).unwrap();
    assert_eq!(writer.clean_up().await.unwrap(), 0);
    assert!(fixture.can_restore(old));
    pin.release();
    assert_eq!(writer.clean_up().await.unwrap(), 1);
}

#[tokio::test]
async fn blobs_outlive_their_backup_by_the_grace_period() {
    let (fixture, mut paris, first, old) = start().await;
    paris.pruner = Pruner::new(paris.sender.destination.clone(), paris.series.clone(), 24 * 3_600_000);
    let metadata = fs::read(fixture.path(&first)).unwrap();
    assert_eq!(paris.clean_up().await.unwrap(), 0);
    assert!(!fixture.path(&first).exists());
    fixture.age("lists", Duration::from_hours(23));
    let without_grace = fixture.writer("oslo");
    without_grace.back_up(1, &[]).await;
    assert_eq!(without_grace.clean_up().await.unwrap(), 0);

    // A backup that is put back gets a whole period again.
    fs::write(fixture.path(&first), metadata).unwrap();
    assert_eq!(paris.pruner.prune().await.unwrap(), 0);
    assert_eq!(paris.clean_up().await.unwrap(), 0);
    fixture.age("lists", Duration::from_hours(23));
    assert_eq!(paris.clean_up().await.unwrap(), 0);
    assert!(fixture.can_restore(old));

    fixture.age("lists", Duration::from_hours(2));
    assert_eq!(paris.clean_up().await.unwrap(), 1);
    assert_eq!(fixture.files("lists").len(), 4, "the lists of two backups, and their marks");
}

#[tokio::test]
async fn list_that_appears_just_before_the_lock_keeps_its_blobs() {
    let (fixture, writer, _, old) = start().await;
    let backup = BackupName { series: fixture.writer("oslo").series, sequence: 1, unix_seconds: 1 };
    let name = ListName { backup, checksum: blake3::hash(b"state").into() };
    let list = BlobList { blobs: vec![old], left_out: Vec::new() };
    let files = [
        (fixture.path(&name.backup.to_string()), [&b"state"[..], &name.checksum].concat()),
        (fixture.path(&name.to_string()), list.encode()),
    ];
    *writer.recorder.hook.lock() = Some(Box::new(move |call| {
        if call.starts_with("put locks/") {
            files.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
        }
    }));
    assert_eq!(writer.clean_up().await.unwrap(), 0);
    assert!(fixture.path(&name.to_string()).exists() && fixture.can_restore(old));
}

#[tokio::test]
async fn writer_relies_on_no_blob_while_another_node_prunes() {
    let (fixture, paris, first, old) = start().await;
    fs::remove_file(fixture.path(&first)).unwrap();
    let lock = paris.sender.destination.lock_for_pruning(&paris.series).unwrap();
    let oslo = fixture.writer("oslo");
    let (polled, mut polls) = tokio::sync::mpsc::channel(8);
    *oslo.recorder.hook.lock() = Some(Box::new(move |call| {
        if call == "list locks" {
            let _ignored = polled.try_send(());
        }
    }));
    let mut backup = pin!(oslo.complete(oslo.begin(1, &[old]).await));
    for _ in 0..2 {
        tokio::select! {
            outcome = &mut backup => panic!("the writer did not wait: {outcome:?}"),
            _ = polls.recv() => {}
        }
    }
    fs::remove_file(fixture.first_copy(old)).unwrap();
    paris.sender.destination.unlock(&lock).unwrap();
    assert_eq!(backup.await.unwrap(), Outcome::Complete);
    assert!(fixture.can_restore(old));
}

#[tokio::test]
async fn destination_that_refuses_deletions_keeps_taking_backups() {
    let (fixture, paris, first, old) = start().await;
    paris.recorder.refuses_deletions.store(true, Ordering::Relaxed);
    // A lifecycle rule has deleted the first backup.
    fs::remove_file(fixture.path(&first)).unwrap();
    for sequence in 3..6 {
        paris.back_up(sequence, &[fixture.blob(sequence as u8, 100)]).await;
        assert!(paris.pruner.prune().await.is_err());
        fixture.writer("oslo").back_up(sequence, &[]).await;
    }
    assert!(fixture.can_restore(old));
    assert_eq!(fixture.files("locks").len(), 2, "one lock and its release");
}

#[tokio::test]
async fn only_own_leftovers_are_discarded() {
    let (fixture, paris, ..) = start().await;
    let leftovers = [&paris.series, &fixture.writer("paris-2").series]
        .map(|series| ["uploads", "locks"].map(|folder| fixture.path(&layout::new_temporary(folder, series))));
    leftovers.iter().flatten().for_each(|path| fs::write(path, "").unwrap());
    paris.pruner.discard_leftovers().await.unwrap();
    assert_eq!(leftovers.map(|paths| paths.map(|path| path.exists())), [[false; 2], [true; 2]]);
}
