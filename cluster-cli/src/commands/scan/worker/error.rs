//! Why a step of the scan worker failed. The variant decides what the worker does next.

use scans::protocol::REASON_BYTES_MAX;

use crate::failure::describe_io_error;

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Error {
    /// The registry cannot be reached, or asks for a retry.
    Unavailable(String),
    /// The secret is wrong, or the grant is missing.
    Denied(String),
    /// The image, blob or claim does not exist.
    Gone(String),
    /// The input is at fault: Trivy or the registry cannot process it.
    Invalid(String),
    /// Anything else, such as a full disk or a limit of this worker.
    Failed(String),
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Failed(format!("the worker cannot use its files: {}", describe_io_error(&error)))
    }
}

impl From<scans::Error> for Error {
    fn from(error: scans::Error) -> Error {
        Error::Invalid(error.to_string())
    }
}

/// Makes text fit into a result.
pub(super) fn reason(text: &str) -> String {
    scans::document::printable(text, REASON_BYTES_MAX)
}

/// Runs file operations outside the async threads.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}
