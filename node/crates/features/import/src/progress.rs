//! What a worker reports about its job, stored as JSON in the job's rows.

use std::collections::VecDeque;

use runtime::clock;
use serde::{Deserialize, Serialize};
use upstream::{FeedCursor, HistoryMark};

/// The rate is averaged over this period.
const RATE_WINDOW_MS: u64 = 30_000;
/// A following job repeats a pass that has left failures after this time, which then doubles up to a day.
const PASS_RETRY_FIRST_MS: u64 = 60_000;
const PASS_RETRY_MAX_MS: u64 = 86_400_000;
/// While the source refuses the feed, the time doubles only this often, because the refusal probably fails the pass.
const REFUSED_DOUBLINGS_MAX: u32 = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// Changes with every report, so that other nodes can tell that the worker is alive.
    pub(crate) heartbeat: u64,
    /// The fence of the last worker that ended by itself.
    pub(crate) released_fence: u64,
    pub(crate) updated_ms: u64,
    pub(crate) stage: Stage,
    pub(crate) waiting: String,
    pub(crate) rate: Rate,
    /// What the unfinished pass serves, if there is one.
    pub(crate) serving: Option<PassRequest>,
    pub(crate) checkpoint: Option<Position>,
    /// One repository of each placement that the unfinished pass writes to, if its first worker was outside them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) samples: Vec<String>,
    pub(crate) started_ms: u64,
    pub(crate) counts: Counts,
    /// What the last pass served, even if it failed permanently.
    pub(crate) served: PassRequest,
    pub(crate) ended_ms: u64,
    /// Completed passes.
    pub(crate) passes: u64,
    pub(crate) completed_ms: u64,
    pub(crate) checks_served: u64,
    pub(crate) verifying: Counts,
    pub(crate) verification: Option<Verification>,
    /// What the last verification could not compare at all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) limitations: Vec<String>,
    /// What the operator should know about the last pass.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) notices: Vec<String>,
    /// The first of the projects that the last pass skipped, for a pass that cannot ask the source.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) proxy_caches: Vec<String>,
    /// The source has answered the referrers API in some pass.
    pub(crate) has_referrers_api: bool,
    pub(crate) error: String,
    /// Consecutive failed attempts, and when the next is due.
    pub(crate) failures: u32,
    pub(crate) retry_ms: u64,
    /// Set by a restore or recovery that paused the job, until a worker runs.
    pub(crate) is_restored: bool,
    /// Since this revision the job has read only registries, so every later manifest came with a tag.
    pub(crate) tagged_since: Option<u64>,
    /// The job has done without the partial downloads that were last tried before this Unix time.
    pub(crate) downloads_needed_since_ms: u64,
    pub(crate) feed: FeedProgress,
    /// The newest known event of a source that is a Longshore cluster.
    pub(crate) seen: Option<HistoryMark>,
    pub(crate) rollback: Option<Rollback>,
    /// The parts of a `PruneBudget`. Each text is an encoded [`domain::deletion_budget::DeletionBudget`].
    pub(crate) prune_budget: String,
    pub(crate) added_tags: String,
    pub(crate) replaced_tags: String,
    pub(crate) expected_tags: Option<u64>,
    /// The last complete pass, or later work, has counted something in [`Counts::withheld`].
    pub(crate) has_withheld: bool,
}

/// The source has gone backwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rollback {
    pub(crate) reason: String,
    /// The generation of the settings at that time.
    pub(crate) generation: u64,
}

impl Progress {
    /// Discards what refers to the source's former history, and requests a new pass.
    pub(crate) fn record_rollback(&mut self, rollback: Rollback) {
        self.rollback = Some(rollback);
        self.seen = None;
        self.feed = FeedProgress::default();
        self.serving = None;
        self.served.syncs = 0;
    }

    pub(crate) fn has_future_times(&self, now_ms: u64) -> bool {
        clock::is_future(self.updated_ms.max(self.ended_ms), now_ms)
    }

    /// Makes everything due that was scheduled while a clock was ahead.
    pub(crate) fn forget_future_times(&mut self, now_ms: u64) {
        if self.has_future_times(now_ms) {
            self.updated_ms = now_ms;
            self.started_ms = self.started_ms.min(now_ms);
            self.ended_ms = 0;
            self.retry_ms = 0;
            self.downloads_needed_since_ms = 0;
            self.feed.retry_now(now_ms);
        }
    }
}

/// The progress of a job that follows its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FeedProgress {
    /// The settings that the cursors are valid for.
    pub(crate) generation: u64,
    pub(crate) status: FeedStatus,
    /// Every earlier change is applied, listed as a problem, or left to the open pass.
    pub(crate) resume: Option<FeedCursor>,
    /// The last event up to which the job lacked nothing.
    pub(crate) applied: Option<String>,
    pub(crate) pending: u64,
    /// Why the last full pass has failed permanently.
    pub(crate) pass_error: String,
    /// Consecutive passes that were scheduled because of failures, and when the next is due. 0 if none is.
    pub(crate) pass_retries: u32,
    pub(crate) retry_pass_ms: u64,
}

impl FeedProgress {
    pub(crate) fn schedule_retry(&mut self, has_failures: bool, now_ms: u64) {
        if !has_failures {
            self.pass_retries = 0;
            self.retry_pass_ms = 0;
        } else if self.retry_pass_ms == 0 {
            if self.status.state == FeedState::Refused {
                self.pass_retries = self.pass_retries.min(REFUSED_DOUBLINGS_MAX);
            }
            self.retry_pass_ms = now_ms + (PASS_RETRY_FIRST_MS << self.pass_retries.min(16)).min(PASS_RETRY_MAX_MS);
            self.pass_retries = self.pass_retries.saturating_add(1);
        }
    }

