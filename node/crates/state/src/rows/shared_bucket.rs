//! Types for regions whose stores share a bucket.

use std::collections::{BTreeMap, BTreeSet};

use domain::{RegionId, StoreId};

/// How a region reaches a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaAccess {
    /// The replica is in the region's own store.
    Local,
    /// The replica is in another region's open store in the same bucket.
    Shared,
    /// The replica is in another region's closed store in the same bucket. It is readable until that store is
    /// forgotten.
    Orphaned,
}

/// Maps each region to its failure domain, which is its store or its shared bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureDomains(pub(crate) BTreeMap<RegionId, StoreId>);

impl FailureDomains {
    /// Counts the distinct failure domains of these regions.
    pub fn count(&self, regions: impl IntoIterator<Item = RegionId>) -> u32 {
        let (mut domains, mut without_store) = (BTreeSet::new(), 0);
        for region in regions {
            match self.0.get(&region) {
                Some(store) => drop(domains.insert(store)),
                // The region has not opened a store yet.
                None => without_store += 1,
            }
        }
        u32::try_from(domains.len() + without_store).expect("region ids are u32, so the count fits")
    }

    /// True if the two regions store their blobs in the same bucket.
    pub fn is_same_domain(&self, region: RegionId, other: RegionId) -> bool {
        self.0.get(&region).is_some_and(|store| self.0.get(&other) == Some(store))
    }
}
