//! Layer 0: the calls that only Linux has, each with a fallback for macOS. Linux compiles the fallbacks too.
//!
//! ```text
//! file      the page cache, holes, unnamed files, and disk errors
//! memory    the memory limit of the machine and its cgroups
//! process   /proc, scheduling, and the limits of a process
//! socket    TCP options and statistics
//! ```
//!
//! Syncs are not here. Use `File::sync_all` and `File::sync_data`, which are `F_FULLFSYNC` on macOS. There, `fsync` and
//! `O_DSYNC` leave the data in the drive's cache.

#![cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "some fallbacks ignore their arguments"))]

pub mod file;
pub mod memory;
pub mod process;
pub mod socket;

use std::sync::LazyLock;

/// Selects the fallbacks on Linux, with any value. Only for tests.
pub const PORTABLE_VARIABLE: &str = "LONGSHORE_TEST_PORTABLE";

/// False if this process uses the fallbacks.
pub fn uses_linux_calls() -> bool {
    static IS_FORCED: LazyLock<bool> = LazyLock::new(|| std::env::var_os(PORTABLE_VARIABLE).is_some());
    cfg!(target_os = "linux") && !*IS_FORCED
}

#[cfg(test)]
mod tests;
