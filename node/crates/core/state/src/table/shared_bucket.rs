//! Records which stores share a bucket.

use std::collections::BTreeMap;

use domain::{StorageKind, StoreId};

use crate::codec::impl_row;

/// A store's bucket, identified by the store at the bucket's root. The root store names itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedBucketRow(pub(crate) StoreId);

impl_row!(SharedBucketRow(_));

/// Maps each store in a shared bucket to the bucket's root store.
pub(crate) struct Buckets(pub(crate) BTreeMap<StoreId, StoreId>);

impl Buckets {
    /// Returns the root store of the bucket, or `store` itself if it is not shared.
    pub(crate) fn root_store(&self, store: StoreId) -> StoreId {
        self.0.get(&store).copied().unwrap_or(store)
    }

    /// Returns the root store of the bucket, or `None` for a store that is not known to be in one.
    pub(crate) fn bucket_of(&self, store: StoreId) -> Option<StoreId> {
        let root = self.root_store(store);
        self.0.values().any(|other| *other == root).then_some(root)
    }

    /// Like `bucket_of`, but `None` for a root store that has the bucket to itself.
    pub(crate) fn shared_bucket_of(&self, store: StoreId) -> Option<StoreId> {
        let root = self.root_store(store);
        self.0.iter().any(|(other, bucket)| *bucket == root && *other != root).then_some(root)
    }

    pub(crate) fn storage_of(&self, store: StoreId) -> StorageKind {
        storage_kind(self.bucket_of(store))
    }

    /// Yields the other stores that may share the bucket, root store first.
    pub(crate) fn other_stores(&self, store: StoreId) -> impl Iterator<Item = StoreId> {
        let bucket = self.root_store(store);
        let others = self.0.iter().filter(move |(_, other)| **other == bucket).map(|(other, _)| *other);
        let root = (!self.0.is_empty()).then_some(bucket);
        root.into_iter().chain(others.filter(move |other| *other != bucket)).filter(move |other| *other != store)
    }
}

/// The storage of a store in this bucket, or of a store on a disk.
pub(crate) fn storage_kind(bucket: Option<StoreId>) -> StorageKind {
    bucket.map_or(StorageKind::Disk, |root| StorageKind::Bucket { root: Some(root) })
}
