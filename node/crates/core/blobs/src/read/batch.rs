//! Loads consecutive chunks with one request, and hands each to its readers.
//!
//! A batch runs in its own task, so a reader that stalls or leaves delays no other.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use domain::ByteRange;
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::TryStreamExt as _;
use runtime::TaskKind;
use tokio::sync::OwnedSemaphorePermit;

use super::blob::OpenBlob;
use super::context::{Audience, Queue};
use super::load::{Load, Loaded};
use super::origin::{BucketObject, Origin, RemoteSource};
use super::spill::Spill;
use super::weak_map::WeakMap;
use crate::buffers::with_permit;
use crate::hash::{SLICE_BYTES, chunk_range};
use crate::model::{LoadError, ReadError};

const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;
/// How long a chunk from a peer waits for the spill file. Peers are the fallback when the local disk hangs.
const SPILL_WAIT: Duration = Duration::from_secs(2);

type LoadTable = WeakMap<u64, Load>;

/// Joins or starts the load of the chunk in which `wanted` starts. Also returns the loads of the following chunks that
/// the caller may hold as read-ahead.
pub(super) fn demand(blob: &Arc<OpenBlob>, wanted: &Range<u64>, is_repeated: bool) -> (Arc<Load>, Vec<Arc<Load>>) {
    let index = wanted.start / CHUNK_BYTES;
    let mut table = blob.loads.lock();
    if let Some(load) = table.get(&index) {
        load.request(wanted.start);
        return (load, Vec::new());
    }
    // A bucket's response is buffered, so a short one arrives sooner. Read-ahead then requests the rest.
    let is_short = matches!(blob.origin, Origin::Object(_)) && blob.context.allows_read_ahead();
    let mut chunks = if is_short { index..index + 1 } else { missing_chunks(blob, &table, index, wanted.end) };
    let mut charge = try_charge(blob, &chunks);
    if charge.is_none() && blob.spill.as_ref().is_some_and(Spill::is_failing) {
        // The following chunks could be kept nowhere.
        chunks = index..index + 1;
        charge = try_charge(blob, &chunks);
    }
    let batch = Batch::new(blob, &mut table, chunks, charge, is_repeated);
    let load = Arc::clone(&batch.loads[0]);
    load.request(wanted.start);
    drop(table);
    let following = batch.loads.iter().skip(1).filter(|load| load.is_charged).cloned().collect();
    batch.start();
    (load, following)
}

/// Joins or starts loads from chunk `index` towards the offset `end`. Returns none if the budget is exhausted.
pub(super) fn prefetch(blob: &Arc<OpenBlob>, index: u64, end: u64) -> Vec<Arc<Load>> {
    let mut table = blob.loads.lock();
    if let Some(load) = table.get(&index) {
        return if load.is_charged { vec![load] } else { Vec::new() };
    }
    let chunks = missing_chunks(blob, &table, index, end);
    let Some(charge) = try_charge(blob, &chunks) else { return Vec::new() };
    let batch = Batch::new(blob, &mut table, chunks, Some(charge), blob.record_read(index));
    drop(table);
    let loads = batch.loads.iter().cloned().collect();
    batch.start();
    loads
}

/// The chunks of one request: `first`, and those after it that are not here or on their way, up to the offset `end`.
fn missing_chunks(blob: &OpenBlob, table: &LoadTable, first: u64, end: u64) -> Range<u64> {
    let limit = end.div_ceil(CHUNK_BYTES).min(first + blob.chunks_per_request());
    let is_available = |index: &u64| {
        table.get(index).is_some() || blob.stored_chunk(*index).is_some() || blob.cached_chunk(*index).is_some()
    };
    first..(first + 1..limit).find(is_available).unwrap_or(limit)
}

fn byte_range(blob: &OpenBlob, chunks: &Range<u64>) -> Range<u64> {
    chunks.start * CHUNK_BYTES..blob.size.min(chunks.end * CHUNK_BYTES)
}

fn try_charge(blob: &OpenBlob, chunks: &Range<u64>) -> Option<OwnedSemaphorePermit> {
    let range = byte_range(blob, chunks);
    blob.context.try_charge((range.end - range.start) as usize)
}

struct Batch {
    blob: Arc<OpenBlob>,
    /// The loads that have not finished, in order.
    loads: VecDeque<Arc<Load>>,
    /// The chunks may share one buffer, so they also share its charge.
    charge: Option<Arc<OwnedSemaphorePermit>>,
}

impl Batch {
    /// `is_repeated` describes the first chunk. The batch must not be dropped while `table` is locked.
    fn new(
        blob: &Arc<OpenBlob>,
        table: &mut LoadTable,
        chunks: Range<u64>,
        charge: Option<OwnedSemaphorePermit>,
        is_repeated: bool,
    ) -> Self {
        let mut loads = VecDeque::new();
        for index in chunks {
            let is_repeated = if loads.is_empty() { is_repeated } else { blob.record_read(index) };
            let load = Arc::new(Load::new(index, charge.is_some(), is_repeated));
            table.insert(index, &load);
            loads.push_back(load);
        }
        Batch { blob: Arc::clone(blob), loads, charge: charge.map(Arc::new) }
    }

    fn start(self) {
        let tasks = self.blob.context.tasks.clone();
        drop(tasks.spawn(TaskKind::Transfer, "load chunks", self.run()));
    }

