//! Reads of the state, off the async threads.

use std::time::Duration;

use state::view::{Error, View};

/// Shortest time between two looks of one reader for new events.
pub(crate) const PACE: Duration = Duration::from_millis(10);

/// Reads pages or scans of a view.
pub(crate) async fn read<T: Send + 'static>(
    view: View,
    work: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(move || work(&view)).await;
    done.map_err(|error| Error { detail: error.to_string() })?
}
