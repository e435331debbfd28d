//! A final request that carries data is atomic: it commits the blob, or leaves the session unchanged.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use blobs::Reserve;
use blobs::handle::{CommittedBlob, Pin, SessionKey, UploadError};
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::common::{MIB, TestStore, body, content, failing_body, file_names, reference_hashes, sha256, sha512};

async fn finalize(
    store: &TestStore,
    session: SessionKey,
    part: &[u8],
    whole: &[u8],
) -> Result<(CommittedBlob, Pin), UploadError> {
    store.handle.append_and_complete(session, None, None, body(part, 70_000), sha256(whole)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn final_request_carries_last_bytes() {
    let store = TestStore::new().await;
    for (seed, size) in [0, 1, MIB, MIB + 1, 3 * MIB + 5].into_iter().enumerate() {
        let bytes = content(size, seed as u64);
        for first in [0, size / 2, size] {
            let session = store.create().await;
            store.append(session, &bytes[..first]).await.unwrap();
            let (committed, pin) = finalize(&store, session, &bytes[first..], &bytes).await.unwrap();
            assert_eq!((committed.size, committed.root), (size as u64, reference_hashes(&bytes).0));
            let status = store.handle.upload_status(session).await.unwrap();
            assert_eq!((status.offset, status.committed), (size as u64, Some(committed)));
            assert!(store.read_all(&committed).await.unwrap() == bytes);
            // Retry, with and without a body, like a client that lost the response.
            let (again, _pin) = finalize(&store, session, b"not read", &bytes).await.unwrap();
            assert_eq!(again, committed);
            assert_eq!(store.handle.complete(session, sha256(&bytes)).await.unwrap().0, committed);
            store.handle.finish_upload(session).await;
            drop(pin);
        }
    }
    assert_eq!(store.staging(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn sha512_is_verified_by_rehashing() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB + 5, 1);
    let session = store.create().await;
    store.append(session, &bytes[..MIB]).await.unwrap();
    let rest = body(&bytes[MIB..], 100_000);
    let (committed, _pin) = store.handle.append_and_complete(session, None, None, rest, sha512(&bytes)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_final_request_leaves_session_unchanged() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 2);
    let session = store.create().await;
    store.append(session, &bytes[..MIB]).await.unwrap();
    let (current, digest) = (MIB as u64, sha256(&bytes));
    let finalize = |offset, length, part| store.handle.append_and_complete(session, offset, length, part, digest);
    let offset = finalize(Some(current - 1), None, body(b"x", 1)).await.unwrap_err();
    assert!(matches!(offset, UploadError::Offset { .. }), "{offset}");
    let length = finalize(Some(current), Some(current + 1), body(&bytes[MIB..], 100_000)).await.unwrap_err();
    assert!(matches!(length, UploadError::Length { .. }), "{length}");
    let interrupted = store.handle.append_and_complete(
        session,
        Some(current),
        Some(current),
        failing_body(&bytes[MIB..MIB + 9], "reset"),
        digest,
    );
    assert!(matches!(interrupted.await, Err(UploadError::Body { .. })));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, current);
    let (committed, _pin) = finalize(Some(current), Some(current), body(&bytes[MIB..], 100_000)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);

    // Without an announced length, the partial body is kept. A wrong digest deletes the session.
    let session = store.create().await;
    let interrupted =
        store.handle.append_and_complete(session, None, None, failing_body(&bytes[..9], "reset"), digest).await;
    assert!(matches!(interrupted, Err(UploadError::Body { .. })));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 9);
    let wrong = store.handle.append_and_complete(session, None, None, body(b"other", 5), digest).await.unwrap_err();
    assert!(matches!(wrong, UploadError::DigestMismatch { .. }), "{wrong}");
    assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
}

#[tokio::test(flavor = "multi_thread")]
async fn final_request_can_be_retried_after_full_disk() {
    let store = TestStore::new().await;
    let bytes = content(3 * MIB, 3);
    let session = store.create().await;
    store.append(session, &bytes[..MIB]).await.unwrap();
    let (filling, root) = (store.handle.clone(), store.root());
    let rest = Bytes::copy_from_slice(&bytes[MIB..]);
    // The disk fills up after the data is written, but before the chunk hashes are.
    let full = stream::once(async move {
        let staging = root.join("staging");
        let upload = file_names(&staging).into_iter().find(|name| !name.ends_with(".record")).unwrap();
        while fs::metadata(staging.join(&upload)).unwrap().len() < 3 * MIB as u64 {
            tokio::task::yield_now().await;
        }
        filling.set_reserve(Reserve::Bytes(u64::MAX));
        Ok::<_, String>(Bytes::new())
    });
    let rest = stream::iter([Ok(rest)]).chain(full).boxed();
    let refused = store.handle.append_and_complete(session, None, None, rest, sha256(&bytes)).await.unwrap_err();
    assert!(matches!(refused, UploadError::Full { .. }), "{refused}");
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, MIB as u64);
    store.handle.set_reserve(Reserve::Bytes(0));
    let (committed, _pin) = finalize(&store, session, &bytes[MIB..], &bytes).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn final_record_is_the_commit_point_across_crashes() {
    for first in [1, MIB] {
        let bytes = content(2 * MIB + 1, 4);
        let store = TestStore::new().await;
        let session = store.create().await;
        store.append(session, &bytes[..first]).await.unwrap();
        let (committed, pin) = finalize(&store, session, &bytes[first..], &bytes).await.unwrap();
        drop(pin);
        // Simulate a crash that lost the rename.
        let (blob, staging) = (store.blob_path(&committed), store.root().join("staging"));
        let (from, to) = (blob.clone(), staging.clone());
        let record = move || to.join(file_names(&to).into_iter().find(|name| name.ends_with(".record")).unwrap());
        let lost = record.clone();
        let store = store.reopen_after(move |_| fs::rename(from, lost().with_extension("")).unwrap()).await;
        let (again, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        assert_eq!(again, committed);
        drop(pin);
        // Simulate a crash that also tore the final record, which is in the first slot.
        let store = store
            .reopen_after(move |_| {
                fs::rename(blob, record().with_extension("")).unwrap();
                OpenOptions::new().write(true).open(record()).unwrap().write_all_at(&[0x55; 20], 5).unwrap();
            })
            .await;
        assert_eq!(store.handle.upload_status(session).await.unwrap().offset, first as u64);
        let (committed, _pin) = finalize(&store, session, &bytes[first..], &bytes).await.unwrap();
        assert!(store.read_all(&committed).await.unwrap() == bytes);
    }
}
