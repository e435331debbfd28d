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

/// Where a failure arose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Responder {
    Registry,
    /// The token realm, a credential helper or `/v2/`, before the request itself was answered.
    Login,
    /// Another origin that a redirect led to, with a JSON body.
    Redirected,
    /// Like `Redirected`, with any other body.
    Website,
    /// This node.
    Local,
}

/// What a second request has shown about a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    Unexplained,
    /// The login works elsewhere.
    Repository,
    Login,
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
    pub(crate) responder: Responder,
    pub(crate) denial: Denial,
    /// A Longshore cluster has blocked the manifest.
    pub is_blocked: bool,
    /// The response had an OCI error body.
    pub(crate) has_oci_error: bool,
    /// The content arrived intact, but is malformed or exceeds a limit.
    pub(crate) is_content_unusable: bool,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl Display) -> Error {
        let message = printable(&message.to_string(), MESSAGE_BYTES_MAX);
        Error {
            kind,
            message,
            status: None,
            retry_after: None,
            responder: Responder::Registry,
            denial: Denial::Unexplained,
            has_oci_error: false,
            is_blocked: false,
            is_content_unusable: false,
        }
    }

    pub fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::NotFound
    }

    pub fn is_retryable(&self) -> bool {
        matches!(self.kind, ErrorKind::RateLimited | ErrorKind::Unavailable)
    }

    /// Marks a fault of the content itself, as opposed to one of its transfer.
    pub fn into_permanent(self) -> Error {
        Error { is_content_unusable: true, ..self }
    }

    /// True if the request fails until the content, a permission or a setting changes. A wrong digest, a rejected
    /// login or an expired storage URL may be temporary.
    pub fn is_permanent(&self) -> bool {
        // These statuses describe a state of the server or the connection.
        let is_temporary = self.retry_after.is_some() || matches!(self.status, Some(409 | 421 | 423..=425 | 499));
        let is_refused = self.is_repository_hidden() || (self.is_withheld() && !self.is_login_rejected());
        self.is_content_unusable || self.kind == ErrorKind::Blocked || (is_refused && !is_temporary)
    }

    /// True if the login works but does not cover the repository. Docker Hub and GHCR also answer like this for a
    /// repository that does not exist.
    pub fn is_repository_hidden(&self) -> bool {
        self.denial == Denial::Repository
    }

    /// True if the repository is hidden, or the registry has no such names. Harbor and Google answer a name with too
    /// few components with 400.
    pub fn may_be_unknown_repository(&self) -> bool {
        self.is_repository_hidden() || (self.status == Some(400) && self.responder == Responder::Registry)
    }

    /// True if the password or token fails for every repository. Repeating it can lock the account.
    pub fn is_login_rejected(&self) -> bool {
        self.denial == Denial::Login
    }

    /// True if the registry itself refuses to answer, as a pull policy does. The content may exist.
    pub fn is_withheld(&self) -> bool {
        self.responder == Responder::Registry && (self.kind == ErrorKind::Rejected || self.status == Some(403))
    }

    /// True if the registry says that it will not serve this content, for example because of a finding or a block.
    pub fn is_refusal(&self) -> bool {
        self.is_permanent() && self.is_withheld() && matches!(self.status, Some(403 | 412 | 451))
    }

    /// True for a 429 that says how long to wait.
    pub(crate) fn demands_pause(&self) -> bool {
        self.kind == ErrorKind::RateLimited && self.retry_after.is_some()
    }

    /// True if another form of the failed request is worth trying, such as GET instead of HEAD.
    pub(crate) fn permits_fallback(&self) -> bool {
        self.responder != Responder::Login
            && self.kind != ErrorKind::Misconfigured
            && !self.is_login_rejected()
            && !self.demands_pause()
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
