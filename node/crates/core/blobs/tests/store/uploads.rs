//! Upload sessions keep all acknowledged data, and never include unacknowledged data.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{SessionKey, UploadError};
use blobs::{OpenError, Reserve};
use bytes::Bytes;
use domain::RepositoryName;
use domain::fair_share::Client;
use futures_util::{StreamExt, stream};
use tokio::sync::Notify;

use crate::common::{
    self, MIB, TestStore, body, content, descriptor, failing_body, file_names, reference_hashes, repository, sha256,
    sha512,
};

#[tokio::test(flavor = "multi_thread")]
async fn chunked_upload_round_trips() {
    let store = TestStore::new().await;
    for (seed, size) in [0, 1, 4095, MIB, MIB + 1, 3 * MIB, 5 * MIB + 777].into_iter().enumerate() {
        let bytes = content(size, seed as u64);
        let session = store.create().await;
        let mut offset = 0;
        for part in bytes.chunks((size / 3).max(1)) {
            let end =
                store.handle.append(session, Some(offset), Some(part.len() as u64), body(part, 9000)).await.unwrap();
            assert_eq!(end, offset + part.len() as u64);
            offset = end;
            assert_eq!(store.handle.upload_status(session).await.unwrap().offset, offset);
        }
        let (committed, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        assert_eq!((committed.size, committed.root), (size as u64, reference_hashes(&bytes).0));
        assert_eq!(store.handle.upload_status(session).await.unwrap().committed, Some(committed));
        assert_eq!(store.read_all(&committed).await.unwrap(), bytes);
        assert_eq!(store.handle.chunk_hashes(descriptor(&committed)).await.unwrap(), reference_hashes(&bytes).1);
        // A retry after a lost response returns the same replica.
        let (again, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
        assert_eq!(again, committed);
        assert!(!store.handle.delete_replica(committed.digest, committed.copy).await.unwrap(), "pinned");
        store.handle.finish_upload(session).await;
        assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
        drop((pin, _pin));
        assert!(store.handle.delete_replica(committed.digest, committed.copy).await.unwrap());
        assert!(!store.blob_path(&committed).exists() && !store.chunk_hashes_path(&committed).exists());
    }
    assert_eq!(store.staging(), Vec::<String>::new());
    assert_eq!(store.handle.uploads_open(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn sha512_is_verified_by_rehashing() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB + 5, 1);
    let session = store.create().await;
    store.append(session, &bytes).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha512(&bytes)).await.unwrap();
    assert_eq!(committed.digest, sha512(&bytes));
    assert_eq!(store.read_all(&committed).await.unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_digest_deletes_session() {
    let store = TestStore::new().await;
    for wrong in [sha256(b"other"), sha512(b"other")] {
        let session = store.create().await;
        store.append(session, b"bytes").await.unwrap();
        let error = store.handle.complete(session, wrong).await.unwrap_err();
        assert!(matches!(error, UploadError::DigestMismatch { expected, .. } if expected == wrong), "{error}");
        assert!(matches!(store.handle.upload_status(session).await, Err(UploadError::Unknown)));
    }
    assert_eq!(store.staging(), Vec::<String>::new());
    assert_eq!(store.handle.inventory(None, 10).await.unwrap(), vec![]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_bodies_change_nothing() {
    let store = TestStore::new().await;
    let bytes = content(3 * MIB, 2);
    let session = store.create().await;
    store.append(session, &bytes[..MIB + 10]).await.unwrap();
    let current = (MIB + 10) as u64;
    let append = |offset, length, part: &[u8]| store.handle.append(session, offset, length, body(part, 100_000));
    assert!(matches!(
        append(Some(current - 1), None, &bytes[..5]).await,
        Err(UploadError::Offset { offset, given }) if offset == current && given == current - 1
    ));
    let more = &bytes[MIB + 10..];
    assert!(matches!(append(Some(current), Some(more.len() as u64 - 1), more).await, Err(UploadError::Length { .. })));
    assert!(matches!(append(Some(current), Some(more.len() as u64 + 1), more).await, Err(UploadError::Length { .. })));
    let interrupted =
        store.handle.append(session, Some(current), Some(more.len() as u64), failing_body(&more[..MIB], "reset")).await;
    assert!(matches!(interrupted, Err(UploadError::Body { .. })));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, current);
    assert_eq!(append(Some(current), None, b"").await.unwrap(), current);
    // The hashes were rolled back too, so the session still completes.
    append(Some(current), Some(more.len() as u64), more).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
    assert_eq!(store.read_all(&committed).await.unwrap(), bytes);
    assert!(matches!(append(None, None, b"late").await, Err(UploadError::Offset { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_body_without_length_is_kept() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 3);
    let session = store.create().await;
    let interrupted = store.handle.append(session, None, None, failing_body(&bytes[..MIB + 3], "reset")).await;
    assert!(matches!(interrupted, Err(UploadError::Body { detail }) if detail == "reset"));
    let store = store.reopen().await;
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, (MIB + 3) as u64);
    store.append(session, &bytes[MIB + 3..]).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
    assert_eq!(store.read_all(&committed).await.unwrap(), bytes);
}

/// A failed connection between nodes. The sender is told that nothing was stored.
struct PeerLinkError;

impl std::fmt::Display for PeerLinkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("link broke")
    }
}

impl blobs::handle::BodyFault for PeerLinkError {
    fn should_keep_partial_body(&self) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_body_is_discarded_if_sender_will_resend() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 4);
    let session = store.create().await;
    store.append(session, &bytes[..MIB]).await.unwrap();
    let interrupted =
        store.handle.append(session, None, None, failing_body(&bytes[MIB..2 * MIB - 5], PeerLinkError)).await;
    assert!(matches!(interrupted, Err(UploadError::Body { detail }) if detail == "link broke"));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, MIB as u64);
    // Resending gives the right digest, so the hashes were rolled back too.
    assert_eq!(store.append(session, &bytes[MIB..]).await.unwrap(), 2 * MIB as u64);
    let (committed, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
    assert_eq!(store.read_all(&committed).await.unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_leaves_session_at_acknowledged_offset() {
    let store = TestStore::new().await;
    let session = store.create().await;
    store.append(session, b"before").await.unwrap();
    let tasks = store.tasks.clone();
    let endless = stream::iter([Ok::<_, String>(Bytes::from_static(b"more"))]).chain(stream::once(async move {
        tasks.cancel();
        std::future::pending().await
    }));
    let stopped = store.handle.append(session, None, None, endless.boxed()).await;
    assert!(matches!(stopped, Err(UploadError::Stopping)), "{stopped:?}");
    let store = store.reopen().await;
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_writers_wins() {
    let store = TestStore::new().await;
    let session = store.create().await;
    let (begin, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (started, wait) = (Arc::clone(&begin), Arc::clone(&resume));
    let slow = stream::once(async move {
        started.notify_one();
        wait.notified().await;
        Ok::<_, String>(Bytes::from_static(b"first"))
    });
    let first = store.handle.append(session, Some(0), None, slow.boxed());
    let second = async {
        begin.notified().await;
        let busy = store.append(session, b"second").await;
        assert!(matches!(busy, Err(UploadError::Busy { offset: 0 })));
        assert!(matches!(store.handle.cancel_upload(session).await, Err(UploadError::Busy { .. })));
        assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 0);
        resume.notify_one();
    };
    let (first, ()) = tokio::join!(first, second);
    assert_eq!(first.unwrap(), 5);
    let (committed, _pin) = store.handle.complete(session, sha256(b"first")).await.unwrap();
    assert_eq!(store.read_all(&committed).await.unwrap(), b"first");
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_append_leaves_session_consistent() {
    let store = TestStore::new().await;
    let session = store.create().await;
    let (begin, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (started, wait) = (Arc::clone(&begin), Arc::clone(&resume));
    let slow = stream::iter([Ok::<_, String>(Bytes::from_static(b"abc"))]).chain(stream::once(async move {
        started.notify_one();
        wait.notified().await;
        Err("the client disconnected".to_owned())
    }));
    tokio::select! {
        _ = store.handle.append(session, None, None, slow.boxed()) => panic!("the body has not ended"),
        () = begin.notified() => {}
    }
    resume.notify_one();
    // The append finishes in the background. Until then the session is busy.
    let deadline = std::time::Duration::from_secs(30);
    let joined = tokio::time::timeout(deadline, async {
        loop {
            match store.append(session, b"def").await {
                Err(UploadError::Busy { .. }) => tokio::task::yield_now().await,
                other => break other,
            }
        }
    });
    assert_eq!(joined.await.unwrap().unwrap(), 6);
    store.handle.complete(session, sha256(b"abcdef")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_resumes_after_full_disk() {
    let store = TestStore::new().await;
    let session = store.create().await;
    store.append(session, b"before").await.unwrap();
    store.handle.set_reserve(Reserve::Bytes(u64::MAX));
    let full = store.append(session, b"more").await.unwrap_err();
    assert!(matches!(full, UploadError::Full { reserve: u64::MAX, free } if free > 0), "{full}");
    assert!(matches!(store.handle.create_upload(repository()).await, Err(UploadError::Full { .. })));
    // If the disk fills during a body, the session rolls back to its acknowledged offset.
    store.handle.set_reserve(Reserve::Bytes(0));
    let filling = store.handle.clone();
    let chunks = (0..8u64).map(move |permit| {
        if permit == 4 {
            filling.set_reserve(Reserve::Bytes(u64::MAX));
        }
        Ok::<_, String>(Bytes::from(content(MIB, permit)))
    });
    let full = store.handle.append(session, None, None, stream::iter(chunks).boxed()).await.unwrap_err();
    assert!(matches!(full, UploadError::Full { .. }), "{full}");
    store.handle.set_reserve(Reserve::Bytes(0));
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 6);
    store.append(session, b" and after").await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha256(b"before and after")).await.unwrap();
    assert_eq!(store.read_all(&committed).await.unwrap(), b"before and after");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_sessions_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = common::config(directory.path());
    blobs::format(&config.root, config.cluster, false).unwrap();
    config.uploads_open_max = 2;
    let handle = blobs::Handle::open(config, runtime::Tasks::new()).await.unwrap();
    let first = handle.create_upload(repository()).await.unwrap();
    handle.create_upload(repository()).await.unwrap();
    assert!(matches!(handle.create_upload(repository()).await, Err(UploadError::TooMany)));
    assert!(handle.cancel_upload(first).await.unwrap());
    assert!(!handle.cancel_upload(first).await.unwrap());
    handle.create_upload(repository()).await.unwrap();
}

/// A store with at most `open_max` sessions, which can be evicted after `idle`.
async fn limited_store(
    directory: &std::path::Path,
    open_max: usize,
    idle: Duration,
) -> (blobs::Handle, runtime::Tasks) {
    let mut config = common::config(directory);
    if !config.root.exists() {
        blobs::format(&config.root, config.cluster, false).unwrap();
    }
    (config.uploads_open_max, config.upload_idle) = (open_max, idle);
    let tasks = runtime::Tasks::new();
    (blobs::Handle::open(config, tasks.clone()).await.unwrap(), tasks)
}

#[tokio::test(flavor = "multi_thread")]
async fn longest_idle_session_is_evicted_first() {
    let directory = tempfile::tempdir().unwrap();
    let (handle, _tasks) = limited_store(directory.path(), 3, Duration::ZERO).await;
    let create = async || handle.create_upload(repository()).await;
    let oldest = create().await.unwrap();
    handle.append(oldest, None, None, body(b"bytes", 5)).await.unwrap();
    let second = create().await.unwrap();
    let writing = create().await.unwrap();
    // This session's first body is in flight, with nothing acknowledged yet.
    let hold = Arc::new(Notify::new());
    let held = Arc::clone(&hold);
    let late = stream::once(async move {
        held.notified().await;
        Ok::<_, std::io::Error>(Bytes::from_static(b"late"))
    });
    let appending = handle.append(writing, None, None, late.boxed());
    let evictions = async {
        let probe = async || handle.append(writing, None, Some(0), body(b"", 1)).await;
        while !matches!(probe().await, Err(UploadError::Busy { .. })) {
            tokio::task::yield_now().await;
        }
        // A status query does not reset the idle time.
        handle.upload_status(oldest).await.unwrap();
        create().await.unwrap();
        let gone = handle.append(oldest, None, None, body(b"late", 4)).await;
        assert!(matches!(gone, Err(UploadError::Unknown)), "{gone:?}");
        handle.upload_status(second).await.unwrap();
        create().await.unwrap();
        assert!(matches!(handle.upload_status(second).await, Err(UploadError::Unknown)));
        handle.upload_status(writing).await.unwrap();
        hold.notify_one();
    };
    let (appended, ()) = tokio::join!(appending, evictions);
    assert_eq!((appended.unwrap(), handle.uploads_open()), (4, 3));
    let remaining = file_names(&directory.path().join("blobs/staging"));
    assert_eq!(remaining.len(), 2, "only one session has files: {remaining:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_client_nor_a_repository_takes_all_sessions() {
    let directory = tempfile::tempdir().unwrap();
    let (handle, _tasks) = limited_store(directory.path(), 16, Duration::from_secs(3600)).await;
    let begin = async |repository: &str, client: u8| {
        let repository = RepositoryName::parse(repository).unwrap();
        let session = handle
            .create_upload_for_client(repository, Some(Client::from_address([10, 0, 0, client].into()).into()))
            .await?;
        handle.append(session, None, None, body(b"x", 1)).await
    };
    let mut opened = 0;
    while begin(&format!("one/r{opened}"), 1).await.is_ok() {
        opened += 1;
    }
    assert_eq!(opened, 14, "one client cannot use all sessions");
    begin("two", 2).await.unwrap();
    assert!(matches!(begin("more", 1).await, Err(UploadError::TooMany)));
    begin("three", 3).await.unwrap();
    assert!(matches!(begin("four", 4).await, Err(UploadError::TooMany)), "the limit is reached and no session is idle");
    let listed = handle.uploads().await;
    assert_eq!((listed.len(), listed[0].status.repository.as_str(), listed[0].status.offset), (16, "three", 1));
    assert_eq!(listed[0].client, Some(Client::from_address([10, 0, 0, 3].into())));
    for open in listed {
        assert!(handle.cancel_upload(open.session).await.unwrap());
    }
    let mut opened = 0;
    while begin("one", opened).await.is_ok() {
        opened += 1;
    }
    assert_eq!(opened, 14, "one repository cannot use all sessions");
    begin("two", 99).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_session_evicts_exactly_one_idle_session() {
    let directory = tempfile::tempdir().unwrap();
    let (handle, _tasks) = limited_store(directory.path(), 16, Duration::ZERO).await;
    let begin = async |number: usize, client: u8| {
        let repository = RepositoryName::parse(&format!("r{number}")).unwrap();
        handle
            .create_upload_for_client(repository, Some(Client::from_address([10, 0, 0, client].into()).into()))
            .await
            .unwrap();
        handle.uploads_open()
    };
    // The first client uses its full share, and two others take the remaining slots.
    for (number, client) in [1; 14].into_iter().chain([2, 3]).enumerate() {
        assert_eq!(begin(number, client).await, number + 1);
    }
    assert_eq!(begin(99, 1).await, 16);
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_requires_idle_time_and_works_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (handle, tasks) = limited_store(directory.path(), 2, Duration::from_secs(3600)).await;
    let create = async |handle: &blobs::Handle| handle.create_upload(repository()).await;
    let started = create(&handle).await.unwrap();
    handle.append(started, None, None, body(b"bytes", 5)).await.unwrap();
    let empty = create(&handle).await.unwrap();
    assert!(matches!(create(&handle).await, Err(UploadError::TooMany)), "no session has been idle long enough");
    tasks.cancel();
    assert!(tasks.drain(Duration::from_secs(30)).await, "tasks end");
    drop(handle);
    // After the restart, the session records are not loaded yet.
    let (handle, _tasks) = limited_store(directory.path(), 2, Duration::ZERO).await;
    create(&handle).await.unwrap();
    let gone = async |session| matches!(handle.upload_status(session).await, Err(UploadError::Unknown));
    assert!(gone(empty).await != gone(started).await, "exactly one session was evicted");
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_expire_by_cluster_time() {
    let store = TestStore::new().await;
    store.handle.set_cluster_time(1_000);
    let old = store.create().await;
    let kept = store.create().await;
    store.handle.set_cluster_time(5_000);
    store.append(kept, b"progress").await.unwrap();
    assert_eq!(store.handle.expire_uploads(5_500, 4_500).await, 0);
    // The records keep their timestamps across a restart.
    let store = store.reopen().await;
    assert_eq!(store.handle.expire_uploads(5_501, 4_500).await, 1);
    assert!(matches!(store.handle.upload_status(old).await, Err(UploadError::Unknown)));
    assert_eq!(store.handle.upload_status(kept).await.unwrap().offset, 8);
    assert_eq!(store.handle.expire_uploads(20_000, 4_500).await, 1);
    assert_eq!(store.staging(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn session_opened_before_cluster_time_is_known_does_not_expire_early() {
    let store = TestStore::new().await;
    let session = store.create().await;
    assert_eq!(store.handle.expire_uploads(10_000_000, 1_000).await, 0);
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 0);
    assert_eq!(store.handle.expire_uploads(10_001_001, 1_000).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn store_opens_once_and_only_for_its_cluster() {
    let store = TestStore::new().await;
    let second = common::try_open(store.directory.path()).await;
    assert!(matches!(second, Err(OpenError::InUse { .. })));
    let directory = store.crash().await;
    let mut config = common::config(directory.path());
    config.cluster = domain::ClusterId([8; 16]);
    let other = blobs::Handle::open(config, runtime::Tasks::new()).await;
    assert!(matches!(other, Err(OpenError::OtherCluster { .. })));
    fs::remove_file(directory.path().join("blobs/STORE")).unwrap();
    let unmounted = common::try_open(directory.path()).await;
    assert!(matches!(unmounted, Err(OpenError::NotFormatted { .. })));
    assert!(file_names(&directory.path().join("blobs")).contains(&"data".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_at_finalize_keeps_session() {
    let store = TestStore::new().await;
    let bytes = content(2 * MIB, 11);
    let session = store.create().await;
    store.append(session, &bytes).await.unwrap();
    store.handle.set_reserve(Reserve::Bytes(u64::MAX));
    assert!(matches!(store.handle.complete(session, sha256(&bytes)).await, Err(UploadError::Full { .. })));
    store.handle.set_reserve(Reserve::Bytes(0));
    let (committed, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_of_streamed_uploads_completes_without_rehashing() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = common::config(directory.path());
    config.upload_bytes_max = 2 * 128 * 1024;
    blobs::format(&config.root, config.cluster, false).unwrap();
    let staging = config.root.join("staging");
    let handle = blobs::Handle::open(config, runtime::Tasks::new()).await.unwrap();
    let bytes = content(3000, 12);
    let append = async || {
        let session = handle.create_upload(repository()).await.unwrap();
        let slow = body(&bytes, 1000).then(|piece| async move {
            tokio::task::yield_now().await;
            piece
        });
        assert_eq!(handle.append(session, None, None, slow.boxed()).await.unwrap(), 3000);
        session
    };
    let sessions = futures_util::future::join_all((0..300).map(|_| append())).await;
    let complete = async |session: SessionKey| {
        // Rehashing this file would give another digest.
        fs::write(staging.join(session.to_string()), [0; 3000]).unwrap();
        handle.complete(session, sha256(&bytes)).await.unwrap();
    };
    futures_util::future::join_all(sessions.iter().map(|session| complete(*session))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_that_arrives_in_its_final_request_needs_no_record() {
    let store = TestStore::new().await;
    let bytes = content(MIB + 5, 13);
    let session = store.create().await;
    let wrong = store.handle.append_and_complete(session, None, Some(1), body(&bytes, 70_000), sha256(&bytes)).await;
    assert!(matches!(wrong, Err(UploadError::Length { .. })), "{wrong:?}");
    let finalize = async |store: &TestStore| {
        store.handle.append_and_complete(session, None, None, body(&bytes, 70_000), sha256(&bytes)).await.unwrap().0
    };
    let first = finalize(&store).await;
    assert_eq!(store.staging(), Vec::<String>::new());
    assert_eq!(finalize(&store).await, first, "a retry returns the same replica");

    // A crash before the rename leaves the staging file.
    let staged = store.root().join("staging").join(session.to_string());
    let blob = store.blob_path(&first);
    let store = store.reopen_after(|_| fs::rename(blob, staged).unwrap()).await;
    assert_eq!(store.staging(), Vec::<String>::new());
    assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 0);
    let second = finalize(&store).await;
    assert!(second.copy != first.copy && store.read_all(&second).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_digest_in_the_only_request_leaves_no_file() {
    let store = TestStore::new().await;
    let session = store.create().await;
    let data = body(&content(MIB, 14), 70_000);
    let wrong = store.handle.append_and_complete(session, None, None, data, sha256(b"other")).await;
    assert!(matches!(wrong, Err(UploadError::DigestMismatch { .. })), "{wrong:?}");
    assert_eq!((store.staging(), store.handle.uploads_open()), (Vec::new(), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_uploads_are_isolated() {
    let store = Arc::new(TestStore::new().await);
    let pushes = (0..24u64).map(|number| {
        let store = Arc::clone(&store);
        async move {
            // Every third upload uses the same seed. Each still gets its own replica.
            let bytes = content(700_000 + 90_001 * (number % 16) as usize, if number % 3 == 0 { 0 } else { number });
            let session = store.create().await;
            for part in bytes.chunks(300_001) {
                store.append(session, part).await.unwrap();
            }
            let (committed, pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
            assert!(store.read_all(&committed).await.unwrap() == bytes);
            store.handle.finish_upload(session).await;
            drop(pin);
            (committed.digest, committed.copy, committed.size)
        }
    });
    let mut committed = futures_util::future::join_all(pushes).await;
    committed.sort_unstable();
    committed.dedup();
    assert_eq!(committed.len(), 24);
    assert_eq!(store.handle.inventory(None, 100).await.unwrap(), committed);
    assert_eq!(store.staging(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_release_their_buffers() {
    const STALLED: usize = 6;
    let directory = tempfile::tempdir().unwrap();
    let mut config = common::config(directory.path());
    config.upload_bytes_max = 2 * 128 * 1024;
    blobs::format(&config.root, config.cluster, false).unwrap();
    let handle = blobs::Handle::open(config, runtime::Tasks::new()).await.unwrap();
    let (started, resume) = (Arc::new(tokio::sync::Semaphore::new(0)), Arc::new(Notify::new()));
    let bytes = content(2 * MIB, 21);
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..STALLED {
        let (handle, started, resume) = (handle.clone(), Arc::clone(&started), Arc::clone(&resume));
        stalled.spawn(async move {
            let session = handle.create_upload(repository()).await.unwrap();
            let head = stream::iter([Ok::<_, String>(Bytes::from_static(b"some"))]);
            let tail = stream::once(async move {
                started.add_permits(1);
                resume.notified().await;
                Ok(Bytes::from_static(b" more"))
            });
            handle.append(session, None, None, head.chain(tail).boxed()).await.unwrap();
            handle.complete(session, sha256(b"some more")).await.unwrap();
        });
    }
    // Wait until every upload has sent some data and stalled.
    let all = started.acquire_many(STALLED as u32);
    tokio::time::timeout(Duration::from_secs(30), all)
        .await
        .expect("stalled uploads do not block each other")
        .unwrap()
        .forget();
    let session = handle.create_upload(repository()).await.unwrap();
    let append = handle.append(session, None, None, body(&bytes, 70_000));
    tokio::time::timeout(Duration::from_secs(30), append)
        .await
        .expect("stalled uploads do not block a fast one")
        .unwrap();
    let (committed, _pin) = handle.complete(session, sha256(&bytes)).await.unwrap();
    let read = handle.read(descriptor(&committed), domain::ByteRange { start: 0, end: committed.size }).await.unwrap();
    assert!(common::collect(read).await.unwrap() == bytes);
    for _ in 0..STALLED {
        resume.notify_one();
        stalled.join_next().await.unwrap().unwrap();
    }
}
