//! The task that takes a backup every interval, completes it, deletes expired ones, and retries after failures.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use backup_format::layout::ListName;
use backup_format::list::BlobList;
use backup_format::name::{BackupName, Series};
use consensus::ReadConsistency;
use domain::limits::backup_grace_ms;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{Backoff, TaskKind, Tasks, ThreadPool};

use crate::catalog::Catalog;
use crate::destination::Destination;
use crate::metadata::{self, Written, destination_error, require_eligible};
use crate::plan::History;
use crate::prune::Pruner;
use crate::send::{SendError, Sender};
use crate::source::{Eligibility, Host, Registry, SourceError, Throttle};
use crate::status::{Settings, Status};
use crate::transfer::{Outcome, Transfer};

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a node that is joining or leaving checks whether that has changed.
const INACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A long transfer pauses when the next metadata is due, but not before it has run this long.
const TRANSFER_TIME_MIN: Duration = Duration::from_mins(1);

/// Starts the schedule. Shutdown abandons a running backup.
pub fn start(
    settings: Settings,
    metadata: consensus::Handle,
    replication: replication::Handle,
    host: Arc<dyn Host>,
    status: Arc<Mutex<Status>>,
    tasks: &Tasks,
) {
    let Settings { interval, keep, stores_blobs, .. } = settings;
    *status.lock() = Status { interval: Some(interval), keep, stores_blobs, ..Status::default() };
    let identity = metadata.identity();
    let incarnation = metadata.incarnation().0;
    let series = Series { cluster: identity.cluster, incarnation, member: identity.member_name.clone() };
    let registry = Arc::new(Registry { metadata, replication, host });
    let schedule = Schedule { settings, series, registry, status, due: None, is_finished: false, transfer: None };
    tasks.spawn(TaskKind::Worker, "backups", tasks.token().run_until_cancelled_owned(schedule.run().boxed()).map(drop));
}

enum Failure {
    Metadata(String),
    Blobs(String),
}

struct Schedule {
    settings: Settings,
    series: Series,
    registry: Arc<Registry>,
    status: Arc<Mutex<Status>>,
    /// When the next backup is due. Derived from the destination once, and from the monotonic clock afterwards.
    due: Option<Instant>,
    /// Nothing is left to do until then.
    is_finished: bool,
    /// The progress of the newest backup, while it is incomplete.
    transfer: Option<Transfer>,
}

/// What an attempt continues with after the metadata.
struct Prepared {
    list: Option<(ListName, Arc<BlobList>)>,
    may_delete: bool,
}

