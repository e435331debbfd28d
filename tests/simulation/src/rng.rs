//! The seeded random number generator behind all randomness in a run.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A SplitMix64 generator. Clones share one sequence.
#[derive(Clone, Debug)]
pub struct SeededRng(Arc<Mutex<u64>>);

impl SeededRng {
    /// `stream` selects one of several independent sequences for the same seed.
    pub fn new(seed: u64, stream: u64) -> Self {
        let rng = SeededRng(Arc::new(Mutex::new(seed ^ stream.wrapping_mul(0xd134_2543_de82_ef95))));
        rng.next_u64();
        rng
    }

    pub fn next_u64(&self) -> u64 {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// `range` must not be empty.
    pub fn in_range(&self, range: Range<u64>) -> u64 {
        range.start + self.next_u64() % (range.end - range.start)
    }

    /// Returns true with the given probability.
    pub fn percent(&self, percent: u64) -> bool {
        self.in_range(0..100) < percent
    }

    /// Returns a random element.
    pub fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[usize::try_from(self.in_range(0..items.len() as u64)).expect("index fits in usize")]
    }

    /// Returns a random duration in whole milliseconds.
    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.in_range(range))
    }

    /// Fills `buffer` with random bytes.
    pub fn fill(&self, buffer: &mut [u8]) {
        for part in buffer.chunks_mut(8) {
            part.copy_from_slice(&self.next_u64().to_le_bytes()[..part.len()]);
        }
    }
}
