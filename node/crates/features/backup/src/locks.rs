//! How readers and writers keep pruning away, with nothing but objects and listings.
//!
//! - A writer stores its list, and then waits until no node holds a lock. A pruning node stores its lock, and then
//!   reads the lists. At least one of them therefore sees the other.
//! - A reader stores a pin, and then checks that the backup still exists. A pruning node looks for pins after it has
//!   seen that a backup is gone.
//! - A drill, or a reader that may not write, stores no pin. For them, a pruning node marks a list when it first sees
//!   that its backup is gone, and the blobs stay for a grace period from then.
//!
//! Locks and pins of crashed processes expire. Their ages are differences between times of the destination's clock.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backup_format::layout::{self, LOCKS, ListName, RELEASED_SUFFIX};
use backup_format::name::Series;
use runtime::clock::{self, Instant};

use crate::catalog::{ListState, StoredBackup};
use crate::destination::Destination;
use crate::storage::Object;

const PIN_LIFETIME_MS: u64 = 24 * 3_600_000;
/// How long the holder of a lock may start deletions.
const LOCK_USE_MAX: Duration = Duration::from_mins(2);
/// Leaves time for the last deletion and its retries.
const LOCK_LIFETIME_MS: u64 = 5 * 60_000;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps a backup and its blobs for 24 hours. Its methods block.
pub struct Pin {
    destination: Destination,
    /// `None` for a backup without blobs.
    list: Option<ListName>,
    object: Option<String>,
}

impl Pin {
    pub fn renew(&mut self) -> io::Result<()> {
        let Some(list) = &self.list else { return Ok(()) };
        let object = list.new_pin();
        self.destination.storage.mark(&object)?;
        if let Some(previous) = self.object.replace(object) {
            drop(self.destination.storage.remove(&previous));
        }
        Ok(())
    }

    /// A pin that cannot be deleted expires.
    pub fn release(self) {
        if let Some(object) = &self.object {
            drop(self.destination.storage.remove(object));
        }
    }
}

impl ListState {
    pub(crate) fn is_pinned(&self, now_ms: u64) -> bool {
        self.pins.iter().any(|pin| now_ms.saturating_sub(pin.modified_ms) < PIN_LIFETIME_MS)
    }

    pub(crate) fn is_in_grace(&self, now_ms: u64) -> bool {
        self.grace_marks.iter().any(|(mark, grace_ms)| now_ms.saturating_sub(mark.modified_ms) < *grace_ms)
    }
}

pub(crate) struct PruneLock {
    object: String,
    taken_at: Instant,
    is_stopped: AtomicBool,
}

impl PruneLock {
    pub(crate) fn may_delete(&self) -> bool {
        self.taken_at.elapsed() < LOCK_USE_MAX && !self.is_stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Destination {
    /// Fails with `NotFound` if the backup has just been deleted.
    pub fn pin(&self, backup: &StoredBackup) -> io::Result<Pin> {
        let mut pin = Pin { destination: self.clone(), list: backup.list.clone(), object: None };
        pin.renew()?;
        if self.storage.size_of(&backup.file)?.is_none() {
            pin.release();
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{} has just been deleted", backup.file)));
        }
        Ok(pin)
    }

    /// Several nodes may hold a lock at the same time.
    pub(crate) fn lock_for_pruning(&self, writer: &Series) -> io::Result<PruneLock> {
        // This fails where deletions are refused, so that no further locks pile up there.
        for object in self.storage.list(LOCKS)?.objects {
            if let Some(lock) = object.name.strip_suffix(RELEASED_SUFFIX) {
                self.storage.remove(&format!("{LOCKS}/{lock}"))?;
                self.storage.remove(&format!("{LOCKS}/{}", object.name))?;
            }
        }
        let object = layout::new_temporary(LOCKS, writer);
        let lock = PruneLock { object, taken_at: clock::now(), is_stopped: AtomicBool::new(false) };
        self.storage.mark(&lock.object)?;
        Ok(lock)
    }

    pub(crate) fn unlock(&self, lock: &PruneLock) -> io::Result<()> {
        self.storage.remove(&lock.object).or_else(|_| self.storage.mark(&format!("{}{RELEASED_SUFFIX}", lock.object)))
    }

    /// Waits for the nodes that may not have seen the writer's list. `written_ms` is the time of its backup.
    pub(crate) async fn wait_for_pruning(&self, writer: &Series, written_ms: u64) -> io::Result<()> {
        let started = clock::now();
        let own = layout::temporary_prefix(writer);
        loop {
            let locks = self.run(|destination| destination.storage.list(LOCKS)).await?.objects;
            let is_released = |lock: &Object| {
                let name = format!("{}{RELEASED_SUFFIX}", lock.name);
                lock.name.ends_with(RELEASED_SUFFIX) || locks.iter().any(|other| other.name == name)
            };
            // A lock that is taken later belongs to a node that sees the list, so the wait has an end.
            let waited_ms = clock::elapsed_ms(started);
            let is_held = |lock: &Object| {
                let age_ms = written_ms.saturating_sub(lock.modified_ms).saturating_add(waited_ms);
                age_ms < LOCK_LIFETIME_MS && !lock.name.starts_with(&own) && !is_released(lock)
            };
            if !locks.iter().any(is_held) {
                return Ok(());
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }
}
