//! A host's clocks and processor, and the randomness and I/O latency that its code sees.
//!
//! Each machine has its own tokio runtime, so drift and pauses also affect the timers of openraft and tonic. An
//! `Instant` from one machine means nothing on another.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::simulated;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::rng::SeededRng;

/// The wall-clock time at which every run starts, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_800_000_000_000;

thread_local! {
    /// The machine whose code is running.
    static CURRENT: RefCell<Option<Machine>> = const { RefCell::new(None) };
}

/// A way to stop all code on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freeze {
    /// Both clocks keep running, as with SIGSTOP.
    Pause,
    /// The monotonic clock stops too.
    Suspend,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Machine {
    runtime: Handle,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// How far the clocks advance in one true millisecond.
    tick: Duration,
    /// Monotonic time that has passed, but that the runtime has not seen yet.
    pending: Duration,
    /// Wall-clock time since the start, without steps.
    elapsed: Duration,
    wall_offset_ms: i64,
    /// Blocking work completes no earlier than this value of `elapsed`.
    stalled_until: Duration,
    freezes: Vec<Freeze>,
}

impl Machine {
    pub(crate) fn new(runtime: Handle, drift_permille: u64) -> Self {
        let state = State { tick: Duration::from_micros(1_000 + drift_permille), ..State::default() };
        Machine { runtime, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets one true millisecond pass.
    pub(crate) fn tick(&self) {
        let state = &mut *self.state();
        state.elapsed += state.tick;
        if !state.freezes.contains(&Freeze::Suspend) {
            state.pending += state.tick;
        }
    }

    /// Takes the time that the runtime must catch up on, unless it is below `min` or the machine is frozen.
    pub(crate) fn take_pending(&self, min: Duration) -> Option<Duration> {
        let mut state = self.state();
        (state.freezes.is_empty() && state.pending >= min).then(|| std::mem::take(&mut state.pending))
    }

    /// Calls `code` with this machine's clocks. Tasks that it spawns run on this machine.
    pub(crate) fn enter<T>(&self, code: impl FnOnce() -> T) -> T {
        let _runtime = self.runtime.enter();
        let previous = CURRENT.replace(Some(self.clone()));
        let result = code();
        CURRENT.set(previous);
        result
    }

    /// Runs `work` on this machine. Dropping the future cancels it.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        task.join_next().await.and_then(Result::ok).expect("a task on a simulated machine panicked")
    }

    /// Stops the machine until the guard is dropped.
    #[must_use]
    pub(crate) fn freeze(&self, kind: Freeze) -> FreezeGuard<'_> {
        self.state().freezes.push(kind);
        FreezeGuard { machine: self, kind }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        !self.state().freezes.is_empty()
    }

    pub(crate) fn step_wall_clock(&self, by_ms: i64) {
        self.state().wall_offset_ms += by_ms;
    }

    /// Delays all blocking work. The node still answers heartbeats.
    pub(crate) fn stall_disk(&self, duration: Duration) {
        let mut state = self.state();
        state.stalled_until = state.stalled_until.max(state.elapsed + duration);
    }
}

pub(crate) struct FreezeGuard<'a> {
    machine: &'a Machine,
    kind: Freeze,
}

impl Drop for FreezeGuard<'_> {
    fn drop(&mut self) {
        let freezes = &mut self.machine.state().freezes;
        if let Some(position) = freezes.iter().position(|kind| *kind == self.kind) {
            freezes.remove(position);
        }
    }
}

fn with_current<T: Default>(query: impl FnOnce(&State) -> T) -> T {
    CURRENT.with_borrow(|machine| machine.as_ref().map(|machine| query(&machine.state())).unwrap_or_default())
}

struct Hooks {
    entropy: SeededRng,
    latency: SeededRng,
}

impl simulated::Machine for Hooks {
    fn fill(&self, buffer: &mut [u8]) {
        self.entropy.fill(buffer);
    }

    fn wall_ms(&self) -> u64 {
        EPOCH_MS.saturating_add_signed(with_current(|state| state.elapsed.as_millis() as i64 + state.wall_offset_ms))
    }

    fn step(&self) -> Duration {
        // Most steps are instantaneous, so that many events coincide.
        let latency = if self.latency.percent(70) { Duration::ZERO } else { self.latency.millis(1..5) };
        latency + with_current(|state| state.stalled_until.saturating_sub(state.elapsed))
    }
}

/// Replaces this thread's wall clock, randomness and blocking work until the guard is dropped.
#[must_use]
pub fn install(seed: u64) -> MachineGuard {
    simulated::install(Some(Rc::new(Hooks { entropy: SeededRng::new(seed, 1), latency: SeededRng::new(seed, 2) })));
    MachineGuard(())
}

/// Restores the thread's real clock, randomness and disks when dropped.
pub struct MachineGuard(());

impl Drop for MachineGuard {
    fn drop(&mut self) {
        simulated::install(None);
        kv::database::simulated::install(None);
    }
}
