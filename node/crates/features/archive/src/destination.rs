//! Writes an export to a directory or a tar file, verifies every blob, and resumes after an interruption.
//!
//! Nothing is synced until the end, because a resumed export hashes what it finds.

mod directory;
mod store;
mod tar_file;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use domain::Digest;

pub use self::store::OpenError;
use self::store::{Found, Store};
use crate::layout;
use crate::slice::{Slice, invalid};
use crate::verify::{READ_BYTES, Verifier};

/// The blob that is being written.
struct Partial {
    digest: Digest,
    written: Slice,
    verifier: Verifier,
}

/// Holds a lock on the destination. Every method blocks.
pub struct Destination {
    store: Box<dyn Store>,
    received: BTreeSet<Digest>,
    partial: Option<Partial>,
}

impl Destination {
    /// Writes a tar file if `path` ends in `.tar`. `progress` gets the number of existing bytes verified so far.
    pub fn open(path: &Path, prefix: &str, progress: &dyn Fn(u64)) -> Result<Destination, OpenError> {
        let is_tar = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("tar"));
        let open = if is_tar { tar_file::open } else { directory::open };
        let mut store = open(path, &layout::marker(prefix))?;
        let (mut received, mut partial, mut verified_bytes) = (BTreeSet::new(), None, 0);
        store.visit(&mut |Found { digest, data, is_partial }| {
            let mut verifier = Verifier::new(digest);
            for offset in (0..data.size).step_by(READ_BYTES as usize) {
                verifier.update(&data.read_at(offset, READ_BYTES)?);
                progress(verified_bytes + offset);
            }
            verified_bytes += data.size;
            if is_partial {
                partial = Some(Partial { digest, written: data, verifier });
            } else if verifier.matches() {
                received.insert(digest);
            }
            Ok(())
        })?;
        Ok(Destination { store, received, partial })
    }

    /// The verified blobs and manifests.
    pub fn received(&self) -> &BTreeSet<Digest> {
        &self.received
    }

    /// An unfinished blob, and its length so far.
    pub fn partial(&self) -> Option<(Digest, u64)> {
        self.partial.as_ref().map(|partial| (partial.digest, partial.written.size))
    }

    /// Starts a blob, or continues the unfinished one at `offset`.
    pub fn begin(&mut self, digest: Digest, size: u64, offset: u64) -> io::Result<()> {
        if offset == 0 {
            let written = self.store.create(&digest, size)?;
            self.partial = Some(Partial { digest, written, verifier: Verifier::new(digest) });
        } else if self.partial() != Some((digest, offset)) {
            return Err(invalid(format!("{digest} cannot be continued at byte {offset}")));
        }
        Ok(())
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Partial { written, verifier, .. } = self.partial.as_mut().ok_or(io::ErrorKind::InvalidInput)?;
        written.file.write_all_at(bytes, written.start + written.size)?;
        written.size += bytes.len() as u64;
        verifier.update(bytes);
        Ok(())
    }

    /// Ends the blob. Fails with `InvalidData` unless it matches its digest.
    pub fn commit(&mut self) -> io::Result<()> {
        let Partial { digest, written, verifier } = self.partial.take().ok_or(io::ErrorKind::InvalidInput)?;
        if !verifier.matches() {
            self.store.discard_partial()?;
            return Err(invalid(format!("the received bytes do not match the digest {digest}")));
        }
        self.store.commit(&digest, &written)?;
        self.received.insert(digest);
        Ok(())
    }

    /// Removes the blobs that only an interrupted run needed, writes `documents` in order, and syncs everything.
    pub fn finish(&mut self, needed: &BTreeSet<Digest>, documents: &[(&str, Vec<u8>)]) -> io::Result<()> {
        self.received.retain(|digest| needed.contains(digest));
        self.store.discard_partial()?;
        self.store.finish(&self.received, documents)
    }

    /// Ends a failed export. Leaves no files behind unless there is something to resume.
    pub fn abandon(mut self) {
        if self.received.is_empty() && self.partial.is_none() {
            // The caller reports the original failure, and a later run can resume from any leftovers.
            drop(self.store.remove());
        }
    }
}
