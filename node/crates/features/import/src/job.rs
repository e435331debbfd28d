//! A job's row with its settings and progress decoded, and the work that they call for.

use std::time::Duration;

use domain::RepositoryName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use state::rows::{ImportJob, ImportPhase};
use state::view::Error;

use crate::progress::{PassRequest, Progress};
use crate::settings::{Check, Settings};
use crate::source::SourceKind;

/// The time between the full passes of a following job without `--every`: with a feed, and without one.
const FOLLOWING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
pub(crate) const FALLBACK_INTERVAL: Duration = Duration::from_secs(15 * 60);

#[derive(Serialize, Deserialize)]
#[serde(tag = "encoding", rename_all = "snake_case")]
enum Versioned<T> {
    V1(T),
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&Versioned::V1(value)).expect("plain structures serialize")
}

fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, Error> {
    if bytes.is_empty() {
        return Ok(T::default());
    }
    let invalid = |error| Error { detail: format!("an import's row cannot be decoded: {error}") };
    serde_json::from_slice(bytes).map(|Versioned::V1(value)| value).map_err(invalid)
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub(crate) row: ImportJob,
    pub(crate) settings: Settings,
    pub(crate) progress: Progress,
}

impl Job {
    pub(crate) fn decode(row: ImportJob) -> Result<Job, Error> {
        Ok(Job { settings: decode(&row.settings)?, progress: decode(&row.progress)?, row })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.row.phase == ImportPhase::Finished
    }

    /// Set unless the source's tags are known to be current. Nothing in a registry's storage shows which product wrote
    /// it.
    pub(crate) fn tags_warning(&self) -> Option<String> {
        let command = format!("`cluster-cli import start {} --from URL --replace --prune`", self.row.name);
        match (self.settings.options.no_tags, self.settings.kind) {
            (true, _) => Some(format!("no tags are copied; copy them from the registry with {command}")),
            (false, SourceKind::Storage) => Some(format!(
                "the tags are read from the registry's storage. If it is that of Harbor, or of GitLab with a metadata \
                 database, they are out of date: correct them with {command}, or avoid them with --no-tags"
            )),
            (false, _) => None,
        }
    }

    pub(crate) fn selects(&self, source: &RepositoryName) -> bool {
        let listed = &self.settings.options.repositories;
        self.row.names.selects(source.as_str())
            && (listed.is_empty() || listed.binary_search_by(|name| name.as_str().cmp(source.as_str())).is_ok())
    }

    /// False before the first pass has ended, and while an incremental export waits for its base.
    pub(crate) fn has_loaded_export(&self) -> bool {
        self.progress.passes > 0 && self.progress.error.is_empty()
    }

    /// True if a following job lacks something that only another pass brings.
    pub(crate) fn has_failures(&self) -> bool {
        self.progress.counts.failed > 0 || !self.progress.feed.pass_error.is_empty() || self.rollback().is_some()
    }

    /// Why the source has gone backwards, unless an operator has accepted that. Meanwhile the job only adds content.
    pub(crate) fn rollback(&self) -> Option<&str> {
        let rollback = self.progress.rollback.as_ref().filter(|_| !self.is_finished())?;
        (rollback.generation >= self.settings.confirmed_generation).then_some(rollback.reason.as_str())
    }

    /// True from `import resume` to the end of the next pass, which prunes without a limit.
    pub(crate) fn is_pruning_confirmed(&self) -> bool {
        self.progress.served.generation < self.settings.confirmed_generation
    }

    /// How to release what the job withholds.
    pub(crate) fn resume_advice(&self) -> String {
        let command = format!("cluster-cli import resume {}", self.row.name);
        format!("`{command} --dry-run` lists the changes, and `{command}` applies them")
    }

    pub(crate) fn rollback_warning(&self) -> Option<String> {
        Some(format!(
            "the source has gone backwards ({}), so deletions and tag moves are paused, and only new tags are copied; \
             this registry may have the only copy of newer images, so push those to the source first; {}",
            self.rollback()?,
            self.resume_advice()
        ))
    }

