//! The audit log's entries, hash chain and retention.

use domain::audit::{ChainHash, Record};

/// An audit record with its position in the hash chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    pub record: Record,
    /// Hash over this record and all earlier ones.
    pub hash: ChainHash,
}

/// The size and age limits of the audit log. Exceeding either one evicts records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditRetention {
    pub records: u64,
    /// Maximum age in cluster time.
    pub age_ms: u64,
}

/// The state of the audit log's hash chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditChain {
    pub retention: AuditRetention,
    /// Number of stored records.
    pub records: u64,
    /// The hash that precedes the oldest stored record.
    pub before: ChainHash,
    /// The hash of the newest record.
    pub newest: ChainHash,
}
