//! The storage backend trait, implemented by local files and by buckets. All methods may block.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::{Algorithm, Digest, ReplicaId};

use super::identity::StoreMarker;
use super::source::Source;
use super::watermark::Watermark;
use crate::model::{BucketSection, CommittedBlob, ReadError, ReplicaDescriptor};

/// A replica's digest, copy id and size in bytes.
pub(crate) type ReplicaEntry = (Digest, ReplicaId, u64);

/// Returns whether a replica is pinned.
pub(crate) type IsPinned<'a> = &'a dyn Fn(Digest, ReplicaId) -> bool;

/// For a set of copy ids, returns those that exist as replicas, and those that a staged blob may still become.
pub(crate) type ClassifyUploads<'a> =
    &'a dyn Fn(&BTreeSet<ReplicaId>) -> io::Result<(BTreeSet<ReplicaId>, BTreeSet<ReplicaId>)>;

/// Stores replicas. A replica is identified by its digest and a copy id that is never reused. Above 1 MiB, its chunk
/// hashes are stored next to it.
pub(crate) trait Backend: Send + Sync {
    /// Reads the STORE marker. If it is missing, the storage may be unmounted, and absent replicas must not be treated
    /// as lost.
    fn identity(&self) -> io::Result<Option<StoreMarker>>;

    /// `None` if the watermark is missing or damaged.
    fn read_watermark(&self) -> io::Result<Option<Watermark>>;

    fn write_watermark(&self, watermark: Watermark) -> io::Result<()>;

    /// Opens a replica and returns its length. On a disk, an open replica stays readable after deletion.
    fn open(&self, replica: &ReplicaDescriptor) -> Result<(Box<dyn Source>, u64), ReadError>;

    /// A replica's length, or None if it does not exist. `size` is the expected length, if known.
    fn length(&self, digest: &Digest, copy: ReplicaId, size: Option<u64>) -> io::Result<Option<u64>>;

    /// Reads at most `bytes_max` bytes, so that a corrupt, oversized file cannot exhaust memory.
    fn read_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, bytes_max: u64) -> Result<Bytes, ReadError>;

    /// Writes the chunk hashes of a replica that is about to be committed. The commit makes them durable.
    fn add_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()>;

    /// Durably replaces a replica's chunk hashes.
    fn replace_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()>;

    /// Durably commits a staged file as a replica, consuming the file. After an error the file remains, so the call can
    /// be retried.
    fn commit_staged(&self, staged: &Path, committed: &CommittedBlob) -> io::Result<()>;

    /// Durably writes a replica that fits in one request. After an error, partial data may remain, but nothing refers
    /// to it.
    fn put(&self, committed: &CommittedBlob, bytes: Bytes) -> io::Result<()>;

    /// Whether an existing replica matches its staged file. An earlier commit may have failed before verifying it.
    fn matches_staged(&self, _staged: &Path, _committed: &CommittedBlob) -> io::Result<bool> {
        Ok(true)
    }

    /// Makes an existing replica's name durable, in case an earlier process crashed during the commit.
    fn sync_prefix(&self, digest: &Digest) -> io::Result<()>;

    /// Deletes a replica and its chunk hashes, if they exist. A power failure may undo the deletion.
    fn delete(&self, digest: &Digest, copy: ReplicaId) -> Result<(), ReadError>;

    /// Takes a corrupt replica out of service, keeping it for inspection if the backend can.
    fn quarantine(&self, digest: &Digest, copy: ReplicaId) -> io::Result<()>;

    /// Lists the replicas under one digest prefix, in key order. With `pinned`, also deletes orphaned chunk hashes that
    /// are not pinned.
    fn list(&self, algorithm: Algorithm, prefix: u16, pinned: Option<IsPinned<'_>>) -> io::Result<Vec<ReplicaEntry>>;

    /// Calls [`Backend::list`] for up to [`Backend::list_concurrency`] prefixes.
    fn list_each(
        &self,
        algorithm: Algorithm,
        prefixes: &[u16],
        pinned: IsPinned<'_>,
    ) -> io::Result<Vec<Vec<ReplicaEntry>>> {
        prefixes.iter().map(|prefix| self.list(algorithm, *prefix, Some(pinned))).collect()
    }

    /// How many prefixes to list concurrently. Higher for a backend with high latency.
    fn list_concurrency(&self) -> usize {
        1
    }

    /// The prefixes that may hold replicas, or None if listing every prefix is just as cheap.
    fn prefixes(&self, _algorithm: Algorithm) -> io::Result<Option<BTreeSet<u16>>> {
        Ok(None)
    }

    /// Another member's store in the same bucket, for reading only.
    fn shared_section(&self, _section: BucketSection) -> io::Result<Arc<dyn Backend>> {
        Err(io::Error::other("this store is not in a bucket"))
    }

    /// Deletes the remains of uploads that were never committed.
    fn clean_up(&self, _classify: ClassifyUploads<'_>) -> io::Result<()> {
        Ok(())
    }

    /// A URL at which a client can read the replica directly. None if the backend has no such URLs or the replica is
    /// missing.
    fn presigned_url(&self, _replica: &ReplicaDescriptor, _validity: Duration) -> Option<String> {
        None
    }

    /// The error of the last read, if it failed.
    fn read_error(&self) -> Option<String> {
        None
    }

    /// How many requests a reader keeps in flight. Higher for a backend with high latency.
    fn read_concurrency(&self) -> usize {
        1
    }

    /// Higher for a backend with a cost per request.
    fn chunks_per_request(&self) -> u64 {
        1
    }
}
