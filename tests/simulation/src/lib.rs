//! Deterministic simulation testing. Runs the real state machine and consensus code of a cluster in one thread, on a
//! simulated network, disks and clocks. Every failure can be reproduced from its seed.
//!
//! ```text
//! injected                injected bugs that the simulation must detect
//! batch                   runs many seeds and shrinks failing plans
//! faults                  executes the events of a plan
//! run                     one run: start a cluster, inject faults, heal, check convergence
//! clients, invariants     the workload and its consistency checks; continuous invariant checks
//! host, server            a host whose node can crash and restart; its gRPC server
//! plan                    the fault schedule: random events and scenarios
//! scheduler               runs all machines in steps of true time
//! machine, network, disk  the simulated environment, with separate clocks for each host
//! oracle                  decides whether responses are linearizable
//! logs                    prints the nodes' log messages
//! verdict, trace, rng     the first violation; a hash of the execution; seeded randomness
//! ```

#[cfg(not(tokio_unstable))]
compile_error!(
    "run cargo from tests/simulation: its .cargo/config.toml sets tokio_unstable, which is needed to seed tokio"
);

pub mod batch;
pub mod clients;
pub mod disk;
mod faults;
pub mod host;
pub mod injected;
pub mod invariants;
pub mod logs;
pub mod machine;
pub mod network;
pub mod oracle;
pub mod plan;
pub mod rng;
pub mod run;
mod scheduler;
mod server;
pub mod trace;
pub mod verdict;
