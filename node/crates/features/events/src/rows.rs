//! Runs state reads on the blocking thread pool.

use std::time::Duration;

use state::view::{Error, View};

/// Minimum interval between one reader's checks for new events.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Use this for scans, which would otherwise block an async worker thread.
pub(crate) async fn read<T: Send + 'static>(
    view: View,
    work: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let result = runtime::spawn_blocking(move || work(&view)).await;
    result.map_err(|error| Error { detail: error.to_string() })?
}
