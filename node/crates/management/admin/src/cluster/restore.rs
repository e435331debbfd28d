//! Describes how far a node has come in restoring blobs from a backup.

use health::units::{bytes, count, percent, thousands};
use replication::handle::RestoreProgress;

use crate::ProblemCode;
use crate::types::NodeStatusResponse;

fn describe(progress: &RestoreProgress) -> String {
    let RestoreProgress { source, total_blobs, total_bytes, remaining_blobs, remaining_bytes, .. } = progress;
    if *total_blobs == 0 {
        return format!("restoring blobs from {source}");
    }
    let done_bytes = total_bytes.saturating_sub(*remaining_bytes);
    format!(
        "restoring blobs from {source}: {} of {}, {} of {} ({})",
        thousands(total_blobs.saturating_sub(*remaining_blobs)),
        count(*total_blobs, "blob"),
        bytes(done_bytes),
        bytes(*total_bytes),
        percent(done_bytes, *total_bytes)
    )
}

pub(super) fn fill(status: &mut NodeStatusResponse, progress: Option<RestoreProgress>) {
    let Some(progress) = progress else { return };
    status.warnings.push(ProblemCode::RestoreRunning.with(describe(&progress)));
    if let Some(error) = &progress.error {
        let message = format!("cannot restore blobs from {}: {error}", progress.source);
        status.problems.push(ProblemCode::RestoreFailing.with(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_what_is_no_longer_missing() {
        let progress = RestoreProgress {
            source: "/backups".to_owned(),
            total_blobs: 4000,
            total_bytes: 800,
            remaining_blobs: 1000,
            remaining_bytes: 200,
            error: None,
        };
        assert_eq!(describe(&progress), "restoring blobs from /backups: 3,000 of 4,000 blobs, 600 B of 800 B (75 %)");
    }
}
