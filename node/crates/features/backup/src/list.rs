//! Reads the list of the blobs that a backup needs from its destination.

use std::io;

use backup_format::layout::ListName;
use backup_format::list::{BlobList, BlobRef, decode};

use crate::destination::Destination;
use crate::storage::{PART_BYTES, invalid_data, parts};

/// Enough for 29 million blobs.
const LIST_BYTES_MAX: u64 = 2 << 30;

impl Destination {
    /// Returns the prefixes that were left out. Fails with `InvalidData` if the list is damaged.
    pub(crate) fn visit_list(&self, name: &ListName, visit: &mut dyn FnMut(BlobRef)) -> io::Result<Vec<String>> {
        let path = name.to_string();
        let damaged = || invalid_data(format!("the list of the blobs of {} is damaged", name.backup));
        let size = self.storage.size_of(&path)?.ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("the list of the blobs of {} is missing", name.backup))
        })?;
        if size > LIST_BYTES_MAX {
            return Err(damaged());
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).map_err(io::Error::other)?);
        for range in parts(size, PART_BYTES) {
            bytes.extend_from_slice(&self.storage.read(&path, range)?);
        }
        decode(&bytes, visit).ok_or_else(damaged)
    }

    pub(crate) fn read_list(&self, name: &ListName) -> io::Result<BlobList> {
        let mut blobs = Vec::new();
        let left_out = self.visit_list(name, &mut |blob| blobs.push(blob))?;
        Ok(BlobList { blobs, left_out })
    }
}
