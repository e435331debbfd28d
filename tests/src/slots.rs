//! Limits how many tests run clusters at the same time, so that a slow machine still meets their timeouts.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// Clusters are mostly idle, so a core can run two. The second starts only while the machine is not overloaded.
const SLOTS_PER_CORE: u16 = 2;
/// The cores have no idle time at this length of the run queue, even if CI's background compilers are part of it.
const RUNNABLE_THREADS_PER_CORE_MAX: usize = 3;
const LOAD_SAMPLES: usize = 10;
const LOAD_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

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
        Slots::acquire(SLOTS_PER_CORE).await
    }

    async fn acquire(count: u16) -> Slots {
        static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(slot_count()));
        static ADMISSION: Mutex<()> = Mutex::const_new(());
        thread_local!(static HELD: RefCell<Weak<SemaphorePermit<'static>>> = RefCell::default());
        if let Some(permit) = HELD.with_borrow(Weak::upgrade) {
            return Slots { _permit: permit };
        }
        // Tests start one at a time, so that each sees the load of the one before.
        let _admission = ADMISSION.lock().await;
        while slot_count() - FREE.available_permits() >= cores() && is_overloaded().await {}
        let permit = Arc::new(FREE.acquire_many(count.into()).await.expect("the semaphore is never closed"));
        HELD.set(Arc::downgrade(&permit));
        Slots { _permit: permit }
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn slot_count() -> usize {
    cores() * usize::from(SLOTS_PER_CORE)
}

/// Samples the run queue, because the load average reacts only within a minute. Always false without Linux's `/proc`.
async fn is_overloaded() -> bool {
    let mut total = 0;
    for _ in 0..LOAD_SAMPLES {
        tokio::time::sleep(LOAD_SAMPLE_INTERVAL).await;
        let Some(threads) = runnable_threads() else { return false };
        total += threads;
    }
    total > LOAD_SAMPLES * RUNNABLE_THREADS_PER_CORE_MAX * cores()
}

fn runnable_threads() -> Option<usize> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    load.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}
