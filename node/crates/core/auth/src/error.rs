//! The errors of authentication, authorization and account changes.

use registry::{ReadFault, WriteFault};

/// Each message is written for the client. A `scope` is the token scope that the request needs, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is not allowed for anonymous clients.
    #[error("{message}")]
    LoginRequired { scope: String, message: &'static str },
    /// The client should request a new token.
    #[error("{message}")]
    InvalidCredentials { scope: String, message: String },
    #[error("the token's scope does not cover this request")]
    InsufficientScope { scope: String },
    /// A token request had wrong credentials.
    #[error("{0}")]
    LoginFailed(&'static str),
    /// The secret is correct, but the account has expired or is disabled.
    #[error("{0}")]
    AccountInactive(String),
    #[error("authenticate with your user name and password")]
    PasswordRequired,
    #[error("this registry does not require login, so it has no accounts")]
    AccountsDisabled,
    /// The client is authenticated, but lacks a permission or has reached a limit.
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    InvalidRequest(String),
    /// Retryable.
    #[error("{0}")]
    TooManyLogins(&'static str),
    #[error("too many account changes; try again in a minute")]
    TooManyChanges,
    /// Retryable.
    #[error("{0}")]
    Unavailable(&'static str),
    #[error(transparent)]
    Read(#[from] ReadFault),
    /// The only error after which a change may have been applied.
    #[error(transparent)]
    Write(#[from] WriteFault),
    #[error("{0}")]
    Internal(String),
}

impl Error {
    pub(crate) fn invalid_credentials(message: impl Into<String>) -> Error {
        Error::InvalidCredentials { scope: String::new(), message: message.into() }
    }
}
