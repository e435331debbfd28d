//! Claims a job, runs the work that is due, and reports on it. Every write carries the claim's fence, so a worker that
//! was replaced changes nothing.

mod follow;

use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, ProposeError, ReadConsistency, WatchTopic};
use parking_lot::Mutex;
use remotes::OperationError;
use runtime::clock;
use state::command::{ImportReport, KeyChanges, PassSummary, RemoteChange, WorkerChange};
use state::rows::{ImportJob, ImportPhase};

use crate::backlog::SharedBacklog;
use crate::bandwidth;
use crate::failure::{Failure, backoff};
use crate::job::{Job, encode};
use crate::pass::{Mode, Pass, count_tags};
use crate::progress::{Counts, PassRequest, Rate, RateMeter, Rollback, Sample, Stage, Verification};
use crate::safeguards::Safeguards;
use crate::services::{Services, is_storage};
use crate::settings::Check;
use crate::source::{REPOSITORIES_MAX, SourceKind};
use crate::tally::{self, ProblemKind, Problems, Tally, printable};
use crate::uses::UseReporter;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Lets a report outlast an election, so that running downloads continue.
const REPORT_ATTEMPTS_MAX: u32 = 10;
const ERROR_BYTES_MAX: usize = 2000;
/// Bounds the size of a progress report.
const PROXY_CACHES_STORED_MAX: usize = 100;
const PAUSED: &str = "downloads are paused, because the bandwidth limit is 0";

struct Worker {
    services: Arc<Services>,
    job: Job,
    /// Problem rows for the next report.
    unreported: KeyChanges,
    summary: Option<PassSummary>,
    /// Set while the worker follows the source's feed.
    backlog: Option<SharedBacklog>,
    safeguards: Safeguards,
}

enum Work {
    Pass(Mode),
    Changes(SharedBacklog),
}

fn summary(request: PassRequest, Counts { manifests, tags, pruned, bytes, .. }: Counts) -> PassSummary {
    PassSummary { serves: request.syncs, manifests, tags, pruned, bytes }
}

/// After an error the job is still due, and some node claims it again.
pub(crate) async fn run(services: Arc<Services>, seen: ImportJob) -> Result<(), OperationError> {
    let claim = WorkerChange::Claim { node: services.reads.identity().node, replaces: seen.claim.fence };
    let fence = services.propose(Origin::system(), RemoteChange::Import(seen.name.clone(), claim)).await?;
    let mut changes = services.reads.watch(WatchTopic::Remotes);
    let row = services.reads.view(ReadConsistency::Local, Some(fence)).await?.import(&seen.name)?;
    let is_claimed = |row: &ImportJob| row.claim.fence == fence && row.phase != ImportPhase::Finished;
    let Some(row) = row.filter(is_claimed) else { return Ok(()) };
    let job = Job::decode(row)?;
    let safeguards = Safeguards::new(&job.progress);
    if job.settings.options.prune {
        let row = job.row.clone();
        let tags = services.scan(move |view| count_tags(view, &view.import_repositories(&row, REPOSITORIES_MAX)?));
        let was_interrupted = seen.claim.fence.0 != job.progress.released_fence;
        safeguards.reconcile(tags.await?, was_interrupted, job.progress.passes == 0, services.cluster_time_ms()?);
    }
    let worker =
        Worker { services: services.clone(), job, unreported: Vec::new(), summary: None, backlog: None, safeguards };
    let mut settings = services.reads.watch(WatchTopic::Cluster);
    let zones = services.reads.zones()?;
    let mut work = Box::pin(worker.work());
    loop {
        tokio::select! {
            result = &mut work => return result,
            // The next claim resumes from the checkpoint, wherever the new placements ask.
            Ok(()) = settings.changed() => {
                if services.reads.zones()?.under(&seen.names.prefix) != zones.under(&seen.names.prefix) {
                    return Ok(());
                }
            }
            Ok(()) = changes.changed() => {
                if !services.reads.local_view()?.import(&seen.name)?.as_ref().is_some_and(is_claimed) {
                    return Ok(());
                }
            }
        }
    }
}

