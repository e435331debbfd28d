//! An error whose two parts each front end presents in its own way.

/// Why a request or a value was refused, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{}{remedy}", if remedy.is_empty() { "" } else { "; " })]
pub struct Rejection {
    pub reason: String,
    /// May be empty.
    pub remedy: String,
}

impl Rejection {
    pub fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Rejection {
        Rejection { reason: reason.into(), remedy: remedy.into() }
    }
}

impl From<Rejection> for String {
    fn from(rejection: Rejection) -> String {
        rejection.to_string()
    }
}
