//! Counts manifest pulls in memory and adds them to the replicated statistics in batches.
//!
//! At most one report is unacknowledged. It is repeated unchanged, so that the state machine can recognize it, while
//! new pulls accumulate behind it. A crash loses the pulls that have not been reported.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, ProposeError};
use domain::{Digest, RepositoryName};
use parking_lot::Mutex;
use runtime::{Tasks, clock, random};
use state::command::{Command, PullReport};
use state::rows::Pulls;
use tokio::sync::Notify;
use tracing::{debug, warn};

use crate::read::MetadataClient;

/// Maximum number of images with unreported pulls. Reaching half of it triggers a report.
const PENDING_MAX: usize = 50_000;
const RETRY_DELAY: Duration = Duration::from_secs(5);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How a client used a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullKind {
    /// It received the body.
    Download,
    /// It only confirmed the digest, with HEAD or `If-None-Match`.
    Check,
    /// It read a layer or a platform image, or used the image at an edge site. That adds to no count.
    Indirect,
}

/// The pulls that the cluster has not acknowledged.
#[derive(Default)]
struct Buffer {
    session: u64,
    sequence: u64,
    pending: HashMap<(RepositoryName, Digest), Pulls>,
    unacknowledged: Option<PullReport>,
    /// Requests that were not counted because `pending` was full.
    dropped: u64,
}

impl Buffer {
    /// Returns true if the buffer has just become half full.
    fn record(&mut self, image: (RepositoryName, Digest), pulls: Pulls) -> bool {
        if let Some(sum) = self.pending.get_mut(&image) {
            sum.merge(pulls);
        } else if self.pending.len() < PENDING_MAX {
            self.pending.insert(image, pulls);
            return self.pending.len() == PENDING_MAX / 2;
        } else {
            self.dropped += 1;
        }
        false
    }

    fn reports_due(&self) -> usize {
        usize::from(self.unacknowledged.is_some()) + self.pending.len().div_ceil(PullReport::IMAGES_MAX)
    }

    fn next_report(&mut self, is_counting: bool) -> PullReport {
        let report = self.unacknowledged.get_or_insert_with(|| {
            self.sequence += 1;
            let images = self.pending.extract_if(|_, _| true).take(PullReport::IMAGES_MAX);
            let mut images: Vec<_> = images.map(|((repository, digest), pulls)| (repository, digest, pulls)).collect();
            images.sort_unstable_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
            PullReport { session: self.session, sequence: self.sequence, is_counting, images }
        });
        report.clone()
    }

    /// The periodic and the final flush can overlap, so an acknowledgement may be for an earlier report.
    fn acknowledge(&mut self, sequence: u64) {
        self.unacknowledged.take_if(|report| report.sequence == sequence);
        self.pending.shrink_to(PullReport::IMAGES_MAX);
    }
}

pub(crate) struct PullCounter {
    metadata: MetadataClient,
    /// `None` if counting is off.
    interval: Option<Duration>,
    buffer: Mutex<Buffer>,
    half_full: Notify,
}

impl PullCounter {
    pub(crate) fn start(metadata: MetadataClient, interval: Option<Duration>, tasks: &Tasks) -> Arc<Self> {
        let buffer = Mutex::new(Buffer { session: random::below(u64::MAX), ..Buffer::default() });
        let counter = Arc::new(PullCounter { metadata, interval, buffer, half_full: Notify::new() });
        let (worker, shutdown) = (counter.clone(), tasks.token());
        tasks.supervise("pull counts", move || {
            let (worker, shutdown) = (worker.clone(), shutdown.clone());
            async move { shutdown.run_until_cancelled(worker.run()).await.unwrap_or_default() }
        });
        counter
    }

    pub(crate) fn record(&self, repository: RepositoryName, digest: Digest, kind: PullKind) {
        if self.interval.is_none() {
            return;
        }
        let pulls = match kind {
            PullKind::Download => Pulls { count: 1, last_pull_ms: clock::wall_ms(), ..Pulls::default() },
            PullKind::Check => Pulls { checks: 1, last_check_ms: clock::wall_ms(), ..Pulls::default() },
            PullKind::Indirect => Pulls { last_check_ms: clock::wall_ms(), ..Pulls::default() },
        };
        if self.buffer.lock().record((repository, digest), pulls) {
            self.half_full.notify_one();
        }
    }

