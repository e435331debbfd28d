//! The error of every call to a remote registry.

use std::fmt::Display;
use std::time::Duration;

const MESSAGE_BYTES_MAX: usize = 700;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    NotFound,
    /// The login was rejected, or lacks permission.
    Denied,
    RateLimited,
    /// No connection, no response in time, or a server error. A write may have had an effect.
    Unavailable,
    /// The response is malformed, exceeds a limit or does not match its digest.
    Invalid,
    /// The registry refused the request for another reason.
    Rejected,
    /// The address rules forbid the request.
    Blocked,
    /// The operator must change the settings.
    Misconfigured,
}

impl ErrorKind {
    /// A label for metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "not_found",
            ErrorKind::Denied => "denied",
            ErrorKind::RateLimited => "rate_limited",
            ErrorKind::Unavailable => "unavailable",
            ErrorKind::Invalid => "invalid",
            ErrorKind::Rejected => "rejected",
            ErrorKind::Blocked => "blocked",
            ErrorKind::Misconfigured => "misconfigured",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// One printable line of bounded length, without secrets.
    pub message: String,
    /// The HTTP status, if the failure was a response.
    pub status: Option<u16>,
    pub retry_after: Option<Duration>,
    pub(crate) is_hidden: bool,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl Display) -> Error {
        let message = printable(&message.to_string(), MESSAGE_BYTES_MAX);
        Error { kind, message, status: None, retry_after: None, is_hidden: false }
    }

    pub fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::NotFound
    }

    pub fn is_retryable(&self) -> bool {
        matches!(self.kind, ErrorKind::RateLimited | ErrorKind::Unavailable)
    }

    /// True if the login works but does not cover the repository. Docker Hub and GHCR also answer like this for a
    /// repository that does not exist.
    pub fn is_repository_hidden(&self) -> bool {
        self.is_hidden
    }

    pub(crate) fn with_advice(self, advice: &str) -> Error {
        Error { message: format!("{}; {advice}", self.message), ..self }
    }
}

/// Escapes control characters, and cuts the text after `bytes_max`.
pub(crate) fn printable(text: &str, bytes_max: usize) -> String {
    let text = domain::text::escape(text);
    let end = text.floor_char_boundary(bytes_max);
    format!("{}{}", &text[..end], if end < text.len() { "..." } else { "" })
}
