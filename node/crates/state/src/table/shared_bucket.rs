//! Records which stores share a bucket.

use std::collections::BTreeMap;

use domain::StoreId;

use crate::codec::impl_row;

/// A store's shared bucket, identified by the store at the bucket's root.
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

    /// Yields the other stores that may share the bucket, root store first.
    pub(crate) fn siblings(&self, store: StoreId) -> impl Iterator<Item = StoreId> {
        let bucket = self.root_store(store);
        let others = self.0.iter().filter(move |(_, other)| **other == bucket).map(|(other, _)| *other);
        let root = (!self.0.is_empty()).then_some(bucket);
        root.into_iter().chain(others.filter(move |other| *other != bucket)).filter(move |other| *other != store)
    }
}
