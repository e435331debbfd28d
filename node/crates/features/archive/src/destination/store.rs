//! What a directory and a tar file have in common as the destination of an export.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use domain::Digest;
use rustix::fs::{Mode, OFlags};

use crate::slice::{Slice, invalid};

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("it already holds a finished export")]
    Finished,
    #[error("{0}")]
    Occupied(String),
    #[error("it holds an unfinished export of another prefix")]
    OtherPrefix,
    #[error("another export is writing to it")]
    Locked,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An unverified blob from an interrupted run.
pub(super) struct Found {
    pub(super) digest: Digest,
    pub(super) data: Slice,
    pub(super) is_partial: bool,
}

pub(super) trait Store: Send {
    fn visit(&mut self, visitor: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<()>;
    /// Replaces the partial blob, and returns the empty range at which to write.
    fn create(&mut self, digest: &Digest, size: u64) -> io::Result<Slice>;
    fn commit(&mut self, digest: &Digest, written: &Slice) -> io::Result<()>;
    fn discard_partial(&mut self) -> io::Result<()>;
    fn finish(&mut self, keep: &BTreeSet<Digest>, documents: &[(&str, Vec<u8>)]) -> io::Result<()>;
    /// Removes a store that has no blobs.
    fn remove(&mut self) -> io::Result<()>;
}

/// Opens or creates a regular file that only its owner can read, but never through a symbolic link.
pub(super) fn open_file(path: &Path) -> io::Result<File> {
    if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err(invalid(format!("{} is not a regular file", path.display())));
    }
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::from_raw_mode(0o600))?);
    // An interrupted run may have left the file with another mode. Some file systems, such as FAT, have no modes.
    drop(file.set_permissions(Permissions::from_mode(0o600)));
    Ok(file)
}

/// Creates a directory and its missing parents, which only their owner can enter.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub(super) fn open_locked(path: &Path) -> Result<Slice, OpenError> {
    let file = open_file(path)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked),
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Slice::whole(file)?),
    }
}

/// Syncs a file or directory. Some file systems cannot sync directories.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}
