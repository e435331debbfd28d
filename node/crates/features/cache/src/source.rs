//! The source of a local repository: an upstream of the cache, or the old registry during a cut-over.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::Origin;
use domain::{Reference, RepositoryName, Revision};
use parking_lot::Mutex;
use remotes::Remotes;
use runtime::{TaskKind, Tasks, clock};
use state::command::Ingest;
use state::rows::{self, ImportJob, NameMap, RemoteKind, TagOwnership};
use state::{View, view};
use tokio::sync::Semaphore;

use crate::health::{BACKOFF_FIRST, Failure, FailureKind, Health, Stats, increment};
use crate::settings::Settings;

mod table;

pub(crate) use table::Route;
pub use table::Sources;

/// Another registry. An operator's change replaces this value, which ends any backoff.
#[derive(derive_more::Display)]
#[display("{} `{name}`", if job.is_some() { "the source of import" } else { "upstream" })]
pub struct Remote {
    pub name: String,
    pub prefix: String,
    pub settings: Settings,
    pub stats: Arc<Stats>,
    /// The revision of the operator's last change. No two remotes have the same.
    pub(crate) changed: Revision,
    pub(crate) health: Mutex<Health>,
    /// Limits the running and waiting lookups of each remote, so that one that hangs cannot block the others.
    pub(crate) lookups: Arc<Semaphore>,
    pub(crate) running_lookups: Semaphore,
    /// Each download of a manifest for `warm` holds a clone, because the reported budget does not count it yet.
    pub(crate) warming: Arc<()>,
    /// Set during a cut-over.
    job: Option<ImportJob>,
    names: NameMap,
    /// If not empty, the only names that may be fetched.
    repositories: BTreeSet<String>,
    /// Selects tags with the globs of an import's `--tags`.
    tags: NameMap,
    pub(crate) connection: rows::Remote,
    clients: Remotes,
    tasks: Tasks,
}

impl Remote {
    fn kind(&self) -> RemoteKind {
        if self.job.is_some() { RemoteKind::Import } else { RemoteKind::Upstream }
    }

    pub(crate) fn client(&self) -> Result<upstream::Client, upstream::Error> {
        self.clients.client(&self.kind().sealing_context(&self.name), &self.connection)
    }

    /// After one repository's failure, finds out whether the whole source is failing.
    async fn check(self: Arc<Self>, last_success_ms: u64) {
        let ping = async { Box::pin(self.client()?.check_health()).await };
        let failure = match tokio::time::timeout(self.settings.timeout(), ping).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(Failure::new((&error).into(), format!("cannot use {self}: {error}"))),
            Err(_) => Some(Failure::new(FailureKind::Unreachable, format!("{self} does not answer; retry later"))),
        };
        let mut health = self.health.lock();
        health.is_checking = false;
        // Any success in the meantime shows more than the check.
        if let Some(failure) = failure.filter(|_| health.last_success_ms == last_success_ms) {
            health.fail_source(&failure, clock::now());
        }
    }
}

/// One repository of a [`Remote`].
#[derive(Clone)]
pub struct Source {
    /// The local name.
    pub repository: RepositoryName,
    pub remote_name: RepositoryName,
    pub remote: Arc<Remote>,
}

impl Source {
    pub fn is_fallback(&self) -> bool {
        self.remote.job.is_some()
    }

    /// The author of the writes that store this source's content.
    pub fn origin(&self) -> Origin {
        let name = self.remote.name.clone();
        let ingest = if self.is_fallback() { Ingest::Fallback { job: name } } else { Ingest::Cache { upstream: name } };
        Origin::ingest(ingest)
    }

    pub fn client(&self) -> Result<upstream::Client, Failure> {
        self.remote.client().map_err(|error| self.record_failure(&error))
    }

    /// The name of the region that should contact the source.
    pub fn via(&self) -> Option<&str> {
        self.remote.settings.via.as_deref()
    }

    /// A recent failure of the repository or the whole source, while requests that have another answer should not be
    /// sent.
    pub fn backing_off(&self) -> Option<Failure> {
        self.remote.health.lock().backing_off(&self.repository, clock::now())
    }

    /// Suspends the checks of this repository's tags. Only a failed request for a manifest is a reason for that.
    pub(crate) fn back_off(&self, failure: &Failure) {
        self.remote.health.lock().fail_repository(&self.repository, failure, clock::now());
    }

    pub fn record_failure(&self, error: &upstream::Error) -> Failure {
        let message = format!("cannot fetch `{}` from {}: {error}", self.remote_name, self.remote);
        let failure = Failure { retry_after: error.retry_after, ..Failure::new(error.into(), message) };
        // A mistyped name says nothing about the source's health.
        if !error.is_not_found() && !error.is_repository_hidden() {
            self.record(&failure);
        }
        failure
    }

