//! Layer 1: task ownership, shutdown, thread pools, clocks, randomness and backoff.
//!
//! This is the only crate that may call `tokio::spawn` or read the clocks (see `.clippy.toml`). As a result, every task
//! has an owner and a name, and a simulation can control time.
//!
//! ```text
//! tasks                   spawning, supervision and graceful shutdown
//! blocking                short blocking work
//! correlation             the request id of the current task
//! trace                   the spans of sampled requests
//! pipeline                runs the items of a bulk operation concurrently
//! retry                   repeats calls to outside services
//! backoff, threads        retry delays; thread pools with stall detection
//! bandwidth, cache        a bandwidth limiter; an LRU cache
//! histogram, opaque       latency histograms; the pointer inside handles
//! clock, random           time; secure random bytes and ids
//! simulated               hooks for deterministic simulation
//! ```

pub mod backoff;
mod bandwidth;
mod blocking;
mod cache;
pub mod clock;
pub mod correlation;
pub mod histogram;
mod opaque;
pub mod pipeline;
pub mod random;
pub mod retry;
#[cfg(feature = "simulated")]
pub mod simulated;
pub mod tasks;
pub mod threads;
pub mod trace;

pub use backoff::Backoff;
pub use bandwidth::BandwidthLimiter;
pub use blocking::spawn_blocking;
pub use cache::Lru;
pub use histogram::DurationHistogram;
pub use opaque::OpaqueArc;
pub use tasks::{TaskKind, Tasks};
pub use threads::ThreadPool;