    async fn run(mut self) {
        let blob = Arc::clone(&self.blob);
        let range = self.remaining_range();
        let scratch_bytes = if self.charge.is_some() { 0 } else { (range.end - range.start) as usize };
        let Ok(permit) = blob.context.enter(blob.queue(), scratch_bytes).await else { return };
        if !self.has_readers() {
            return self.end(Ok(()));
        }
        if let Origin::Remote(source) = &blob.origin {
            let result = self.load_remote(&**source).await;
            return self.end(result);
        }
        drop(blob.context.threads.start(move || {
            let _permit = permit;
            let result = self.load_blocking();
            self.end(result.map_err(LoadError::Store));
        }));
    }

    fn next_index(&self) -> Option<u64> {
        self.loads.front().map(|load| load.index)
    }

    fn remaining_range(&self) -> Range<u64> {
        self.next_index().map_or(0..0, |first| byte_range(&self.blob, &(first..first + self.loads.len() as u64)))
    }

    fn has_readers(&self) -> bool {
        self.blob.readers.load(Ordering::Relaxed) > 0 || self.loads.iter().any(|load| Arc::strong_count(load) > 1)
    }

    fn load_blocking(&mut self) -> Result<(), ReadError> {
        let blob = Arc::clone(&self.blob);
        match (&blob.origin, &blob.spill, self.next_index()) {
            (Origin::File(file), _, Some(index)) => {
                let read = file.read_chunk(&blob.context, index);
                blob.has_failed.fetch_or(read.is_err(), Ordering::Relaxed);
                self.publish(&read?, true);
                Ok(())
            }
            (Origin::Object(object), Some(spill), _) => self.load_object(object, spill),
            _ => Err(ReadError::storage("the blob has no blocking origin")),
        }
    }

    /// Blocks.
    fn load_object(&mut self, object: &BucketObject, spill: &Spill) -> Result<(), ReadError> {
        while let Some(index) = self.next_index()
            && let Some(chunk) = spill.read_earlier(&chunk_range(self.blob.size, index))
            && self.blob.context.checksums.verify(&object.hashes, index, &chunk)
        {
            spill.record(index, &chunk);
            self.publish(&chunk, true);
        }
        if self.loads.is_empty() {
            return Ok(());
        }
        let mut response = object.fetch(&self.remaining_range())?;
        while let Some(index) = self.next_index() {
            let chunk = object.verify(index, response.split_to(response.len().min(HASH_CHUNK_BYTES)))?;
            let is_stored = self.should_spill() && spill.write_chunk(index, &chunk);
            self.publish(&chunk, is_stored);
        }
        Ok(())
    }

    /// Reads the stream as fast as it arrives, so that no slow client occupies the HTTP/2 window of a peer connection.
    async fn load_remote(&mut self, source: &dyn RemoteSource) -> Result<(), LoadError> {
        let Range { start, end } = self.remaining_range();
        let mut chunks = source.fetch(ByteRange { start, end });
        while let Some(index) = self.next_index()
            && self.has_readers()
        {
            let ended = || LoadError::Unreachable { detail: "stream ended early".to_owned() };
            let chunk = chunks.try_next().await?.ok_or_else(ended)?;
            let is_stored = self.should_spill() && self.spill_unless_stalled(index, chunk.clone()).await;
            self.publish(&chunk, is_stored);
        }
        Ok(())
    }

    async fn spill_unless_stalled(&self, index: u64, chunk: Bytes) -> bool {
        let context = &self.blob.context;
        if context.threads.stalled_for() >= SPILL_WAIT {
            return false;
        }
        let blob = Arc::clone(&self.blob);
        let write = move || Ok(blob.spill.as_ref().is_some_and(|spill| spill.write_chunk(index, &chunk)));
        matches!(tokio::time::timeout(SPILL_WAIT, context.run(Queue::Disk, write)).await, Ok(Ok(true)))
    }

    /// A lone reader with memory needs no temporary file. The readers of a peer are its connections, and each of those
    /// reads other chunks.
    fn should_spill(&self) -> bool {
        let blob = &self.blob;
        let is_shared = blob.context.audience == Audience::Clients && blob.readers.load(Ordering::Relaxed) > 1;
        let is_needed = blob.size > SLICE_BYTES as u64 && (is_shared || self.charge.is_none());
        blob.spill.as_ref().is_some_and(|spill| is_needed || !spill.is_temporary())
    }

    /// Finishes the next load with its verified chunk. `is_stored` means that a local file has the chunk.
    fn publish(&mut self, chunk: &Bytes, is_stored: bool) {
        let Some(load) = self.loads.pop_front() else { return };
        // One reference is this function's.
        let has_several_readers = Arc::strong_count(&load) > 2;
        let should_cache = load.is_repeated || has_several_readers;
        let cached = if should_cache { self.blob.insert_cached(load.index, chunk) } else { None };
        // A load that has the only copy of its chunk can still be joined while a reader holds it.
        if is_stored || cached.is_some() || self.charge.is_none() {
            self.blob.loads.lock().remove(&load.index);
        }
        let whole = cached.or_else(|| self.charge.clone().map(|charge| with_permit(chunk.clone(), charge)));
        load.finish(Ok(whole.map_or_else(|| load.copy_requested(chunk), Loaded::Chunk)));
    }

    /// Ends the remaining loads. An error concerns only the first, because the chunks after it may be intact.
    fn end(&mut self, mut result: Result<(), LoadError>) {
        for load in std::mem::take(&mut self.loads) {
            self.blob.loads.lock().remove(&load.index);
            load.finish(std::mem::replace(&mut result, Ok(())).map(|()| Loaded::Skipped));
        }
    }
}

/// No reader waits forever after a panic, or when no thread could be started.
impl Drop for Batch {
    fn drop(&mut self) {
        if !self.loads.is_empty() {
            self.end(Err(LoadError::Store(ReadError::storage("the read was interrupted; see the node's log"))));
        }
    }
}
