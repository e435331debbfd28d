//! Stores backups in a directory. Each is written under its partial name, synced, and renamed.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use domain::limits::RESERVE_BYTES_MIN;

use super::destination::{Destination, ENTRIES_MAX};
use super::name::{BackupName, Entry};

pub(super) struct Directory {
    path: PathBuf,
    /// `storage.data`, whose disk a backup must not fill.
    data: PathBuf,
    writing: Option<File>,
}

impl Directory {
    pub(super) fn new(path: &Path, data: &Path) -> io::Result<Directory> {
        Ok(Directory { path: std::path::absolute(path)?, data: data.to_owned(), writing: None })
    }

    fn require_space(&self, file: &File, bytes: u64) -> io::Result<()> {
        if file.metadata()?.dev() == fs::metadata(&self.data)?.dev() {
            let disk = rustix::fs::fstatvfs(file)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < bytes + RESERVE_BYTES_MIN {
                return Err(io::Error::other("the disk's remaining space is reserved for the Raft log and state"));
            }
        }
        Ok(())
    }
}

/// Creates a file that only its owner can read. Fails if it exists.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Destination for Directory {
    fn scan(&self) -> io::Result<Vec<Entry>> {
        let parse = |file: fs::DirEntry| {
            Entry::parse(file.file_name().to_str()?).filter(|_| file.file_type().is_ok_and(|kind| kind.is_file()))
        };
        match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            files => files?.filter_map(|file| file.map(parse).transpose()).take(ENTRIES_MAX).collect(),
        }
    }

    fn begin(&mut self, name: &BackupName) -> io::Result<()> {
        let missing = self.path.ancestors().take_while(|path| !path.exists()).count();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        self.path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())?;
        self.writing = Some(create_private(&self.path.join(name.partial()))?);
        Ok(())
    }

    fn append(&mut self, _name: &BackupName, part: Bytes, is_last: bool) -> io::Result<()> {
        let mut file = self.writing.take().ok_or_else(|| io::Error::other("no backup is being written"))?;
        self.require_space(&file, part.len() as u64)?;
        file.write_all(&part)?;
        // Sync every part: one large sync at the end would stall the Raft log on a shared disk.
        file.sync_all()?;
        self.writing = (!is_last).then_some(file);
        Ok(())
    }

    fn copy_to(&self, entry: &Entry, output: &mut dyn io::Write) -> io::Result<()> {
        let name = if entry.is_partial { entry.name.partial() } else { entry.name.to_string() };
        io::copy(&mut File::open(self.path.join(name))?, output).map(drop)
    }

    fn commit(&mut self, name: &BackupName) -> io::Result<()> {
        fs::rename(self.path.join(name.partial()), self.path.join(name.to_string()))?;
        File::open(&self.path)?.sync_all()
    }

    fn discard(&mut self, name: &BackupName) -> io::Result<()> {
        self.writing = None;
        remove_if_exists(&self.path.join(name.partial()))
    }

    fn remove(&self, name: &BackupName) -> io::Result<()> {
        remove_if_exists(&self.path.join(name.to_string()))
    }
}
