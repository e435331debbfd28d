//! Lets a simulation replace randomness, the wall clock and the latency of blocking work.
//!
//! Only built with the `simulated` feature, which production builds do not enable. It has no effect until a thread
//! installs a [`Machine`]. Then all work runs on that thread, so the same seed gives the same run.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A simulated machine.
pub trait Machine {
    /// Fills `raw` with random bytes.
    fn fill(&self, raw: &mut [u8]);
    /// Milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;
    /// How long the next step of blocking work takes.
    fn step(&self) -> Duration;
}

thread_local! {
    static MACHINE: RefCell<Option<Rc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Sets this thread's simulated machine. None restores the real one.
pub fn install(machine: Option<Rc<dyn Machine>>) {
    MACHINE.set(machine);
}

/// Returns None if this thread has no simulated machine.
pub(crate) fn with_machine<T>(query: impl FnOnce(&dyn Machine) -> T) -> Option<T> {
    let machine = MACHINE.with_borrow(Clone::clone)?;
    Some(query(&*machine))
}

/// Sleeps for one simulated step, so that other tasks can run.
pub(crate) async fn wait_one_step() {
    let Some(time) = with_machine(|machine| machine.step()) else { return };
    if time.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(time).await;
    }
}

pub(crate) fn is_active() -> bool {
    MACHINE.with_borrow(Option::is_some)
}
