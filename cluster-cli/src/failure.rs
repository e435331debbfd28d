//! The CLI's error type: what failed and why, what to do next, and the exit code.

pub(crate) use domain::text::describe_io_error;
use std::fmt;
use std::path::Path;

/// The category of a failure. The value is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Not an error: a dry run has printed its plan, and the rest of the command must not run.
    DryRun = 0,
    Failed = 1,
    Usage = 2,
    /// A retry may succeed.
    Unavailable = 3,
    /// The operation would violate a guarantee.
    Refused = 4,
    /// `apply --check` found a difference.
    Drift = 5,
}

/// An error to print to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// What failed and why, in one line.
    pub(crate) message: String,
    /// Additional context, one line per entry.
    pub(crate) details: Vec<String>,
    /// What to do next; may be empty.
    pub(crate) hint: String,
    pub(crate) exit: Exit,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Failure { message: message.into(), details: Vec::new(), hint: hint.into(), exit }
    }

    pub(crate) fn failed(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Failure::new(Exit::Failed, message, hint)
    }

    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Failure::new(Exit::Usage, message, hint)
    }

    pub(crate) fn unavailable(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Failure::new(Exit::Unavailable, message, hint)
    }

    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Failure::new(Exit::Refused, message, hint)
    }

    /// A failed file operation: `cannot ACTION PATH: REASON`.
    pub(crate) fn io(action: &str, path: &Path, error: &std::io::Error, hint: &str) -> Self {
        Failure::failed(format!("cannot {action} {}: {}", path.display(), describe_io_error(error)), hint)
    }

    pub(crate) fn with_details(mut self, details: Vec<String>) -> Self {
        self.details = details;
        self
    }
}

impl From<setup::Error> for Failure {
    fn from(setup::Error { kind, message, details, hint }: setup::Error) -> Failure {
        let exit = match kind {
            setup::ErrorKind::Failed => Exit::Failed,
            setup::ErrorKind::Usage => Exit::Usage,
            setup::ErrorKind::Unavailable => Exit::Unavailable,
            setup::ErrorKind::Refused => Exit::Refused,
        };
        Failure { message, details, hint, exit }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Indent continuation lines, so that quoted text cannot imitate the CLI's own output.
        let indented = |text: &str| domain::text::escape_lines(text).replace('\n', "\n  ");
        let label = if self.exit == Exit::DryRun { "" } else { "error: " };
        write!(f, "{label}{}", indented(&self.message))?;
        for detail in &self.details {
            write!(f, "\n  {}", indented(detail))?;
        }
        if !self.hint.is_empty() {
            write!(f, "\nnext: {}", indented(&self.hint))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_errors_are_described_without_errno() {
        use std::io::{Error, ErrorKind};
        assert_eq!(describe_io_error(&Error::from(ErrorKind::ConnectionRefused)), "connection refused");
        assert_eq!(describe_io_error(&Error::from_raw_os_error(5)), "input/output error");
        assert_eq!(
            describe_io_error(&Error::other("failed to lookup address information")),
            "failed to lookup address information"
        );
    }

    #[test]
    fn failure_prints_message_details_then_hint() {
        let failure = Failure::new(Exit::Refused, "tokyo holds the last copy of 3 blobs", "bring virginia back")
            .with_details(vec!["sha256:3f…   812 MB".to_owned()]);
        let expected = "error: tokyo holds the last copy of 3 blobs\n  sha256:3f…   812 MB\nnext: bring virginia back";
        assert_eq!((failure.to_string().as_str(), failure.exit as u8), (expected, 4));
    }
}