impl Schedule {
    async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX.min(self.settings.interval));
        let destination = self.open(&mut backoff).await;
        let interval_ms = self.settings.interval.as_millis().try_into().unwrap_or(u64::MAX);
        let pruner = Pruner::new(destination.clone(), self.series.clone(), backup_grace_ms(interval_ms));
        let sender = Sender { destination, source: self.registry.clone(), throttle: Throttle::default() };
        loop {
            if let Some(due) = self.due.filter(|_| self.is_finished) {
                tokio::time::sleep_until(due).await;
            }
            if self.is_inactive() {
                tokio::time::sleep(INACTIVE_POLL_INTERVAL).await;
                continue;
            }
            match self.attempt(&sender, &pruner).await {
                Ok(()) => {
                    let mut status = self.status.lock();
                    status.problem = None;
                    status.first_copy_error = None;
                    backoff.reset();
                }
                Err(_) if self.is_inactive() => {}
                Err(failure) => {
                    self.record_failure(failure);
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn open(&self, backoff: &mut Backoff) -> Destination {
        // A mount that hangs must not block a thread that others need.
        let thread = ThreadPool::new("backup", 1);
        loop {
            let host = Arc::clone(&self.registry.host);
            let location = self.settings.location.clone();
            let writer = (self.series.clone(), self.settings.disks.clone());
            let mut job = thread.start(move || {
                host.check_location().map_err(io::Error::other)?;
                Destination::open_as(&location, Some(writer))
            });
            let opened = loop {
                match tokio::time::timeout(self.settings.timeout, &mut job).await {
                    Ok(opened) => break opened.map_err(io::Error::other).flatten(),
                    Err(_) => self.record_failure(Failure::Metadata(self.timeout_error())),
                }
            };
            match opened {
                Ok(destination) => return destination,
                Err(error) => self.record_failure(Failure::Metadata(self.failed("open", &error))),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    fn record_failure(&self, failure: Failure) {
        let mut status = self.status.lock();
        let is_first_copy = matches!(failure, Failure::Blobs(_)) && status.last_success_ms == 0;
        let (Failure::Metadata(error) | Failure::Blobs(error)) = failure;
        tracing::warn!(code = "backup_failed", error, "scheduled backup failed; will retry");
        let error = domain::text::escape(&error);
        status.failures += 1;
        status.problem = (!is_first_copy).then(|| format!("scheduled backup failed: {error}"));
        status.first_copy_error =
            is_first_copy.then(|| format!("the backup holds the metadata, but not all blobs: {error}"));
    }

    async fn attempt(&mut self, sender: &Sender, pruner: &Pruner) -> Result<(), Failure> {
        self.is_finished = false;
        let timeout = self.settings.timeout;
        let prepared = tokio::time::timeout(timeout, self.prepare(&sender.destination, pruner)).await;
        let prepared = prepared.unwrap_or_else(|_| Err(self.timeout_error())).map_err(Failure::Metadata)?;
        let Some(Prepared { list, may_delete }) = prepared else {
            self.is_finished = true;
            return Ok(());
        };
        let outcome = match list {
            Some((name, list)) => self.complete(sender, name, list).await,
            None => Ok(Outcome::Complete),
        };
        // This also runs after a failure, because it may free the space that the blobs need.
        if may_delete && self.registry.metadata.outdated().is_none() {
            self.clean_up(&sender.destination, pruner).await;
        }
        match outcome.map_err(Failure::Blobs)? {
            Outcome::Complete => self.is_finished = true,
            Outcome::Unfinished => {}
            Outcome::Obsolete => self.due = Some(clock::now()),
        }
        Ok(())
    }

    /// Writes the metadata if it is due, or else finds the incomplete backup. `None` if there is nothing to do.
    async fn prepare(&mut self, destination: &Destination, pruner: &Pruner) -> Result<Option<Prepared>, String> {
        let catalog = destination.run(Destination::catalog).await.map_err(|error| self.failed("list", &error))?;
        let history = self.history(&catalog);
        let now_ms = clock::wall_ms();
        if self.due.is_none() {
            self.status.lock().last_success_ms = history.last_success_ms(now_ms).unwrap_or(0);
            self.due = Some(clock::now() + history.due_in(self.settings.interval, now_ms).unwrap_or_default());
        }
        let has_leftover = catalog.unfinished().any(|name| name.series == self.series);
        let current = history.newest().filter(|_| self.due > Some(clock::now()) && !has_leftover);
        let list = match current.and_then(|backup| backup.list.clone()).filter(|_| self.settings.stores_blobs) {
            Some(name) => self.load_list(destination, name).await,
            None => None,
        };
        if current.is_some_and(|backup| !self.settings.stores_blobs || (backup.is_complete() && list.is_some())) {
            return Ok(None);
        }
        let check = tokio::time::timeout(STORE_CHECK_TIMEOUT, self.registry.replication.is_confirmed_by_store());
        // While the blob store is down, backups continue and accumulate.
        let may_delete = check.await == Ok(true);
        // This precedes the cleanup, because a node that was replaced shares its series with its successor.
        self.require_current_state().await?;
        if may_delete && let Err(error) = pruner.discard_leftovers().await {
            tracing::info!(%error, "cannot delete what an interrupted backup has left");
        }
        let list = match list {
            Some(list) => Some(list),
            None => self.take_backup(destination, history.next_sequence()).await?,
        };
        Ok(Some(Prepared { list, may_delete }))
    }

    /// `None` if the list cannot be read, so that a new backup takes its place.
    async fn load_list(&self, destination: &Destination, name: ListName) -> Option<(ListName, Arc<BlobList>)> {
        if let Some(transfer) = self.transfer.as_ref().filter(|transfer| transfer.name == name) {
            return Some((name, Arc::clone(&transfer.list)));
        }
        let wanted = name.clone();
        let list = destination.run(move |destination| destination.read_list(&wanted)).await.ok()?;
        self.status.lock().left_out.clone_from(&list.left_out);
        Some((name, Arc::new(list)))
    }

    async fn take_backup(
        &mut self,
        destination: &Destination,
        sequence: u64,
    ) -> Result<Option<(ListName, Arc<BlobList>)>, String> {
        let started = clock::now();
        let started_ms = clock::wall_ms();
        let Settings { location, interval, stores_blobs, .. } = &self.settings;
        let name = BackupName { series: self.series.clone(), sequence, unix_seconds: started_ms / 1_000 };
        let Written { revision, bytes, list } =
            metadata::write(&self.registry, destination, location, &name, *stores_blobs).await?;
        let elapsed_ms = clock::elapsed_ms(started);
        tracing::info!(destination = %location, %name, revision, bytes, elapsed_ms, "scheduled backup written");
        self.due = Some(started + *interval);
        let mut status = self.status.lock();
        match &list {
            Some((_, list)) => status.left_out.clone_from(&list.left_out),
            None => status.last_success_ms = started_ms,
        }
        Ok(list)
    }

    /// Stores the blobs that the backup lacks.
    async fn complete(&mut self, sender: &Sender, name: ListName, list: Arc<BlobList>) -> Result<Outcome, String> {
        let mut transfer = match self.transfer.take() {
            Some(transfer) if transfer.name == name => transfer,
            previous => Transfer::start(&sender.destination, name, list, self.settings.interval, previous)
                .await
                .map_err(|error| self.failed("list", &error))?,
        };
        let stop_at = (clock::now() + TRANSFER_TIME_MIN).max(self.due.unwrap_or_else(clock::now));
        let outcome = transfer.run(sender, &self.status, stop_at).await;
        if matches!(outcome, Ok(Outcome::Complete)) {
            let name = &transfer.name.backup;
            let blobs = transfer.list.blobs.len();
            let bytes = transfer.list.bytes();
            tracing::info!(%name, blobs, bytes, "scheduled backup is complete");
            self.status.lock().last_success_ms = name.unix_seconds * 1_000;
        } else {
            self.transfer = Some(transfer);
        }
        outcome.or_else(|error| match error {
            SendError::Source(SourceError::Gone) => Ok(Outcome::Obsolete),
            SendError::Source(SourceError::Unavailable(reason)) => Err(format!("{reason}; run `cluster-cli verify`")),
            SendError::Destination(error) if error.kind() == io::ErrorKind::StorageFull => {
                let reason = self.settings.location.describe("store the blobs in", &error);
                Err(format!("{reason}; enlarge it, or lower backup.keep"))
            }
            SendError::Destination(error) => Err(self.failed("store the blobs in", &error)),
        })
    }

    /// A failure here is only a warning, because a destination may refuse deletions on purpose.
    async fn clean_up(&self, destination: &Destination, pruner: &Pruner) {
        let expire = async {
            let catalog = destination.run(Destination::catalog).await?;
            pruner.expire(&catalog, self.history(&catalog).expired(self.settings.keep, self.settings.interval)).await
        };
        let location = &self.settings.location;
        let expired = expire.await.map_err(|error| location.describe("delete expired backups from", &error));
        let pruned = pruner.prune().await.map_err(|error| location.describe("delete unused blobs from", &error));
        if let Ok(blobs @ 1..) = pruned {
            tracing::info!(blobs, "unused blobs deleted from the backups");
        }
        let error = expired.and(pruned).err().map(|error| domain::text::escape(&error).into_owned());
        if let Some(error) = &error {
            tracing::warn!(code = "backup_not_pruned", error, "expired backups or their blobs are kept");
        }
        self.status.lock().pruning_error = error;
    }

    /// Succeeds only if the local state has every acknowledged write.
    async fn require_current_state(&self) -> Result<(), String> {
        require_eligible(&*self.registry.host)?;
        self.registry.metadata.wait_for_quorum().await;
        let view = self.registry.metadata.view(ReadConsistency::Linearizable, None).await;
        view.map(drop).map_err(|error| format!("this node's state may be stale: {error}; restore the quorum"))
    }

    fn history(&self, catalog: &Catalog) -> History {
        History::new(&self.series, catalog.scheduled(), self.settings.stores_blobs)
    }

    fn is_inactive(&self) -> bool {
        self.registry.host.eligibility() == Eligibility::Inactive
    }

    fn failed(&self, action: &str, error: &io::Error) -> String {
        destination_error(&self.settings.location, action, error)
    }

    fn timeout_error(&self) -> String {
        let timeout = domain::units::exact_duration(self.settings.timeout.as_millis().try_into().unwrap_or(u64::MAX));
        format!("timed out after {timeout}; check {}, or raise backup.timeout", self.settings.location)
    }
}
