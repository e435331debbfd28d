//! Writes log lines to standard error from a dedicated thread, so that a stalled log collector cannot block requests.
//! When the queue is full, lines are dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Queue capacity, which amounts to a few megabytes.
const LINES_MAX: usize = 8192;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static STDERR_QUEUE: OnceLock<Queue> = OnceLock::new();

/// The sending end of the log queue. Cheap to clone.
#[derive(Clone)]
pub(super) struct Queue {
    lines: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

enum Item {
    Line(Vec<u8>),
    /// Signalled once all earlier lines have been written.
    Flush(SyncSender<()>),
}

impl Queue {
    pub(super) fn to_standard_error() -> Self {
        STDERR_QUEUE.get_or_init(|| Queue::spawn(io::stderr())).clone()
    }

    fn spawn(out: impl Write + Send + 'static) -> Self {
        let (lines, receiver) = sync_channel(LINES_MAX);
        let dropped = Arc::<AtomicU64>::default();
        let writer_dropped = dropped.clone();
        // The thread is detached, so it never delays the exit.
        std::thread::spawn(move || write(&receiver, &writer_dropped, out));
        Queue { lines, dropped }
    }

    fn flush(&self) {
        let (done, written) = sync_channel(1);
        if self.lines.try_send(Item::Flush(done)).is_ok() {
            let _in_time = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

/// Waits briefly until all queued lines have been written.
pub fn flush() {
    if let Some(queue) = STDERR_QUEUE.get() {
        queue.flush();
    }
}

fn write(receiver: &Receiver<Item>, dropped: &AtomicU64, mut out: impl Write) {
    while let Ok(item) = receiver.recv() {
        match item {
            // A failure to write to standard error cannot be reported anywhere.
            Item::Line(line) => drop(out.write_all(&line)),
            Item::Flush(done) => drop(done.try_send(())),
        }
        let lines = dropped.swap(0, Ordering::Relaxed);
        if lines > 0 {
            tracing::warn!(
                code = "log_lines_dropped",
                lines,
                "log lines were dropped because standard error is not being read fast enough"
            );
        }
    }
}

/// Each `write` call must be one complete line.
impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.lines.try_send(Item::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A sink that blocks while its mutex is held.
    #[derive(Clone, Default)]
    struct Reader(Arc<Mutex<Vec<u8>>>);

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn stalled_reader_does_not_block_logging() {
        let reader = Reader::default();
        let mut queue = Queue::spawn(reader.clone());
        let held = reader.0.lock().unwrap();
        for _ in 0..LINES_MAX + 10 {
            queue.write_all(b"a line\n").unwrap();
        }
        // The writer thread may already have taken one line.
        assert!((9..=10).contains(&queue.dropped.load(Ordering::Relaxed)));
        drop(held);
        while queue.lines.try_send(Item::Line(b"the last\n".to_vec())).is_err() {
            std::thread::yield_now();
        }
        let (done, written) = sync_channel(1);
        queue.lines.send(Item::Flush(done)).unwrap();
        written.recv_timeout(Duration::from_secs(30)).unwrap();
        assert!(reader.0.lock().unwrap().ends_with(b"a line\nthe last\n"));
    }
}
