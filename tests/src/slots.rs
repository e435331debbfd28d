//! Limits how many tests run clusters at the same time, so that a slow machine still meets their timeouts.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Weak};

use tokio::sync::{Semaphore, SemaphorePermit};

/// Clusters are mostly idle, so a core can run two.
const SLOTS_PER_CORE: u16 = 2;

/// A test's share of the machine. All clusters of one test share it, so that tests cannot deadlock.
#[must_use]
pub struct Slots {
    _permit: Arc<SemaphorePermit<'static>>,
}

impl Slots {
    pub(crate) async fn for_cluster() -> Slots {
        Slots::acquire(1).await
    }

    /// `cluster-cli dev` starts all of its nodes within one timeout of the test, so it gets a whole core.
    pub async fn for_dev() -> Slots {
        Slots::acquire(SLOTS_PER_CORE.into()).await
    }

    /// For a test that keeps all cores busy. Transfers run at a low priority, so its neighbours would starve.
    pub async fn for_whole_machine() -> Slots {
        Slots::acquire(u32::try_from(slot_count()).expect("a machine has fewer cores")).await
    }

    async fn acquire(count: u32) -> Slots {
        static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(slot_count()));
        thread_local!(static HELD: RefCell<Weak<SemaphorePermit<'static>>> = RefCell::default());
        if let Some(permit) = HELD.with_borrow(Weak::upgrade) {
            return Slots { _permit: permit };
        }
        let permit = Arc::new(FREE.acquire_many(count).await.expect("the semaphore is never closed"));
        HELD.set(Arc::downgrade(&permit));
        Slots { _permit: permit }
    }
}

fn slot_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from) * usize::from(SLOTS_PER_CORE)
}
