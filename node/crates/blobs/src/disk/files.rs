//! What is done to files durably, and how a file that is not there reads. Every function blocks.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use domain::planted::{Mistake, makes};
use runtime::threads::{answered, beat_before};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// What a disk writes at least that works. Unit: bytes a second.
const BYTES_PER_SECOND_MIN: u64 = 8 * 1024 * 1024;

/// Makes a directory; one that is there is fine.
pub(crate) fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other,
    }
}

/// Has the directories that are made in this one, and so their files, spread over the whole disk, as `chattr +T` does.
///
/// ext4 without a journal passes by every inode of a group that was deleted lately when it looks for a free one: with all blobs in
/// few groups, pushes were slow for minutes after a collection. Other file systems have no such wish, and need none.
pub(crate) fn spread_below(directory: &Path) {
    let spread = |opened: File| Ok(ioctl_setflags(&opened, ioctl_getflags(&opened)? | IFlags::TOPDIR)?);
    let _wished = File::open(directory).and_then(spread);
}

/// Writes a file, whatever was there, and syncs it.
pub(crate) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    synced(file.sync_all())
}

/// Writes a new file and syncs it; when that fails there is none.
pub(crate) fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = File::create_new(path)?;
    let written = file.write_all_at(bytes, 0).and_then(|()| sync_written(&file, bytes.len() as u64));
    if written.is_err() {
        if_there(fs::remove_file(path))?;
    }
    written
}

/// Makes the content of a file durable, of which about so many bytes are not on the disk yet: a slow disk that takes its time
/// for them does not hang.
pub(crate) fn sync_written(file: &File, bytes: u64) -> io::Result<()> {
    beat_before(Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
    synced(if makes(Mistake::LeaveBytesUnsynced) { Ok(()) } else { file.sync_data() })
}

/// What a sync came to. The disk has answered: whoever waits for his own sync meanwhile waits behind others.
fn synced(result: io::Result<()>) -> io::Result<()> {
    answered();
    result
}

#[cfg(test)]
thread_local! {
    /// Directories synced by this thread.
    pub(crate) static SYNCED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Makes names in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    #[cfg(test)]
    SYNCED.set(SYNCED.get() + 1);
    synced(if makes(Mistake::LeaveNamesUnsynced) { Ok(()) } else { File::open(path)?.sync_all() })
}

/// `None` for what is not there.
pub(crate) fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
