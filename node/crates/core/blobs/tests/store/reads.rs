//! A read returns exactly the requested bytes or an error. It never ends cleanly with wrong or missing data.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use blobs::handle::{ReadError, ReplicaDescriptor};
use bytes::Bytes;
use domain::{Blake3Root, ByteRange, ReplicaId};
use futures_util::TryStreamExt;
use rustix::fs::{FileType, Mode};
use test_support::skip::{Requirement, skip};

use crate::common::{self, MIB, TestStore, content, descriptor, file_names};

#[tokio::test(flavor = "multi_thread")]
async fn ranges_are_slices_at_every_edge() {
    let store = TestStore::new().await;
    for size in [1, MIB - 1, MIB, MIB + 1, 2 * MIB, 3 * MIB + 17] {
        let bytes = content(size, size as u64);
        let (committed, _pin) = store.push(&bytes).await;
        let mut edges: Vec<usize> = (0..=4)
            .flat_map(|chunk| {
                let edge = chunk * MIB;
                [edge.saturating_sub(1), edge, edge + 1]
            })
            .chain([size / 2, size - 1, size])
            .filter(|edge| *edge <= size)
            .collect();
        edges.sort_unstable();
        edges.dedup();
        for (offset, &start) in edges.iter().enumerate() {
            for &end in &edges[offset + 1..] {
                let read = store.read(descriptor(&committed), start as u64..end as u64).await.unwrap();
                assert!(read == bytes[start..end], "{start}..{end} of {size}");
            }
        }
        // A range is clamped to the end of the blob.
        assert_eq!(store.read(descriptor(&committed), size as u64 - 1..u64::MAX).await.unwrap(), &bytes[size - 1..]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_ranges_are_slices() {
    let store = TestStore::new().await;
    let seed = u64::from_le_bytes(runtime::random::bytes());
    println!("seed {seed}");
    let bytes = content(4 * MIB + 99, seed);
    let (committed, _pin) = store.push(&bytes).await;
    let draws = content(64 * 16, seed ^ 1);
    for draw in draws.chunks(16) {
        let number = |offset: usize| u64::from_le_bytes(draw[offset..offset + 8].try_into().unwrap()) % committed.size;
        let (start, end) = (number(0).min(number(8)), number(0).max(number(8)) + 1);
        let read = store.read(descriptor(&committed), start..end).await.unwrap();
        assert!(read == bytes[start as usize..end as usize], "{start}..{end}, seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_blob_is_readable_only_if_present_and_empty() {
    let store = TestStore::new().await;
    let (committed, pin) = store.push(b"").await;
    assert_eq!(store.read_all(&committed).await.unwrap(), b"");
    fs::write(store.blob_path(&committed), b"x").unwrap();
    assert!(matches!(store.read_all(&committed).await, Err(ReadError::Corrupt { .. })));
    drop(pin);
    store.handle.delete_replica(committed.digest, committed.copy).await.unwrap();
    assert!(matches!(store.read_all(&committed).await, Err(ReadError::Missing)));
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_byte_is_never_served() {
    let store = TestStore::new().await;
    for size in [10, MIB, 3 * MIB] {
        let bytes = content(size, 5);
        let (committed, _pin) = store.push(&bytes).await;
        for offset in [0, size / 2, size - 1] {
            let file = fs::OpenOptions::new().write(true).open(store.blob_path(&committed)).unwrap();
            file.write_all_at(&[bytes[offset] ^ 1], offset as u64).unwrap();
            let whole = ByteRange { start: 0, end: committed.size };
            let opened = store.handle.read(descriptor(&committed), whole).await;
            if offset < MIB {
                assert!(
                    matches!(opened, Err(ReadError::Corrupt { .. })),
                    "the first chunk is verified before the stream is returned"
                );
            } else {
                // The stream yields all data before the corrupt chunk, then an error, and then ends.
                let mut stream = opened.unwrap();
                let mut got = 0;
                let error = loop {
                    match stream.try_next().await {
                        Ok(Some(chunk)) => {
                            assert!(chunk == bytes[got..got + chunk.len()]);
                            got += chunk.len();
                        }
                        Ok(None) => panic!("a clean end after {got} bytes"),
                        Err(error) => break error,
                    }
                };
                assert!(matches!(error, ReadError::Corrupt { .. }));
                assert_eq!(got, offset / MIB * MIB);
                assert!(matches!(stream.try_next().await, Ok(None)));
            }
            // Intact chunks are still served.
            if offset >= MIB {
                assert!(store.read(descriptor(&committed), 0..MIB as u64).await.is_ok());
            }
            file.write_all_at(&[bytes[offset]], offset as u64).unwrap();
            assert!(store.read_all(&committed).await.unwrap() == bytes);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_and_deleted_files_give_different_errors() {
    let store = TestStore::new().await;
    for size in [100usize, 2 * MIB + 100] {
        let bytes = content(size, 6);
        let (committed, pin) = store.push(&bytes).await;
        let file = fs::OpenOptions::new().write(true).open(store.blob_path(&committed)).unwrap();
        file.set_len(size as u64 - 50).unwrap();
        let corrupt = |result: Result<Vec<u8>, ReadError>| matches!(result, Err(ReadError::Corrupt { .. }));
        assert!(corrupt(store.read_all(&committed).await));
        assert!(!store.handle.probe(committed.digest, committed.copy, committed.size).await.unwrap());
        file.set_len(0).unwrap();
        assert!(corrupt(store.read_all(&committed).await));
        fs::remove_file(store.blob_path(&committed)).unwrap();
        assert!(matches!(store.read_all(&committed).await, Err(ReadError::Missing)));
        assert!(!store.handle.probe(committed.digest, committed.copy, committed.size).await.unwrap());
        drop(pin);
    }
    // On an unmounted disk, a replica is not reported as missing.
    let (committed, _pin) = store.push(b"kept").await;
    fs::rename(store.root(), store.directory.path().join("unmounted")).unwrap();
    assert!(matches!(store.handle.probe(committed.digest, committed.copy, 4).await, Err(ReadError::Storage { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_or_corrupt_chunk_hashes_are_rebuilt() {
    let store = TestStore::new().await;
    let bytes = content(3 * MIB + 1, 7);
    let (committed, _pin) = store.push(&bytes).await;
    let good = fs::read(store.chunk_hashes_path(&committed)).unwrap();
    let mut flipped = good.clone();
    flipped[40] ^= 1;
    for bad in [None, Some(flipped), Some(good[..good.len() - 1].to_vec()), Some(Vec::new())] {
        match &bad {
            Some(bad) => fs::write(store.chunk_hashes_path(&committed), bad).unwrap(),
            None => fs::remove_file(store.chunk_hashes_path(&committed)).unwrap(),
        }
        assert!(
            matches!(store.read_all(&committed).await, Err(ReadError::NoChunkHashes)),
            "{:?}",
            bad.map(|bad| bad.len())
        );
        assert!(matches!(store.handle.chunk_hashes(descriptor(&committed)).await, Err(ReadError::NoChunkHashes)));
        store.handle.rebuild_chunk_hashes(descriptor(&committed)).await.unwrap();
        assert_eq!(fs::read(store.chunk_hashes_path(&committed)).unwrap(), good);
        fs::remove_file(store.chunk_hashes_path(&committed)).unwrap();
        store.handle.rebuild_chunk_hashes(descriptor(&committed)).await.unwrap();
    }
    assert!(store.read_all(&committed).await.unwrap() == bytes);

    // A rebuild detects a wrong root and corrupt data.
    let false_root = ReplicaDescriptor { root: Blake3Root([9; 32]), ..descriptor(&committed) };
    assert!(matches!(store.handle.rebuild_chunk_hashes(false_root).await, Err(ReadError::Corrupt { .. })));
    assert!(matches!(store.read(false_root, 0..1).await, Err(ReadError::NoChunkHashes)));
    let file = fs::OpenOptions::new().write(true).open(store.blob_path(&committed)).unwrap();
    file.write_all_at(&[!bytes[MIB]], MIB as u64).unwrap();
    assert!(matches!(store.handle.rebuild_chunk_hashes(descriptor(&committed)).await, Err(ReadError::Corrupt { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantine_removes_replica_and_keeps_its_data() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 8);
    let (committed, pin) = store.push(&bytes).await;
    assert!(!store.handle.quarantine(committed.digest, committed.copy).await.unwrap(), "pinned");
    drop(pin);
    assert!(store.handle.quarantine(committed.digest, committed.copy).await.unwrap());
    assert!(store.handle.quarantine(committed.digest, committed.copy).await.unwrap(), "quarantine is idempotent");
    assert!(matches!(store.read_all(&committed).await, Err(ReadError::Missing)));
    let kept = store.root().join("quarantine").join(format!("sha256-{}-{}", committed.digest.hex(), committed.copy));
    assert!(fs::read(kept).unwrap() == bytes);
    assert!(!store.chunk_hashes_path(&committed).exists());
    assert!(
        store.handle.delete_replica(committed.digest, ReplicaId([1; 16])).await.unwrap(),
        "deleting a missing replica succeeds"
    );
    assert_eq!(store.handle.inventory(None, 10).await.unwrap(), vec![]);
}

#[tokio::test(flavor = "multi_thread")]
async fn suspect_replica_serves_intact_chunks() {
    let store = TestStore::new().await;
    let bytes = content(3 * MIB + 5, 12);
    let (committed, pin) = store.push(&bytes).await;
    let (other, _pin) = store.push(&content(100, 13)).await;
    let file = fs::OpenOptions::new().write(true).open(store.blob_path(&committed)).unwrap();
    file.write_all_at(&[!bytes[MIB]], MIB as u64).unwrap();
    drop(pin);
    for _ in 0..2 {
        assert!(store.handle.mark_suspect(committed.digest, committed.copy).await.unwrap(), "marking is idempotent");
    }
    let missing = store.handle.mark_suspect(committed.digest, ReplicaId([1; 16])).await;
    assert!(matches!(missing, Err(ReadError::Missing)), "{missing:?}");
    let marked = vec![(committed.digest, committed.copy)];
    let store = store.reopen().await;
    assert_eq!(store.handle.suspects(), marked, "the marker survives a restart");
    assert!(store.handle.probe(committed.digest, committed.copy, committed.size).await.unwrap());
    assert!(store.read(descriptor(&committed), 0..MIB as u64).await.unwrap() == bytes[..MIB]);
    assert!(store.read(descriptor(&committed), 2 * MIB as u64..committed.size).await.unwrap() == bytes[2 * MIB..]);
    assert!(matches!(store.read_all(&committed).await, Err(ReadError::Corrupt { .. })));
    assert!(matches!(store.handle.rebuild_chunk_hashes(descriptor(&committed)).await, Err(ReadError::Corrupt { .. })));
    assert_eq!(store.handle.suspects(), marked);
    // The marker is cleared once the replica is intact again.
    file.write_all_at(&[bytes[MIB]], MIB as u64).unwrap();
    store.handle.rebuild_chunk_hashes(descriptor(&committed)).await.unwrap();
    assert_eq!(store.handle.suspects(), []);
    // The marker is also cleared when the replica is removed.
    assert!(store.handle.mark_suspect(other.digest, other.copy).await.unwrap());
    assert!(store.handle.mark_suspect(committed.digest, committed.copy).await.unwrap());
    assert!(store.handle.quarantine(committed.digest, committed.copy).await.unwrap());
    let store = store.reopen().await;
    assert_eq!(store.handle.suspects(), [(other.digest, other.copy)]);
    assert!(store.handle.delete_replica(other.digest, other.copy).await.unwrap());
    assert_eq!((store.handle.suspects(), file_names(&store.root().join("suspect"))), (vec![], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn suspect_marker_survives_write_failure_and_is_retried() {
    let store = TestStore::new().await;
    let (committed, _) = store.push(&content(100, 14)).await;
    let (marked, in_the_way) = ([(committed.digest, committed.copy)], store.root().join("suspect"));
    fs::write(&in_the_way, "").unwrap();
    let failed = store.handle.mark_suspect(committed.digest, committed.copy).await;
    assert!(matches!(failed, Err(ReadError::Storage { .. })), "{failed:?}");
    assert_eq!(store.handle.suspects(), marked);
    fs::remove_file(in_the_way).unwrap();
    assert!(store.handle.mark_suspect(committed.digest, committed.copy).await.unwrap());
    store
        .handle
        .mark_suspect(committed.digest, ReplicaId([1; 16]))
        .await
        .expect_err("a missing replica cannot be marked");
    assert_eq!(store.handle.suspects(), marked);
    assert_eq!(store.reopen().await.handle.suspects(), marked);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_read_yields_whole_chunks() {
    let store = TestStore::new().await;
    let bytes = content(5 * MIB, 9);
    let (committed, _pin) = store.push(&bytes).await;
    let range = ByteRange { start: 10, end: committed.size - 10 };
    let chunks: Vec<Bytes> =
        store.handle.read(descriptor(&committed), range).await.unwrap().try_collect().await.unwrap();
    let lengths: Vec<usize> = chunks.iter().map(Bytes::len).collect();
    assert_eq!(lengths, [MIB - 10, MIB, MIB, MIB, MIB - 10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_continues_after_replica_is_deleted() {
    let store = TestStore::new().await;
    let bytes = content(6 * MIB, 10);
    let (committed, pin) = store.push(&bytes).await;
    let whole = ByteRange { start: 0, end: committed.size };
    let stream = store.handle.read(descriptor(&committed), whole).await.unwrap();
    drop(pin);
    assert!(store.handle.delete_replica(committed.digest, committed.copy).await.unwrap());
    assert!(common::collect(stream).await.unwrap() == bytes);
}

/// A file of 4 KiB that opens and fails every read with EIO; none where the kernel offers none.
fn unreadable() -> Option<std::path::PathBuf> {
    let candidates =
        ["software/power", "pnp0/power", "system/cpu/power", "system/cpu/cpu0/power", "virtual/mem/null/power"];
    let mut files = candidates.iter().map(|device| Path::new("/sys/devices").join(device).join("autosuspend_delay_ms"));
    files.find(|file| {
        let failed = |error: std::io::Error| error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
        fs::metadata(file).is_ok_and(|metadata| metadata.len() == 4096) && fs::read(file).is_err_and(failed)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn medium_error_is_not_reported_as_corruption() {
    let store = TestStore::new().await;
    let (committed, _pin) = store.push(&content(4096, 11)).await;
    let Some(unreadable) = unreadable() else {
        skip(Requirement::UnreadableFile, "no file in /sys/devices fails every read with EIO");
        return;
    };
    fs::remove_file(store.blob_path(&committed)).unwrap();
    std::os::unix::fs::symlink(unreadable, store.blob_path(&committed)).unwrap();
    let read = store.read_all(&committed).await;
    assert!(matches!(read, Err(ReadError::Unreadable { .. })), "{read:?}");
    let examined = store.handle.rebuild_chunk_hashes(descriptor(&committed)).await;
    assert!(matches!(examined, Err(ReadError::Unreadable { .. })), "{examined:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn spool_is_readable_while_it_grows_and_detects_corruption() {
    let store = TestStore::new().await;
    let bytes = content(MIB + 50_000, 15);
    let size = bytes.len() as u64;
    let mut spool = store.handle.spool(common::sha256(&bytes), size).await.unwrap();
    let mut reader = spool.reader();
    let mut read = Vec::new();
    for part in bytes.chunks(300_007) {
        spool.append(common::body(part, part.len()), size).await.unwrap().unwrap();
        let end = reader.wait_beyond(spool.length() - 1).await.unwrap();
        while (read.len() as u64) < end {
            let range = ByteRange { start: read.len() as u64, end };
            read.extend_from_slice(&store.handle.read_spool(&reader, range).await.unwrap());
        }
    }
    assert!(read == bytes);
    let file = fs::OpenOptions::new().write(true).open(store.root().join("staging").join(&store.staging()[0])).unwrap();
    file.write_all_at(&[!bytes[9]], 9).unwrap();
    let corrupt = store.handle.read_spool(&reader, ByteRange { start: 100, end: 200 }).await;
    assert!(matches!(corrupt, Err(ReadError::Corrupt { .. })), "{corrupt:?}");
}

#[test]
fn hung_disk_blocks_only_blob_io() {
    let runtime = tokio::runtime::Builder::new_multi_thread().max_blocking_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let store = TestStore::new().await;
        let (committed, _pin) = store.push(&content(100, 14)).await;
        // Opening a named pipe blocks until it has a writer, which simulates a hung disk.
        let path = store.blob_path(&committed);
        fs::remove_file(&path).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, &path, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let mut reading = futures_util::future::join_all((0..8).map(|_| store.read_all(&committed)));
        let others = async {
            while store.handle.stalled_for() < Duration::from_millis(50) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            runtime::spawn_blocking(|| ()).await.unwrap();
        };
        let seen = tokio::select! {
            _ = &mut reading => panic!("the reads finished although the pipe has no writer"),
            seen = tokio::time::timeout(Duration::from_secs(30), others) => seen,
        };
        // Unblock the pipe before asserting, or a hung thread would keep a failed test from ending.
        let writer = fs::OpenOptions::new().write(true).open(&path).unwrap();
        assert!(reading.await.iter().all(Result::is_err));
        drop(writer);
        seen.expect("the stall is detected, and other thread pools keep working");
        let recovered = async {
            while store.handle.stalled_for() > Duration::from_millis(50) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), recovered).await.expect("the stall ends");
    });
}
