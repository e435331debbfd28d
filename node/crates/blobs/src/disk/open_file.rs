//! Files that may lose their name while they are open.
//!
//! The blocks of a deleted file are freed by its last `close`, which takes half a second a GiB on a disk that is told of them
//! (`discard`). Whoever holds it last is often an async task, and often has an answer to send.

use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, LazyLock};

use runtime::Threads;
use tokio::sync::Semaphore;

use super::source::Source;

/// Files that wait to be closed. Beyond that whoever has one closes it: a disk that frees too slowly holds up those who fill it.
const WAITING_MAX: usize = 64;
/// What is no larger is freed within a millisecond. Unit: bytes.
const LARGE_BYTES: u64 = 1024 * 1024;

static CLOSER: LazyLock<Closer> = LazyLock::new(|| Closer::new(WAITING_MAX));

/// A file that is closed on a thread of its own when it is large and was deleted.
#[derive(Debug)]
pub(crate) struct OpenFile(Option<File>);

impl From<File> for OpenFile {
    fn from(file: File) -> Self {
        OpenFile(Some(file))
    }
}

impl OpenFile {
    /// A file that has so many bytes for good: a small one is spared the look at its end.
    pub(crate) fn source(file: File, size: u64) -> Box<dyn Source> {
        if size > LARGE_BYTES { Box::new(OpenFile::from(file)) } else { Box::new(file) }
    }
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.0.as_ref().expect("it is there until it is dropped")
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
    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        Source::read_exact_at(&**self, bytes, at)
    }

    fn forget(&self, range: &Range<u64>) {
        Source::forget(&**self, range);
    }
}

/// Nothing waits for it: what it has not closed is closed with the process.
struct Closer {
    /// Not those of the store, where a long close would count as a disk that hangs.
    threads: Threads,
    room: Arc<Semaphore>,
}

impl Closer {
    fn new(waiting_max: usize) -> Self {
        Closer { threads: Threads::batched("blob close", 1), room: Arc::new(Semaphore::new(waiting_max)) }
    }

    fn close(&self, file: File) {
        if file.metadata().is_ok_and(|found| found.nlink() == 0 && found.len() > LARGE_BYTES)
            && let Ok(room) = Arc::clone(&self.room).try_acquire_owned()
        {
            drop(self.threads.start(move || drop((file, room))));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_large_deleted_files_are_closed_elsewhere_and_only_so_many() {
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().canonicalize().unwrap();
        let open = || {
            let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
            targets.filter_map(|path| Some(path.strip_prefix(&below).ok()?.to_str()?.to_owned())).collect::<Vec<_>>()
        };
        let closer = Closer::new(1);
        let close = |name: &str, bytes: u64, is_deleted: bool| {
            let file = File::create(below.join(name)).unwrap();
            file.set_len(bytes).unwrap();
            if is_deleted {
                fs::remove_file(below.join(name)).unwrap();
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
        assert_eq!((open(), closer.room.available_permits()), (Vec::new(), 1));
    }
}
