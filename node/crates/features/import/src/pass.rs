//! One walk over a source. Copying, the dry run and verification share it, so they agree on what belongs to an import.
//!
//! Images start in a fixed order and run concurrently. The oldest running image is the checkpoint from which another
//! worker resumes.

mod blob;
mod changes;
mod date;
mod deployed;
mod document;
mod download;
mod export;
mod image;
mod listing;
mod proxy_caches;
mod prune;
mod ranking;
mod referrers;
mod refill;
mod rollback;
mod series;
mod throttle;
mod turn;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use consensus::Origin;
use domain::{Reference, RepositoryName};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{clock, pipeline};
use state::command::Ingest;
use state::{SAFE_DEFAULTS_LEVEL, View};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::document::Document;
pub(crate) use self::listing::ListedRepository;
use self::listing::{Entry, Repository};
pub(crate) use self::prune::count_tags;
use self::referrers::ReferrerFailures;
use self::throttle::Throttle;
use self::turn::{Turn, Turns};
use crate::bandwidth::{Bandwidth, NodeBandwidth};
use crate::failure::{Failure, RetryBudget};
use crate::job::Job;
use crate::progress::Position;
use crate::safeguards::Safeguards;
use crate::services::Services;
use crate::settings::{Check, Replay};
use crate::source::{Listing, Source, SourceKind};
use crate::tally::{ProblemKind, Tally};

/// How long one step waits for a rate limit or for this cluster.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// The same for a dry run and for a forced finish.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(20);
/// Keeps the reason for a wait visible during the next attempt.
const WAIT_NOTICE: Duration = Duration::from_secs(2);
/// Each download of a larger blob holds megabytes of buffers, so fewer of them run concurrently.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Child manifests and referrers that are copied concurrently, for each image that `--concurrency` allows beyond one.
const MANIFESTS_PER_IMAGE: usize = 4;
const STORED_TAGS: &str = "whether the registry serves the tags that its storage has. Harbor, and GitLab with a \
     metadata database, do not; for those, verify an import of the registry's URL";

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
    /// Shared by the walks of all images.
    manifest_slots: Arc<Semaphore>,
    /// Shared by all repositories that are being pruned.
    deletion_slots: Semaphore,
    bandwidth: Arc<Bandwidth>,
    pruning: Mutex<prune::Pruning>,
    safeguards: Safeguards,
    throttle: Throttle,
    referrer_failures: Mutex<ReferrerFailures>,
    /// The newer exports that a restore has loaded already. Read when the pass starts.
    newer: OnceLock<Vec<Replay>>,
    /// The other jobs that read a newer export of the same cluster. Read when the pass starts.
    successors: OnceLock<Vec<Job>>,
}

#[derive(Default)]
struct RunningImages {
    tasks: JoinSet<Result<Position, Failure>>,
    /// The number of repositories that precede each image.
    positions: BTreeMap<Position, u64>,
}

fn source_notices(job: &Job, source: &dyn Source, mode: Mode) -> Vec<String> {
    match mode {
        Mode::Copy | Mode::Plan => job.tags_warning().into_iter().chain(source.notices()).collect(),
        Mode::Verify if job.settings.options.no_tags => vec!["tags, because the import has --no-tags".to_owned()],
        Mode::Verify if source.kind() == SourceKind::Storage => vec![STORED_TAGS.to_owned()],
        Mode::Verify => Vec::new(),
    }
}

async fn next_page(listing: &tokio::sync::Mutex<Listing<'_>>) -> Result<Option<Vec<String>>, Failure> {
    listing.lock().await.next().await.transpose()
}

fn problem_kind(mode: Mode, failure: &Failure) -> ProblemKind {
    match (mode, failure) {
        (Mode::Verify, Failure::Skipped(_)) => ProblemKind::Unchecked,
        (_, Failure::Skipped(_)) => ProblemKind::Conflict,
        (Mode::Verify, Failure::Unavailable(_)) => ProblemKind::VerifiedUnavailable,
        (Mode::Verify, Failure::Unchecked(_) | Failure::Transient(_)) => ProblemKind::Unchecked,
        (Mode::Verify, _) => ProblemKind::Difference,
        (_, Failure::Unavailable(_)) => ProblemKind::Unavailable,
        _ => ProblemKind::Failed,
    }
}

