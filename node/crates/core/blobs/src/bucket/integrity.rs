//! Verifies that an object holds the bytes that were sent. This happens before the staged file, possibly the only other
//! copy, is deleted.
//!
//! A server that rejected a corrupted request during probing is trusted to verify writes. Some servers ignore
//! checksums, so all others have each object read back, unless they report the right MD5 for each of its parts.

use std::fs::File;
use std::future::ready;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt as _, PutPayload};
use runtime::threads::{expect_long_step, report_responsive};

use super::Bucket;
use super::driver::{Driver, IntegrityMode, REQUEST_MAX};
use super::errors::{disk_error, to_write_error, verbatim_error};
use crate::disk::OpenFile;
use crate::hash::ChunkHashes;

/// Size of one read-back request.
const READ_BACK_BYTES: usize = 4 * 1024 * 1024;
/// Concurrent read-back requests per blob.
const READ_BACK_CONCURRENCY: usize = 4;
/// Reads of a range before a mismatch counts, because the response itself may be corrupted in transit.
const READ_BACK_ATTEMPTS: usize = 3;

/// A client together with the integrity mode of its writes.
#[derive(Clone)]
pub(super) struct ObjectWriter {
    pub(super) objects: Arc<dyn Driver>,
    pub(super) integrity: IntegrityMode,
}

/// What an object is compared with.
#[derive(Clone, Copy)]
pub(super) enum Expected<'a> {
    File(&'a File),
    /// For a file that may have released its start.
    Hashes(&'a ChunkHashes),
}

impl ObjectWriter {
    /// Whether a successful response means that the server verified the bytes.
    pub(super) fn is_server_verified(&self, has_etag: bool) -> bool {
        self.integrity != IntegrityMode::ReadBack || (is_active(Bug::TrustTags) && has_etag)
    }
}

impl Bucket {
    /// A writer for the current integrity mode. A multipart upload keeps the writer that it started with.
    pub(super) fn writer(&self) -> ObjectWriter {
        self.writer_for(self.write_settings.lock().integrity)
    }

    pub(super) fn writer_for(&self, integrity: IntegrityMode) -> ObjectWriter {
        match self.integrity_clients.get(&integrity) {
            Some(objects) => ObjectWriter { objects: Arc::clone(objects), integrity },
            None => ObjectWriter { objects: Arc::clone(&self.objects), integrity: IntegrityMode::ReadBack },
        }
    }

    /// Writes and verifies an object. After an error the object may still exist, possibly with wrong content.
    pub(super) fn put(&self, key: &Path, bytes: Bytes) -> io::Result<()> {
        let writer = self.writer();
        let put = self.run_write(async {
            let response = writer.objects.put(key, PutPayload::from(bytes.clone())).await?;
            if !writer.is_server_verified(response.e_tag.is_some()) {
                for (number, sent) in bytes.chunks(READ_BACK_BYTES).enumerate() {
                    let offset = (number * READ_BACK_BYTES) as u64;
                    require_match(self.range_matches(key, offset, sent.len(), &|actual| actual == sent).await?)?;
                }
            }
            Ok(())
        });
        put.map_err(to_write_error)
    }

    /// Like [`Bucket::put`], for the first `size` bytes of a file.
    pub(super) fn put_file(&self, key: &Path, file: &Arc<OpenFile>, size: u64) -> io::Result<()> {
        let writer = self.writer();
        let written = self.run_write(async {
            let put = async |payload| writer.objects.put(key, payload).await;
            let response = self.send_file(file, 0..size, &self.object_memory, put).await?;
            let is_verified = writer.is_server_verified(response.e_tag.is_some());
            require_match(is_verified || self.read_back(key, Expected::File(file), 0..size).await?)
        });
        written.map_err(to_write_error)
    }

    /// Returns whether a range of the object is as expected. It must consist of whole chunks.
    pub(super) async fn read_back(&self, key: &Path, expected: Expected<'_>, range: Range<u64>) -> Result<bool, Error> {
        let comparisons = stream::iter(range.clone().step_by(READ_BACK_BYTES)).map(async |offset| {
            let length = usize::try_from(range.end - offset).unwrap_or(usize::MAX).min(READ_BACK_BYTES);
            let _permit = self.object_memory.reserve(2 * length as u64).await;
            match expected {
                Expected::File(file) => {
                    let mut sent = vec![0; length];
                    file.read_exact_at(&mut sent, offset).map_err(disk_error)?;
                    self.range_matches(key, offset, length, &|actual| actual == sent).await
                }
                Expected::Hashes(hashes) => {
                    let is_intact = |actual: &[u8]| {
                        let mut chunks = (offset / HASH_CHUNK_BYTES as u64..).zip(actual.chunks(HASH_CHUNK_BYTES));
                        chunks.all(|(index, chunk)| hashes.verify(index, chunk))
                    };
                    self.range_matches(key, offset, length, &is_intact).await
                }
            }
        });
        comparisons.buffer_unordered(READ_BACK_CONCURRENCY).try_all(ready).await
    }

    async fn range_matches(
        &self,
        key: &Path,
        offset: u64,
        length: usize,
        is_intact: &dyn Fn(&[u8]) -> bool,
    ) -> Result<bool, Error> {
        for _ in 0..READ_BACK_ATTEMPTS {
            expect_long_step(REQUEST_MAX);
            let actual = self.objects.get_range(key, offset..offset + length as u64).await?;
            report_responsive();
            if actual.len() == length && is_intact(&actual) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

pub(super) fn require_match(is_match: bool) -> Result<(), Error> {
    let message = "the object read back from the object store differs from what was written";
    if is_match { Ok(()) } else { Err(verbatim_error(message.to_owned())) }
}
