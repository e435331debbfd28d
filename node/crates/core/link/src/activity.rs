//! What a call shares with the link that carries its body: its priority, and the time of its last progress.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use runtime::clock::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A client waits for the bytes.
    Urgent,
    Background,
}

impl Priority {
    pub fn urgent_if(is_urgent: bool) -> Priority {
        if is_urgent { Priority::Urgent } else { Priority::Background }
    }
}

pub(crate) struct Activity {
    pub(crate) priority: Mutex<Priority>,
    /// Waiting behind other bytes that move counts as progress.
    pub(crate) progressed_at: Mutex<Instant>,
    /// The body bytes of a download that its caller has taken.
    pub(crate) received_bytes: AtomicU64,
}

impl Activity {
    pub(crate) fn new(priority: Priority, now: Instant) -> Self {
        Activity { priority: Mutex::new(priority), progressed_at: Mutex::new(now), received_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn is_urgent(&self) -> bool {
        *self.priority.lock() == Priority::Urgent
    }
}
