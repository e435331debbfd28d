//! A full disk reclaims unused data before it rejects a write.

use std::time::Duration;

use blobs::handle::UploadError;
use blobs::{Handle, Reserve};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use runtime::Tasks;

use crate::common::{self, MIB, config, content, file_names, reference_hashes, repository, sha256};

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_reclaims_only_unused_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    config.upload_idle = Duration::ZERO;
    blobs::format(&config.root, config.cluster, false).unwrap();
    let root = config.root.clone();
    let handle = Handle::open(config, Tasks::new()).await.unwrap();
    let upload = async |bytes: &[u8]| {
        let session = handle.create_upload(repository()).await.unwrap();
        handle.append(session, None, None, common::body(bytes, MIB)).await.unwrap();
        session
    };
    // Set up an interrupted and a running transfer, a quarantined replica, and an idle, a finalized and an active
    // upload.
    let [broken, running] = [1, 2].map(|seed| content(3 * MIB, seed));
    let begin = async |bytes: &[u8]| {
        let (root, hashes) = reference_hashes(bytes);
        let mut incoming = handle.receive_blob(sha256(bytes), bytes.len() as u64, root, hashes).await.unwrap();
        incoming.write_chunk(Bytes::copy_from_slice(&bytes[..MIB])).await.unwrap();
        incoming
    };
    drop(begin(&broken).await);
    let running = begin(&running).await;
    let corrupt = content(100, 3);
    let (committed, pin) = handle.complete(upload(&corrupt).await, sha256(&corrupt)).await.unwrap();
    drop(pin);
    assert!(handle.quarantine(committed.digest, committed.copy).await.unwrap());
    let idle = upload(&content(100, 4)).await;
    let kept = content(100, 5);
    let recorded = upload(&kept).await;
    let (_, _pin) = handle.complete(recorded, sha256(&kept)).await.unwrap();
    let used = upload(&content(100, 6)).await;
    // The body is polled only once the session is locked.
    let (held, is_held) = tokio::sync::oneshot::channel();
    let first = async move {
        held.send(()).unwrap();
        Ok::<_, &str>(Bytes::from_static(b"more"))
    };
    let endless = stream::once(first).chain(stream::pending());
    let appending = handle.append(used, None, None, endless.boxed());
    let full = async {
        is_held.await.unwrap();
        handle.set_reserve(Reserve::Bytes(u64::MAX));
        let refused = handle.create_upload(repository()).await;
        assert!(matches!(refused, Err(UploadError::Full { .. })), "{refused:?}");
    };
    tokio::select! {
        ended = appending => panic!("{ended:?}"),
        () = full => {}
    }
    let remaining = file_names(&root.join("staging"));
    assert_eq!(remaining.iter().filter(|name| name.starts_with("fetch-")).count(), 1, "{remaining:?}");
    assert_eq!(file_names(&root.join("quarantine")), Vec::<String>::new());
    assert!(matches!(handle.upload_status(idle).await, Err(UploadError::Unknown)));
    assert!(handle.upload_status(recorded).await.unwrap().committed.is_some(), "a finalized session is not evicted");
    assert!(handle.upload_status(used).await.is_ok());
    running.discard().await;
}
