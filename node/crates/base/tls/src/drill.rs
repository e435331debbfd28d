//! Cuts the process of a restore drill off from everything outside.
//!
//! The switch is global so that no client can be built without it. The HTTP client and the connections to peers check
//! it before they resolve a name. Only the client that reads the drill's backup is exempt.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

/// Lasts until the process ends.
pub fn activate() {
    IS_ACTIVE.store(true, Ordering::SeqCst);
}

pub fn is_active() -> bool {
    IS_ACTIVE.load(Ordering::SeqCst)
}

/// Fails in a drill.
pub fn permit_outbound() -> io::Result<()> {
    let reason = "this node is a restore drill, and contacts nothing outside";
    if is_active() { Err(io::Error::new(io::ErrorKind::PermissionDenied, reason)) } else { Ok(()) }
}
