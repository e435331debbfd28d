//! Builds the index when queries need it, keeps it current, and drops it when they stop.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use domain::RepositoryName;
use runtime::clock;
use state::view::Error as StateError;
use state::{ContentKey, View};
use tokio::sync::{Mutex, Notify, OwnedMappedMutexGuard, OwnedMutexGuard};
use tokio::time::Instant;

use super::bundles::Predicates;
use super::index::{Index, Selection};
use super::platforms::Platforms;
use crate::{Error, ErrorKind};

const IDLE_MAX: Duration = Duration::from_secs(15 * 60);
/// Updates between queries keep the journal short.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Once partial indexes have cost this many rows in total, the whole index is built, which makes further queries cheap.
const PARTIAL_ROWS_MAX: u64 = 250_000;

/// Finds the repositories that a query needs.
pub(crate) type Select = Box<dyn FnOnce(&View) -> Result<Selection, StateError> + Send>;

/// What a query reads. Until the whole index exists, it may get only that.
pub(crate) enum Need {
    Everything,
    /// Some repositories with their sizes, which are read again for each query.
    Sizes(Select),
    /// The tags and manifests of one repository. They are kept, because a listing needs them for each page.
    Names(RepositoryName),
}

impl Need {
    fn is_met_by(&self, index: &Index) -> bool {
        index.only.as_ref().is_none_or(|only| matches!(self, Need::Names(name) if name == only))
    }
}

#[derive(derive_more::Deref)]
#[deref(forward)]
pub(crate) enum IndexGuard {
    /// Other queries wait while this exists.
    Kept(OwnedMappedMutexGuard<Option<Index>, Index>),
    /// Built for one query.
    Partial(Box<Index>),
}

/// The node-local data of the inventory. It holds nothing that the state and the blob store cannot provide again.
#[derive(Default)]
pub struct Cache {
    index: Arc<Mutex<Option<Index>>>,
    /// The rows that partial indexes have read since the last idle period.
    partial_rows: Arc<AtomicU64>,
    last_query: parking_lot::Mutex<Option<Instant>>,
    queried: Notify,
    pub(crate) platforms: Platforms,
    pub(crate) predicates: Predicates,
}

impl Cache {
    /// Runs `query` on a blocking thread, with an index and a view of the same revision.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        metadata: &consensus::Handle,
        need: Need,
        query: impl FnOnce(&View, IndexGuard) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let metadata = metadata.clone();
        let mut slot = Arc::clone(&self.index).lock_owned().await;
        let partial_rows = Arc::clone(&self.partial_rows);
        if self.last_query.lock().replace(clock::now()).is_some_and(|at| at.elapsed() >= IDLE_MAX) {
            partial_rows.store(0, Ordering::Relaxed);
        }
        self.queried.notify_one();
        let run = move || {
            let current = update(&metadata, slot.take())?;
            let (view, index) = match (current, need) {
                (Some(current), need) if need.is_met_by(&current.1) => current,
                (names, Need::Sizes(select)) => match build_partial(&metadata, select, &partial_rows)? {
                    Some((view, index)) => {
                        *slot = names.map(|(_, names)| names);
                        drop(slot);
                        return query(&view, IndexGuard::Partial(Box::new(index)));
                    }
                    None => build(&metadata)?,
                },
                (_, Need::Names(name)) => build_names(&metadata, name, &partial_rows)?,
                (_, Need::Everything) => build(&metadata)?,
            };
            query(&view, IndexGuard::Kept(OwnedMutexGuard::map(slot, |slot| slot.insert(index))))
        };
        runtime::spawn_blocking(run).await?
    }

    /// Maintains the index. Never returns.
    pub(crate) async fn maintain(&self, metadata: &consensus::Handle) {
        loop {
            self.queried.notified().await;
            while self.update_or_drop(metadata.clone()).await {
                tokio::time::sleep(UPDATE_INTERVAL).await;
            }
        }
    }

    /// Returns whether there still is an index.
    async fn update_or_drop(&self, metadata: consensus::Handle) -> bool {
        let mut slot = Arc::clone(&self.index).lock_owned().await;
        let is_in_use = self.last_query.lock().is_some_and(|at| clock::now() < at + IDLE_MAX);
        let run = move || {
            // After a read error, the next query builds the index again and reports the error.
            let updated = update(&metadata, slot.take().filter(|_| is_in_use)).ok().flatten();
            *slot = updated.map(|(_, index)| index);
            if slot.is_none() {
                metadata.journal().lock().unsubscribe();
            }
            slot.is_some()
        };
        runtime::spawn_blocking(run).await.unwrap_or(false)
    }
}

