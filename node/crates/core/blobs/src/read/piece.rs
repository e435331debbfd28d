//! Reads a few slices of a local file, and verifies them by their checksums. Replicas, cache files, staging files,
//! spools and spill files are all read this way.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;

use super::context::{Queue, ReadContext};
use super::file::SharedFile;
use crate::buffers::BufferPool;
use crate::disk::read_with_uncached_retry;
use crate::hash::{Checksums, SLICE_BYTES, chunk_range};
use crate::model::ReadError;

/// The next read of a range. It returns as much of the range's start as the chunk and the memory budget allow.
pub(crate) struct Piece {
    wanted: Range<u64>,
    /// `wanted`, widened to whole slices.
    slices: Range<u64>,
    checksums: Checksums,
}

impl Piece {
    /// `checksums` are those of the chunk in which `wanted` starts, for a file whose data ends at `length`. `wanted`
    /// must not be empty, and must start before `length`.
    pub(crate) fn new(wanted: &Range<u64>, checksums: Checksums, length: u64) -> Self {
        let slice = SLICE_BYTES as u64;
        let chunk_end = chunk_range(length, wanted.start / HASH_CHUNK_BYTES as u64).end;
        let wanted = wanted.start..wanted.end.min(chunk_end);
        let slices = wanted.start / slice * slice..wanted.end.next_multiple_of(slice).min(chunk_end);
        Piece { wanted, slices, checksums }
    }

    /// Reads from the page cache without blocking. None if the file is not open, the bytes are not cached or do not
    /// match, or the file system does not support such reads.
    pub(crate) fn read_cached(&self, context: &ReadContext, file: &SharedFile) -> Option<Bytes> {
        let file = file.held()?.as_file()?;
        let read = self.read_with(context, &context.piece_buffers, |buffer, offset| {
            let length = buffer.len();
            let read = platform::file::read_cached_at(file, buffer, offset)?;
            if read == length { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
        });
        read.ok().flatten()
    }

    /// Reads on a thread. The buffer is taken only when the read begins, so a waiting reader holds none.
    pub(crate) async fn read(self, context: &Arc<ReadContext>, file: &Arc<SharedFile>) -> Result<Bytes, ReadError> {
        let job_context = Arc::clone(context);
        let file = Arc::clone(file);
        let read = context.run(Queue::Disk, move || {
            let file = file.open()?;
            let read = read_with_uncached_retry(&*file, &self.slices, || {
                let buffers = &job_context.chunk_buffers;
                self.read_with(&job_context, buffers, |buffer, offset| file.read_exact_at(buffer, offset))
            })?;
            let detail = || format!("the bytes after offset {} do not match their checksum", self.slices.start);
            read.ok_or_else(|| ReadError::Corrupt { detail: detail() })
        });
        read.await
    }

    /// None on a mismatch.
    fn read_with(
        &self,
        context: &ReadContext,
        buffers: &Arc<BufferPool>,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<Option<Bytes>> {
        let offset = self.slices.start;
        let (mut block, length) = context.take_buffer(buffers, (self.slices.end - offset) as usize);
        block.fill(length, |buffer| read(buffer, offset))?;
        let part = (self.wanted.start - offset) as usize..length.min((self.wanted.end - offset) as usize);
        let is_valid = self.checksums.verify(offset, block.as_ref());
        Ok(is_valid.then(|| block.freeze().slice(part)))
    }
}
