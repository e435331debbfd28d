//! An export to a tar file. It grows as `NAME.tar.part`, and is renamed once it is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use domain::Digest;

use super::store::{Found, OpenError, Store, open_locked, sync};
use crate::layout::{MARKER_FILE, blob_path, parse_blob_path};
use crate::slice::Slice;
use crate::tarball::{self, TRAILER, padding};

const COPY_BYTES: u64 = 1 << 20;

struct TarFile {
    path: PathBuf,
    temporary: PathBuf,
    file: Arc<File>,
    marker_end: u64,
    /// The end of the last complete member.
    end: u64,
    /// The position of each blob, with its header and padding.
    blobs: BTreeMap<Digest, Range<u64>>,
}

pub(super) fn open(path: &Path, marker: &str) -> Result<Box<dyn Store>, OpenError> {
    if path.symlink_metadata().is_ok() {
        return Err(OpenError::Occupied("it already exists".to_owned()));
    }
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let temporary = path.with_added_extension("part");
    let (existing, marker) = (open_locked(&temporary)?, tarball::member(MARKER_FILE, marker.as_bytes())?);
    let end = marker.len() as u64;
    match existing.read_at(0, end)? {
        found if marker.starts_with(&found) => existing.file.write_all_at(&marker, 0)?,
        found if found.starts_with(MARKER_FILE.as_bytes()) => return Err(OpenError::OtherPrefix),
        _ => return Err(OpenError::Occupied(format!("{} exists and is not an export", temporary.display()))),
    }
    existing.file.sync_all()?;
    Ok(Box::new(TarFile { path, temporary, file: existing.file, marker_end: end, end, blobs: BTreeMap::new() }))
}

impl TarFile {
    fn slice(&self, start: u64, size: u64) -> Slice {
        Slice { file: Arc::clone(&self.file), start, size, modified_ms: None }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.end)?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Moves the blobs to keep over the gaps that corrupt and unneeded ones leave.
    fn compact(&mut self, keep: &BTreeSet<Digest>) -> io::Result<()> {
        let mut ranges: Vec<_> = keep.iter().filter_map(|digest| self.blobs.remove(digest)).collect();
        ranges.sort_by_key(|range| range.start);
        self.end = self.marker_end;
        for range in ranges {
            if range.start == self.end {
                self.end = range.end;
                continue;
            }
            let member = self.slice(range.start, range.end - range.start);
            for offset in (0..member.size).step_by(COPY_BYTES as usize) {
                self.append(&member.read_at(offset, COPY_BYTES)?)?;
            }
        }
        self.file.set_len(self.end)
    }
}

impl Store for TarFile {
    fn visit(&mut self, visitor: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<()> {
        let (length, mut members) = (self.file.metadata()?.len(), BTreeMap::new());
        match tarball::scan_into(&*self.file, &mut members) {
            // An interrupted file ends anywhere.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
            result => result?,
        }
        let mut members = Vec::from_iter(members);
        members.sort_by_key(|(_, member)| member.start);
        for (path, member) in members {
            let Some(digest) = parse_blob_path(&path) else { continue };
            let data = self.slice(member.start, member.size.min(length.saturating_sub(member.start)));
            let is_partial = data.size < member.size;
            self.end = member.start.saturating_sub(tarball::header(&path, member.size)?.len() as u64);
            if !is_partial {
                self.commit(&digest, &data)?;
            }
            visitor(Found { digest, data, is_partial })?;
        }
        Ok(())
    }

    fn create(&mut self, digest: &Digest, size: u64) -> io::Result<Slice> {
        self.discard_partial()?;
        let header = tarball::header(&blob_path(digest), size)?;
        self.file.write_all_at(&header, self.end)?;
        Ok(self.slice(self.end + header.len() as u64, 0))
    }

    fn commit(&mut self, digest: &Digest, written: &Slice) -> io::Result<()> {
        let start = std::mem::replace(&mut self.end, written.start + written.size);
        self.append(padding(written.size))?;
        self.blobs.insert(*digest, start..self.end);
        Ok(())
    }

    fn discard_partial(&mut self) -> io::Result<()> {
        self.file.set_len(self.end)
    }

    fn finish(&mut self, keep: &BTreeSet<Digest>, documents: &[(&str, Vec<u8>)]) -> io::Result<()> {
        self.compact(keep)?;
        for (name, content) in documents {
            self.append(&tarball::member(name, content)?)?;
        }
        self.append(TRAILER)?;
        self.file.sync_all()?;
        if self.path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(&self.temporary, &self.path)?;
        self.path.parent().map_or(Ok(()), sync)
    }

    fn remove(&mut self) -> io::Result<()> {
        fs::remove_file(&self.temporary)
    }
}