    /// The Unix time at which a following job compares the whole source again.
    pub(crate) fn next_full_pass_ms(&self) -> u64 {
        let feed = &self.progress.feed;
        let default = if feed.status.state.needs_fallback() { FALLBACK_INTERVAL } else { FOLLOWING_INTERVAL };
        let every_ms = self.settings.options.every_ms;
        let scheduled_ms = self.progress.ended_ms + if every_ms > 0 { every_ms } else { default.as_secs() * 1000 };
        if feed.retry_pass_ms > 0 { scheduled_ms.min(feed.retry_pass_ms) } else { scheduled_ms }
    }

    pub(crate) fn pass_request(&self) -> PassRequest {
        PassRequest { generation: self.settings.generation, syncs: self.row.passes_requested }
    }

    /// True if a pass was requested or has begun, and has not ended.
    pub(crate) fn has_open_pass(&self) -> bool {
        self.progress.served != self.pass_request() || self.progress.serving.is_some()
    }

    pub(crate) fn open_check(&self) -> Option<Check> {
        (self.settings.checks != self.progress.checks_served).then_some(self.settings.check)
    }

    pub(crate) fn is_finishing(&self) -> bool {
        matches!(self.open_check(), Some(Check::Finish | Check::ForceFinish))
    }

    /// True if a worker has claimed the job and has not ended by itself. It may have crashed.
    pub(crate) fn has_worker(&self) -> bool {
        self.row.claim.owner.is_some() && self.row.claim.fence.0 != self.progress.released_fence
    }

    /// True if the operator has asked for something since the last worker ended.
    pub(crate) fn has_new_request(&self) -> bool {
        self.row.claim.owner.is_none() || self.progress.serving.unwrap_or(self.progress.served) != self.pass_request()
    }

    /// The Unix time from which the job needs a worker. 0 means immediately.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let every_ms = self.settings.options.every_ms;
        if self.is_finished() || self.row.is_paused {
            None
        } else if self.has_worker() || self.open_check().is_some() || self.settings.options.follow {
            Some(0)
        } else if self.has_open_pass() {
            Some(if self.has_new_request() { 0 } else { self.progress.retry_ms })
        } else {
            (every_ms > 0).then(|| self.progress.ended_ms + every_ms)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_settings_keep_their_meaning() {
        let stored = br#"{"encoding":"v1","every_ms":5000,"kind":"layout","checks":2,"check":"force_finish"}"#;
        let job = Job::decode(ImportJob { settings: stored.to_vec(), ..ImportJob::default() }).unwrap();
        assert_eq!((job.settings.options.every_ms, job.open_check()), (5000, Some(Check::ForceFinish)));
        assert_eq!(decode::<Settings>(&encode(&job.settings)).unwrap(), job.settings);
    }

    #[test]
    fn scheduled_pass_is_due_one_period_after_the_last() {
        let mut job = Job::default();
        assert_eq!(job.due_ms(), None);
        (job.progress.ended_ms, job.settings.options.every_ms) = (7000, 1000);
        assert_eq!(job.due_ms(), Some(8000));
    }

    #[test]
    fn following_job_compares_daily_and_more_often_without_a_feed() {
        let mut job = Job::default();
        assert_eq!(job.next_full_pass_ms(), 86_400_000);
        job.progress.feed.status.state = crate::progress::FeedState::Absent;
        assert_eq!(job.next_full_pass_ms(), 900_000);
        job.progress.feed.retry_pass_ms = 60_000;
        assert_eq!(job.next_full_pass_ms(), 60_000);
    }

    #[test]
    fn sync_overrides_the_backoff_of_a_failed_pass() {
        let mut job = Job::default();
        job.row.claim.owner = Some(domain::NodeId(1));
        (job.progress.serving, job.progress.retry_ms) = (Some(job.pass_request()), 9000);
        assert_eq!(job.due_ms(), Some(9000));
        job.row.passes_requested += 1;
        assert_eq!(job.due_ms(), Some(0));
    }

    #[test]
    fn times_in_the_future_delay_no_pass() {
        let mut job = Job::default();
        job.progress.ended_ms = 900_000_000;
        job.progress.retry_ms = 900_001_000;
        job.progress.forget_future_times(100_000_000);
        assert!(job.next_full_pass_ms().max(job.progress.retry_ms) <= 100_000_000);
    }
}
