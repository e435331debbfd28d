//! Transfers write and serve only verified chunks, resume after interruptions, and check the digest at the end.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use blobs::Reserve;
use blobs::handle::{IncomingBlob, ReadError, UploadError};
use bytes::Bytes;
use domain::{ByteRange, Digest};

use crate::common::{MIB, TestStore, content, descriptor, reference_hashes, sha256, sha512};

async fn begin(store: &TestStore, digest: Digest, bytes: &[u8]) -> Result<IncomingBlob, UploadError> {
    let (root, hashes) = reference_hashes(bytes);
    store.handle.receive_blob(digest, bytes.len() as u64, root, hashes).await
}

async fn feed(incoming: &mut IncomingBlob, bytes: &[u8], upto: usize) {
    let written = incoming.written() as usize;
    for chunk in bytes[written..upto].chunks(MIB) {
        incoming.write_chunk(Bytes::copy_from_slice(chunk)).await.unwrap();
    }
    assert_eq!(incoming.written(), upto as u64);
}

fn staged(store: &TestStore) -> std::path::PathBuf {
    store.root().join("staging").join(&store.staging()[0])
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_is_readable_while_running_and_commits() {
    let store = TestStore::new().await;
    for size in [0, 1, MIB, MIB + 1, 4 * MIB + 5] {
        let bytes = content(size, size as u64);
        for digest in [sha256(&bytes), sha512(&bytes)] {
            let mut incoming = begin(&store, digest, &bytes).await.unwrap();
            let reader = incoming.reader();
            let mut read = Vec::new();
            for chunk in bytes.chunks(MIB) {
                let ahead = ByteRange { start: incoming.written(), end: incoming.written() + 1 };
                assert!(matches!(reader.read(ahead).await, Err(ReadError::Missing)));
                incoming.write_chunk(Bytes::copy_from_slice(chunk)).await.unwrap();
                for (start, end) in [(0, chunk.len() / 3), (chunk.len() / 3, chunk.len())] {
                    let from = read.len() as u64;
                    let range = ByteRange { start: from, end: from + (end - start) as u64 };
                    read.extend_from_slice(&reader.read(range).await.unwrap());
                }
            }
            assert!(read == bytes);
            let (committed, pin) = incoming.finish().await.unwrap();
            assert_eq!(
                (committed.digest, committed.size, committed.root),
                (digest, size as u64, reference_hashes(&bytes).0)
            );
            assert!(store.read_all(&committed).await.unwrap() == bytes);
            assert_eq!(store.handle.chunk_hashes(descriptor(&committed)).await.unwrap(), reference_hashes(&bytes).1);
            assert!(!store.handle.delete_replica(committed.digest, committed.copy).await.unwrap(), "pinned");
            drop(pin);
            assert!(store.handle.delete_replica(committed.digest, committed.copy).await.unwrap());
            // A slow client can keep reading after the file is committed, and even after it is deleted.
            if size > 2 * MIB {
                let across = ByteRange { start: MIB as u64 - 10, end: 2 * MIB as u64 - 10 };
                assert!(reader.read(across).await.unwrap() == bytes[MIB - 10..2 * MIB - 10]);
            }
        }
    }
    assert_eq!(store.staging(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn unverified_data_is_never_written() {
    let store = TestStore::new().await;
    let bytes = content(3 * MIB, 1);
    let (root, hashes) = reference_hashes(&bytes);
    let mut wrong = hashes.to_vec();
    wrong[0] ^= 1;
    for bad in [Bytes::from(wrong), hashes.slice(..64), Bytes::new()] {
        assert!(store.handle.receive_blob(sha256(&bytes), bytes.len() as u64, root, bad).await.is_err());
    }
    let mut incoming = begin(&store, sha256(&bytes), &bytes).await.unwrap();
    let mut flipped = bytes[..MIB].to_vec();
    flipped[77] ^= 1;
    for bad in [flipped, bytes[MIB..2 * MIB].to_vec(), bytes[..MIB - 1].to_vec(), bytes[..MIB + 1].to_vec(), vec![]] {
        let refused = incoming.write_chunk(Bytes::from(bad)).await;
        assert!(matches!(refused, Err(ReadError::Corrupt { .. })));
        assert_eq!(incoming.written(), 0);
    }
    feed(&mut incoming, &bytes, bytes.len()).await;
    assert!(matches!(incoming.write_chunk(Bytes::from_static(b"x")).await, Err(ReadError::Corrupt { .. })));
    let (committed, _pin) = incoming.finish().await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_resumes_after_last_valid_chunk() {
    let bytes = content(5 * MIB + 9, 2);
    let digest = sha256(&bytes);
    let mut store = TestStore::new().await;
    // Resume after a plain interruption, after a torn third chunk, and after a truncation.
    for (torn_at, cut, expected) in [(None, None, 4), (Some(2 * MIB + 1), None, 2), (None, Some(MIB + 7), 1)] {
        let mut incoming = begin(&store, digest, &bytes).await.unwrap();
        feed(&mut incoming, &bytes, 4 * MIB).await;
        drop(incoming);
        store = store.reopen().await;
        let file = OpenOptions::new().write(true).open(staged(&store)).unwrap();
        if let Some(offset) = torn_at {
            file.write_all_at(&[!bytes[offset]], offset as u64).unwrap();
        }
        if let Some(length) = cut {
            file.set_len(length as u64).unwrap();
        }
        let incoming = begin(&store, digest, &bytes).await.unwrap();
        assert_eq!(incoming.written(), (expected * MIB) as u64);
    }
    let mut incoming = begin(&store, digest, &bytes).await.unwrap();
    feed(&mut incoming, &bytes, 3 * MIB).await;
    // Finishing early fails, but keeps the staged data.
    assert!(matches!(incoming.finish().await, Err(UploadError::Length { .. })));
    let mut incoming = begin(&store, digest, &bytes).await.unwrap();
    assert_eq!(incoming.written(), 3 * MIB as u64);
    feed(&mut incoming, &bytes, bytes.len()).await;
    let (committed, _pin) = incoming.finish().await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn root_of_another_blob_fails_digest_check() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 3);
    let claimed = sha256(b"something else");
    for resumed in [false, true] {
        let mut incoming = begin(&store, claimed, &bytes).await.unwrap();
        feed(&mut incoming, &bytes, if resumed { MIB } else { 2 * MIB }).await;
        if resumed {
            drop(incoming);
            incoming = begin(&store, claimed, &bytes).await.unwrap();
            feed(&mut incoming, &bytes, 2 * MIB).await;
        }
        let refused = incoming.finish().await;
        assert!(matches!(refused, Err(UploadError::DigestMismatch { actual, .. }) if actual == sha256(&bytes)));
        assert_eq!(store.staging(), Vec::<String>::new());
    }
    assert_eq!(store.handle.inventory(None, 10).await.unwrap(), vec![]);
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_and_upload_of_same_digest_are_independent() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB + 1, 4);
    let digest = sha256(&bytes);
    let mut incoming = begin(&store, digest, &bytes).await.unwrap();
    feed(&mut incoming, &bytes, MIB).await;
    assert!(
        matches!(begin(&store, digest, &bytes).await, Err(UploadError::Busy { .. })),
        "only one transfer per digest"
    );
    let (pushed, _pin) = store.push(&bytes).await;
    feed(&mut incoming, &bytes, bytes.len()).await;
    let (fetched, _pin) = incoming.finish().await.unwrap();
    assert_ne!(pushed.copy, fetched.copy);
    for copy in [&pushed, &fetched] {
        assert!(store.read_all(copy).await.unwrap() == bytes);
    }
    // Readers keep working after a transfer is discarded, as happens when an upload wins the race.
    let mut incoming = begin(&store, digest, &bytes).await.unwrap();
    feed(&mut incoming, &bytes, MIB).await;
    let reader = incoming.reader();
    incoming.discard().await;
    assert_eq!(store.staging(), Vec::<String>::new());
    assert!(reader.read(ByteRange { start: 5, end: MIB as u64 }).await.unwrap() == bytes[5..MIB]);
    let again = begin(&store, digest, &bytes).await.unwrap();
    assert_eq!(again.written(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_detect_corrupt_staging_file() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 5);
    let mut incoming = begin(&store, sha256(&bytes), &bytes).await.unwrap();
    feed(&mut incoming, &bytes, MIB).await;
    let file = OpenOptions::new().write(true).open(staged(&store)).unwrap();
    file.write_all_at(&[!bytes[9]], 9).unwrap();
    let read = incoming.reader().read(ByteRange { start: 100, end: 200 }).await;
    assert!(matches!(read, Err(ReadError::Corrupt { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_transfers() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 6);
    let mut incoming = begin(&store, sha256(&bytes), &bytes).await.unwrap();
    store.handle.set_reserve(Reserve::Bytes(u64::MAX));
    let refused = incoming.write_chunk(Bytes::copy_from_slice(&bytes[..MIB])).await;
    assert!(matches!(refused, Err(ReadError::Storage { .. })));
    drop(incoming);
    assert!(matches!(begin(&store, sha256(&bytes), &bytes).await, Err(UploadError::Full { .. })));
    store.handle.set_reserve(Reserve::Bytes(0));
    let mut incoming = begin(&store, sha256(&bytes), &bytes).await.unwrap();
    feed(&mut incoming, &bytes, bytes.len()).await;
    let (committed, _pin) = incoming.finish().await.unwrap();
    assert!(fs::read(store.blob_path(&committed)).unwrap() == bytes);
}
