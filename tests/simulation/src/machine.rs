//! Simulated randomness, wall clock and I/O latency, shared by all nodes of a run.

use std::rc::Rc;
use std::time::Duration;

use runtime::simulated::{self, Machine};

use crate::rng::SeededRng;
use crate::trace::Trace;

/// The wall-clock time at which every run starts, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_800_000_000_000;

struct SimulatedMachine {
    entropy: SeededRng,
    latency: SeededRng,
    trace: Trace,
}

impl Machine for SimulatedMachine {
    fn fill(&self, buffer: &mut [u8]) {
        self.entropy.fill(buffer);
    }

    fn wall_ms(&self) -> u64 {
        EPOCH_MS + self.trace.now_ms()
    }

    fn step(&self) -> Duration {
        // Most steps are instantaneous, so that many events coincide.
        if self.latency.percent(70) { Duration::ZERO } else { self.latency.millis(1..6) }
    }
}

/// Installs the simulated machine on this thread until the guard is dropped.
#[must_use]
pub fn install(seed: u64, trace: &Trace) -> MachineGuard {
    let (entropy, latency) = (SeededRng::new(seed, 1), SeededRng::new(seed, 2));
    simulated::install(Some(Rc::new(SimulatedMachine { entropy, latency, trace: trace.clone() })));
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
