//! Random access to a replica's data, with a retry that bypasses the page cache.
//!
//! Memory fails more often than disks, and a flipped bit in the page cache is served until the page is dropped. So a
//! replica is declared corrupt only after a read from the disk itself.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

/// A multiple of the page size.
const PAGE_BYTES: u64 = 64 * 1024;

/// An open replica: a file or an object.
pub(crate) trait Source: Send + Sync {
    /// Fills `bytes` from an offset.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads a range into a new buffer.
    fn read_range(&self, range: &Range<u64>) -> io::Result<Bytes> {
        if let Some(bytes) = self.fetch(range)? {
            return Ok(bytes);
        }
        let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        self.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
    }
    /// Drops a range from the page cache, so that the next read reaches the disk.
    fn drop_cache(&self, range: &Range<u64>);
    /// Reads a range in one request. None for local files, where smaller reads are just as fast.
    fn fetch(&self, _range: &Range<u64>) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
    /// None for an object.
    fn as_file(&self) -> Option<&File> {
        None
    }
}

impl Source for File {
    fn as_file(&self) -> Option<&File> {
        Some(self)
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, bytes, offset)
    }

    fn drop_cache(&self, range: &Range<u64>) {
        // Only whole pages are dropped.
        let start = range.start / PAGE_BYTES * PAGE_BYTES;
        let length = std::num::NonZeroU64::new(range.end.next_multiple_of(PAGE_BYTES) - start);
        // If the file system ignores this, the retry sees the same bytes and reports corruption.
        let _advised = platform::file::drop_cache(self, start, length);
    }
}

/// Calls `read`, and retries once past the page cache if it returns `None` for a failed verification.
pub(crate) fn read_with_uncached_retry<T, E>(
    source: &dyn Source,
    range: &Range<u64>,
    mut read: impl FnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    if let Some(value) = read()? {
        return Ok(Some(value));
    }
    source.drop_cache(range);
    let retried = read()?;
    if retried.is_some() {
        tracing::warn!(
            code = "page_cache_corrupt",
            start = range.start,
            end = range.end,
            "the page cache held corrupt data, but the data on disk is intact; check this machine's memory"
        );
    }
    Ok(retried)
}
