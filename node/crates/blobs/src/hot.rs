//! Groups that were read and checked a moment ago, for those who ask for the same again: a crowd that pulls one image reads and hashes
//! it about once.
//!
//! Who comes while a group is being read waits for that. It stays then, or when it is asked for again before so much else was read that it would have had to go. What passes by in larger circles
//! drives out nothing, and its memory is used again while the processor still has it. Nothing stays for long, so that damage on the disk
//! is met soon, and damage of memory is served to few.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use domain::CopyId;
use runtime::clock::{self, Instant};
use runtime::threads::{beat, beat_before};

/// Smaller ones are read as fast. Unit: bytes.
const BYTES_MIN: usize = 32 * 1024;
/// How long a group stays after it was read.
const KEPT: Duration = Duration::from_secs(5);
/// So long a thread that waits for another's read does not stand still. Where the disk hangs the other one does.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Names of groups that are remembered.
const NAMES: usize = 4096;

type Key = (CopyId, u64);

struct Group {
    bytes: Bytes,
    until: Instant,
    /// Counts up with each use.
    used: u64,
}

#[derive(Default)]
struct State {
    groups: HashMap<Key, Group>,
    /// Unit: bytes.
    filled: usize,
    uses: u64,
    /// What was read in all. Unit: bytes.
    read: u64,
    /// Names of groups, and what had been read when they were.
    names: Vec<(u64, u64)>,
    /// Reads under way, by their first group; each says when it is over.
    reading: HashMap<Key, Arc<OnceLock<()>>>,
}

/// A read that others wait for, until this is dropped.
pub(crate) struct Turn<'a> {
    hot: &'a Hot,
    key: Key,
    over: Arc<OnceLock<()>>,
}

impl Turn<'_> {
    /// Whether somebody wants the same.
    fn is_waited_for(&self) -> bool {
        // Beside this one and that in the table.
        Arc::strong_count(&self.over) > 2
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.hot.state().reading.remove(&self.key);
        self.over.get_or_init(|| ());
    }
}

/// Groups in memory.
pub(crate) struct Hot {
    /// Unit: bytes.
    bytes_max: usize,
    state: Mutex<State>,
}

/// A name in few bytes: two groups that share one make only a group stay too early.
fn name((copy, index): &Key) -> u64 {
    let head = copy.0.first_chunk().map_or(0, |head| u64::from_le_bytes(*head));
    head.wrapping_add(index.wrapping_mul(0x9E37_79B9_7F4A_7C15)) | 1
}

impl State {
    fn remove(&mut self, key: &Key) {
        if let Some(gone) = self.groups.remove(key) {
            self.filled -= taken(&gone.bytes);
        }
    }
}

/// Memory that a group takes: a large part of a block takes all of it. Unit: bytes.
fn taken(bytes: &Bytes) -> usize {
    bytes.len().next_power_of_two()
}

