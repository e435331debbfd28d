//! What this node knows about scheduled backups: its own, and how long those of all members are kept.

use std::sync::Arc;

use health::codes::ProblemCode;
use parking_lot::Mutex;
use proto::admin::{BackupStatus, NodeStatusResponse};
use runtime::clock::{self, Instant};

#[derive(Default)]
pub struct Backups {
    pub status: Arc<Mutex<backup::Status>>,
    /// What a purge has last said about the backups, and when. Concurrent purges wait for one answer.
    pub(crate) retention: tokio::sync::Mutex<Option<(Instant, Option<String>)>>,
}

impl Backups {
    /// Adds this node's schedule, its progress and its failures.
    pub fn describe(&self, response: &mut NodeStatusResponse) {
        let status = self.status.lock().clone();
        let Some(interval) = status.interval else { return };
        response.backup_interval_ms = interval.as_millis().try_into().ok();
        response.last_backup_ago_ms =
            (status.last_success_ms > 0).then(|| clock::wall_ms().saturating_sub(status.last_success_ms));
        response.backups = Some(BackupStatus {
            stores_blobs: status.stores_blobs,
            keep: status.keep,
            pending_blobs: status.pending_blobs,
            pending_bytes: status.pending_bytes,
            left_out: status.left_out,
        });
        response.problems.extend(status.problem.map(|text| ProblemCode::BackupFailing.with(text)));
        response.warnings.extend(status.first_copy_error.map(|text| ProblemCode::BackupIncomplete.with(text)));
        response.warnings.extend(status.pruning_error.map(|text| ProblemCode::BackupNotPruned.with(text)));
    }
}
