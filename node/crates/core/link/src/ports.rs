//! Learns how many connections a NAT gateway allows to one peer, and keeps the link below that.
//!
//! A gateway may have only 64 ports for each destination, and Raft needs some of them. Nothing announces that limit. It
//! shows when new connections keep failing although the open ones work.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;

/// The ports that are left for Raft, the pooled connections and `doctor`.
pub(crate) const RESERVED_PORTS: usize = 16;
/// A gateway may hold the port of a closed connection for this long.
const PORT_REUSE_DELAY: Duration = Duration::from_mins(2);
const CLOSED_MAX: usize = 256;
/// Covers three attempts to connect, so that packet loss does not look like a limit.
const SHORTAGE_MIN: Duration = Duration::from_secs(10);
const LIMIT_LIFETIME: Duration = Duration::from_hours(12);

#[derive(Default)]
pub(crate) struct Ports {
    open: usize,
    closed_at: VecDeque<Instant>,
    /// Since when connections have been missing, and none has opened or closed.
    short_since: Option<Instant>,
    /// The ports that data connections may hold, and until when that applies.
    limit: Option<(usize, Instant)>,
}

impl Ports {
    /// `delivered_at` is the time of the last acknowledgement, or `None` if the open connections do not work.
    pub(crate) fn observe(&mut self, open: usize, wanted: usize, delivered_at: Option<Instant>, now: Instant) {
        self.closed_at.extend((open..self.open).map(|_| now).take(CLOSED_MAX - self.closed_at.len()));
        self.closed_at.retain(|closed| now < *closed + PORT_REUSE_DELAY);
        self.limit.take_if(|(_, until)| now >= *until);
        if std::mem::replace(&mut self.open, open) != open || open >= wanted || delivered_at.is_none() {
            self.short_since = None;
            return;
        }
        let since = *self.short_since.get_or_insert(now);
        if now >= since + SHORTAGE_MIN && delivered_at > Some(since) {
            self.limit = Some(((open + self.closed_at.len()).saturating_sub(RESERVED_PORTS), now + LIMIT_LIFETIME));
            self.short_since = None;
        }
    }

    /// How many data connections may be open now.
    pub(crate) fn connections_max(&self) -> usize {
        self.limit.map_or(usize::MAX, |(limit, _)| limit.saturating_sub(self.closed_at.len()).max(self.open.min(limit)))
    }
}