impl Hot {
    pub(crate) fn new(bytes_max: usize) -> Hot {
        Hot { bytes_max, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A group of a copy, if it is here.
    pub(crate) fn get(&self, copy: CopyId, index: u64) -> Option<Bytes> {
        if self.bytes_max == 0 {
            return None;
        }
        let (mut state, key) = (self.state(), (copy, index));
        state.uses += 1;
        let uses = state.uses;
        let group = state.groups.get_mut(&key)?;
        if group.until <= clock::now() {
            state.remove(&key);
            return None;
        }
        group.used = uses;
        Some(group.bytes.clone())
    }

    fn fits(&self, length: usize) -> bool {
        (BYTES_MIN..=self.bytes_max / 4).contains(&length)
    }

    /// Begins a read from a group of that length on. Where somebody else is at it: waits for that, and gives none. Blocks.
    ///
    /// Nobody waits twice, so readers of what fails, or does not stay, do not form a line.
    pub(crate) fn turn(&self, copy: CopyId, index: u64, length: usize) -> Option<Turn<'_>> {
        if !self.fits(length) {
            return None;
        }
        let (mut state, key) = (self.state(), (copy, index));
        let Some(other) = state.reading.get(&key).cloned() else {
            return Some(Turn { hot: self, key, over: Arc::clone(state.reading.entry(key).or_default()) });
        };
        drop(state);
        beat_before(WAIT_MAX);
        other.wait();
        beat();
        None
    }

    /// Whether a group that was just read, in that turn if in any, is to stay.
    pub(crate) fn wants(&self, copy: CopyId, index: u64, length: usize, turn: Option<&Turn<'_>>) -> bool {
        if !self.fits(length) {
            return false;
        }
        let (mut state, name) = (self.state(), name(&(copy, index)));
        state.names.resize(NAMES, (0, 0));
        state.read += length as u64;
        let (place, read) = (usize::try_from(name >> 1).unwrap_or(0) % NAMES, state.read);
        let (before, at) = std::mem::replace(&mut state.names[place], (name, read));
        before == name && read - at <= self.bytes_max as u64 || turn.is_some_and(Turn::is_waited_for)
    }

    /// How many wait for reads of others.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.state().reading.values().map(|over| Arc::strong_count(over) - 2).sum()
    }

    /// Gives back the memory of groups whose time is over.
    pub(crate) fn clear(&self) {
        let (mut state, now) = (self.state(), clock::now());
        let over: Vec<Key> = state.groups.iter().filter(|(_, group)| group.until <= now).map(|(key, _)| *key).collect();
        over.iter().for_each(|key| state.remove(key));
    }

    /// Takes in a group that was checked just now.
    pub(crate) fn keep(&self, copy: CopyId, index: u64, bytes: Bytes) {
        let (mut state, key) = (self.state(), (copy, index));
        state.remove(&key);
        while state.filled + taken(&bytes) > self.bytes_max {
            let Some(oldest) = state.groups.iter().min_by_key(|(_, group)| group.used).map(|(key, _)| *key) else {
                return;
            };
            state.remove(&oldest);
        }
        state.filled += taken(&bytes);
        state.uses += 1;
        let used = state.uses;
        state.groups.insert(key, Group { bytes, until: clock::now() + KEPT, used });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_twice_stays_and_the_least_used_goes() {
        let hot = Hot::new(4 * BYTES_MIN);
        let (copy, other) = (CopyId([1; 16]), CopyId([2; 16]));
        let bytes = Bytes::from(vec![7; BYTES_MIN]);
        assert!(!hot.wants(copy, 0, BYTES_MIN, None) && hot.wants(copy, 0, BYTES_MIN, None));
        assert!(
            !hot.wants(copy, 1, BYTES_MIN - 1, None) && !hot.wants(copy, 1, BYTES_MIN - 1, None),
            "it is as fast without"
        );
        assert!(
            !hot.wants(copy, 1, 4 * BYTES_MIN, None) && !hot.wants(copy, 1, 4 * BYTES_MIN, None),
            "it would be alone here"
        );
        // Four others are read before it comes again: it would have gone.
        assert!((2..7).all(|index| !hot.wants(copy, index, BYTES_MIN, None)) && !hot.wants(copy, 2, BYTES_MIN, None));
        for index in 0..4 {
            hot.keep(copy, index, bytes.clone());
        }
        assert!(hot.get(copy, 0).is_some() && hot.get(other, 0).is_none());
        hot.keep(other, 0, bytes.clone());
        assert!(hot.get(copy, 0).is_some() && hot.get(copy, 1).is_none() && hot.get(other, 0).is_some());
        hot.keep(other, 0, bytes);
        hot.clear();
        assert_eq!(hot.state().filled, 4 * BYTES_MIN);
        hot.state().groups.values_mut().for_each(|group| group.until = clock::now());
        hot.clear();
        let state = hot.state();
        assert_eq!((state.filled, state.groups.len()), (0, 0));
        assert!(Hot::new(0).get(copy, 0).is_none() && !Hot::new(0).wants(copy, 0, BYTES_MIN, None));
    }
}
