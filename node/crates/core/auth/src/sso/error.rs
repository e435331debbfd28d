//! The errors of single sign-on.

use crate::error::Error;

/// Messages are written for the user, and may quote the issuer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SsoError {
    /// The user has to start again, or may not log in.
    #[error("{0}")]
    Refused(String),
    /// The issuer left out a claim that decides the user's access. Existing logins stay, and can be renewed once the
    /// issuer sends it.
    #[error("{0}")]
    ClaimWithheld(String),
    /// The issuer or the cluster cannot answer now. Retryable.
    #[error("{0}")]
    Unavailable(String),
}

impl SsoError {
    pub(super) fn refused(message: &str) -> SsoError {
        SsoError::Refused(message.to_owned())
    }
}

impl From<Error> for SsoError {
    fn from(error: Error) -> SsoError {
        SsoError::Unavailable(error.to_string())
    }
}

/// Shortens text from an issuer, and escapes the characters that could disguise the message around it.
pub(super) fn quote(text: &str) -> String {
    domain::text::escape(&text.chars().take(255).collect::<String>()).into_owned()
}