impl Worker {
    async fn work(mut self) -> Result<(), OperationError> {
        self.job.progress.is_restored = false;
        let since = self.job.progress.tagged_since.unwrap_or(self.job.row.claim.fence.0);
        self.job.progress.tagged_since = (self.job.settings.kind == SourceKind::Registry).then_some(since);
        if self.job.settings.options.follow && self.job.open_check().is_none() {
            return Box::pin(self.follow()).await;
        }
        let (check, mut outcome) = (self.job.open_check(), Ok(()));
        if self.job.has_open_pass() || (check.is_none() && self.job.settings.options.every_ms > 0) {
            outcome = self.copy().await?;
        }
        if let Err(Failure::Misplaced(samples)) = &mut outcome {
            self.job.progress.samples = std::mem::take(samples);
            outcome = Ok(());
        } else if let Some(check) = check {
            self.job.progress.verification = None;
            if outcome.is_ok() {
                outcome = self.verify().await?;
            }
            let counts = self.job.progress.verification.map(|result| result.counts);
            let is_accepted = counts.is_some_and(|counts| counts.differences + counts.unchecked == counts.waived);
            if check == Check::ForceFinish || (check == Check::Finish && is_accepted) {
                self.conclude(outcome);
                self.report().await?;
                let finish = RemoteChange::SetImportPhase { name: self.job.row.name, phase: ImportPhase::Finished };
                return Ok(self.services.propose(Origin::system(), finish).await.map(drop)?);
            }
            self.job.progress.checks_served = self.job.settings.checks;
        }
        self.conclude(outcome);
        self.release().await
    }

    async fn release(&mut self) -> Result<(), OperationError> {
        self.job.progress.released_fence = self.job.row.claim.fence.0;
        self.report().await
    }

    fn conclude(&mut self, outcome: Result<(), Failure>) {
        let progress = &mut self.job.progress;
        (progress.stage, progress.waiting, progress.rate.eta_seconds) = (Stage::Idle, String::new(), None);
        let Err(failure) = outcome else {
            (progress.error, progress.failures, progress.retry_ms) = (String::new(), 0, 0);
            return;
        };
        progress.error = printable(&failure.to_string(), ERROR_BYTES_MAX);
        progress.failures = progress.failures.saturating_add(1);
        progress.retry_ms = clock::wall_ms() + backoff(Duration::from_secs(1), progress.failures).as_secs() * 1000;
        tracing::warn!(
            code = "import_failed",
            import = self.job.row.name,
            error = progress.error,
            "import pass failed"
        );
    }

    async fn copy(&mut self) -> Result<Result<(), Failure>, OperationError> {
        let (request, stored) = (self.job.pass_request(), self.load_problems(ProblemKind::OF_PASS).await?);
        let last_differences = Arc::new(self.load_problems(&[ProblemKind::Difference]).await?);
        let mut tally = Tally { last_differences, ..Tally::default() };
        let progress = &mut self.job.progress;
        if progress.serving.replace(request) == Some(request) {
            tally.counts = Counts { is_listed: false, ..progress.counts };
            (tally.checkpoint, tally.problems) = (progress.checkpoint.clone(), stored.clone());
            tally.notices.clone_from(&progress.notices);
        } else {
            progress.samples.clear();
            (progress.started_ms, progress.error) = (clock::wall_ms(), String::new());
        }
        progress.stage = Stage::Copying;
        let outcome = self.run_pass(Work::Pass(Mode::Copy), tally, stored).await?;
        let Worker { services, job, .. } = &*self;
        let is_repeated = job.progress.passes > 0 && !job.settings.options.follow && !is_storage(&job.row.remote.url);
        if is_repeated && services.client(&job.row).is_ok_and(|client| client.is_longshore()) {
            UseReporter::since(job.progress.completed_ms).exchange(services, job).await;
        }
        let progress = &mut self.job.progress;
        let Counts { tags, pruned, bytes, failed, withheld, images_done: images, .. } = progress.counts;
        if outcome.as_ref().err().is_none_or(Failure::is_permanent) {
            (progress.serving, progress.checkpoint) = (None, None);
            (progress.served, progress.ended_ms) = (request, clock::wall_ms());
            self.summary = Some(summary(request, progress.counts));
            let error = outcome.as_ref().err().filter(|_| self.job.settings.options.follow);
            progress.feed.pass_error = printable(&error.map(ToString::to_string).unwrap_or_default(), ERROR_BYTES_MAX);
        }
        if outcome.is_ok() {
            (progress.passes, progress.completed_ms) = (progress.passes + 1, progress.ended_ms);
            progress.has_withheld = withheld > 0;
            // The source has everything that is here, so following it loses nothing.
            if withheld == 0 && failed == 0 {
                progress.rollback = None;
            }
            progress.downloads_needed_since_ms = if failed == 0 { progress.ended_ms } else { progress.started_ms };
            let elapsed_ms = progress.ended_ms.saturating_sub(progress.started_ms);
            progress.rate = Rate::between(Sample::default(), Sample { elapsed_ms, images, bytes }, 0);
            tracing::info!(import = self.job.row.name, images, tags, bytes, pruned, failed, "import pass completed");
        }
        Ok(outcome)
    }

