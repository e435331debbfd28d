//! Limits the time from a request's last byte to its response, so that the node responds before the client times out.
//! [`registry::overtime`] decides which pushes may take longer.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use domain::limits::SOCKET_BUFFER_BYTES;
use http::{HeaderMap, header};
use parking_lot::Mutex;
use registry::overtime::{ActivePush, ClientTimeout, PushKind, PushTracker};
use runtime::clock::{self, Instant};
use tokio_util::sync::CancellationToken;

/// Time that a request gets after its body has been read, however long that took.
const AFTER_BODY_MIN: Duration = Duration::from_secs(3);
/// How often a push that has passed its deadline checks whether it may still wait.
const OVERTIME_POLL: Duration = Duration::from_secs(1);

/// Recognises a client by its `User-Agent`.
///
/// dockerd's classic image store has no response timeout, and sends a manifest once. With the containerd image store,
/// dockerd adds `containerd-client/VERSION`, and has containerd's timeout. Source: `distribution/registry.go`,
/// `distribution/push_v2.go` and `daemon/containerd/resolver.go` in Moby 20.10 to 29. Ollama has no timeout either.
fn client_timeout(user_agent: &str) -> ClientTimeout {
    if user_agent.contains("containerd") || user_agent.starts_with("buildkit/") {
        ClientTimeout::Short
    } else if user_agent.starts_with("docker/") || user_agent.starts_with("ollama/") {
        ClientTimeout::Never
    } else {
        ClientTimeout::Unknown
    }
}

/// Estimates how long a client has been waiting for its response. Cheap to clone.
///
/// The end of a body can wait in socket buffers, so time in which this node does not read it counts as waiting too.
#[derive(Clone, Debug)]
pub(super) struct ResponseTimer {
    /// None if the request has no body.
    body: Option<Arc<BodyProgress>>,
    push: Arc<OnceLock<Arc<ActivePush>>>,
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
        ResponseTimer { body: has_body.then(progress), push: Arc::default() }
    }

    /// Counts the request as a push, whose deadline may be extended.
    pub(super) fn begin_push(
        &self,
        tracker: &Arc<PushTracker>,
        kind: PushKind,
        headers: &HeaderMap,
    ) -> Arc<ActivePush> {
        let user_agent = headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        self.push.get_or_init(|| tracker.begin(kind, client_timeout(user_agent))).clone()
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

    /// How long the client has waited for this node to read its body, such as in a queue.
    pub(super) fn waited(&self) -> Duration {
        self.with_reading(|reading| reading.waited)
    }

    /// Completes once the client has waited for `limit`, and may not wait longer.
    pub(super) async fn expired(&self, limit: Duration) {
        if let Some(body) = &self.body {
            body.ended.cancelled().await;
        }
        // In a burst, the socket buffers are small, so the client was still sending during most of `waited`.
        let due = clock::now() + limit;
        tokio::time::sleep(limit.saturating_sub(self.waited()).max(AFTER_BODY_MIN)).await;
        let Some(push) = self.push.get() else { return };
        tokio::time::sleep(push.grace()).await;
        while push.may_wait_longer() && clock::now() < due + push.overtime_max() {
            tokio::time::sleep(OVERTIME_POLL).await;
        }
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

    #[tokio::test(start_paused = true)]
    async fn deadline_of_a_manifest_depends_on_its_client() {
        let tracker = PushTracker::new(Some(Duration::from_secs(100)));
        for (user_agent, seconds) in [
            ("docker/20.10.24 go/go1.19.8 os/linux arch/amd64 UpstreamClient(Docker-Client/20.10.24)", 119),
            ("docker/29.0.0 go/go1.25.4 os/linux arch/amd64 containerd-client/2.1.5 storage-driver/overlayfs", 19),
            ("ollama/0.24.0 (amd64 linux)", 119),
            ("containerd/v2.3.0", 19),
            ("buildkit/v0.25", 19),
            ("curl/8.14.1", 19),
        ] {
            let headers = HeaderMap::from_iter([(header::USER_AGENT, http::HeaderValue::from_static(user_agent))]);
            let timer = ResponseTimer::new(false, None);
            timer.begin_push(&tracker, PushKind::Manifest, &headers);
            let started = clock::now();
            timer.expired(LIMIT).await;
            assert_eq!(started.elapsed().as_secs(), seconds, "{user_agent}");
        }
    }
}
