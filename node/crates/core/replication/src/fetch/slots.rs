//! Concurrency limits for scheduled fetches. Each class has its own slots, so one class cannot starve another.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::plan::{FreeSlots, SlotClass};

/// Few slots suffice, because batches of small blobs finish quickly.
const URGENT_SMALL_SLOTS: usize = 2;
/// The fetch of a blob up to this size mostly waits for its round trip, so a few of them cannot fill a long link.
const SHORT_FETCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The extra slots for such fetches, for each backlog slot after the first.
const SHORT_SLOTS_FACTOR: usize = 4;

pub(super) struct Slots {
    /// The number of slots in each class, except that of small urgent blobs.
    capacity: usize,
    backlog: Arc<Semaphore>,
    short_backlog: Arc<Semaphore>,
    in_region: Arc<Semaphore>,
    urgent_large: Arc<Semaphore>,
    urgent_small: Arc<Semaphore>,
}

impl Slots {
    pub(super) fn new(capacity: usize) -> Self {
        let semaphore = |count| Arc::new(Semaphore::new(count));
        Slots {
            capacity,
            backlog: semaphore(capacity),
            short_backlog: semaphore(capacity.saturating_sub(1) * SHORT_SLOTS_FACTOR),
            in_region: semaphore(capacity),
            urgent_large: semaphore(capacity),
            urgent_small: semaphore(URGENT_SMALL_SLOTS),
        }
    }

    pub(super) fn free(&self) -> FreeSlots {
        FreeSlots {
            backlog: self.backlog.available_permits(),
            in_region: self.in_region.available_permits(),
            urgent_large: self.urgent_large.available_permits(),
            urgent_small: self.urgent_small.available_permits(),
        }
    }

    pub(super) fn try_acquire(&self, class: SlotClass) -> Option<OwnedSemaphorePermit> {
        let slots = match class {
            SlotClass::Backlog => &self.backlog,
            SlotClass::InRegion => &self.in_region,
            SlotClass::UrgentLarge => &self.urgent_large,
            SlotClass::UrgentSmall => &self.urgent_small,
        };
        slots.clone().try_acquire_owned().ok()
    }

    /// The slot for one blob. A short backlog fetch leaves its slot to the next fetch, if an extra one is free.
    pub(super) fn try_acquire_for(&self, class: SlotClass, size: u64) -> Option<OwnedSemaphorePermit> {
        let slot = self.try_acquire(class)?;
        let is_short = class == SlotClass::Backlog && size <= SHORT_FETCH_BYTES_MAX;
        is_short.then(|| self.short_backlog.clone().try_acquire_owned().ok()).flatten().or(Some(slot))
    }

    /// True if at least half of the slots are free, so that no other report is likely to follow soon.
    pub(super) fn is_mostly_idle(&self) -> bool {
        let free = self.free();
        free.backlog.min(free.urgent_large) * 2 >= self.capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_short_fetches_run_together_than_long_ones() {
        let running = |capacity, size| {
            let slots = Slots::new(capacity);
            Vec::from_iter(std::iter::from_fn(|| slots.try_acquire_for(SlotClass::Backlog, size))).len()
        };
        assert_eq!([running(4, 1 << 20), running(4, 5 << 20), running(1, 1 << 20)], [16, 4, 1]);
    }
}
