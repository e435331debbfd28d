//! Reads how many bytes a node has allocated.
//!
//! Resident memory also depends on paged-in code, and on when the allocator returns pages, so it varies with the load
//! of the machine.

use crate::cluster::WAIT_TIMEOUT;
use crate::process::Process;
use crate::{logs, wait};

/// Makes a node count its allocations. [`crate::cluster::Options::counts_heap`] sets it.
pub const VARIABLE: &str = "LONGSHORE_TEST_COUNT_HEAP";

#[derive(Clone, Copy, Debug)]
pub struct HeapUsage {
    pub bytes: u64,
    /// The highest value of `bytes` since the previous call of [`usage`], or since the process started.
    pub peak_bytes: u64,
}

/// Returns the usage, and resets its peak. The node must have [`VARIABLE`] set, and log at level `info`.
pub async fn usage(process: &Process) -> HeapUsage {
    let reports = || logs::matching(process.log(), |entry| entry["message"] == "heap usage");
    let earlier = reports().len();
    process.write_to_stdin(b"\n");
    let report = wait::until("the node to log its heap usage", WAIT_TIMEOUT, || async {
        reports().into_iter().nth(earlier).ok_or_else(|| format!("is {VARIABLE} set?"))
    })
    .await;
    let field = |name: &str| report[name].as_u64().expect("a number of bytes");
    HeapUsage { bytes: field("heap_bytes"), peak_bytes: field("heap_peak_bytes") }
}
