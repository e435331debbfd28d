//! Keeps a decompressed tar file for a short time, because the start, each pass and the verification all open it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use archive::tree::Tree;
use parking_lot::Mutex;
use runtime::clock;

/// Tells a file from a later one at the same path: its device, inode, size and change time.
type FileId = (u64, u64, u64, (i64, i64));

struct Entry {
    id: FileId,
    tree: Arc<Tree>,
    /// No source has used it since the last call of [`Unpacked::release_idle`].
    is_idle: bool,
}

pub(super) struct Unpacked {
    directory: PathBuf,
    entries: Mutex<Vec<Entry>>,
}

impl Unpacked {
    pub(super) fn new(directory: PathBuf) -> Unpacked {
        Unpacked { directory, entries: Mutex::default() }
    }

    /// Opens a directory or any tar file. Blocks. `path` must be canonical.
    pub(super) fn open(&self, path: &Path, time_limit: Duration) -> io::Result<Arc<Tree>> {
        let status = path.symlink_metadata()?;
        let id = (status.dev(), status.ino(), status.size(), (status.ctime(), status.ctime_nsec()));
        if let Some(entry) = self.entries.lock().iter_mut().find(|entry| entry.id == id) {
            entry.is_idle = false;
            return Ok(entry.tree.clone());
        }
        let deadline = clock::now() + time_limit;
        let Some(tree) = Tree::open_compressed(path, &self.directory, &|| clock::now() > deadline)? else {
            return Tree::open(path).map(Arc::new);
        };
        let tree = Arc::new(tree);
        self.entries.lock().push(Entry { id, tree: tree.clone(), is_idle: false });
        Ok(tree)
    }

    /// Frees the disk space of files that were unused from the last call until now. Blocks.
    pub(super) fn release_idle(&self) {
        let mut entries = self.entries.lock();
        entries.retain(|entry| !entry.is_idle);
        for entry in entries.iter_mut() {
            entry.is_idle = Arc::strong_count(&entry.tree) == 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A zstd frame with one uncompressed block (RFC 8878 §3.1.1).
    fn compressed_tar(content: &[u8]) -> Vec<u8> {
        let tar = archive::tarball::member("file", content).unwrap();
        let block_header = (u32::try_from(tar.len()).unwrap() * 8 + 1).to_le_bytes();
        [&b"\x28\xb5\x2f\xfd\x00\x38"[..], &block_header[..3], &tar[..]].concat()
    }

    #[test]
    fn file_is_decompressed_once_until_it_changes_or_is_idle() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("images");
        let unpacked = Unpacked::new(directory.path().to_owned());
        let open = || unpacked.open(&path, Duration::from_secs(3600)).unwrap();
        std::fs::write(&path, compressed_tar(b"old")).unwrap();
        let old = Arc::downgrade(&open());
        unpacked.release_idle();
        assert!(Arc::ptr_eq(&open(), &old.upgrade().unwrap()));

        std::fs::write(&path, compressed_tar(&[7; 600])).unwrap();
        let new = open();
        assert_eq!(new.file("file").unwrap().size, 600);
        unpacked.release_idle();
        unpacked.release_idle();
        assert!(old.upgrade().is_none());
        assert!(Arc::ptr_eq(&open(), &new));
    }
}
