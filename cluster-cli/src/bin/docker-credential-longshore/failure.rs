//! Errors, warnings and output.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;

use domain::text;

pub(crate) const PROGRAM: &str = "docker-credential-longshore";
/// Longer messages are truncated, because they can contain text from a server.
const MESSAGE_CHARS_MAX: usize = 1000;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// One line of printable text, because clients embed it in their own messages.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Failure(String);

impl Failure {
    pub(crate) fn new(problem: impl Display, next_step: impl Display) -> Failure {
        let problem: String = problem.to_string().chars().take(MESSAGE_CHARS_MAX).collect();
        Failure(text::escape(&format!("{problem}; {next_step}")).into_owned())
    }

    /// Clients compare this exact text, and then continue without credentials.
    pub(crate) fn not_found() -> Failure {
        Failure("credentials not found in native keychain".to_owned())
    }

    pub(crate) fn io(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
        move |error| {
            Failure::new(format!("cannot {action} {}: {error}", path.display()), "check the path and its permissions")
        }
    }

    pub(crate) fn warn(self) {
        let _closed = writeln!(io::stderr(), "warning: {self}");
    }
}

/// Prints a line. Unlike `println!`, it does not panic if the reader has exited.
pub(crate) fn print(line: impl Display) {
    let _closed = writeln!(io::stdout(), "{line}");
}