    async fn verify(&mut self) -> Result<Result<(), Failure>, OperationError> {
        let (stored, rate) = (self.load_problems(ProblemKind::OF_VERIFICATION).await?, self.job.progress.rate);
        (self.job.progress.stage, self.job.progress.error) = (Stage::Verifying, String::new());
        let waivers = if self.job.is_finishing() { self.job.settings.waivers.clone() } else { Vec::new() };
        let outcome = self.run_pass(Work::Pass(Mode::Verify), Tally { waivers, ..Tally::default() }, stored).await?;
        let progress = &mut self.job.progress;
        let verification = Verification { at_ms: clock::wall_ms(), counts: progress.verifying };
        (progress.verification, progress.rate) = (outcome.is_ok().then_some(verification), rate);
        Ok(outcome)
    }

    async fn load_problems(&self, kinds: &'static [ProblemKind]) -> Result<Problems, OperationError> {
        let row = self.job.row.clone();
        Ok(self.services.scan(move |view| tally::load(view, &row, kinds)).await?)
    }

    /// Runs a pass in its own task, and reports on it meanwhile. `stored` mirrors the problem rows.
    async fn run_pass(
        &mut self,
        work: Work,
        tally: Tally,
        mut stored: Problems,
    ) -> Result<Result<(), Failure>, OperationError> {
        let mode = match &work {
            Work::Pass(mode) => *mode,
            Work::Changes(_) => Mode::Copy,
        };
        let tally = Arc::new(Mutex::new(tally));
        let (services, job, shared) = (self.services.clone(), self.job.clone(), tally.clone());
        let safeguards = self.safeguards.clone();
        let mut pass = tokio::task::JoinSet::new();
        pass.spawn(async move {
            // The source opened when the job was started, so it may open later or on another node.
            let source = services.open(&job).await.map_err(|error| Failure::Outage(error.to_string()))?;
            services.check_files(&job, &*source)?;
            let pass = Pass::new(services, job, source, mode, shared, safeguards);
            match work {
                Work::Pass(_) => pass.run().await.map(drop),
                Work::Changes(backlog) => pass.apply_changes(backlog).await,
            }
        });
        let (started, mut meter, mut ended) = (clock::now(), RateMeter::default(), None);
        loop {
            self.exchange()?;
            let now = tally.lock().clone();
            let (elapsed_ms, images, bytes) = (clock::elapsed_ms(started), now.images_visited, now.bytes_received);
            let images_left = now.counts.images.saturating_sub(now.counts.images_done);
            self.job.progress.rate = meter.measure(Sample { elapsed_ms, images, bytes }, images_left);
            self.record(mode, now, &mut stored);
            if let Some(outcome) = ended {
                return Ok(outcome);
            }
            self.report().await?;
            let joined = tokio::select! {
                joined = pass.join_next() => joined,
                _ = tokio::time::timeout(REPORT_INTERVAL, self.safeguards.wait_until_report_is_needed()) => None,
            };
            ended = joined.map(|result| result.unwrap_or_else(|error| Err(Failure::Outage(error.to_string()))));
        }
    }

