//! Limits the time from a request's last byte to its response, so that the node responds before the client times out.

use std::sync::Arc;
use std::time::Duration;

use domain::limits::SOCKET_BUFFER_BYTES;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio_util::sync::CancellationToken;

/// Time that a request gets after its body has been read, however long that took.
const AFTER_BODY_MIN: Duration = Duration::from_secs(3);

/// Estimates how long a client has been waiting for its response. Cheap to clone.
///
/// The end of a body can wait in socket buffers, so time in which this node does not read it counts as waiting too.
#[derive(Clone, Debug)]
pub(super) struct ResponseTimer {
    /// None if the request has no body.
    body: Option<Arc<BodyProgress>>,
}

#[derive(Debug)]
struct BodyProgress {
    ended: CancellationToken,
    reading: Mutex<ReadProgress>,
}

#[derive(Debug)]
struct ReadProgress {
    /// Bytes still to read, if a length was announced.
    remaining: Option<u64>,
    /// When this node last stopped reading.
    idle_since: Option<Instant>,
    waited: Duration,
}

impl ResponseTimer {
    pub(super) fn new(has_body: bool, length: Option<u64>) -> Self {
        let progress = || {
            let reading = ReadProgress { remaining: length, idle_since: Some(clock::now()), waited: Duration::ZERO };
            Arc::new(BodyProgress { ended: CancellationToken::new(), reading: Mutex::new(reading) })
        };
        ResponseTimer { body: has_body.then(progress) }
    }

    fn with_reading<T: Default>(&self, change: impl FnOnce(&mut ReadProgress) -> T) -> T {
        let lock = |body: &Arc<BodyProgress>| change(&mut body.reading.lock());
        self.body.as_ref().map(lock).unwrap_or_default()
    }

    /// Records that this node is ready for more of the body.
    pub(super) fn record_poll(&self) {
        self.with_reading(|reading| {
            let is_buffered = reading.remaining.is_some_and(|remaining| remaining <= SOCKET_BUFFER_BYTES);
            if let Some(since) = reading.idle_since.take().filter(|_| is_buffered) {
                reading.waited += since.elapsed();
            }
        });
    }

    pub(super) fn record_read(&self, bytes: u64) {
        self.with_reading(|reading| {
            reading.remaining = reading.remaining.map(|remaining| remaining.saturating_sub(bytes));
            reading.idle_since = Some(clock::now());
        });
    }

    /// The body has ended, or will not be read further.
    pub(super) fn record_end(&self) {
        if let Some(body) = &self.body {
            body.ended.cancel();
        }
    }

    /// Completes once the client has waited for `limit`.
    pub(super) async fn expired(&self, limit: Duration) {
        if let Some(body) = &self.body {
            body.ended.cancelled().await;
        }
        let waited = self.with_reading(|reading| reading.waited);
        tokio::time::sleep(limit.saturating_sub(waited).max(AFTER_BODY_MIN)).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(19);

    /// Reads a body in `chunks`. Before each, this node pauses 4 s and then waits a minute for the client.
    async fn seconds_left_after(chunks: &[u64]) -> u64 {
        let timer = ResponseTimer::new(!chunks.is_empty(), Some(chunks.iter().sum()));
        for bytes in chunks {
            sleep(Duration::from_secs(4)).await;
            timer.record_poll();
            assert!(tokio::time::timeout(Duration::from_mins(1), timer.expired(LIMIT)).await.is_err());
            timer.record_read(*bytes);
        }
        timer.record_end();
        let ended = clock::now();
        timer.expired(LIMIT).await;
        ended.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_pauses_over_the_buffered_end_of_a_body_count() {
        assert_eq!(seconds_left_after(&[]).await, 19);
        assert_eq!(seconds_left_after(&[1, 1]).await, 11);
        assert_eq!(seconds_left_after(&[SOCKET_BUFFER_BYTES, SOCKET_BUFFER_BYTES, 1]).await, 15);
        assert_eq!(seconds_left_after(&[1; 10]).await, AFTER_BODY_MIN.as_secs());
    }
}
