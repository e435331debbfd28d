//! The task that takes a backup every interval, deletes expired ones, and retries after failures.

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use admin::phase::PhaseCell;
use admin::readiness::HealthSnapshot;
use consensus::ReadConsistency;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{Backoff, TaskKind, Tasks};

use super::name::{BackupName, Series};
use super::plan::{self, Eligibility, History};
use super::worker::Worker;
use super::write::{Summary, write};
use crate::config::Config;
use crate::telemetry::BackupStatus;

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a node that is joining or leaving checks whether that has changed.
const INACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the schedule, if a destination is configured. Shutdown abandons a running backup.
pub(crate) fn start(config: Arc<Config>, phase: PhaseCell, status: Arc<Mutex<BackupStatus>>, tasks: &Tasks) {
    let Some(destination) = config.backup.destination() else { return };
    status.lock().interval = Some(config.backup.interval.0);
    let worker = Worker::new(Arc::clone(&config));
    let schedule = Schedule { config, destination, phase, status, worker, due: None };
    tasks.spawn(TaskKind::Worker, "backups", tasks.token().run_until_cancelled_owned(schedule.run()).map(drop));
}

struct Schedule {
    config: Arc<Config>,
    destination: String,
    phase: PhaseCell,
    status: Arc<Mutex<BackupStatus>>,
    worker: Worker,
    /// When the next backup is due. Derived from the destination once, and from the monotonic clock afterwards.
    due: Option<Instant>,
}

impl Schedule {
    async fn run(mut self) {
        let timeout = self.config.backup.timeout.0;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX.min(self.config.backup.interval.0));
        loop {
            tokio::time::sleep_until(self.due.unwrap_or_else(clock::now)).await;
            let services = self.phase.get().services().filter(|_| self.eligibility() != Eligibility::Inactive);
            let Some(services) = services else {
                tokio::time::sleep(INACTIVE_POLL_INTERVAL).await;
                continue;
            };
            let result = tokio::time::timeout(timeout, self.attempt(&services)).await.unwrap_or_else(|_| {
                let timeout = domain::units::exact_duration(timeout.as_millis().try_into().unwrap_or(u64::MAX));
                Err(format!("timed out after {timeout}; check {}, or raise backup.timeout", self.destination))
            });
            match result {
                Ok(()) => {
                    self.status.lock().problem = None;
                    backoff.reset();
                }
                Err(_) if self.eligibility() == Eligibility::Inactive => {}
                Err(error) => {
                    tracing::warn!(code = "backup_failed", error, "scheduled backup failed; will retry");
                    self.record_failure(&error);
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    fn record_failure(&self, error: &str) {
        let mut status = self.status.lock();
        status.failures += 1;
        status.problem = Some(format!("scheduled backup failed: {}", domain::text::escape(error)));
    }

    async fn attempt(&mut self, services: &Services) -> Result<(), String> {
        let (series, interval) = (own_series(services), self.config.backup.interval.0);
        let history = History::new(&series, self.worker.run("list", |destination| destination.list()).await?);
        if self.due.is_none() {
            let now_ms = clock::wall_ms();
            self.status.lock().last_success_ms = history.last_success_ms(now_ms).unwrap_or(0);
            self.due = Some(clock::now() + history.due_in(interval, now_ms).unwrap_or_default());
        }
        if self.due > Some(clock::now()) && history.leftovers.is_empty() {
            return Ok(());
        }
        let (started, started_ms) = (clock::now(), clock::wall_ms());
        let check = tokio::time::timeout(STORE_CHECK_TIMEOUT, services.replication.is_confirmed_by_store());
        let may_delete = check.await == Ok(true);
        // This precedes the cleanup, because a node that was replaced shares its series with its successor.
        self.require_current_state(services).await?;
        // While the blob store is down, backups continue and accumulate.
        for name in history.leftovers.iter().filter(|_| may_delete) {
            self.discard(name.clone()).await?;
        }
        let name = BackupName { series, sequence: history.next_sequence, unix_seconds: started_ms / 1_000 };
        if let Err(error) = self.take_backup(services, &name).await {
            // If this fails too, the next attempt finds the leftover.
            drop(self.discard(name).await);
            return Err(error);
        }
        self.status.lock().last_success_ms = started_ms;
        // Set before deleting, so that a failed deletion does not cause more backups.
        self.due = Some(started + interval);
        if may_delete && services.metadata.outdated().is_none() { self.delete_expired(&history).await } else { Ok(()) }
    }

    async fn take_backup(&self, services: &Services, name: &BackupName) -> Result<(), String> {
        let started = clock::now();
        let Summary { revision, bytes } = write(services, &self.worker, name).await?;
        // Divergence may have been detected in the meantime.
        self.require_eligible()?;
        let owned = name.clone();
        self.worker.run("complete the backup in", move |destination| destination.commit(&owned)).await?;
        let (destination, elapsed_ms) = (&self.destination, clock::elapsed_ms(started));
        tracing::info!(destination, %name, revision, bytes, elapsed_ms, "scheduled backup written");
        Ok(())
    }

    /// Continues after an error, so that one locked file does not keep all later ones.
    async fn delete_expired(&self, history: &History) -> Result<(), String> {
        let mut result = Ok(());
        for name in history.expired(self.config.backup.keep.0) {
            let (action, name) = (format!("delete the expired {name} from"), name.clone());
            result = result.and(self.worker.run(&action, move |destination| destination.remove(&name)).await);
        }
        result
    }

    async fn discard(&self, name: BackupName) -> Result<(), String> {
        let action = format!("delete {} from", name.partial());
        self.worker.run(&action, move |destination| destination.discard(&name)).await
    }

    /// Succeeds only if the local state has every acknowledged write.
    async fn require_current_state(&self, services: &Services) -> Result<(), String> {
        self.require_eligible()?;
        services.metadata.wait_for_quorum().await;
        let view = services.metadata.view(ReadConsistency::Linearizable, None).await;
        view.map(drop).map_err(|error| format!("this node's state may be stale: {error}; restore the quorum"))
    }

    fn require_eligible(&self) -> Result<(), String> {
        match self.eligibility() {
            Eligibility::Eligible => Ok(()),
            Eligibility::Inactive => Err("this node is not an active member".to_owned()),
            Eligibility::Untrusted => {
                Err("this node's state is outdated, corrupt or has diverged; repair it first".to_owned())
            }
        }
    }

    fn eligibility(&self) -> Eligibility {
        plan::eligibility(&HealthSnapshot::gather(&self.phase.get()))
    }
}

fn own_series(services: &Services) -> Series {
    let (identity, incarnation) = (services.metadata.identity(), services.metadata.incarnation().0);
    Series { cluster: identity.cluster, incarnation, member: identity.member_name.clone() }
}