    fn record(&mut self, mode: Mode, tally: Tally, stored: &mut Problems) {
        let progress = &mut self.job.progress;
        let waiting = tally.waiting.filter(|(_, until)| *until > clock::now());
        progress.waiting = waiting.map(|(reason, _)| printable(&reason, ERROR_BYTES_MAX)).unwrap_or_default();
        if mode == Mode::Copy && bandwidth::is_paused(&self.job.settings.options.schedule()) {
            progress.waiting = PAUSED.to_owned();
        }
        // A link that keeps breaking must not lengthen the backoff while downloads advance.
        if tally.has_resumable_progress {
            progress.failures = 0;
        }
        if tally.counts.is_listed {
            progress.error.clear();
            progress.proxy_caches = tally.proxy_caches.into_iter().take(PROXY_CACHES_STORED_MAX).collect();
        }
        progress.has_referrers_api |= tally.has_referrers_api;
        if mode == Mode::Copy {
            (progress.counts, progress.checkpoint) = (tally.counts, tally.checkpoint);
            progress.notices = tally.notices;
            progress.has_withheld |= tally.counts.withheld > 0;
        } else {
            progress.verifying = tally.counts;
            progress.limitations = tally.notices;
        }
        let removed = stored.keys().filter(|key| !tally.problems.contains_key(*key));
        self.unreported.extend(removed.map(|key| (key.clone(), None)));
        let added = tally.problems.iter().filter(|(key, reason)| stored.get(*key) != Some(reason));
        self.unreported.extend(added.map(|(key, reason)| (key.clone(), Some(reason.clone().into_bytes()))));
        *stored = tally.problems;
    }

    /// The new progress goes into the last command, so that no checkpoint passes a problem that is not stored.
    /// Fails after it has stored that the source has gone backwards, which ends the worker.
    async fn report(&mut self) -> Result<(), OperationError> {
        while self.unreported.len() > ImportReport::CHANGES_MAX {
            let problems = self.unreported.drain(..ImportReport::CHANGES_MAX).collect();
            self.send(problems, None).await?;
        }
        let reservation = self.safeguards.save(&mut self.job.progress);
        let rollback = self.safeguards.rollback();
        if let Some(reason) = rollback {
            let import = &self.job.row.name;
            tracing::warn!(code = "source_went_backwards", import, reason, "an import's source has gone backwards");
            let generation = self.job.settings.generation;
            self.job.progress.record_rollback(Rollback { reason: reason.to_owned(), generation });
        }
        self.job.progress.forget_future_times(clock::wall_ms());
        self.job.progress.heartbeat += 1;
        self.job.progress.updated_ms = clock::wall_ms();
        self.job.row.progress = encode(&self.job.progress);
        let (problems, summary) = (std::mem::take(&mut self.unreported), self.summary.take());
        self.send(problems, summary).await?;
        if let Some(reason) = rollback {
            return Err(OperationError::Conflict(format!("the source has gone backwards: {reason}")));
        }
        self.safeguards.mark_stored(reservation);
        Ok(())
    }

    async fn send(&self, problems: KeyChanges, pass: Option<PassSummary>) -> Result<(), ProposeError> {
        let row = &self.job.row;
        let (name, fence, progress) = (row.name.clone(), row.claim.fence, row.progress.clone());
        let report = ImportReport { name, fence, progress, problems, pass };
        let change = RemoteChange::ReportImport(Box::new(report));
        for _ in 1..REPORT_ATTEMPTS_MAX {
            match self.services.propose(Origin::system(), change.clone()).await {
                // A report whose outcome is unknown could overtake later ones. Only a new claim rules that out.
                Err(ProposeError::Busy | ProposeError::Unavailable { .. }) => tokio::time::sleep(REPORT_INTERVAL).await,
                result => return result.map(drop),
            }
        }
        self.services.propose(Origin::system(), change).await.map(drop)
    }
}
