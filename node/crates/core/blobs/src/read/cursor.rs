//! One reader's position in a blob. Between two pieces it holds nothing but read-ahead, which the budget covers.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;

use super::batch;
use super::blob::OpenBlob;
use super::load::Load;
use super::piece::Piece;
use crate::model::LoadError;

const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;

pub(crate) struct Cursor {
    /// What remains to be read.
    wanted: Range<u64>,
    /// The chunk of the previous piece.
    previous_chunk: Option<u64>,
    /// The loads of the current and the following chunks, in order.
    loads: VecDeque<Arc<Load>>,
    /// The page cache lacked a piece of the local file, so reading ahead is worthwhile.
    is_cold: bool,
}

impl Cursor {
    /// `wanted` must be within the blob.
    pub(crate) fn new(wanted: Range<u64>) -> Self {
        Cursor { wanted, previous_chunk: None, loads: VecDeque::new(), is_cold: false }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Returns the next verified bytes, all from one chunk. The cursor must not be finished. After an error or a
    /// cancellation, the call can be repeated.
    pub(crate) async fn next(&mut self, blob: &Arc<OpenBlob>) -> Result<Bytes, LoadError> {
        // A reader that is served from memory never waits, and must still let other tasks run.
        tokio::task::coop::consume_budget().await;
        let index = self.wanted.start / CHUNK_BYTES;
        let is_new_chunk = self.previous_chunk != Some(index);
        let piece = self.read(blob, index, is_new_chunk).await?;
        self.previous_chunk = Some(index);
        self.wanted.start += piece.len() as u64;
        if is_new_chunk || !self.loads.is_empty() {
            self.read_ahead(blob, index);
        }
        let current = if self.is_finished() { u64::MAX } else { self.wanted.start / CHUNK_BYTES };
        self.loads.retain(|load| load.index >= current);
        Ok(piece)
    }

    async fn read(&mut self, blob: &Arc<OpenBlob>, index: u64, is_new_chunk: bool) -> Result<Bytes, LoadError> {
        if let Some(load) = self.loads.front().filter(|load| load.index == index) {
            // An error of read-ahead may be old, so the chunk is tried again.
            if let Ok(Some(piece)) = load.wait(&blob.context, &self.wanted).await {
                return Ok(piece);
            }
            self.loads.clear();
        }
        if let Some(chunk) = blob.cached_chunk(index) {
            return Ok(blob.context.share(index * CHUNK_BYTES, &chunk, &self.wanted));
        }
        // A second download of a chunk for the same reader is a repeated read too.
        let is_repeated = if is_new_chunk { blob.record_read(index) } else { !blob.is_local() };
        let should_load_into_cache = is_repeated && blob.is_local();
        if !should_load_into_cache && let Some(piece) = self.read_stored(blob, index).await {
            return Ok(piece);
        }
        loop {
            let (load, following) = batch::demand(blob, &self.wanted, is_repeated);
            if let Some(piece) = load.wait(&blob.context, &self.wanted).await? {
                self.loads = load.has_whole_chunk().then_some(load).into_iter().chain(following).collect();
                return Ok(piece);
            }
        }
    }

    /// Reads from a local file. None if the chunk should be loaded, which also diagnoses any error of this read.
    async fn read_stored(&mut self, blob: &OpenBlob, index: u64) -> Option<Bytes> {
        let (file, checksums) = blob.stored_chunk(index)?;
        let piece = Piece::new(&self.wanted, checksums, blob.size);
        if let Some(bytes) = piece.read_cached(&blob.context, file) {
            return Some(bytes);
        }
        let has_further_chunks = self.wanted.end > (index + 1) * CHUNK_BYTES;
        if blob.is_local() && has_further_chunks && blob.context.allows_read_ahead() {
            self.is_cold = true;
            return None;
        }
        let bytes = piece.read(&blob.context, file).await.ok();
        if let Some(spill) = blob.spill.as_ref().filter(|_| bytes.is_none()) {
            spill.forget(index);
        }
        bytes
    }

    /// Starts loading the chunks after `current` that would otherwise make the reader wait.
    fn read_ahead(&mut self, blob: &Arc<OpenBlob>, current: u64) {
        let limit = self.wanted.end.div_ceil(CHUNK_BYTES).min(current + 1 + blob.read_ahead_chunks());
        loop {
            let next = self.loads.back().map_or(current, |load| load.index) + 1;
            if next >= limit || !blob.context.allows_read_ahead() {
                return;
            }
            if (!self.is_cold && blob.stored_chunk(next).is_some()) || blob.cached_chunk(next).is_some() {
                return;
            }
            let loads = batch::prefetch(blob, next, self.wanted.end);
            if loads.is_empty() {
                return;
            }
            self.loads.extend(loads);
        }
    }
}
