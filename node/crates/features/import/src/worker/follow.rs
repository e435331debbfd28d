//! The worker of a job that follows its source. It keeps its claim, applies the changes that the feed names, and runs
//! a full pass when the feed is not enough.

use std::sync::Arc;

use domain::site::SiteState;
use remotes::OperationError;
use runtime::clock;
use state::rows::ImportJob;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::{REPORT_INTERVAL, Work, Worker, summary};
use crate::backlog::{Backlog, SharedBacklog};
use crate::failure::Failure;
use crate::job::{Job, encode};
use crate::progress::{Counts, FeedProgress, FeedState, Stage};
use crate::tally::{ProblemKind, Tally};
use crate::{bandwidth, feed};

/// The state to report, if the backlog does not show it.
fn activity(job: &Job) -> Option<SiteState> {
    if bandwidth::is_paused(&job.settings.options.schedule()) {
        Some(SiteState::Paused)
    } else if job.has_failures() || !job.progress.error.is_empty() {
        Some(SiteState::Failing)
    } else {
        job.has_open_pass().then_some(SiteState::Syncing)
    }
}

/// A pass starts after the first poll, so that the feed has every change that the pass misses.
fn may_work(job: &Job) -> bool {
    let is_backing_off = clock::wall_ms() < job.progress.retry_ms && !job.has_new_request();
    job.progress.feed.status.state != FeedState::Connecting && !is_backing_off
}

impl Worker {
    pub(super) async fn follow(mut self) -> Result<(), OperationError> {
        let generation = self.job.settings.generation;
        if self.job.progress.feed.generation != generation {
            self.job.progress.feed = FeedProgress { generation, ..FeedProgress::default() };
        }
        let is_complete = !self.job.has_open_pass() && !self.job.has_failures();
        let backlog = Arc::new(watch::Sender::new(Backlog::new(&self.job.progress.feed, is_complete)));
        self.backlog = Some(backlog.clone());
        let services = self.services.clone();
        let job = self.job.clone();
        let safeguards = self.safeguards.clone();
        let (rules, seen_rules) = watch::channel(String::new());
        tokio::select! {
            biased;
            result = Box::pin(self.serve(&backlog)) => result,
            never = Box::pin(feed::follow(&services, &job, &backlog, &safeguards, rules)) => match never {},
            never = Box::pin(crate::uses::follow(&services, &job, seen_rules)) => match never {},
        }
    }

    /// Returns if another region should have the job.
    async fn serve(&mut self, backlog: &SharedBacklog) -> Result<(), OperationError> {
        let mut updates = backlog.subscribe();
        let mut ticks = tokio::time::interval(REPORT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.exchange()?;
            let (needs_pass, has_changes) = {
                let backlog = updates.borrow_and_update();
                (backlog.needs_pass(), backlog.has_changes())
            };
            if may_work(&self.job) && (needs_pass || self.job.has_open_pass()) {
                if !self.run_full_pass(backlog, needs_pass).await? {
                    return self.release().await;
                }
            } else if may_work(&self.job) && has_changes {
                self.apply_changes(backlog).await?;
            } else {
                tokio::select! {
                                    _ = ticks.tick() => self.report_while_idle().await?,
                                    () = self.safeguards.wait_until_report_is_needed() => self.report().await?,
                _ = updates.changed() => {}
                                }
            }
        }
    }

    /// A single node needs no heartbeat, because no other could take over.
    async fn report_while_idle(&mut self) -> Result<(), OperationError> {
        if self.services.reads.member_count()? > 1 || encode(&self.job.progress) != self.job.row.progress {
            self.report().await?;
        }
        Ok(())
    }

