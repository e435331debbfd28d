//! Types for members whose stores share a bucket.

/// How a member reaches a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaAccess {
    /// The replica is in the member's own store.
    Local,
    /// The replica is in another member's open store in the same bucket.
    Shared,
    /// The replica is in another member's closed store in the same bucket. It is readable until that store is
    /// forgotten.
    Orphaned,
}
