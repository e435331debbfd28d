//! What the operator has configured, and what the node reports about its backups.

use std::time::Duration;

use crate::destination::Location;
use crate::directory::Disks;

#[derive(Clone)]
pub struct Settings {
    pub location: Location,
    pub disks: Disks,
    pub interval: Duration,
    pub keep: u64,
    /// For the metadata. The blobs have no timeout.
    pub timeout: Duration,
    pub stores_blobs: bool,
}

/// The state of this node's scheduled backups, for metrics and `cluster-cli status`.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// `None` if scheduled backups are off.
    pub interval: Option<Duration>,
    pub keep: u64,
    pub stores_blobs: bool,
    /// Unix time of this member's newest complete backup, or 0 if there is none.
    pub last_success_ms: u64,
    /// Failed attempts since the process started.
    pub failures: u64,
    /// Describes the last attempt, if it failed.
    pub problem: Option<String>,
    /// Why the first copy of the blobs has failed. That is no `problem`, because an upgrade starts it unasked.
    pub first_copy_error: Option<String>,
    /// Why expired backups or their blobs were not deleted.
    pub pruning_error: Option<String>,
    /// What the newest backup may still lack.
    pub pending_blobs: u64,
    pub pending_bytes: u64,
    /// The prefixes that the newest backup leaves out for strict residency.
    pub left_out: Vec<String>,
    /// The bytes of blobs sent since the process started.
    pub sent_bytes: u64,
    /// The damaged or missing blobs written again since the process started.
    pub repaired_blobs: u64,
}
