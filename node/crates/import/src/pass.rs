//! One walk over a source. Copying, the dry run and verification share it, so they agree on what belongs to an import.
//!
//! Images start in a fixed order and run concurrently. The oldest running image is the checkpoint from which another
//! worker resumes.

mod blob;
mod document;
mod export;
mod image;
mod listing;
mod prune;
mod ranking;
mod refill;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use consensus::Origin;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::clock;
use state::View;
use state::command::Ingest;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(crate) use self::listing::ListedRepository;
use self::listing::{Entry, Repository};
use crate::failure::{Failure, RetryBudget};
use crate::job::Job;
use crate::progress::Position;
use crate::services::Services;
use crate::settings::{Check, Replay};
use crate::source::Source;
use crate::tally::{ProblemKind, Tally};

/// How long one step waits for a rate limit or for this cluster.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// The same for a dry run and for a forced finish.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(20);
/// Keeps the reason for a wait visible during the next attempt.
const WAIT_NOTICE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Copy,
    /// Counts what `Copy` would download.
    Plan,
    /// Reports what `Copy` would change.
    Verify,
}

type Step<'a, T> = BoxFuture<'a, Result<T, Failure>>;

pub(crate) struct Pass {
    services: Arc<Services>,
    job: Job,
    source: Arc<dyn Source>,
    mode: Mode,
    tally: Arc<Mutex<Tally>>,
    transfers: blob::Transfers,
    /// The newer exports that a restore has loaded already. Read when the pass starts.
    newer: OnceLock<Vec<Replay>>,
}

#[derive(Default)]
struct RunningImages {
    tasks: JoinSet<Result<Position, Failure>>,
    /// The number of repositories that precede each image.
    positions: BTreeMap<Position, u64>,
}

impl Pass {
    pub(crate) fn new(
        services: Arc<Services>,
        job: Job,
        source: Arc<dyn Source>,
        mode: Mode,
        tally: Arc<Mutex<Tally>>,
    ) -> Arc<Pass> {
        let transfers = blob::Transfers::new(job.settings.options.concurrency());
        Arc::new(Pass { services, job, source, mode, tally, transfers, newer: OnceLock::new() })
    }

