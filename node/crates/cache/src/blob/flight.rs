//! The blobs that this node is fetching, and how far each has come.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use blobs::handle::SpoolReader;
use domain::{Digest, RepositoryName};
use state::rows;
use tokio::sync::watch;

use super::error::Error;
use crate::source::Source;

const FLIGHTS_MAX: usize = 256;
/// Leaves capacity for the others when one source is slow.
const FLIGHTS_PER_SOURCE_MAX: usize = 128;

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
}

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// Where to read, and the blob's size. Set once. Until `is_verified`, the size is only the source's claim.
    pub(super) content: Option<(Content, u64)>,
    pub(super) is_verified: bool,
    /// The bytes come from another flight.
    pub(super) is_following: bool,
    /// Whether the blob was recorded. An error concerns readers only if the bytes are not verified.
    pub(super) outcome: Option<Result<(), Error>>,
}

#[derive(Clone)]
pub(super) enum Content {
    Spool(SpoolReader),
    /// The cluster already held the blob.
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

    fn is_for(&self, source_key: &str, repository: &RepositoryName, digest: Digest) -> bool {
        self.digest == digest && self.source.repository == *repository && self.source_key == source_key
    }
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct FlightTable(watch::Sender<Vec<Arc<Flight>>>);

impl FlightTable {
    pub(super) fn find(&self, source: &Source, digest: Digest) -> Option<Arc<Flight>> {
        let key = source_key(source);
        self.0.borrow().iter().find(|flight| flight.is_for(&key, &source.repository, digest)).cloned()
    }

    /// Whether this node is copying the blob from another flight.
    pub(super) fn is_following(&self, repository: &RepositoryName, digest: Digest) -> bool {
        self.0.borrow().iter().any(|flight| {
            flight.digest == digest && flight.source.repository == *repository && flight.progress.borrow().is_following
        })
    }

    /// Finds or adds a flight, waiting while the table is full. A caller that gets a guard must run the flight.
    pub(super) async fn join(&self, source: &Source, digest: Digest) -> (Arc<Flight>, Option<FlightGuard>) {
        let (key, mut removals) = (source_key(source), self.0.subscribe());
        loop {
            let mut joined = None;
            self.0.send_if_modified(|flights| {
                let running = flights.iter().filter(|flight| flight.source_key == key).count();
                if let Some(flight) = flights.iter().find(|flight| flight.is_for(&key, &source.repository, digest)) {
                    joined = Some((flight.clone(), None));
                } else if flights.len() < FLIGHTS_MAX && running < FLIGHTS_PER_SOURCE_MAX {
                    let (progress, has_range_readers) = Default::default();
                    let (source, source_key) = (source.clone(), key.clone());
                    let flight = Arc::new(Flight { source, source_key, digest, progress, has_range_readers });
                    flights.push(flight.clone());
                    joined = Some((flight.clone(), Some(FlightGuard { table: self.clone(), flight })));
                }
                false
            });
            if let Some(joined) = joined {
                return joined;
            }
            // This cannot fail, because `self` is a sender.
            let _changed = removals.changed().await;
        }
    }
}

/// Ends a flight on drop, so that no reader waits for a task that was cancelled.
pub(super) struct FlightGuard {
    table: FlightTable,
    pub(super) flight: Arc<Flight>,
}

impl FlightGuard {
    /// Later requests start a new flight.
    pub(super) fn unlist(&self) {
        self.table.0.send_modify(|flights| flights.retain(|flight| !Arc::ptr_eq(flight, &self.flight)));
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
