//! Uploads survive file descriptor exhaustion. This test has its own binary, because the limit applies to the whole
//! process.

#![allow(clippy::unwrap_used, reason = "test code")]

mod store {
    pub(crate) mod common;
}

use std::fs::File;
use std::os::fd::AsRawFd;
use std::task::Poll;
use std::time::Duration;

use blobs::handle::{ByteStream, UploadError};
use futures_util::{StreamExt as _, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use store::common::{TestStore, body, content, sha256};

/// Limits the number of free file descriptors until dropped.
struct DescriptorLimit {
    before: Rlimit,
    _taken: Vec<File>,
}

impl DescriptorLimit {
    fn leaving_free(free: u64) -> Self {
        let before = getrlimit(Resource::Nofile);
        // The kernel assigns the lowest free descriptor, so opening this many fills all gaps.
        let taken: Vec<File> = (0..256).map(|_| File::open("/dev/null").unwrap()).collect();
        let highest = taken.iter().map(AsRawFd::as_raw_fd).max().unwrap() as u64;
        setrlimit(Resource::Nofile, Rlimit { current: Some(highest + 1 + free), ..before }).unwrap();
        DescriptorLimit { before, _taken: taken }
    }
}

impl Drop for DescriptorLimit {
    fn drop(&mut self) {
        setrlimit(Resource::Nofile, self.before).unwrap();
    }
}

/// A body after whose end no file can be opened.
fn exhausting_body(bytes: &[u8]) -> ByteStream<!> {
    let end = stream::poll_fn(|_| {
        setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) }).unwrap();
        Poll::Ready(None)
    });
    body(bytes, 100).chain(end).boxed()
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_data_survives_descriptor_exhaustion() {
    let store = TestStore::new().await;
    let cached = async {
        while !store.handle.inventory_is_cached() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), cached).await.expect("the inventory is reconciled");
    let bytes = content(3_000, 1);
    let session = store.create().await;
    store.append(session, &bytes[..1_000]).await.unwrap();
    // With one descriptor, the data can be written, but nothing after the body has ended. With none, nothing can.
    for free in [1, 0, 1] {
        let limit = DescriptorLimit::leaving_free(free);
        let refused = store.handle.append(session, None, None, exhausting_body(&bytes[1_000..2_000])).await;
        assert!(matches!(refused, Err(UploadError::Storage { .. })), "{refused:?}");
        drop(limit);
        let limit = DescriptorLimit::leaving_free(free);
        let last = exhausting_body(&bytes[1_000..]);
        let closed = store.handle.append_and_complete(session, None, None, last, sha256(&bytes)).await;
        assert!(matches!(closed, Err(UploadError::Storage { .. })), "{closed:?}");
        drop(limit);
        assert_eq!(store.handle.upload_status(session).await.unwrap().offset, 1_000);
    }
    // The session must recover whether or not the failed record reached the disk.
    let store = store.reopen().await;
    let offset = usize::try_from(store.handle.upload_status(session).await.unwrap().offset).unwrap();
    assert!(offset >= 1_000, "{offset}");
    store.append(session, &bytes[offset..]).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha256(&bytes)).await.unwrap();
    assert!(store.read_all(&committed).await.unwrap() == bytes);
}
