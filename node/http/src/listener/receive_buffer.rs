//! Limits the kernel's receive buffers during a burst of uploads.
//!
//! The kernel grows the buffer of an upload to megabytes. That memory counts against the node's cgroup. A client also
//! starts its response timer when the buffer has taken its last byte, long before an overloaded node reads it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A connection that has sent this much is uploading.
const UPLOAD_BYTES_MIN: usize = 64 * 1024;
/// Fewer uploads use little memory even with large reads.
pub(super) const CROWDED_UPLOADS_MIN: usize = 32;
/// Fewer uploads keep the kernel's automatic sizing, which distant clients need.
const BURST_UPLOADS_MIN: usize = 512;
/// For `SO_RCVBUF`. The kernel doubles it for its own overhead.
pub(super) const BURST_BUFFER_BYTES: usize = 96 * 1024;

/// Counts the open connections of a listener that have uploaded. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct UploadCount(Arc<AtomicUsize>);

impl UploadCount {
    pub(super) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The state of one connection.
pub(super) struct ReceiveBuffer {
    uploads: UploadCount,
    received: usize,
    is_limited: bool,
}

impl ReceiveBuffer {
    pub(super) fn new(uploads: UploadCount) -> Self {
        ReceiveBuffer { uploads, received: 0, is_limited: false }
    }

    fn is_upload(&self) -> bool {
        self.received >= UPLOAD_BYTES_MIN
    }

    pub(super) fn may_read_ahead(&self) -> bool {
        self.is_upload() && self.uploads.get() < CROWDED_UPLOADS_MIN
    }

    /// Returns true once, when the buffer should be limited.
    pub(super) fn record_read(&mut self, bytes: usize) -> bool {
        let was_upload = self.is_upload();
        self.received = self.received.saturating_add(bytes);
        if self.is_limited || !self.is_upload() {
            return false;
        }
        if !was_upload {
            self.uploads.0.fetch_add(1, Ordering::Relaxed);
        }
        self.is_limited = self.uploads.get() >= BURST_UPLOADS_MIN;
        self.is_limited
    }
}

impl Drop for ReceiveBuffer {
    fn drop(&mut self) {
        if self.is_upload() {
            self.uploads.0.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uploads_of_a_burst_get_small_buffers() {
        let uploads = UploadCount::default();
        let connect = || ReceiveBuffer::new(uploads.clone());
        let mut earlier: Vec<_> = (1..BURST_UPLOADS_MIN).map(|_| connect()).collect();
        assert!(earlier.iter_mut().all(|upload| !upload.record_read(UPLOAD_BYTES_MIN)));
        let mut last = connect();
        assert!(last.record_read(UPLOAD_BYTES_MIN));
        assert!(!last.record_read(1), "it is limited only once");
        assert!(earlier[0].record_read(1));
        assert!(!last.may_read_ahead());
        assert!(!connect().record_read(500), "a pull is not affected");
        drop(earlier);
        assert!(last.may_read_ahead() && !connect().may_read_ahead());
        assert!(!connect().record_read(UPLOAD_BYTES_MIN));
    }
}
