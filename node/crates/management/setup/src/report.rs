//! What the setup tells the user. Each program turns an error into its own exit code.

use std::io;
use std::path::Path;

use domain::text::{describe_io_error, escape_lines};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Failed,
    Usage,
    /// The command succeeds once the user has started the node.
    Unavailable,
    /// The command would lose settings.
    Refused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    /// One line per entry.
    pub details: Vec<String>,
    pub hint: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>, hint: impl Into<String>) -> Error {
        Error { kind, message: message.into(), details: Vec::new(), hint: hint.into() }
    }

    pub(crate) fn failed(message: impl Into<String>, hint: impl Into<String>) -> Error {
        Error::new(ErrorKind::Failed, message, hint)
    }

    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Error {
        Error::new(ErrorKind::Usage, message, hint)
    }

    pub(crate) fn io(action: &str, path: &Path, error: &io::Error, hint: &str) -> Error {
        Error::failed(format!("cannot {action} {}: {}", path.display(), describe_io_error(error)), hint)
    }

    pub(crate) fn with_details(self, details: Vec<String>) -> Error {
        Error { details, ..self }
    }
}

pub(crate) fn note(line: &str) {
    let _pause = spinner::pause();
    eprintln!("{}", escape_lines(line));
}
