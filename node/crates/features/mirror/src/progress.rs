//! The worker's checkpoint. It is stored as JSON in the mirror's row, so field names must not change.

use domain::{Reference, RepositoryName};
use runtime::clock;
use serde::{Deserialize, Serialize};
use state::rows::PushMirror;

use crate::context::FOREIGN_IMAGE;
use crate::item::Item;

/// With `REASON_BYTES_MAX`, this keeps the checkpoint below the row's limit of 64 KiB.
const FAILURES_MAX: usize = 50;
const REASON_BYTES_MAX: usize = 400;
/// Repairs changes that were made at the target.
const FULL_SYNC_INTERVAL_MS: u64 = 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    pub(crate) manifests: u64,
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
    pub(crate) deleted: u64,
    pub(crate) kept: u64,
    /// The size of the chunks in which the target takes large blobs. Zero if it takes them in one request.
    pub(crate) chunk_bytes: u64,
    /// Set by a restore or recovery, until a worker runs.
    pub(crate) is_restored: bool,
    /// Why the whole mirror is stalled. Empty if it is not.
    pub(crate) error: String,
    pub(crate) failures: Vec<Failure>,
    /// More images failed than are listed, so only a full sync can retry them.
    pub(crate) has_unlisted_failures: bool,
    /// The running full sync.
    pub(crate) scan: Option<ScanPosition>,
    pub(crate) is_full_sync_due: bool,
    /// The last full sync also checks the blobs of the manifests that the target has.
    pub(crate) checks_blobs: bool,
    /// An operator has let the running full sync replace images that only the target has.
    pub(crate) is_overwriting: bool,
    /// The row's `resyncs` when the last full sync began.
    pub(crate) resyncs: u64,
    pub(crate) synced_at_ms: u64,
}

/// The last item that a full sync has handled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ScanPosition {
    Start,
    Tag { repository: String, last: Option<String> },
    Manifest { repository: String, last: Option<String> },
    Repository(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) repository: String,
    pub(crate) reference: String,
    pub(crate) reason: String,
}

impl Failure {
    pub(crate) fn is_foreign_image(&self) -> bool {
        self.reason.starts_with(FOREIGN_IMAGE)
    }

    pub(crate) fn item(&self) -> Option<Item> {
        let repository = RepositoryName::parse(&self.repository).ok()?;
        Some(Item { repository, reference: Reference::parse(&self.reference).ok() })
    }
}

pub(crate) fn bounded_reason(reason: &impl ToString) -> String {
    let mut reason = domain::text::escape(&reason.to_string()).into_owned();
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

impl Progress {
    /// A checkpoint that cannot be read costs a full sync.
    pub(crate) fn of(row: &PushMirror) -> Progress {
        serde_json::from_slice(&row.progress).unwrap_or_default()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the checkpoint has only strings and numbers")
    }

    pub(crate) fn should_check_blobs(&self) -> bool {
        self.checks_blobs && (self.scan.is_some() || !self.failures.is_empty())
    }

    pub(crate) fn is_syncing(&self, resyncs: u64) -> bool {
        self.scan.is_some() || self.is_full_sync_due || self.resyncs != resyncs
    }

    /// Only an operator restarts a running full sync. Otherwise frequent event gaps would keep it from finishing.
    pub(crate) fn start_full_sync_if_due(&mut self, resyncs: u64, overwriting_sync: Option<u64>, now_ms: u64) {
        let is_due = self.is_full_sync_due || clock::age_ms(self.synced_at_ms, now_ms) >= FULL_SYNC_INTERVAL_MS;
        if self.resyncs != resyncs || (is_due && self.scan.is_none()) {
            // That takes a request for each blob, so neither the first nor the daily full sync does it.
            self.checks_blobs = self.resyncs != resyncs && resyncs > 1;
            self.is_overwriting = self.resyncs != resyncs && overwriting_sync == Some(resyncs);
            (self.scan, self.resyncs) = (Some(ScanPosition::Start), resyncs);
            (self.is_full_sync_due, self.has_unlisted_failures) = (false, false);
        }
    }

    pub(crate) fn finish_full_sync(&mut self, now_ms: u64) {
        self.synced_at_ms = now_ms;
        self.is_overwriting = false;
    }

    /// Records the outcome of an item: the reason for its failure, or `None`.
    pub(crate) fn record(&mut self, item: &Item, reason: Option<String>) {
        let repository = item.repository.to_string();
        let reference = item.reference.as_ref().map(ToString::to_string).unwrap_or_default();
        let key = (&repository, &reference);
        match (self.failures.binary_search_by(|listed| (&listed.repository, &listed.reference).cmp(&key)), reason) {
            (Ok(at), Some(reason)) => self.failures[at].reason = reason,
            (Ok(at), None) => drop(self.failures.remove(at)),
            (Err(_), Some(_)) if self.failures.len() >= FAILURES_MAX => self.has_unlisted_failures = true,
            (Err(at), Some(reason)) => self.failures.insert(at, Failure { repository, reference, reason }),
            (Err(_), None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_fits_its_row_however_many_images_fail() {
        let reason = bounded_reason(&"\"".repeat(9_000));
        let mut progress = Progress { error: reason.clone(), ..Progress::default() };
        for number in 0..200 {
            let repository = RepositoryName::parse(&"a".repeat(255)).expect("valid");
            let reference = Reference::parse(&format!("sha512:{number:0128}")).ok();
            progress.record(&Item { repository, reference }, Some(reason.clone()));
        }
        assert!(progress.has_unlisted_failures && progress.encode().len() < 63 * 1024);
    }

    #[test]
    fn gap_during_full_sync_causes_another_one_afterwards() {
        let running = Some(ScanPosition::Repository("a".into()));
        let mut progress = Progress { scan: running.clone(), is_full_sync_due: true, ..Progress::default() };
        progress.start_full_sync_if_due(0, None, 0);
        assert_eq!(progress.scan.take(), running);
        progress.start_full_sync_if_due(0, None, 0);
        assert_eq!(progress.scan, Some(ScanPosition::Start));
    }

    #[test]
    fn only_the_requested_full_sync_overwrites() {
        let mut progress = Progress { resyncs: 1, ..Progress::default() };
        progress.start_full_sync_if_due(2, Some(2), 0);
        assert!(progress.is_overwriting);
        progress.finish_full_sync(0);
        assert!(!progress.is_overwriting);
        for resyncs in [2, 3] {
            progress.scan = None;
            progress.start_full_sync_if_due(resyncs, Some(2), FULL_SYNC_INTERVAL_MS);
            assert!(progress.scan.is_some() && !progress.is_overwriting);
        }
    }

    #[test]
    fn sync_time_in_the_future_delays_no_full_sync() {
        let mut progress = Progress { synced_at_ms: 30 * FULL_SYNC_INTERVAL_MS, ..Progress::default() };
        progress.start_full_sync_if_due(0, None, 1);
        assert!(progress.is_syncing(0));
    }
}
