//! Range reads of a replica in a bucket.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use object_store::path::Path;

use super::Bucket;
use crate::disk::Source;

pub(super) struct ObjectSource {
    pub(super) bucket: Bucket,
    pub(super) key: Path,
}

impl ObjectSource {
    fn get(&self, range: Range<u64>) -> io::Result<Bytes> {
        let length = range.end - range.start;
        let bytes = self.bucket.read_range(&self.key, range)?;
        if bytes.len() as u64 == length {
            return Ok(bytes);
        }
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the object in the bucket is truncated"))
    }
}

impl Source for ObjectSource {
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        bytes.copy_from_slice(&self.get(offset..offset + bytes.len() as u64)?);
        Ok(())
    }

    fn fetch(&self, range: &Range<u64>) -> io::Result<Option<Bytes>> {
        self.get(range.clone()).map(Some)
    }

    /// There is no local cache to drop.
    fn drop_cache(&self, _range: &Range<u64>) {}
}
