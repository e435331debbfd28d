//! Closes large deleted files in the background.
//!
//! The last `close` of a deleted file frees its blocks, which takes half a second per GiB on a file system mounted with
//! `discard`. The last owner is often an async task that has a response to send.

use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, LazyLock};

use runtime::ThreadPool;
use tokio::sync::Semaphore;

use super::source::Source;

/// The limit of the close queue. Beyond it files are closed inline, so a slow disk applies backpressure.
const WAITING_MAX: usize = 64;
/// Files up to this size are freed within a millisecond.
const LARGE_BYTES: u64 = 1024 * 1024;

static CLOSER: LazyLock<Closer> = LazyLock::new(|| Closer::new(WAITING_MAX));

/// A file that is closed on a background thread if it is large and deleted.
#[derive(Debug)]
pub(crate) struct OpenFile(Option<File>);

impl From<File> for OpenFile {
    fn from(file: File) -> Self {
        OpenFile(Some(file))
    }
}

impl OpenFile {
    /// Wraps a file of fixed size. A small file is not wrapped, which saves an `fstat` on drop.
    pub(crate) fn source(file: File, size: u64) -> Box<dyn Source> {
        if size > LARGE_BYTES { Box::new(OpenFile::from(file)) } else { Box::new(file) }
    }
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.0.as_ref().expect("the file is only taken in drop")
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            CLOSER.close(file);
        }
    }
}

impl Source for OpenFile {
    fn as_file(&self) -> Option<&File> {
        self.0.as_ref()
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        Source::read_exact_at(&**self, bytes, offset)
    }

    fn drop_cache(&self, range: &Range<u64>) {
        Source::drop_cache(&**self, range);
    }
}

/// Shutdown does not wait for the queue, because process exit closes all files.
struct Closer {
    /// Separate from the store's pool, where a slow close would count as a disk stall.
    threads: ThreadPool,
    slots: Arc<Semaphore>,
}

impl Closer {
    fn new(waiting_max: usize) -> Self {
        Closer { threads: ThreadPool::batched("blob close", 1), slots: Arc::new(Semaphore::new(waiting_max)) }
    }

    fn close(&self, file: File) {
        if file.metadata().is_ok_and(|metadata| metadata.nlink() == 0 && metadata.len() > LARGE_BYTES)
            && let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned()
        {
            drop(self.threads.start(move || drop((file, slot))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_large_deleted_files_are_queued_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let open = || {
            let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
            targets.filter_map(|path| Some(path.strip_prefix(&root).ok()?.to_str()?.to_owned())).collect::<Vec<_>>()
        };
        let closer = Closer::new(1);
        let close = |name: &str, bytes: u64, is_deleted: bool| {
            let file = File::create(root.join(name)).unwrap();
            file.set_len(bytes).unwrap();
            if is_deleted {
                fs::remove_file(root.join(name)).unwrap();
            }
            closer.close(file);
        };
        let (release, held) = std::sync::mpsc::channel::<()>();
        drop(closer.threads.start(move || held.recv().is_err()));
        close("named", LARGE_BYTES + 1, false);
        close("small", LARGE_BYTES, true);
        close("large", LARGE_BYTES + 1, true);
        close("one too many", LARGE_BYTES + 1, true);
        assert_eq!(open(), ["large (deleted)"]);
        drop(release);
        closer.threads.start(|| ()).await.unwrap();
        assert_eq!((open(), closer.slots.available_permits()), (Vec::new(), 1));
    }
}
