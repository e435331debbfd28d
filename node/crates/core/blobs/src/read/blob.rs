//! What all readers of one blob share: its origin, its spill file and its running loads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use domain::ReplicaId;
use parking_lot::Mutex;

use super::context::{Queue, ReadContext};
use super::file::SharedFile;
use super::load::Load;
use super::origin::{LocalFile, Origin};
use super::spill::Spill;
use super::weak_map::WeakMap;
use crate::hash::{Checksums, chunk_range};

pub(crate) struct OpenBlob {
    pub(super) context: Arc<ReadContext>,
    pub(super) size: u64,
    pub(super) origin: Origin,
    /// Set unless the origin is a local file.
    pub(super) spill: Option<Spill>,
    /// None if the blob does not use the chunk cache.
    cache_key: Option<ReplicaId>,
    /// The loads that a reader can join, by chunk.
    pub(super) loads: Mutex<WeakMap<u64, Load>>,
    pub(super) readers: AtomicUsize,
    /// A read of the local file has failed. New readers open it again, because it may have been replaced.
    pub(super) has_failed: AtomicBool,
}

impl OpenBlob {
    pub(super) fn new(
        context: &Arc<ReadContext>,
        size: u64,
        origin: Origin,
        spill: Option<Spill>,
        cache_key: Option<ReplicaId>,
    ) -> Arc<Self> {
        Arc::new(OpenBlob {
            context: Arc::clone(context),
            size,
            origin,
            spill,
            cache_key,
            loads: Mutex::new(WeakMap::new()),
            readers: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    pub(crate) fn local(context: &Arc<ReadContext>, file: LocalFile, cache_key: Option<ReplicaId>) -> Arc<Self> {
        OpenBlob::new(context, file.hashes.size(), Origin::File(file), None, cache_key)
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.origin, Origin::File(_))
    }

    pub(super) fn queue(&self) -> Queue {
        match self.origin {
            Origin::File(_) => Queue::Disk,
            Origin::Object(_) => Queue::Bucket,
            Origin::Remote(_) => Queue::Peers,
        }
    }

    pub(super) fn chunks_per_request(&self) -> u64 {
        match &self.origin {
            Origin::File(_) => 1,
            Origin::Object(object) => object.chunks_per_request,
            Origin::Remote(source) => source.chunks_per_request().max(1),
        }
    }

    /// How many chunks beyond its current one a reader may start a request.
    pub(super) fn read_ahead_chunks(&self) -> u64 {
        match &self.origin {
            Origin::Object(object) => object.read_concurrency.saturating_sub(1) * object.chunks_per_request + 1,
            Origin::File(_) | Origin::Remote(_) => self.chunks_per_request(),
        }
    }

    /// The local file that has a chunk, if the chunk's checksums are known.
    pub(super) fn stored_chunk(&self, index: u64) -> Option<(&Arc<SharedFile>, Checksums)> {
        if let Origin::File(local) = &self.origin {
            return Some((&local.file, self.context.checksums.get(&local.hashes, index)?));
        }
        let spill = self.spill.as_ref()?;
        Some((&spill.file, spill.checksums(index)?))
    }

    pub(super) fn cached_chunk(&self, index: u64) -> Option<Bytes> {
        self.context.chunk_cache.get(self.cache_key?, index)
    }

    /// See [`crate::chunk_cache::ChunkCache::record_read`].
    pub(super) fn record_read(&self, index: u64) -> bool {
        let chunk = chunk_range(self.size, index);
        let length = (chunk.end - chunk.start) as usize;
        self.cache_key.is_some_and(|key| self.context.chunk_cache.record_read(key, index, length))
    }

    /// See [`crate::chunk_cache::ChunkCache::insert`].
    pub(super) fn insert_cached(&self, index: u64, chunk: &Bytes) -> Option<Bytes> {
        self.context.chunk_cache.insert(self.cache_key?, index, chunk.len(), || {
            // A chunk that was downloaded would keep its whole response in memory.
            if self.is_local() { chunk.clone() } else { Bytes::copy_from_slice(chunk) }
        })
    }
}
