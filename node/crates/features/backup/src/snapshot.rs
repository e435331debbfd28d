//! Recognizes the metadata file of a backup, and reads it with verification.

use std::io;

use backup_format::layout::Checksum;
use tls::ClusterKey;

use crate::destination::Destination;
use crate::storage::{PART_BYTES, invalid_data, parts};

/// Compression leaves these first bytes of a snapshot as they are, after its own header.
const MAGIC: &[u8] = b"LSSNAP";
const HEAD_BYTES: u64 = 64;
/// Enough for the checksum and the largest key section.
const TAIL_BYTES: u64 = 66 * 1024;

fn damaged() -> io::Error {
    invalid_data("it is truncated or corrupt")
}

impl Destination {
    pub(crate) fn starts_like_backup(&self, file: &str, bytes: u64) -> io::Result<bool> {
        if bytes == 0 {
            return Ok(false);
        }
        let head = self.storage.read(file, 0..bytes.min(HEAD_BYTES))?;
        Ok(head.windows(MAGIC.len()).any(|window| window == MAGIC))
    }

    /// The checksum that the file claims, and the number of bytes that it covers.
    pub(crate) fn read_checksum(&self, file: &str, bytes: u64) -> io::Result<(Checksum, u64)> {
        if bytes == 0 {
            return Err(damaged());
        }
        let start = bytes.saturating_sub(TAIL_BYTES);
        let tail = self.storage.read(file, start..bytes)?;
        let without_keys = ClusterKey::split_backup_section(&tail).map_or(&tail[..], |(rest, _)| rest);
        let (state, checksum) = without_keys.split_last_chunk().ok_or_else(damaged)?;
        Ok((*checksum, start + state.len() as u64))
    }

    /// Copies the whole file, and returns its checksum. Fails with `InvalidData` if that is wrong.
    pub(crate) fn read_snapshot(&self, file: &str, bytes: u64, output: &mut dyn io::Write) -> io::Result<Checksum> {
        let (checksum, covered) = self.read_checksum(file, bytes)?;
        let mut hasher = blake3::Hasher::new();
        for range in parts(bytes, PART_BYTES) {
            let part = self.storage.read(file, range.clone())?;
            let remaining = usize::try_from(covered.saturating_sub(range.start)).unwrap_or(usize::MAX);
            hasher.update(&part[..part.len().min(remaining)]);
            output.write_all(&part)?;
        }
        if hasher.finalize() == checksum { Ok(checksum) } else { Err(damaged()) }
    }
}
