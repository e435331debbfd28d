//! Runs a scenario and all machines on one thread, one millisecond of true time after another.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, RngSeed, Runtime, RuntimeMetrics};
use tokio::sync::Notify;

use crate::machine::Machine;
use crate::rng::SeededRng;
use crate::trace::Trace;

/// How often an idle machine checks its timers. Checking every millisecond would dominate the cost of a run. Code never
/// sees an old time, because the clock catches up before any task runs.
const TIMER_INTERVAL: Duration = Duration::from_millis(3);

pub(crate) struct Scheduler {
    processors: Vec<Processor>,
    /// Provides the timers of the scenario and the network. It runs no tasks.
    true_time: Runtime,
    trace: Trace,
}

struct Processor {
    machine: Machine,
    runtime: Runtime,
    metrics: RuntimeMetrics,
    idle: Arc<Notify>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn build_runtime(rng: &SeededRng, idle: Arc<Notify>) -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&rng.next_u64().to_le_bytes()))
        .on_thread_park(move || idle.notify_waiters())
        .build()
        .expect("failed to build the tokio runtime")
}

impl Processor {
    /// Runs the machine's tasks until all of them wait. Returns false if there was nothing to do.
    fn run(&self) -> bool {
        // Tasks that the network or the scenario has woken are in the global queue.
        let min = if self.metrics.global_queue_depth() > 0 { Duration::ZERO } else { TIMER_INTERVAL };
        let Some(elapsed) = self.machine.take_pending(min) else { return false };
        let until_idle = async {
            tokio::time::advance(elapsed).await;
            // Returning before the runtime parks keeps tokio from advancing the clock by itself.
            self.idle.notified().await;
        };
        self.machine.enter(|| self.runtime.block_on(until_idle));
        true
    }
}

impl Scheduler {
    /// Creates one machine for each drift.
    pub(crate) fn new(rng: &SeededRng, drifts_permille: impl Iterator<Item = u64>, trace: Trace) -> Self {
        let processor = |drift| {
            let idle = Arc::new(Notify::new());
            let runtime = build_runtime(rng, idle.clone());
            Processor {
                machine: Machine::new(runtime.handle().clone(), drift),
                metrics: runtime.metrics(),
                runtime,
                idle,
            }
        };
        let processors = drifts_permille.map(processor).collect();
        Scheduler { processors, true_time: build_runtime(rng, Arc::default()), trace }
    }

    pub(crate) fn machines(&self) -> Vec<Machine> {
        self.processors.iter().map(|processor| processor.machine.clone()).collect()
    }

    /// Runs `scenario` in true time, until it completes.
    pub(crate) fn run<T>(&self, scenario: impl Future<Output = T>) -> T {
        let _true_time = self.true_time.enter();
        let mut scenario = pin!(tokio::task::unconstrained(scenario));
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(woken.clone());
        loop {
            let mut is_busy = woken.0.swap(false, Ordering::Relaxed);
            // tokio's randomness is seeded only inside `block_on`.
            let poll = async { scenario.as_mut().poll(&mut Context::from_waker(&waker)) };
            if is_busy && let Poll::Ready(result) = self.true_time.block_on(poll) {
                return result;
            }
            for processor in &self.processors {
                is_busy |= processor.run();
            }
            if !is_busy {
                self.trace.tick();
                self.processors.iter().for_each(|processor| processor.machine.tick());
                self.true_time.block_on(tokio::time::advance(Duration::from_millis(1)));
            }
        }
    }
}
