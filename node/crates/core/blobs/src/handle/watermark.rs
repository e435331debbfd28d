//! Access to a store's watermark, and the switch that stops its deletions. Callers decide what a watermark means.

use std::io;
use std::path::Path;

use boxed::boxed;
use domain::{ClusterId, Incarnation, NodeId};

use super::Handle;
use crate::bucket::{BucketConfig, run_on_new_thread};
use crate::disk::{Backend as _, Layout, Watermark, if_exists, read_identity, sync_directory};
use crate::model::SectionContents;
use crate::store::Store;

/// An empty mount point or a wrong bucket must neither pass for a store without a watermark, nor get one.
fn require_present(store: &Store) -> io::Result<()> {
    match &store.bucket {
        Some(bucket) => bucket.require_ownership(),
        None if store.backend.identity()? == Some(store.identity) => Ok(()),
        None => Err(io::Error::other("the STORE file is not readable: the disk may not be mounted")),
    }
}

impl Handle {
    #[boxed]
    pub async fn read_watermark(&self) -> io::Result<Option<Watermark>> {
        self.0.store.run_io(|store| require_present(store).and_then(|()| store.backend.read_watermark())).await
    }

    #[boxed]
    pub async fn write_watermark(&self, mark: Watermark) -> io::Result<()> {
        self.0
            .store
            .run_io(move |store| require_present(store).and_then(|()| store.backend.write_watermark(mark)))
            .await
    }

    /// Processes with the same id lock the same file, so they cannot run at the same time.
    pub fn host_id(&self) -> u64 {
        self.0.store.host_id
    }

    /// While this is false, no replica, chunk hashes or abandoned multipart upload is deleted.
    pub fn set_may_delete(&self, may_delete: bool) {
        self.0.store.may_delete.send_replace(may_delete);
    }

    /// Raises the watermarks of the other stores in this bucket to `incarnation`, which stops their former nodes.
    #[boxed]
    pub async fn supersede_other_sections(&self, incarnation: Incarnation) -> io::Result<()> {
        let Some(bucket) = self.0.store.bucket.clone() else { return Ok(()) };
        self.0.store.run_io(move |_| bucket.supersede_other_sections(incarnation)).await
    }

    /// What the other stores occupy in this bucket. `store move` refuses while there is any.
    #[boxed]
    pub async fn occupied_sections(&self) -> io::Result<Vec<SectionContents>> {
        let Some(bucket) = self.0.store.bucket.clone() else { return Ok(Vec::new()) };
        self.0.store.run_io(move |_| bucket.occupied_sections()).await
    }
}

/// The newest incarnation that has used a disk or a bucket, or 0. The store need not be formatted. Blocks.
pub fn newest_incarnation(root: &Path, bucket: Option<&BucketConfig>) -> io::Result<Incarnation> {
    let found = match bucket {
        Some(config) => run_on_new_thread(config, |bucket, _| bucket.read_watermark())?,
        None => Watermark::read_file(&Layout::new(root).watermark())?,
    };
    Ok(found.unwrap_or_default().incarnation)
}

/// A running node of `cluster` that uses this bucket or a section of it. Blocks for some seconds.
pub fn find_bucket_user(config: &BucketConfig, cluster: ClusterId) -> io::Result<Option<NodeId>> {
    run_on_new_thread(config, move |bucket, _| bucket.find_user(cluster))
}

/// Hands a formatted store to a node that joins, whichever metadata used it before. Blocks.
pub fn clear_watermark(root: &Path, bucket: Option<&BucketConfig>) -> io::Result<()> {
    let layout = Layout::new(root);
    let Some((config, identity)) = bucket.zip(read_identity(&layout)?) else {
        return if_exists(std::fs::remove_file(layout.watermark()))?.map_or(Ok(()), |()| sync_directory(root));
    };
    run_on_new_thread(config, move |bucket, _| {
        let own = bucket.clone().with_expected_identity(identity);
        own.read_watermark()?.map_or(Ok(()), |_| own.write_watermark(Watermark::default()))
    })
}
