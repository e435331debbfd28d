//! Chooses the HTTP/2 flow control windows of a connection.
//!
//! A busy node buffers a full window for each uploading client, so only a few connections get large ones. hyper's
//! adaptive windows have no such bound: each can grow to 16 MiB.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const LARGE_WINDOW_CONNECTIONS_MAX: usize = 64;

/// The windows of one connection. Large ones return to the budget when this is dropped.
pub(super) struct Windows {
    pub(super) stream_bytes: u32,
    /// Larger than a stream's, so that a queued request does not block the others.
    pub(super) connection_bytes: u32,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct WindowBudget(Arc<Semaphore>);

impl Default for WindowBudget {
    fn default() -> Self {
        WindowBudget(Arc::new(Semaphore::new(LARGE_WINDOW_CONNECTIONS_MAX)))
    }
}

impl WindowBudget {
    pub(super) fn take(&self) -> Windows {
        match Arc::clone(&self.0).try_acquire_owned() {
            Ok(permit) => Windows { stream_bytes: 1 << 20, connection_bytes: 2 << 20, _permit: Some(permit) },
            Err(_) => Windows { stream_bytes: 64 << 10, connection_bytes: 256 << 10, _permit: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_of_a_thousand_connections_are_bounded() {
        let budget = WindowBudget::default();
        let open: Vec<Windows> = (0..1000).map(|_| budget.take()).collect();
        assert!(open.iter().map(|windows| u64::from(windows.connection_bytes)).sum::<u64>() < 384 << 20);
        drop(open);
        assert_eq!(budget.take().stream_bytes, 1 << 20, "large windows are available again");
    }
}
