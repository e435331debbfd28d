//! Polls conditions, so that tests need no fixed sleeps.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A poll costs the nodes processor time, so a long wait polls less often.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Polls `condition` until it returns `Ok`. After `timeout`, panics with `description` and the last error.
///
/// The condition's error should describe what is still missing.
pub async fn until<T, F, Fut>(description: &str, timeout: Duration, condition: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    try_until(timeout, condition)
        .await
        .unwrap_or_else(|last_error| panic!("timed out waiting for {description} {last_error}"))
}

/// Like [`until`], but returns the last error instead of panicking.
pub async fn try_until<T, F, Fut>(timeout: Duration, mut condition: F) -> Result<T, String>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let started = Instant::now();
    let deadline = started + timeout;
    let mut last_error = "no poll completed".to_owned();
    loop {
        match tokio::time::timeout_at(deadline, condition()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error.push_str(" (the last poll timed out)"),
        }
        if Instant::now() >= deadline {
            return Err(format!("after {timeout:?}: {last_error}"));
        }
        tokio::time::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }
}

/// Sleeps briefly before a retry.
pub async fn retry_pause() {
    tokio::time::sleep(POLL_INTERVAL).await;
}
