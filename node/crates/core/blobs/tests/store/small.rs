//! The fast path for small blobs that arrive in the final request, which creates no file except the replica.

use std::sync::Arc;

use blobs::Reserve;
use blobs::handle::{CommittedBlob, Pin, SessionKey, UploadError};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::Notify;

use crate::common::{
    self, TestStore, body, content, descriptor, failing_body, file_names, reference_hashes, repository, sha256, sha512,
};

const BLOCK: usize = 128 * 1024;

async fn finalize(store: &TestStore, session: SessionKey, bytes: &[u8]) -> Result<(CommittedBlob, Pin), UploadError> {
    let length = Some(bytes.len() as u64);
    store.handle.append_and_complete(session, Some(0), length, body(bytes, 50_000), sha256(bytes)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn small_blob_skips_staging_and_can_be_retried_after_crash() {
    let mut store = TestStore::new().await;
    for (seed, size) in [0, 1, 4096, BLOCK, BLOCK + 1].into_iter().enumerate() {
        let bytes = content(size, seed as u64);
        let session = store.create().await;
        assert_eq!(store.staging(), Vec::<String>::new(), "an empty session has no files");
        let (committed, pin) = finalize(&store, session, &bytes).await.unwrap();
        assert_eq!(store.staging(), Vec::<String>::new());
        assert_eq!((committed.size, committed.root), (size as u64, reference_hashes(&bytes).0));
        assert!(store.read_all(&committed).await.unwrap() == bytes);
        // A retry after a lost response does not read the body.
        let again =
            store.handle.append_and_complete(session, None, None, body(b"no", 2), committed.digest).await.unwrap();
        assert_eq!(again.0, committed);
        drop((pin, again));

        store = store.reopen().await;
        let (after, pin) = finalize(&store, session, &bytes).await.unwrap();
        assert_ne!(after.copy, committed.copy, "no record remembers the first attempt");
        assert!(store.read_all(&after).await.unwrap() == bytes);
        store.handle.finish_upload(session).await;
        drop(pin);
        assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
        assert_eq!((store.staging(), store.handle.uploads_open()), (Vec::new(), 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_small_blob_leaves_session_empty() {
    let store = TestStore::new().await;
    let bytes = content(5000, 1);
    let session = store.create().await;
    let digest = sha256(&bytes);
    let finalize = |offset, length, part| store.handle.append_and_complete(session, offset, length, part, digest);
    let offset = finalize(Some(1), Some(5000), body(&bytes, 5000)).await.unwrap_err();
    assert!(matches!(offset, UploadError::Offset { offset: 0, given: 1 }), "{offset}");
    for length in [4999, 5001] {
        let refused = finalize(None, Some(length), body(&bytes, 1000)).await.unwrap_err();
        assert!(matches!(refused, UploadError::Length { expected, .. } if expected == length), "{refused}");
    }
    let interrupted =
        store.handle.append_and_complete(session, None, Some(5000), failing_body(&bytes[..9], "reset"), digest).await;
    assert!(matches!(interrupted, Err(UploadError::Body { .. })));
    store.handle.set_reserve(Reserve::Bytes(u64::MAX));
    let full = finalize(None, Some(5000), body(&bytes, 5000)).await.unwrap_err();
    assert!(matches!(full, UploadError::Full { .. }), "{full}");
    store.handle.set_reserve(Reserve::Bytes(0));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 0);
    let (committed, _pin) = finalize(None, Some(5000), body(&bytes, 5000)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);

    // SHA-512 works, and a wrong digest is rejected.
    let session = store.create().await;
    let long = store.handle.append_and_complete(session, None, Some(5000), body(&bytes, 5000), sha512(&bytes)).await;
    assert!(store.read(descriptor(&long.unwrap().0), 10..20).await.unwrap() == bytes[10..20]);
    let session = store.create().await;
    let wrong = store.handle.append_and_complete(session, None, Some(5), body(b"other", 5), digest).await.unwrap_err();
    assert!(matches!(wrong, UploadError::DigestMismatch { .. }), "{wrong}");
    assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
    let replicas = file_names(store.blob_path(&committed).parent().unwrap());
    assert_eq!(replicas.len(), 1, "nothing is written before verification: {replicas:?}");
}

/// Simulates a disk that was remounted read-only after an error.
#[tokio::test(flavor = "multi_thread")]
async fn store_serves_reads_when_sessions_cannot_be_recorded() {
    let store = TestStore::new().await;
    let (committed, pin) = store.push(b"bytes").await;
    drop(pin);
    let opened = store.root().join("OPENED");
    let blocked = opened.clone();
    let store = store
        .reopen_after(move |_| {
            std::fs::remove_file(&blocked).unwrap();
            std::fs::create_dir(&blocked).unwrap();
        })
        .await;
    assert_eq!(store.read_all(&committed).await.unwrap(), b"bytes");
    let refused = store.handle.create_upload(repository()).await;
    assert!(matches!(refused, Err(UploadError::Storage { .. })), "{refused:?}");
    assert_eq!(store.handle.uploads_open(), 0);
    std::fs::remove_dir(&opened).unwrap();
    let session = store.create().await;
    finalize(&store, session, b"others").await.unwrap();
}

/// The budget has one block, which is held by a client that stalls halfway through a small blob.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_small_upload_releases_its_buffer() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = common::config(directory.path());
    config.upload_bytes_max = BLOCK;
    blobs::format(&config.root, config.cluster, false).unwrap();
    let handle = blobs::Handle::open(config, runtime::Tasks::new()).await.unwrap();
    let (bytes, other) = (content(9000, 1), content(3 * BLOCK, 2));
    let (slow, quick) =
        (handle.create_upload(repository()).await.unwrap(), handle.create_upload(repository()).await.unwrap());
    let (started, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (on_start, on_resume, rest) =
        (Arc::clone(&started), Arc::clone(&resume), Bytes::copy_from_slice(&bytes[4000..]));
    let later = stream::once(async move {
        on_start.notify_one();
        on_resume.notified().await;
        Ok::<_, std::io::Error>(rest)
    });
    let first = Bytes::copy_from_slice(&bytes[..4000]);
    let parts = stream::iter([Ok(first)]).chain(later).boxed();
    let closing = handle.append_and_complete(slow, None, Some(9000), parts, sha256(&bytes));
    let others = async {
        started.notified().await;
        let appended = handle.append(quick, None, None, body(&other, 70_000)).await;
        resume.notify_one();
        appended
    };
    let (closed, appended) = tokio::join!(closing, others);
    assert_eq!(appended.unwrap(), other.len() as u64);
    let (committed, _pin) = closed.unwrap();
    let read = handle.read(descriptor(&committed), domain::ByteRange { start: 0, end: committed.size }).await.unwrap();
    assert!(common::collect(read).await.unwrap() == bytes);
}
