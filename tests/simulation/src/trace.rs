//! Hashes every step of a run to check determinism: two runs of one seed must produce the same hash.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The trace of a run. Clones share it.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    elapsed: Duration,
    hasher: TraceHasher,
    steps: u64,
    verbose: bool,
}

/// A fast, order-sensitive hash. All disk writes and packets pass through it, and it only needs to detect accidental
/// differences.
#[derive(Debug)]
struct TraceHasher(u64);

impl Hasher for TraceHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        for byte in rest {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}

impl Trace {
    /// With `verbose`, every step is also printed.
    pub fn new(verbose: bool) -> Self {
        Trace(Arc::new(Mutex::new(Inner { elapsed: Duration::ZERO, hasher: TraceHasher(0), steps: 0, verbose })))
    }

    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets one millisecond pass.
    pub(crate) fn tick(&self) {
        self.inner().elapsed += Duration::from_millis(1);
    }

    /// True time since the run started.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.inner().elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records a low-level step. `location` identifies the file, link or host.
    pub fn step(&self, operation: &str, location: u64, bytes: &[u8]) {
        let mut inner = self.inner();
        let elapsed = inner.elapsed;
        inner.steps += 1;
        (elapsed, operation, location, bytes).hash(&mut inner.hasher);
        if inner.verbose {
            println!(
                "{:>9.3} {operation} {location} {} bytes {:016x}",
                elapsed.as_secs_f64(),
                bytes.len(),
                inner.hasher.finish()
            );
        }
    }

    /// Records a human-readable message.
    pub fn log(&self, line: &str) {
        let mut inner = self.inner();
        let elapsed = inner.elapsed;
        (elapsed, line).hash(&mut inner.hasher);
        if inner.verbose {
            println!("{:>9.3} {line}", elapsed.as_secs_f64());
        }
    }

    /// Returns the step count and the hash so far.
    pub fn fingerprint(&self) -> (u64, u64) {
        let inner = self.inner();
        (inner.steps, inner.hasher.finish())
    }
}
