//! Builds the index on the first query, keeps it current, and drops it when queries stop.

use std::sync::Arc;
use std::time::Duration;

use runtime::clock;
use state::View;
use tokio::sync::{Mutex, Notify, OwnedMappedMutexGuard, OwnedMutexGuard};
use tokio::time::Instant;

use super::index::Index;
use super::platforms::Platforms;
use crate::error::Error;

const IDLE_MAX: Duration = Duration::from_secs(15 * 60);
/// Updates between queries keep the journal short.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// For more changes than this, building a new index is usually faster.
const UPDATE_KEYS_MAX: usize = 20_000;

/// Other queries wait while this exists.
pub(crate) type IndexGuard = OwnedMappedMutexGuard<Option<Index>, Index>;

pub(crate) async fn empty_index() -> IndexGuard {
    OwnedMutexGuard::map(Arc::new(Mutex::new(None)).lock_owned().await, Option::get_or_insert_default)
}

/// The node-local data of the inventory. It holds nothing that the state and the blob store cannot provide again.
#[derive(Default)]
pub struct Cache {
    index: Arc<Mutex<Option<Index>>>,
    last_query: parking_lot::Mutex<Option<Instant>>,
    queried: Notify,
    pub(crate) platforms: Platforms,
}

impl Cache {
    /// Runs `query` on a blocking thread, with the index and a view of the same revision.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        metadata: &consensus::Handle,
        query: impl FnOnce(View, IndexGuard) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (metadata, mut slot) = (metadata.clone(), Arc::clone(&self.index).lock_owned().await);
        *self.last_query.lock() = Some(clock::now());
        self.queried.notify_one();
        let run = move || {
            let (view, index) = update(&metadata, slot.take())?.map_or_else(|| build(&metadata), Ok)?;
            query(view, OwnedMutexGuard::map(slot, |slot| slot.insert(index)))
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

/// Brings an index to the current revision. Returns `None` if a new one is needed.
fn update(metadata: &consensus::Handle, index: Option<Index>) -> Result<Option<(View, Index)>, Error> {
    let Some(mut index) = index else { return Ok(None) };
    let view = metadata.local_view()?;
    let Some(mut changed) = metadata.journal().lock().take(view.revision()) else { return Ok(None) };
    changed.sort_unstable();
    changed.dedup();
    if changed.len() > UPDATE_KEYS_MAX {
        return Ok(None);
    }
    index.update(&view, &changed)?;
    Ok(Some((view, index)))
}

fn build(metadata: &consensus::Handle) -> Result<(View, Index), Error> {
    let started = clock::now();
    metadata.journal().lock().subscribe();
    let view = metadata.local_view()?;
    let index = Index::build(&view)?;
    tracing::debug!(duration_ms = clock::elapsed_ms(started), "inventory index built");
    Ok((view, index))
}
