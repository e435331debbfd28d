//! The blobs that this node is fetching, and how far each has come.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use blobs::handle::SpoolReader;
use bytes::Bytes;
use domain::{Digest, RepositoryName};
use parking_lot::Mutex;
use state::access::covers;
use state::rows;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::error::Error;
use super::late_readers::LateReaders;
use crate::source::Source;

/// Running flights. The others wait for their turn.
const FLIGHTS_MAX: usize = 256;
/// Leaves capacity for the others when one source is slow.
const FLIGHTS_PER_SOURCE_MAX: usize = 128;
/// Running and waiting flights of one source.
const LISTED_PER_SOURCE_MAX: usize = 16_384;
/// Enough to send a waiting client a byte every ten seconds, for as long as a flight may take.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Identifies an upstream or import job on all nodes. Downloads are shared only under one key, because a source that
/// confirms every digest would otherwise receive the blobs of other sources.
pub(super) fn source_key(source: &Source) -> String {
    format!("{} {}", source.remote.name, source.remote.changed)
}

/// The fetch of one blob for one repository.
pub(super) struct Flight {
    pub(super) source: Source,
    pub(super) source_key: String,
    pub(super) digest: Digest,
    pub(super) progress: watch::Sender<Progress>,
    /// A client has asked for a part of the blob, and will probably ask for more.
    pub(super) has_range_readers: AtomicBool,
    /// None until a reader needs bytes that the spool has released.
    pub(super) late_readers: Mutex<Option<Arc<Mutex<LateReaders>>>>,
    /// The first bytes of the spool, which outlast their release.
    head: OnceLock<Bytes>,
    /// See [`FlightTable::reserve`].
    reserved_bytes: AtomicU64,
}

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// Where to read, and the blob's size. Until `is_verified`, the size is only the source's claim.
    pub(super) content: Option<(Content, u64)>,
    pub(super) is_verified: bool,
    /// The bytes come from another flight.
    pub(super) is_following: bool,
    /// Another flight expects this one to download. Siblings that only share its transfer do not count.
    pub(super) is_followed: bool,
    /// Whether the blob was recorded. An error concerns readers only if the bytes are not verified.
    pub(super) outcome: Option<Result<(), Error>>,
}

impl Progress {
    fn admit_follower(&mut self) -> bool {
        self.is_followed |= !self.is_following;
        !self.is_following
    }

    fn begin_to_follow_sibling(&mut self) -> bool {
        self.is_following |= !self.is_followed;
        !self.is_followed
    }
}

#[derive(Clone)]
pub(super) enum Content {
    Spool(SpoolReader),
    /// The cluster already held the blob, or the spool was closed after the blob had been recorded.
    Stored(rows::Blob),
}

impl Flight {
    /// Waits until `select` returns a value, or the flight fails.
    async fn wait_for<T>(&self, select: fn(&Progress) -> Option<T>) -> Result<T, Error> {
        let mut changes = self.progress.subscribe();
        let progress = changes.wait_for(|progress| progress.outcome.is_some() || select(progress).is_some()).await;
        let progress = progress.map_err(Error::storage)?;
        match &progress.outcome {
            Some(Err(error)) if !progress.is_verified => Err(error.clone()),
            _ => select(&progress).ok_or_else(|| Error::storage("the download ended without content")),
        }
    }

    pub(super) async fn content(&self) -> Result<(Content, u64), Error> {
        self.wait_for(|progress| progress.content.clone()).await
    }

    pub(super) async fn verified(&self) -> Result<(), Error> {
        self.wait_for(|progress| progress.is_verified.then_some(())).await
    }

    pub(super) async fn recorded(&self) -> Result<(), Error> {
        self.wait_for(|progress| progress.outcome.clone()).await?
    }

    /// Admits a flight that expects this one to download. Admitting none while this one follows keeps two flights from
    /// waiting for each other after an outdated lease.
    pub(super) fn admit_follower(&self) -> bool {
        self.progress.send_if_modified(Progress::admit_follower)
    }

    /// A sibling passes its bytes on even if it is a follower, perhaps of this flight. So a flight that is followed
    /// must not follow a sibling.
    pub(super) fn begin_to_follow_sibling(&self) -> bool {
        self.progress.send_if_modified(Progress::begin_to_follow_sibling)
    }

    pub(super) fn keep_head(&self, first_piece: &[u8]) {
        self.head.get_or_init(|| Bytes::copy_from_slice(&first_piece[..first_piece.len().min(HEAD_BYTES_MAX)]));
    }

    /// None beyond the bytes that [`Flight::keep_head`] has kept.
    pub(super) fn early_byte(&self, offset: u64) -> Option<Bytes> {
        let byte = self.head.get()?.get(usize::try_from(offset).ok()?)?;
        Some(Bytes::from(vec![*byte]))
    }

    fn is_for(&self, source_key: &str, repository: &RepositoryName) -> bool {
        self.source.repository == *repository && self.source_key == source_key
    }
}

/// The slots of one source. Each of its flights holds a reference.
struct SourceSlots(Arc<Semaphore>);

#[derive(Default)]
struct Listed {
    flights: HashMap<Digest, Vec<Arc<Flight>>>,
    /// By source key.
    sources: HashMap<String, Weak<SourceSlots>>,
}