    pub(crate) fn run(self: Arc<Self>) -> Step<'static, Vec<ListedRepository>> {
        Box::pin(async move {
            let is_restoring = self.job.settings.options.restore;
            if is_restoring && self.replay()?.is_none() {
                return Box::pin(self.refill(true)).await.map(|()| Vec::new());
            }
            let newer = self.newer_replays()?;
            self.newer.get_or_init(|| newer.into_iter().map(|(_, replay)| replay).collect());
            if self.mode == Mode::Copy && self.source.is_delta() && !is_restoring {
                let (services, job, source) = (self.services.clone(), self.job.clone(), self.source.clone());
                Pass::new(services, job, source, Mode::Plan, Arc::default()).run().await?;
            }
            let mut listed = self.list().await?;
            self.visit_all(&mut listed).await?;
            self.handle_removed_tags(&listed).await?;
            if is_restoring && self.mode == Mode::Copy {
                Box::pin(self.rank_tags(&mut listed)).await?;
            }
            if is_restoring && self.mode != Mode::Plan {
                Box::pin(self.refill(false)).await?;
            }
            Ok(listed)
        })
    }

    async fn visit_all(self: &Arc<Self>, listed: &mut [ListedRepository]) -> Result<(), Failure> {
        let checkpoint = self.tally.lock().checkpoint.clone();
        let mut running = RunningImages::default();
        self.tally.lock().counts.images_done = 0;
        for (preceding, listed) in (0..).zip(listed) {
            if checkpoint.as_ref().is_some_and(|checkpoint| listed.source.as_str() < checkpoint.repository.as_str()) {
                self.tally.lock().counts.images_done += listed.images;
                continue;
            }
            let (repository, entries) = self.take_entries(listed).await?;
            let mut previous = None;
            for entry in entries {
                let position = entry.position(&repository.source);
                if checkpoint.as_ref().is_some_and(|checkpoint| position < *checkpoint) {
                    self.tally.lock().counts.images_done += 1;
                    continue;
                }
                self.await_images(&mut running, self.job.settings.options.concurrency() - 1).await?;
                running.positions.insert(position, preceding);
                // Retention ranks tags by the order of their puts, so tags with known times take turns.
                let done = CancellationToken::new();
                let turn = entry.modified_ms.and_then(|_| previous.replace(done.clone()));
                running.tasks.spawn(self.clone().run_image(repository.clone(), entry, turn, done));
            }
        }
        self.await_images(&mut running, 0).await?;
        let counts = &mut self.tally.lock().counts;
        (counts.repositories_done, counts.images) = (counts.repositories, counts.images_done);
        Ok(())
    }

    /// Waits until at most `limit` images are running, and advances the checkpoint.
    async fn await_images(&self, running: &mut RunningImages, limit: usize) -> Result<(), Failure> {
        while running.tasks.len() > limit
            && let Some(ended) = running.tasks.join_next().await
        {
            let position = ended.map_err(|error| Failure::Outage(error.to_string()))??;
            if let Some((oldest, preceding)) = running.positions.first_key_value() {
                let mut tally = self.tally.lock();
                (tally.checkpoint, tally.counts.repositories_done) = (Some(oldest.clone()), *preceding);
            }
            running.positions.remove(&position);
        }
        Ok(())
    }

    async fn run_image(
        self: Arc<Self>,
        repository: Arc<Repository>,
        entry: Entry,
        turn: Option<CancellationToken>,
        done: CancellationToken,
    ) -> Result<Position, Failure> {
        let position = entry.position(&repository.source);
        self.tally.lock().withdraw(repository.target.as_str(), &position.reference);
        let first = OnceLock::new();
        let result = self.retry(&|| Box::pin(image::visit(&self, &repository, &entry, &first, turn.as_ref()))).await;
        let has_changed = self.park(repository.target.as_str(), &position.reference, result)?.unwrap_or(false);
        if let Some(turn) = turn {
            turn.cancelled().await;
        }
        done.cancel();
        let mut tally = self.tally.lock();
        tally.images_visited += 1;
        tally.counts.images_done += 1;
        tally.counts.images_copied += u64::from(has_changed);
        Ok(position)
    }

    async fn retry<'a, T>(&self, step: &(dyn Fn() -> Step<'a, T> + Sync)) -> Result<T, Failure> {
        let is_urgent = self.mode == Mode::Plan || self.job.open_check() == Some(Check::ForceFinish);
        let mut budget = RetryBudget::new(if is_urgent { SHORT_WAIT_MAX } else { WAIT_MAX });
        loop {
            let failure = match step().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let Some(delay) = budget.next_delay(&failure) else {
                if matches!(failure, Failure::Transient(_)) {
                    self.source.ping().await.map_err(|error| Failure::Outage(error.to_string()))?;
                }
                return Err(failure);
            };
            if let Failure::Wait { reason, .. } = failure {
                self.tally.lock().waiting = Some((reason, clock::now() + delay + WAIT_NOTICE));
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Reports a failure that does not stop the pass, and returns `None` for it.
    fn park<T>(&self, repository: &str, reference: &str, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Err(failure) if failure.is_confined_to_image() => {
                self.report_failure(repository, reference, &failure.to_string());
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn report_failure(&self, repository: &str, reference: &str, reason: &str) {
        let kind = if self.mode == Mode::Verify { ProblemKind::Difference } else { ProblemKind::Failed };
        self.tally.lock().report(kind, repository, reference, reason);
    }

    /// Lists a change to existing content in the result of a dry run.
    fn announce(&self, change: std::fmt::Arguments<'_>) {
        if self.mode == Mode::Plan {
            self.tally.lock().announce(change);
        }
    }

    fn view(&self) -> Result<View, Failure> {
        Ok(self.services.reads.local_view()?)
    }

    fn origin(&self, source_ms: Option<u64>) -> Origin {
        Origin::ingest(Ingest::Import { job: self.job.row.name.clone(), claim: self.job.row.claim.fence, source_ms })
    }
}