/// Adds the journal's keys to `changed`, and returns the view that they lead to. `None` if some keys were missed.
fn take_changes(metadata: &consensus::Handle, changed: &mut BTreeSet<ContentKey>) -> Result<Option<View>, Error> {
    let view = metadata.local_view()?;
    let Some(keys) = metadata.journal().lock().take(view.revision()) else { return Ok(None) };
    changed.extend(keys);
    Ok(Some(view))
}

/// Brings an index to the current revision. Returns `None` if a new one is needed.
fn update(metadata: &consensus::Handle, index: Option<Index>) -> Result<Option<(Arc<View>, Index)>, Error> {
    let Some(mut index) = index else { return Ok(None) };
    let mut changed = BTreeSet::new();
    let Some(view) = take_changes(metadata, &mut changed)? else { return Ok(None) };
    index.update(&view, &changed)?;
    Ok(Some((Arc::new(view), index)))
}

/// Returns `None` if that would exceed [`PARTIAL_ROWS_MAX`].
fn build_partial(
    metadata: &consensus::Handle,
    select: Select,
    spent_rows: &AtomicU64,
) -> Result<Option<(View, Index)>, Error> {
    let view = metadata.local_view()?;
    let selection = select(&view)?;
    let rows = selection.count_rows(&view)?;
    if spent_rows.fetch_add(rows, Ordering::Relaxed) + rows > PARTIAL_ROWS_MAX {
        return Ok(None);
    }
    let index = Index::partial(&view, &selection)?;
    Ok(Some((view, index)))
}

/// Builds the whole index instead if the names would exceed [`PARTIAL_ROWS_MAX`] after those of earlier queries.
fn build_names(
    metadata: &consensus::Handle,
    repository: RepositoryName,
    spent_rows: &AtomicU64,
) -> Result<(Arc<View>, Index), Error> {
    metadata.journal().lock().subscribe();
    let view = metadata.local_view()?;
    let rows = view.repository(&repository)?.map_or(0, |row| row.tags + row.manifests);
    if spent_rows.fetch_add(rows, Ordering::Relaxed) + rows > PARTIAL_ROWS_MAX {
        return build(metadata);
    }
    let index = Index::read_names_of(&view, repository)?;
    Ok((Arc::new(view), index))
}

/// Reads the two halves of the index in parallel. Meanwhile it empties the journal, which would overflow under steady
/// writes and make the next query start again.
fn build(metadata: &consensus::Handle) -> Result<(Arc<View>, Index), Error> {
    let started = clock::now();
    metadata.journal().lock().subscribe();
    let view = Arc::new(metadata.local_view()?);
    let names = start_half(&view, Index::read_names);
    let blob_entries = start_half(&view, Index::read_blob_entries);
    let mut changed = BTreeSet::new();
    let mut index = await_half(metadata, &names, &mut changed)?;
    index.add_blob_entries(await_half(metadata, &blob_entries, &mut changed)?);
    tracing::debug!(duration_ms = clock::elapsed_ms(started), "inventory index built");
    let Some(current) = take_changes(metadata, &mut changed)? else { return Ok((view, index)) };
    index.update(&current, &changed)?;
    Ok((Arc::new(current), index))
}

type Half = Result<Index, StateError>;

fn start_half(view: &Arc<View>, read: fn(&View) -> Half) -> Receiver<Half> {
    let (sender, receiver) = sync_channel(1);
    let view = Arc::clone(view);
    drop(runtime::spawn_blocking(move || sender.send(read(&view)).is_ok()));
    receiver
}

fn await_half(
    metadata: &consensus::Handle,
    half: &Receiver<Half>,
    changed: &mut BTreeSet<ContentKey>,
) -> Result<Index, Error> {
    loop {
        match half.recv_timeout(UPDATE_INTERVAL) {
            Ok(index) => return Ok(index?),
            Err(RecvTimeoutError::Timeout) => drop(take_changes(metadata, changed)?),
            Err(RecvTimeoutError::Disconnected) => {
                let message = "the inventory index could not be built";
                return Err(Error::new(ErrorKind::Internal, message, "check the node's log, then retry"));
            }
        }
    }
}
