//! The outcome of one request to a webhook receiver.

use std::fmt;

/// An HTTP status, or a code below 100 that explains why there was no response. Delivery histories store these numbers,
/// so they must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryStatus(pub u32);

impl DeliveryStatus {
    /// The connection failed. Nothing was sent.
    pub(crate) const UNREACHABLE: DeliveryStatus = DeliveryStatus(1);
    /// The egress rules forbid the receiver's address. Nothing was sent.
    pub(crate) const FORBIDDEN: DeliveryStatus = DeliveryStatus(2);
    /// The request timed out. The receiver may have the event.
    pub(crate) const TIMED_OUT: DeliveryStatus = DeliveryStatus(3);
    /// The connection was lost. The receiver may have the event.
    pub(crate) const CONNECTION_LOST: DeliveryStatus = DeliveryStatus(4);
    /// This node cannot decrypt the webhook's secrets, or has no CA certificates. Nothing was sent.
    pub(crate) const MISCONFIGURED: DeliveryStatus = DeliveryStatus(5);
    /// The receiver has unsubscribed (Standard Webhooks 1.0.0).
    pub(crate) const GONE: DeliveryStatus = DeliveryStatus(410);

    /// Redirects count as failures, because they are never followed.
    pub fn is_success(self) -> bool {
        (200..300).contains(&self.0)
    }

    /// True if the receiver read the event and found it invalid.
    pub(crate) fn is_event_rejected(self) -> bool {
        matches!(self.0, 400 | 413 | 422)
    }

    /// True if the receiver reports overload.
    pub(crate) fn is_busy(self) -> bool {
        matches!(self.0, 429 | 503)
    }

    /// True if the status suggests that any other event would have failed too.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Self::UNREACHABLE | Self::FORBIDDEN | Self::MISCONFIGURED | Self::GONE) || self.is_busy()
    }
}

impl fmt::Display for DeliveryStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            DeliveryStatus::UNREACHABLE => "no connection",
            DeliveryStatus::FORBIDDEN => "address not allowed",
            DeliveryStatus::TIMED_OUT => "timeout",
            DeliveryStatus::CONNECTION_LOST => "connection broke",
            DeliveryStatus::MISCONFIGURED => "settings unusable",
            DeliveryStatus(status) => return write!(f, "HTTP {status}"),
        })
    }
}
