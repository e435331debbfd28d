//! Downloads from other registries that continue after an interruption.

use blobs::handle::{DownloadKey, Spool, UploadError};

use crate::common::{TestStore, body, content, failing_body, sha256};

const SIZE: u64 = 1_500_000;

/// Leaves `received` as the partial download of `blob`, and restarts the store.
async fn interrupted(blob: &[u8], received: &[u8]) -> (TestStore, DownloadKey) {
    let store = TestStore::new().await;
    let key = DownloadKey { owner: 7, digest: sha256(blob) };
    let mut spool = store.handle.resume_spool(key, SIZE).await.unwrap();
    assert_eq!(spool.append(failing_body(received, "cut"), SIZE).await.unwrap(), Err("cut"));
    drop(spool);
    // Waits for the last write.
    drop(store.handle.resume_spool(key, SIZE).await.unwrap());
    (store.reopen().await, key)
}

async fn append_rest(spool: &mut Spool, blob: &[u8]) {
    let rest = &blob[spool.length() as usize..];
    spool.append(body(rest, 70_000), SIZE).await.unwrap().unwrap();
}

#[tokio::test]
async fn download_continues_after_a_restart() {
    let blob = content(SIZE as usize, 1);
    let (store, key) = interrupted(&blob, &blob[..400_000]).await;
    let mut spool = store.handle.resume_spool(key, SIZE).await.unwrap();
    assert_eq!(spool.length(), 400_000);
    assert!(!store.handle.discard_download(key).await.unwrap(), "a running download is not deleted");
    append_rest(&mut spool, &blob).await;
    let verified = spool.verify().await.unwrap();
    let committed = verified.blob();
    let _pin = verified.commit().await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == blob);
    assert!(store.handle.partial_downloads().await.unwrap().is_empty());
}

#[tokio::test]
async fn corrupt_start_fails_the_digest_and_is_discarded() {
    let blob = content(SIZE as usize, 1);
    let (store, key) = interrupted(&blob, &[0; 1000]).await;
    let mut spool = store.handle.resume_spool(key, SIZE).await.unwrap();
    append_rest(&mut spool, &blob).await;
    assert!(matches!(spool.verify().await, Err(UploadError::DigestMismatch { .. })));
    assert_eq!(store.handle.resume_spool(key, SIZE).await.unwrap().length(), 0);
}

#[tokio::test]
async fn kept_bytes_never_complete_a_blob_and_serve_only_their_owner() {
    let blob = content(SIZE as usize, 1);
    let (store, key) = interrupted(&blob, &blob).await;
    assert_eq!(store.handle.resume_spool(key, SIZE).await.unwrap().length(), SIZE - 1);
    assert_eq!(store.handle.resume_spool(DownloadKey { owner: 8, ..key }, SIZE).await.unwrap().length(), 0);
}