    pub(crate) fn record_timeout(&self) -> Failure {
        let failure = self.timeout_failure();
        self.record(&failure);
        failure
    }

    pub(crate) fn timeout_failure(&self) -> Failure {
        let prefix = format!("cannot fetch `{}` from {}", self.remote_name, self.remote);
        if self.remote.client().is_ok_and(|client| client.is_throttled(&self.remote_name)) {
            let message = format!("{prefix}: it limits the rate of requests; retry shortly");
            return Failure { retry_after: Some(BACKOFF_FIRST), ..Failure::new(FailureKind::RateLimited, message) };
        }
        Failure::new(FailureKind::Unreachable, format!("{prefix}: timed out; retry later"))
    }

    fn record(&self, failure: &Failure) {
        increment(&self.remote.stats.errors);
        let now = clock::now();
        let mut health = self.remote.health.lock();
        if health.current_failure().is_none() {
            tracing::warn!(code = "upstream_failed", error = %failure, "request to another registry failed");
        }
        health.last_failure = Some((clock::wall_ms().max(health.last_success_ms + 1), failure.clone()));
        if failure.kind == FailureKind::LoginRejected {
            let message = format!("{} rejects the login; ask an operator to set it again", self.remote);
            health.fail_source(&Failure::new(failure.kind, message), now);
        } else if failure.kind != FailureKind::RateLimited && !health.is_checking && !health.is_suspended(now) {
            health.is_checking = true;
            let check = self.remote.clone().check(health.last_success_ms);
            drop(health);
            let stopping = self.remote.tasks.token();
            self.remote.tasks.spawn(TaskKind::Transfer, "check upstream", async move {
                stopping.run_until_cancelled(check).await;
            });
        }
    }

    pub fn record_success(&self) {
        let mut health = self.remote.health.lock();
        if health.current_failure().is_some() {
            tracing::info!(name = self.remote.name, "another registry responds again");
        }
        health.recover(&self.repository);
        let after_failure = health.last_failure.as_ref().map_or(0, |(at_ms, _)| at_ms + 1);
        health.last_success_ms = clock::wall_ms().max(after_failure);
    }

    /// True if the source does not have the item. Many registries deny access to unknown repositories, which includes
    /// all that are new since the cut-over.
    pub(crate) fn is_absent(&self, error: &upstream::Error) -> bool {
        error.is_not_found() || (self.is_fallback() && error.may_be_unknown_repository())
    }

    /// Records the result of a request. `None` if the source does not have the item.
    pub(crate) fn observe<T>(&self, result: Result<T, upstream::Error>) -> Result<Option<T>, Failure> {
        let found = match result {
            Ok(value) => Some(value),
            Err(error) if self.is_absent(&error) => None,
            Err(error) => return Err(self.record_failure(&error)),
        };
        self.record_success();
        Ok(found)
    }

    /// True if the rest of the source's rate limit should be left to clients.
    pub(crate) fn is_below_reserve(&self) -> bool {
        self.is_below_reserve_after(0)
    }

    /// The same, after this many further pulls.
    pub(crate) fn is_below_reserve_after(&self, pulls: u64) -> bool {
        let Some(mut budget) = self.remote.client().ok().and_then(|client| client.budget()) else { return false };
        budget.remaining = budget.remaining.saturating_sub(pulls);
        self.remote.settings.reserve.map_or_else(|| budget.is_below_reserve(), |reserve| budget.remaining <= reserve)
    }

    /// True if the cut-over has ended in `view`, whose tombstones may therefore be gone.
    pub(crate) fn is_detached(&self, view: &View) -> Result<bool, view::Error> {
        let Some(job) = &self.remote.job else { return Ok(false) };
        let current = view.import(&job.name)?;
        Ok(current.is_none_or(|row| row.created != job.created || row.phase != rows::ImportPhase::Cutover))
    }

    /// True if a local push, a deletion or a tag filter takes precedence over the source of a cut-over.
    pub(crate) fn is_overridden(&self, view: &View, reference: &Reference) -> Result<bool, view::Error> {
        let Some(job) = &self.remote.job else { return Ok(false) };
        match reference {
            Reference::Digest(digest) => Ok(view.is_manifest_deleted(job, &self.repository, digest)?
                || view.is_repository_deleted(job, &self.repository)?),
            Reference::Tag(tag) if !self.remote.tags.selects(tag.as_str()) && view::tag_subject(tag).is_none() => {
                Ok(true)
            }
            Reference::Tag(tag) => {
                let ownership = view.tag_ownership(job, &self.repository, tag)?;
                Ok(matches!(ownership, TagOwnership::Local | TagOwnership::Deleted))
            }
        }
    }
}
