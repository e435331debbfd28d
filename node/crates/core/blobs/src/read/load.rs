//! The load of one chunk, which any number of readers wait for without occupying a thread.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use tokio::sync::SetOnce;

use super::context::ReadContext;
use crate::hash::{SLICE_BYTES, slice_index};
use crate::model::LoadError;

pub(super) enum Loaded {
    /// The whole chunk, which the memory budget or the chunk cache pays for.
    Chunk(Bytes),
    /// There was no memory to keep the chunk. These are copies of the slices that readers waited for, by their index.
    Slices(Vec<(usize, Bytes)>),
    /// The load was given up. A reader that needs the chunk starts another.
    Skipped,
}

pub(super) struct Load {
    pub(super) index: u64,
    /// The memory budget covers the chunk, so a reader may hold this load in advance.
    pub(super) is_charged: bool,
    /// The chunk was read recently, and should go into the chunk cache.
    pub(super) is_repeated: bool,
    /// One bit for each slice that a reader is waiting for.
    requested: AtomicU32,
    result: SetOnce<Result<Loaded, LoadError>>,
}

impl Load {
    pub(super) fn new(index: u64, is_charged: bool, is_repeated: bool) -> Self {
        Load { index, is_charged, is_repeated, requested: AtomicU32::new(0), result: SetOnce::new() }
    }

    /// Asks for the slice at a blob's `offset`, in case the chunk cannot be kept.
    pub(super) fn request(&self, offset: u64) {
        self.requested.fetch_or(1 << slice_index(offset), Ordering::AcqRel);
    }

    pub(super) fn copy_requested(&self, chunk: &[u8]) -> Loaded {
        let requested = self.requested.load(Ordering::Acquire);
        let slices = chunk.chunks(SLICE_BYTES).enumerate().filter(|(index, _)| (requested >> *index) & 1 == 1);
        Loaded::Slices(slices.map(|(index, slice)| (index, Bytes::copy_from_slice(slice))).collect())
    }

    /// Wakes all readers. Only the first call has an effect.
    pub(super) fn finish(&self, result: Result<Loaded, LoadError>) {
        let _already_finished = self.result.set(result);
    }

    pub(super) fn has_whole_chunk(&self) -> bool {
        matches!(self.result.get(), Some(Ok(Loaded::Chunk(_))))
    }

    /// Waits for the start of `wanted`, which is in this chunk. None if the load ended without it.
    pub(super) async fn wait(&self, context: &ReadContext, wanted: &Range<u64>) -> Result<Option<Bytes>, LoadError> {
        let start = self.index * HASH_CHUNK_BYTES as u64;
        match self.result.wait().await {
            Ok(Loaded::Chunk(chunk)) => Ok(Some(context.share(start, chunk, wanted))),
            Ok(Loaded::Slices(slices)) => {
                let found = slices.iter().find(|(index, _)| *index == slice_index(wanted.start));
                Ok(found.map(|(index, slice)| context.share(start + (index * SLICE_BYTES) as u64, slice, wanted)))
            }
            Ok(Loaded::Skipped) => Ok(None),
            Err(error) => Err(error.clone()),
        }
    }
}
