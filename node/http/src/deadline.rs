//! Limits the time from a request's last byte to its response, so that the node responds before the client times out.
//! [`registry::overtime`] decides which pushes may take longer.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, header};
use registry::overtime::{ActivePush, ClientTimeout, PushKind, PushTracker, TimeBudget};
use runtime::clock;
use tokio_util::sync::CancellationToken;

/// Time that a request gets after its body has been read, however long that took.
const AFTER_BODY_MIN: Duration = Duration::from_secs(3);
/// How often a push that has passed its deadline checks whether it may still wait.
const OVERTIME_POLL: Duration = Duration::from_secs(1);

pub(super) fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Recognises a client by its `User-Agent`.
///
/// dockerd's classic image store has no response timeout, and sends a manifest once. With the containerd image store,
/// dockerd adds `containerd-client/VERSION`, and has containerd's timeout. Source: `distribution/registry.go`,
/// `distribution/push_v2.go` and `daemon/containerd/resolver.go` in Moby 20.10 to 29.
///
/// Ollama has no timeout either. Nor have the transports of go-containerregistry (crane, ko, kaniko) and of
/// containers/image (skopeo, Podman, Buildah).
pub(super) fn client_timeout(headers: &HeaderMap) -> ClientTimeout {
    const PATIENT: [&str; 7] = ["docker/", "ollama/", "crane/", "skopeo/", "containers/", "libpod/", "Buildah/"];
    let user_agent = user_agent(headers);
    if user_agent.contains("containerd") || user_agent.starts_with("buildkit/") {
        ClientTimeout::Short
    } else if PATIENT.iter().any(|name| user_agent.starts_with(name)) || user_agent.contains("go-containerregistry") {
        ClientTimeout::Never
    } else {
        ClientTimeout::Unknown
    }
}

/// A request's time budget, and the deadline that follows from it. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ResponseTimer {
    pub(super) budget: TimeBudget,
    /// None if the request has no body.
    body_ended: Option<CancellationToken>,
    push: Arc<OnceLock<Arc<ActivePush>>>,
}

impl ResponseTimer {
    pub(super) fn new(has_body: bool, length: Option<u64>) -> Self {
        let budget = TimeBudget::new(if has_body { length } else { Some(0) });
        ResponseTimer { budget, body_ended: has_body.then(CancellationToken::new), push: Arc::default() }
    }

    pub(super) fn has_body(&self) -> bool {
        self.body_ended.is_some()
    }

    /// Counts the request as a push, whose deadline may be extended.
    pub(super) fn begin_push(
        &self,
        tracker: &Arc<PushTracker>,
        kind: PushKind,
        headers: &HeaderMap,
    ) -> Arc<ActivePush> {
        let push = self.push.get_or_init(|| tracker.begin(kind, client_timeout(headers)));
        push.limit(&self.budget);
        push.clone()
    }

    /// The body has ended, or will not be read further.
    pub(super) fn record_end(&self) {
        self.budget.record_read(0);
        self.body_ended.iter().for_each(CancellationToken::cancel);
    }

    /// Completes once the client has waited for `limit`, and may not wait longer.
    pub(super) async fn expired(&self, limit: Duration) {
        if let Some(ended) = &self.body_ended {
            ended.cancelled().await;
        }
        // With small socket buffers, the client was still sending during most of the time that was charged.
        let due = clock::now() + limit;
        tokio::time::sleep(limit.saturating_sub(self.budget.waited()).max(AFTER_BODY_MIN)).await;
        let Some(push) = self.push.get() else { return };
        tokio::time::sleep(push.grace()).await;
        while push.may_wait_longer() && clock::now() < due + push.overtime_max() {
            tokio::time::sleep(OVERTIME_POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::limits::SOCKET_BUFFER_BYTES;
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(19);

    /// Reads a body in `chunks`. Before each, this node pauses 4 s and then waits a minute for the client.
    async fn seconds_left_after(chunks: &[u64]) -> u64 {
        let timer = ResponseTimer::new(!chunks.is_empty(), Some(chunks.iter().sum()));
        for bytes in chunks {
            sleep(Duration::from_secs(4)).await;
            timer.budget.record_poll();
            assert!(tokio::time::timeout(Duration::from_mins(1), timer.expired(LIMIT)).await.is_err());
            timer.budget.record_read(*bytes);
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
        let tracker = PushTracker::new(LIMIT, Some(Duration::from_secs(100)));
        for (user_agent, seconds) in [
            ("docker/20.10.24 go/go1.19.8 os/linux arch/amd64 UpstreamClient(Docker-Client/20.10.24)", 119),
            ("docker/29.0.0 go/go1.25.4 os/linux arch/amd64 containerd-client/2.1.5 storage-driver/overlayfs", 19),
            ("ollama/0.24.0 (amd64 linux)", 119),
            ("crane/v0.22.1 go-containerregistry/v0.22.1", 119),
            ("skopeo/1.9.3", 119),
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
