//! What came of a request to a receiver.

use std::fmt;

/// The status of HTTP; below 100, why there is none. The history of a webhook keeps these numbers: they are permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer(pub u32);

impl Answer {
    /// No connection came about: nothing was sent.
    pub(crate) const UNREACHABLE: Answer = Answer(1);
    /// The receiver is where no webhook may send: nothing was sent.
    pub(crate) const FORBIDDEN: Answer = Answer(2);
    /// No answer in time; the event may have arrived.
    pub(crate) const LATE: Answer = Answer(3);
    /// The connection broke; the event may have arrived.
    pub(crate) const BROKEN: Answer = Answer(4);
    /// This node cannot open the webhook's secrets, or has no authorities: nothing was sent.
    pub(crate) const UNUSABLE: Answer = Answer(5);
    /// The receiver wants no more. Source: Standard Webhooks 1.0.0.
    pub(crate) const GONE: Answer = Answer(410);

    /// Whether the receiver took it. A redirect is never followed, and is no success.
    pub fn is_success(self) -> bool {
        (200..300).contains(&self.0)
    }

    /// Whether the receiver read the event, and says that it is the event which is wrong.
    pub(crate) fn rejects_event(self) -> bool {
        matches!(self.0, 400 | 413 | 422)
    }

    /// Whether the receiver says that it has too much to do.
    pub(crate) fn is_busy(self) -> bool {
        matches!(self.0, 429 | 503)
    }

    /// Whether any other event would have failed as well, as far as this answer says.
    pub(crate) fn is_outage(self) -> bool {
        [Answer::UNREACHABLE, Answer::FORBIDDEN, Answer::UNUSABLE, Answer::GONE].contains(&self) || self.is_busy()
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Answer::UNREACHABLE => "no connection",
            Answer::FORBIDDEN => "address not allowed",
            Answer::LATE => "timeout",
            Answer::BROKEN => "connection broke",
            Answer::UNUSABLE => "settings unusable",
            Answer(status) => return write!(f, "HTTP {status}"),
        })
    }
}
