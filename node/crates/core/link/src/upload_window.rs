//! Limits the bytes of an upload that its receiver has not written yet, and tells how far its client may be ahead.
//!
//! Only uploads with unacknowledged bytes divide a link's window, so a slow or idle client reserves nothing.

use std::sync::Arc;
use std::time::Duration;

use domain::limits::BULK_MESSAGE_BYTES;
use runtime::clock::{self, Instant};

use crate::link::{Link, LinkState};
use crate::meter::Meter;

const MESSAGE_BYTES_MAX: u64 = BULK_MESSAGE_BYTES as u64;
/// Messages shrink to this size on slow links, so that acknowledgements stay frequent.
const MESSAGE_BYTES_MIN: u64 = 16 << 10;
/// Without segments, each upload has one message in flight, and together they add this much of the link's time.
const INLINE_WINDOW_TIME: Duration = Duration::from_millis(250);
const INLINE_WINDOW_MAX: u64 = 8 << 20;
/// A client may be ahead by what the receiver has written in this time.
const LEAD_TIME: Duration = Duration::from_secs(2);

/// Releases its bytes when dropped.
pub struct UploadWindow {
    link: Arc<Link>,
    unacked: u64,
    acked: Meter,
    /// Since when the upload has waited for the window of a link without segments.
    blocked_since: Option<Instant>,
}

/// The window of all uploads together.
fn link_window(state: &LinkState) -> u64 {
    if state.is_striped() {
        return state.outbox.controller.window();
    }
    let measured = state.outbox.speed.latest().unwrap_or(0.0) * INLINE_WINDOW_TIME.as_secs_f64();
    (MESSAGE_BYTES_MAX * state.busy_uploads.max(1) + measured as u64).min(INLINE_WINDOW_MAX)
}

impl UploadWindow {
    pub(crate) fn new(link: Arc<Link>) -> Self {
        UploadWindow { link, unacked: 0, acked: Meter::default(), blocked_since: None }
    }

    /// The size of the next message, or `None` to wait for an acknowledgement.
    pub fn message_bytes(&mut self) -> Option<usize> {
        let state = self.link.state.lock();
        let window = link_window(&state);
        let share = window / state.busy_uploads.max(1);
        // With segments, the outbox pauses the call's body instead.
        let has_space = state.is_striped() || self.unacked < share || state.unacked_upload_bytes < window;
        if !has_space {
            self.blocked_since.get_or_insert_with(clock::now);
        }
        has_space.then(|| message_size(share))
    }

    pub fn record_sent(&mut self, bytes: u64) {
        self.set_unacked(self.unacked + bytes);
    }

    pub fn record_ack(&mut self, bytes: u64) {
        let now = clock::now();
        let bytes = bytes.min(self.unacked);
        self.acked.record(bytes, LEAD_TIME, now);
        self.set_unacked(self.unacked - bytes);
        let mut state = self.link.state.lock();
        if let Some(since) = self.blocked_since.filter(|_| !state.is_striped()) {
            state.outbox.speed.record(bytes, since, now);
        }
        self.blocked_since.take_if(|_| self.unacked == 0);
    }

    pub fn has_unacked_bytes(&self) -> bool {
        self.unacked > 0
    }

    /// How many bytes the client must be ahead of the receiver to keep the link busy.
    pub fn lead_bytes(&self) -> u64 {
        let state = self.link.state.lock();
        self.acked.bytes(LEAD_TIME, clock::now()) + link_window(&state) / state.busy_uploads.max(1)
    }

    fn set_unacked(&mut self, bytes: u64) {
        let mut state = self.link.state.lock();
        state.unacked_upload_bytes = state.unacked_upload_bytes + bytes - self.unacked;
        state.busy_uploads = state.busy_uploads + u64::from(bytes > 0) - u64::from(self.unacked > 0);
        self.unacked = bytes;
    }
}

fn message_size(window: u64) -> usize {
    (window / 8).clamp(MESSAGE_BYTES_MIN, MESSAGE_BYTES_MAX) as usize
}

impl Drop for UploadWindow {
    fn drop(&mut self) {
        self.set_unacked(0);
    }
}