impl Pass {
    /// A dry run, which needs no worker.
    pub(crate) fn plan(
        services: Arc<Services>,
        job: Job,
        source: Arc<dyn Source>,
        tally: Arc<Mutex<Tally>>,
    ) -> Arc<Pass> {
        let safeguards = Safeguards::new(&job.progress);
        Pass::new(services, job, source, Mode::Plan, tally, safeguards)
    }

    pub(crate) fn new(
        services: Arc<Services>,
        job: Job,
        source: Arc<dyn Source>,
        mode: Mode,
        tally: Arc<Mutex<Tally>>,
        safeguards: Safeguards,
    ) -> Arc<Pass> {
        let concurrency = job.settings.options.concurrency();
        let is_remote = source.kind() == SourceKind::Registry;
        let node = if is_remote { services.bandwidth.clone() } else { NodeBandwidth::default() };
        let bandwidth = Arc::new(Bandwidth::new(job.settings.options.schedule(), node));
        {
            let mut tally = tally.lock();
            tally.has_referrers_api = job.progress.has_referrers_api && is_remote;
            source_notices(&job, &*source, mode).iter().for_each(|notice| tally.note(notice));
        }
        Arc::new(Pass {
            services,
            job,
            source,
            mode,
            tally,
            transfers: blob::Transfers::new(concurrency),
            manifest_slots: Arc::new(Semaphore::new((concurrency - 1) * MANIFESTS_PER_IMAGE)),
            deletion_slots: Semaphore::new(pipeline::DEPTH),
            bandwidth,
            pruning: Mutex::default(),
            safeguards,
            throttle: Throttle::default(),
            referrer_failures: Mutex::default(),
            newer: OnceLock::new(),
            successors: OnceLock::new(),
        })
    }