    /// Makes a scheduled retry due, and starts the backoff again.
    pub(crate) fn retry_now(&mut self, now_ms: u64) {
        self.pass_retries = 0;
        self.retry_pass_ms = self.retry_pass_ms.min(now_ms);
    }
}

/// The outcome of the latest poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FeedStatus {
    pub(crate) state: FeedState,
    pub(crate) error: String,
    /// Why the source does not list this site.
    pub(crate) unlisted_reason: String,
    /// When a poll was last answered.
    pub(crate) contact_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "snake_case")]
pub(crate) enum FeedState {
    #[default]
    Connecting,
    Connected,
    /// The source cannot be reached.
    Disconnected,
    /// The feed has worked before, but the source now refuses it.
    Refused,
    /// The source answers, but never with a feed.
    Absent,
}

impl FeedState {
    /// True if scheduled passes have to replace the feed.
    pub(crate) fn needs_fallback(self) -> bool {
        matches!(self, FeedState::Refused | FeedState::Absent)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    #[default]
    Idle,
    Copying,
    Verifying,
}

/// The two counters that request passes: changes to the settings, and `import sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PassRequest {
    pub(crate) generation: u64,
    pub(crate) syncs: u64,
}

/// An image's place in the order of a pass. A checkpoint says that all images before it are done.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) repository: String,
    pub(crate) modified_ms: Option<u64>,
    pub(crate) reference: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    /// The totals are final.
    pub(crate) is_listed: bool,
    pub(crate) repositories: u64,
    pub(crate) repositories_done: u64,
    pub(crate) images: u64,
    pub(crate) images_done: u64,
    pub(crate) images_copied: u64,
    pub(crate) manifests: u64,
    pub(crate) tags: u64,
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
    pub(crate) pruned: u64,
    pub(crate) manifests_pruned: u64,
    /// Deletions and tag moves that wait for `import resume`.
    pub(crate) withheld: u64,
    pub(crate) failed: u64,
    pub(crate) conflicts: u64,
    pub(crate) differences: u64,
    pub(crate) extra: u64,
    pub(crate) unavailable: u64,
    pub(crate) unchecked: u64,
    /// The part of `differences` and `unchecked` that does not prevent finishing.
    pub(crate) waived: u64,
    /// The parts of `repositories` and `images` that a verification has not compared.
    pub(crate) repositories_omitted: u64,
    pub(crate) images_omitted: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verification {
    pub(crate) at_ms: u64,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rate {
    pub(crate) bytes_per_second: u64,
    pub(crate) images_per_second: u64,
    pub(crate) eta_seconds: Option<u64>,
}

/// The work that one worker has done after `elapsed_ms`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) elapsed_ms: u64,
    pub(crate) images: u64,
    pub(crate) bytes: u64,
}

impl Rate {
    pub(crate) fn between(first: Sample, last: Sample, images_left: u64) -> Rate {
        let (ms, images) = ((last.elapsed_ms - first.elapsed_ms).max(1), last.images - first.images);
        Rate {
            bytes_per_second: (last.bytes - first.bytes).saturating_mul(1000) / ms,
            images_per_second: images * 1000 / ms,
            eta_seconds: (images > 0).then(|| images_left.saturating_mul(ms).div_ceil(images * 1000)),
        }
    }
}

#[derive(Default)]
pub(crate) struct RateMeter(VecDeque<Sample>);

impl RateMeter {
    pub(crate) fn measure(&mut self, now: Sample, images_left: u64) -> Rate {
        self.0.retain(|sample| sample.elapsed_ms + RATE_WINDOW_MS >= now.elapsed_ms);
        let recent = Rate::between(self.0.front().copied().unwrap_or_default(), now, images_left);
        self.0.push_back(now);
        // One large image can take longer than the window.
        let overall = Rate::between(Sample::default(), now, images_left);
        Rate { eta_seconds: recent.eta_seconds.or(overall.eta_seconds), ..recent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_and_eta_follow_the_recent_speed() {
        let mut meter = RateMeter::default();
        meter.measure(Sample::default(), 1100);
        meter.measure(Sample { elapsed_ms: 60_000, images: 1000, bytes: 0 }, 100);
        let rate = meter.measure(Sample { elapsed_ms: 70_000, images: 1020, bytes: 5000 }, 80);
        assert_eq!(rate, Rate { bytes_per_second: 500, images_per_second: 2, eta_seconds: Some(40) });
    }

    #[test]
    fn failures_are_retried_less_and_less_often() {
        let mut feed = FeedProgress::default();
        let delays = [true, true, true, false, true].map(|has_failures| {
            feed.schedule_retry(has_failures, 0);
            std::mem::take(&mut feed.retry_pass_ms)
        });
        assert_eq!(delays, [60_000, 120_000, 240_000, 0, 60_000]);
    }

    #[test]
    fn long_refusal_does_not_delay_the_pass_that_follows_it() {
        let mut feed = FeedProgress { pass_retries: 20, ..FeedProgress::default() };
        feed.status.state = FeedState::Refused;
        feed.schedule_retry(true, 0);
        assert_eq!(feed.retry_pass_ms, 960_000);
        feed.retry_now(1000);
        assert_eq!((feed.retry_pass_ms, feed.pass_retries), (1000, 0));
        feed.schedule_retry(false, 2000);
        feed.retry_now(3000);
        assert_eq!(feed.retry_pass_ms, 0, "nothing has failed");
    }

    #[test]
    fn eta_is_unknown_until_an_image_is_done() {
        let rate = RateMeter::default().measure(Sample { elapsed_ms: 1000, images: 0, bytes: 7 }, 5);
        assert_eq!((rate.bytes_per_second, rate.eta_seconds), (7, None));
    }
}
