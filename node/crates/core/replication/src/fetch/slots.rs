//! Concurrency limits for scheduled fetches. Each class has its own slots, so one class cannot starve another.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::plan::{FreeSlots, SlotClass};

/// Few slots suffice, because batches of small blobs finish quickly.
const URGENT_SMALL_SLOTS: usize = 2;

pub(super) struct Slots {
    /// The number of slots in each class, except that of small urgent blobs.
    capacity: usize,
    backlog: Arc<Semaphore>,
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

    /// True if at least half of the slots are free, so that no other report is likely to follow soon.
    pub(super) fn is_mostly_idle(&self) -> bool {
        let free = self.free();
        free.backlog.min(free.urgent_large) * 2 >= self.capacity
    }
}