    async fn run(&self) {
        let interval = self.interval.unwrap_or(RETRY_DELAY);
        loop {
            let result = self.flush().await;
            if let Err(error) = &result {
                debug!(%error, "could not report pull counts; will retry");
            }
            let requests = std::mem::take(&mut self.buffer.lock().dropped);
            if requests > 0 {
                warn!(
                    code = "pull_counts_dropped",
                    requests, "too many unreported images; some pulls were not counted"
                );
            }
            let delay = if result.is_ok() { interval } else { interval.min(RETRY_DELAY) };
            let _elapsed = tokio::time::timeout(delay, self.half_full.notified()).await;
        }
    }

    /// Reports the remaining pulls at shutdown, unless that would mean waiting for a quorum.
    pub(crate) async fn finish(&self) {
        if self.metadata.reads.quorum_lost_for().is_none() {
            let _result = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.flush()).await;
        }
        if self.buffer.lock().reports_due() > 0 {
            tracing::info!("stopping without a quorum; the latest pulls may be missing from the statistics");
        }
    }

    /// Sends only as many reports as are due at the start, so that steady pulls cannot keep it running.
    pub(crate) async fn flush(&self) -> Result<(), ProposeError> {
        let due = self.buffer.lock().reports_due();
        for _ in 0..due.max(usize::from(self.has_setting_changed())) {
            let report = self.buffer.lock().next_report(self.interval.is_some());
            let sequence = report.sequence;
            self.metadata.writes.propose(Origin::system(), Command::CountPulls(report)).await?;
            self.buffer.lock().acknowledge(sequence);
        }
        Ok(())
    }

    /// True if the cluster has yet to learn that this member turned counting on or off.
    fn has_setting_changed(&self) -> bool {
        let reads = &self.metadata.reads;
        let not_counting = reads.local_view().and_then(|view| view.members_not_counting_pulls());
        not_counting.is_ok_and(|members| members.contains(&reads.identity().member) != self.interval.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pull(buffer: &mut Buffer, number: usize) -> bool {
        let image = (RepositoryName::parse(&format!("app{number}")).expect("valid"), Digest::Sha256([1; 32]));
        buffer.record(image, Pulls { count: 1, ..Pulls::default() })
    }

    /// Acknowledges every report, and returns the number of pulls in each.
    fn drain(buffer: &mut Buffer) -> Vec<u64> {
        let counts = (0..buffer.reports_due()).map(|_| {
            let report = buffer.next_report(true);
            buffer.acknowledge(report.sequence);
            report.images.iter().map(|(_, _, pulls)| pulls.count).sum()
        });
        counts.collect()
    }

    #[test]
    fn unacknowledged_report_is_repeated_unchanged() {
        let mut buffer = Buffer::default();
        pull(&mut buffer, 0);
        let first = buffer.next_report(true);
        pull(&mut buffer, 0);
        pull(&mut buffer, 0);
        assert_eq!(buffer.next_report(true), first);
        assert_eq!(drain(&mut buffer), [1, 2]);
    }

    #[test]
    fn late_acknowledgement_keeps_the_next_report() {
        let mut buffer = Buffer::default();
        let first = buffer.next_report(true);
        buffer.acknowledge(first.sequence);
        pull(&mut buffer, 0);
        buffer.next_report(true);
        buffer.acknowledge(first.sequence);
        assert_eq!(drain(&mut buffer), [1]);
    }

    #[test]
    fn large_buffer_is_split_into_bounded_reports() {
        let mut buffer = Buffer::default();
        for number in 0..=PullReport::IMAGES_MAX {
            pull(&mut buffer, number);
        }
        assert_eq!(drain(&mut buffer), [PullReport::IMAGES_MAX as u64, 1]);
    }

    #[test]
    fn full_buffer_counts_only_known_images() {
        let mut buffer = Buffer::default();
        let early_reports = (0..=PENDING_MAX).filter(|number| pull(&mut buffer, *number)).count();
        pull(&mut buffer, 0);
        assert_eq!((early_reports, buffer.dropped), (1, 1));
        assert_eq!(drain(&mut buffer).iter().sum::<u64>(), PENDING_MAX as u64 + 1);
    }
}
