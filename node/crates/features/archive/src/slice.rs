//! A whole file, or one member of a tar file.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

/// A byte range of an open file. Reading consumes the range, and clones read independently.
#[derive(Clone, Debug)]
pub struct Slice {
    pub(crate) file: Arc<File>,
    pub(crate) start: u64,
    pub size: u64,
    /// Unix time.
    pub modified_ms: Option<u64>,
}

impl Slice {
    pub(crate) fn whole(file: File) -> io::Result<Slice> {
        let metadata = file.metadata()?;
        let modified = metadata.modified()?.duration_since(std::time::UNIX_EPOCH).ok();
        let modified_ms = modified.and_then(|time| time.as_millis().try_into().ok());
        Ok(Slice { file: Arc::new(file), start: 0, size: metadata.len(), modified_ms })
    }

    /// Reads `length` bytes at `offset`, or fewer at the end of the range.
    pub fn read_at(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let length = length.min(self.size.saturating_sub(offset));
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, self.start + offset)?;
        Ok(bytes)
    }
}

impl Read for Slice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(usize::try_from(self.size).unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut buffer[..length], self.start)?;
        self.start += length as u64;
        self.size -= length as u64;
        Ok(length)
    }
}

/// An error in the content of a file or directory, which a retry does not fix.
pub(crate) fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}