impl Listed {
    fn flights_of(&self, digest: &Digest) -> &[Arc<Flight>] {
        self.flights.get(digest).map(Vec::as_slice).unwrap_or_default()
    }

    fn find(&self, key: &str, repository: &RepositoryName, digest: Digest) -> Option<Arc<Flight>> {
        self.flights_of(&digest).iter().find(|flight| flight.is_for(key, repository)).cloned()
    }

    fn slots_of(&mut self, key: &str) -> Arc<SourceSlots> {
        self.sources.retain(|_, slots| slots.strong_count() > 0);
        self.sources.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let slots = Arc::new(SourceSlots(Arc::new(Semaphore::new(FLIGHTS_PER_SOURCE_MAX))));
            self.sources.insert(key.to_owned(), Arc::downgrade(&slots));
            slots
        })
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct FlightTable {
    listed: Arc<Mutex<Listed>>,
    slots: Arc<Semaphore>,
}

impl Default for FlightTable {
    fn default() -> Self {
        FlightTable { listed: Arc::default(), slots: Arc::new(Semaphore::new(FLIGHTS_MAX)) }
    }
}

impl FlightTable {
    pub(super) fn find(&self, source: &Source, digest: Digest) -> Option<Arc<Flight>> {
        let key = source_key(source);
        self.listed.lock().find(&key, &source.repository, digest)
    }

    /// Whether this node is copying the blob from another flight.
    pub(super) fn is_following(&self, repository: &RepositoryName, digest: Digest) -> bool {
        let listed = self.listed.lock();
        let mut flights = listed.flights_of(&digest).iter();
        flights.any(|flight| flight.source.repository == *repository && flight.progress.borrow().is_following)
    }

    /// Counts a flight's `size` against `quotas`, which are prefixes with their limits. Together, the downloads under a
    /// quota may take as much space as it allows, so a full cache still shares them between its clients.
    pub(super) fn reserve(&self, flight: &Flight, size: u64, quotas: &[(String, u64)]) -> Result<(), Error> {
        let listed = self.listed.lock();
        for (prefix, allowed) in quotas {
            let others = listed.flights.values().flatten().filter(|other| other.digest != flight.digest);
            let competing = others.filter(|other| covers(prefix, other.source.repository.as_str()));
            let running: u64 = competing.map(|other| other.reserved_bytes.load(Ordering::Relaxed)).sum();
            if running.saturating_add(size) > *allowed {
                let detail = format!("its {size} bytes do not fit in the quota of `{prefix}`; raise the quota");
                return Err(Error::NotKept { detail });
            }
        }
        flight.reserved_bytes.store(size, Ordering::Relaxed);
        Ok(())
    }

    /// Finds or adds a flight. A caller that gets a guard must run the flight. None if the source's queue is full.
    pub(super) fn join(&self, source: &Source, digest: Digest) -> Option<(Arc<Flight>, Option<FlightGuard>)> {
        let source_key = source_key(source);
        let mut listed = self.listed.lock();
        if let Some(flight) = listed.find(&source_key, &source.repository, digest) {
            return Some((flight, None));
        }
        let source_slots = listed.slots_of(&source_key);
        if Arc::strong_count(&source_slots) > LISTED_PER_SOURCE_MAX {
            return None;
        }
        let (progress, has_range_readers, late_readers, head) = Default::default();
        let flight = Arc::new(Flight {
            source: source.clone(),
            source_key,
            digest,
            progress,
            has_range_readers,
            late_readers,
            head,
            reserved_bytes: AtomicU64::new(0),
        });
        listed.flights.entry(digest).or_default().push(flight.clone());
        Some((flight.clone(), Some(FlightGuard { table: self.clone(), flight, source_slots })))
    }
}

/// Ends a flight on drop, so that no reader waits for a task that was cancelled.
pub(super) struct FlightGuard {
    table: FlightTable,
    pub(super) flight: Arc<Flight>,
    source_slots: Arc<SourceSlots>,
}

impl FlightGuard {
    /// Waits for the flight's turn, in FIFO order. All clients of the blob share this place in the queue.
    pub(super) async fn wait_for_slot(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let of_source = self.source_slots.0.clone().acquire_owned().await.ok()?;
        Some([of_source, self.table.slots.clone().acquire_owned().await.ok()?])
    }

    /// Later requests start a new flight.
    pub(super) fn unlist(&self) {
        let mut listed = self.table.listed.lock();
        let Some(flights) = listed.flights.get_mut(&self.flight.digest) else { return };
        flights.retain(|flight| !Arc::ptr_eq(flight, &self.flight));
        if flights.is_empty() {
            listed.flights.remove(&self.flight.digest);
        }
    }
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        self.unlist();
        self.flight.progress.send_modify(|progress| {
            progress.outcome.get_or_insert_with(|| Err(Error::storage("the node is stopping")));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flight_never_both_follows_a_sibling_and_is_followed_as_the_downloader() {
        let mut followed = Progress::default();
        assert!(followed.admit_follower() && !followed.begin_to_follow_sibling() && followed.admit_follower());
        let mut following = Progress::default();
        assert!(following.begin_to_follow_sibling() && !following.admit_follower());
    }
}