    /// Passes the job's requests to the backlog, and takes its cursors for the next report. The problems in that report
    /// must be read later, so that no cursor passes a failure that is not stored.
    pub(super) fn exchange(&mut self) -> Result<(), OperationError> {
        let Some(backlog) = &self.backlog else { return Ok(()) };
        let job = &mut self.job;
        // `import sync` and key rotations change the row without ending the claim.
        let latest = self.services.reads.local_view()?.import(&job.row.name)?;
        if let Some(row) = latest.filter(|row| row.claim.fence == job.row.claim.fence) {
            job.row = ImportJob { progress: std::mem::take(&mut job.row.progress), ..row };
        }
        job.progress.forget_future_times(clock::wall_ms());
        let is_pass_due = job.has_open_pass() || job.next_full_pass_ms() <= clock::wall_ms();
        let state_before = job.progress.feed.status.state;
        backlog.send_modify(|backlog| {
            if is_pass_due && job.progress.serving.is_none() {
                backlog.request_pass();
            }
            backlog.activity = activity(job);
            backlog.save(&mut job.progress.feed);
        });
        if state_before != FeedState::Connected && job.progress.feed.status.state == FeedState::Connected {
            job.progress.retry_ms = 0;
            if state_before == FeedState::Refused {
                job.progress.feed.retry_now(clock::wall_ms());
            }
        }
        Ok(())
    }

    /// Resumes the open pass unless `is_new`. Returns false if another region should have the job.
    async fn run_full_pass(&mut self, backlog: &SharedBacklog, is_new: bool) -> Result<bool, OperationError> {
        if is_new {
            backlog.send_modify(Backlog::begin_pass);
            self.job.progress.serving = None;
        }
        self.job.progress.feed.retry_pass_ms = 0;
        let outcome = self.copy().await?;
        if let Err(Failure::Misplaced(samples)) = outcome {
            self.job.progress.samples = samples;
            self.conclude(Ok(()));
            return Ok(false);
        }
        self.end_attempt(backlog, outcome).await?;
        // The `--via` region may be back.
        let chosen = self.services.chosen_region(&self.job)?;
        Ok(self.job.has_open_pass() || chosen.is_none_or(|region| region == self.services.reads.region()))
    }

    async fn apply_changes(&mut self, backlog: &SharedBacklog) -> Result<(), OperationError> {
        let stored = self.load_problems(ProblemKind::OF_PASS).await?;
        let progress = &mut self.job.progress;
        let Counts { failed, conflicts, unavailable, .. } = progress.counts;
        let tally = Tally {
            counts: Counts { is_listed: true, failed, conflicts, unavailable, ..Counts::default() },
            problems: stored.clone(),
            notices: progress.notices.clone(),
            ..Tally::default()
        };
        progress.stage = Stage::Copying;
        progress.started_ms = clock::wall_ms();
        let mut outcome = self.run_pass(Work::Changes(backlog.clone()), tally, stored).await?;
        self.summary = Some(summary(self.job.progress.served, self.job.progress.counts));
        if outcome.is_ok() && !self.job.has_failures() && backlog.borrow().site_state() == SiteState::Idle {
            self.job.progress.downloads_needed_since_ms = clock::wall_ms();
        }
        // Too many tags are gone. A full pass checks them against the limit together.
        if outcome.as_ref().is_err_and(Failure::is_permanent) {
            backlog.send_modify(Backlog::request_pass);
            outcome = Ok(());
        }
        self.end_attempt(backlog, outcome).await
    }

    async fn end_attempt(
        &mut self,
        backlog: &SharedBacklog,
        outcome: Result<(), Failure>,
    ) -> Result<(), OperationError> {
        let is_permanent = outcome.as_ref().is_err_and(Failure::is_permanent);
        self.conclude(outcome);
        // Further changes need not wait for the next attempt of the pass.
        if is_permanent {
            self.job.progress.retry_ms = 0;
        }
        let has_failures = self.job.has_failures();
        let is_pass_open = self.job.progress.serving.is_some();
        if !is_pass_open {
            self.job.progress.feed.schedule_retry(has_failures, clock::wall_ms());
        }
        backlog.send_modify(|backlog| backlog.end_attempt(!has_failures && !is_pass_open));
        self.exchange()?;
        self.report().await
    }
}