    pub(crate) fn run(self: Arc<Self>) -> Step<'static, Vec<ListedRepository>> {
        Box::pin(async move {
            let is_restoring = self.job.settings.options.restore;
            if is_restoring && self.replay()?.is_none() {
                return Box::pin(self.refill(true)).await.map(|()| Vec::new());
            }
            let newer = self.newer_replays()?;
            self.newer.get_or_init(|| newer.into_iter().map(|(_, replay)| replay).collect());
            let successors = self.read_successors()?;
            self.successors.get_or_init(|| successors);
            if self.mode == Mode::Copy && self.source.is_delta() && !is_restoring {
                let (services, job, source) = (self.services.clone(), self.job.clone(), self.source.clone());
                Pass::plan(services, job, source, Arc::default()).run().await?;
            }
            let mut listed = self.list().await?;
            self.check_history().await?;
            self.visit_all(&mut listed).await?;
            self.check_history().await?;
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
        // Retention ranks the tags of `--restore` by the order of their puts, and other imported tags by their dates.
        let is_ordered = self.job.settings.options.restore || self.services.reads.format_level() < SAFE_DEFAULTS_LEVEL;
        self.tally.lock().counts.images_done = 0;
        for (preceding, listed) in (0..).zip(listed) {
            if checkpoint.as_ref().is_some_and(|checkpoint| listed.source.as_str() < checkpoint.repository.as_str()) {
                self.tally.lock().counts.images_done += listed.images;
                continue;
            }
            let (repository, entries) = self.take_entries(listed).await?;
            let mut turns = Turns::new(self.can_rank_tags());
            for entry in entries {
                let position = entry.position(&repository.source);
                if checkpoint.as_ref().is_some_and(|checkpoint| position < *checkpoint) {
                    self.tally.lock().counts.images_done += 1;
                    continue;
                }
                self.await_images(&mut running, self.job.settings.options.concurrency() - 1).await?;
                running.positions.insert(position, preceding);
                let turn = (is_ordered && entry.modified_ms.is_some()).then(|| turns.take());
                running.tasks.spawn(self.clone().run_image(repository.clone(), entry, turn));
            }
        }
        self.await_images(&mut running, 0).await?;
        let mut tally = self.tally.lock();
        // A proxy in front of the source, or a lost permission, looks like this too.
        if tally.images_unavailable > 0 && tally.images_unavailable == tally.counts.images_done {
            let reason = "the source serves none of the images that it lists; check its address and the account";
            return Err(Failure::Permanent(reason.to_owned()));
        }
        let counts = &mut tally.counts;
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
        turn: Option<Turn>,
    ) -> Result<Position, Failure> {
        let position = entry.position(&repository.source);
        self.tally.lock().withdraw(repository.target.as_str(), &position.reference);
        let first = OnceLock::new();
        let result = self.retry(&|| Box::pin(image::visit(&self, &repository, &entry, &first, turn.as_ref()))).await;
        let is_unavailable = matches!(result, Err(Failure::Unavailable(_)));
        let is_omitted = is_unavailable || matches!(result, Err(Failure::Unchecked(_) | Failure::Transient(_)));
        let has_changed = self.park(repository.target.as_str(), &position.reference, result)?.unwrap_or(false);
        if let Some(turn) = turn {
            turn.finish().await;
        }
        let mut tally = self.tally.lock();
        tally.images_visited += 1;
        tally.images_unavailable += u64::from(is_unavailable);
        tally.counts.images_omitted += u64::from(is_omitted);
        tally.counts.images_done += 1;
        tally.counts.images_copied += u64::from(has_changed);
        Ok(position)
    }

    fn wait_max(&self) -> Duration {
        let is_urgent = self.mode == Mode::Plan || self.job.open_check() == Some(Check::ForceFinish);
        if is_urgent { SHORT_WAIT_MAX } else { WAIT_MAX }
    }

    /// Repeats a step from its start.
    async fn retry<'a, T>(&self, step: &(dyn Fn() -> Step<'a, T> + Sync)) -> Result<T, Failure> {
        let mut budget = RetryBudget::new(self.wait_max());
        loop {
            let failure = match step().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let Some(delay) = budget.next_delay(&failure) else {
                self.check_outage(&failure).await?;
                return Err(failure);
            };
            self.show_wait(&failure, delay);
            tokio::time::sleep(delay).await;
        }
    }

    /// Fails if the cause of `failure` is that the whole source is down.
    async fn check_outage(&self, failure: &Failure) -> Result<(), Failure> {
        if !matches!(failure, Failure::Transient(_)) {
            return Ok(());
        }
        let answer = self.request(&|| self.source.ping()).await;
        answer.map_err(|failure| Failure::Outage(failure.to_string()))
    }

    /// Sends one request to the source, and waits out its rate limit.
    async fn request<'a, T>(&self, request: &(dyn Fn() -> Step<'a, T> + Sync)) -> Result<T, Failure> {
        match self.request_within(self.wait_max(), request).await {
            Err(Failure::Wait { reason, .. }) => Err(Failure::Outage(reason)),
            other => other,
        }
    }

    async fn request_within<'a, T>(
        &self,
        wait_max: Duration,
        request: &(dyn Fn() -> Step<'a, T> + Sync),
    ) -> Result<T, Failure> {
        self.throttle.run(wait_max, request, &|failure: &Failure, delay: Duration| self.show_wait(failure, delay)).await
    }

    async fn fetch_document(&self, source: &RepositoryName, reference: &Reference) -> Result<Document, Failure> {
        self.request(&|| Box::pin(Document::fetch(&*self.source, source, reference))).await
    }

    fn show_wait(&self, failure: &Failure, delay: Duration) {
        if let Failure::Wait { reason, .. } = failure {
            self.tally.lock().waiting = Some((reason.clone(), clock::now() + delay + WAIT_NOTICE));
        }
    }

    /// Reports a failure that does not stop the pass, and returns `None` for it.
    fn park<T>(&self, repository: &str, reference: &str, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Err(failure) if failure.is_confined_to_image() => {
                let kind = problem_kind(self.mode, &failure);
                self.tally.lock().report(kind, repository, reference, &failure.to_string());
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn report_failure(&self, repository: &str, reference: &str, reason: &str) {
        let kind = if self.mode == Mode::Verify { ProblemKind::Difference } else { ProblemKind::Failed };
        self.tally.lock().report(kind, repository, reference, reason);
    }

    /// For a refused request without which a verification cannot tell whether the two sides differ.
    fn inconclusive(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Missing(reason) | Failure::Permanent(reason) if self.mode == Mode::Verify => {
                Failure::Unchecked(reason)
            }
            other => other,
        }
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
        let is_announced = self.job.settings.options.is_mirror();
        let job = self.job.row.name.clone();
        let is_edge_site = self.job.settings.options.follow;
        Origin::ingest(Ingest::Import { job, claim: self.job.row.claim.fence, source_ms, is_announced, is_edge_site })
    }
}
