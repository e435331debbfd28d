//! Bounded reads, atomic writes and locks between processes.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use atomic_file::StagedFile;

use crate::failure::{Failure, PROGRAM, Result};

const FILE_KIB_MAX: u64 = 4096;
const LOCK_POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Private,
    /// The permissions of the existing file. A new file is private.
    Unchanged,
}

pub(crate) fn env_path(name: &str) -> Option<PathBuf> {
    std::path::absolute(std::env::var_os(name)?).ok()
}

pub(crate) fn in_home(path: &str) -> Option<PathBuf> {
    Some(env_path("HOME")?.join(path))
}

pub(crate) fn in_config_home(path: &str) -> Option<PathBuf> {
    Some(env_path("XDG_CONFIG_HOME").or_else(|| in_home(".config"))?.join(path))
}

/// A missing file reads as empty.
pub(crate) fn read(path: &Path) -> Result<String> {
    match File::open(path).and_then(|file| domain::encoding::read_text(file, FILE_KIB_MAX)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(Failure::io("read", path)),
    }
}

/// Replaces a file atomically and durably. Keeps its owner, and writes through a symbolic link.
pub(crate) fn write_json(path: &Path, value: &impl serde::Serialize, mode: Mode) -> Result<()> {
    let write = || {
        let mut json = serde_json::to_vec_pretty(value)?;
        json.push(b'\n');
        if json.len() as u64 > FILE_KIB_MAX * 1024 {
            return Err(io::Error::other(format!("it would be larger than {FILE_KIB_MAX} KiB")));
        }
        let target = if path.is_symlink() { path.canonicalize()? } else { path.to_owned() };
        create_parent(&target)?;
        let file = StagedFile::create(&target)?;
        if let Ok(existing) = fs::metadata(&target) {
            let _not_permitted = fchown(file.as_file(), Some(existing.uid()), Some(existing.gid()));
            if mode == Mode::Unchanged {
                file.as_file().set_permissions(existing.permissions())?;
            }
        }
        file.commit(&json)
    };
    write().map_err(Failure::io("write", path))
}

/// Takes an exclusive lock, which lasts until the file is dropped or the process exits.
pub(crate) fn lock(path: &Path, timeout: Duration) -> Result<File> {
    let file = create_parent(path).and_then(|()| File::options().append(true).create(true).mode(0o600).open(path));
    let file = file.map_err(Failure::io("open", path))?;
    for _ in 0..=timeout.as_millis() / LOCK_POLL.as_millis() {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL),
            Err(TryLockError::Error(error)) => return Err(Failure::io("lock", path)(error)),
        }
    }
    Err(Failure::new(format!("another {PROGRAM} has locked {}", path.display()), "try again when it has finished"))
}

fn create_parent(path: &Path) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}
