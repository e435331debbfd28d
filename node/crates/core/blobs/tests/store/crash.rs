//! Crash recovery at each step of an upload. Each test stops the store, changes its files as a power failure might, and
//! reopens it.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use blobs::handle::{SessionKey, UploadError};

use crate::common::{MIB, TestStore, content, file_names, sha256};

fn staging(directory: &Path) -> PathBuf {
    directory.join("blobs/staging")
}

/// The staging file and record of the only upload.
fn upload_files(directory: &Path) -> (PathBuf, PathBuf) {
    let names = file_names(&staging(directory));
    let upload = names.iter().find(|name| !name.ends_with(".record")).unwrap();
    (staging(directory).join(upload), staging(directory).join(format!("{upload}.record")))
}

async fn assert_continues(store: &TestStore, session: SessionKey, offset: usize, bytes: &[u8]) {
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, offset as u64);
    store.append(session, &bytes[offset..]).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha256(bytes)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

async fn assert_gone(store: &TestStore, session: SessionKey) {
    assert!(matches!(store.append(session, b"x").await, Err(UploadError::Unknown)));
    assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
    assert_eq!(store.staging(), Vec::<String>::new());
    assert_eq!(store.handle.uploads_open(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_resumes_at_recorded_offset() {
    let bytes = content(3 * MIB, 1);
    let store = TestStore::new().await;
    let session = store.create().await;
    let store = store.reopen().await;
    assert_eq!(store.handle.uploads_open(), 1);
    store.append(session, &bytes[..MIB]).await.unwrap();
    let store = store.reopen().await;
    store.append(session, &bytes[MIB..2 * MIB]).await.unwrap();
    // Unacknowledged data on the disk may be garbage.
    let store = store
        .reopen_after(|directory| {
            let file = OpenOptions::new().write(true).open(upload_files(directory).0).unwrap();
            file.write_all_at(&content(MIB, 99), 2 * MIB as u64).unwrap();
        })
        .await;
    assert_continues(&store, session, 2 * MIB, &bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_record_or_staging_file_deletes_session() {
    type Damage = fn(&Path);
    let damages: [Damage; 5] = [
        |directory| fs::remove_file(upload_files(directory).0).unwrap(),
        |directory| fs::remove_file(upload_files(directory).1).unwrap(),
        |directory| {
            let file = OpenOptions::new().write(true).open(upload_files(directory).0).unwrap();
            file.set_len(MIB as u64 - 1).unwrap();
        },
        |directory| fs::write(upload_files(directory).1, b"").unwrap(),
        |directory| fs::write(upload_files(directory).1, [0xFF; 8192]).unwrap(),
    ];
    let mut store = TestStore::new().await;
    for damage in damages {
        let session = store.create().await;
        store.append(session, &content(MIB, 2)).await.unwrap();
        store = store.reopen_after(damage).await;
        assert_gone(&store, session).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn torn_record_falls_back_to_previous_record() {
    let bytes = content(2 * MIB, 3);
    let store = TestStore::new().await;
    let session = store.create().await;
    store.append(session, &bytes[..1000]).await.unwrap();
    // Simulate a power failure while the second append writes record 2.
    store.append(session, &bytes[1000..MIB]).await.unwrap();
    let store = store
        .reopen_after(|directory| {
            let file = OpenOptions::new().write(true).open(upload_files(directory).1).unwrap();
            file.write_all_at(&[0x55; 20], 5).unwrap();
        })
        .await;
    assert_continues(&store, session, 1000, &bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finalize_is_idempotent_across_crashes() {
    for size in [1000, 2 * MIB + 1] {
        let bytes = content(size, 4);
        let store = TestStore::new().await;
        let session = store.create().await;
        store.append(session, &bytes).await.unwrap();
        let (committed, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        drop(pin);
        let store = store.reopen().await;
        assert_eq!(store.handle.upload_status(session).await.unwrap().committed, Some(committed));
        let (again, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        assert_eq!(again, committed);
        assert!(matches!(
            store.handle.complete(session, sha256(b"other")).await,
            Err(UploadError::DigestMismatch { .. })
        ));
        drop(pin);

        // The record was written, but the rename was lost.
        let (from, to) = (store.blob_path(&committed), store.root().join("staging"));
        let store = store
            .reopen_after(move |_| {
                let record = file_names(&to).into_iter().find(|name| name.ends_with(".record")).unwrap();
                fs::rename(from, to.join(record.trim_end_matches(".record"))).unwrap();
            })
            .await;
        let (again, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        assert_eq!(again, committed);
        assert!(store.read_all(&committed).await.unwrap() == bytes);
        drop(pin);

        // If the unrecorded replica is garbage collected, the client must upload it again.
        assert!(store.handle.delete_replica(committed.digest, committed.copy).await.unwrap());
        assert!(matches!(store.handle.complete(session, sha256(&bytes)).await, Err(UploadError::Unknown)));
        assert_gone(&store, session).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn session_with_lost_replica_is_unknown() {
    let store = TestStore::new().await;
    let session = store.create().await;
    store.append(session, b"bytes").await.unwrap();
    let (committed, pin) = store.handle.complete(session, sha256(b"bytes")).await.unwrap();
    drop(pin);
    let blob = store.blob_path(&committed);
    let store = store.reopen_after(|_| fs::remove_file(blob).unwrap()).await;
    assert!(matches!(store.handle.complete(session, committed.digest).await, Err(UploadError::Unknown)));
    assert_gone(&store, session).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphaned_staging_files_are_removed_at_startup() {
    let store = TestStore::new().await;
    let session = store.create().await;
    store.append(session, b"a byte").await.unwrap();
    let store = store
        .reopen_after(|directory| {
            let lost = staging(directory).join("5a5a5a5a-5a5a-5a5a-5a5a-5a5a5a5a5a5a");
            fs::write(lost, b"no record").unwrap();
            fs::write(staging(directory).join(format!("regroup-{}", "00".repeat(16))), b"half").unwrap();
            fs::write(staging(directory).join("note.txt"), b"of the operator").unwrap();
        })
        .await;
    let remaining = store.staging();
    assert_eq!(remaining.len(), 3, "the staging file, its record and the unrelated file remain: {remaining:?}");
    assert!(remaining.contains(&"note.txt".to_owned()));
    assert!(store.handle.cancel_upload(session).await.unwrap());
}
