//! The access log. A request is logged when its response has been sent completely or the client disconnects.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::Request;
use http::header;
use node_http::{AuthenticatedName, BodyObserver, RequestSource, redacted_path};
use prometheus_client::metrics::counter::Counter;
use runtime::clock::{self, Instant};
use runtime::trace::{self, SpanContext};

/// Maximum logged length of the method and the user agent.
const FIELD_CHARS_MAX: usize = 300;

/// The fields captured when a request arrives.
pub(super) struct AccessLogEntry {
    started: Instant,
    source: Option<RequestSource>,
    user: AuthenticatedName,
    method: String,
    path: String,
    agent: String,
    received: Arc<AtomicU64>,
    trace_id: Option<String>,
}

impl AccessLogEntry {
    /// `received` counts the bytes of the request body.
    pub(super) fn begin(request: &mut Request, started: Instant, received: Arc<AtomicU64>) -> Self {
        let user = AuthenticatedName::default();
        request.extensions_mut().insert(user.clone());
        let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        AccessLogEntry {
            started,
            source: request.extensions().get().cloned(),
            user,
            method: request.method().as_str().chars().take(FIELD_CHARS_MAX).collect(),
            path: redacted_path(request.uri()),
            agent: agent.unwrap_or_default().chars().take(FIELD_CHARS_MAX).collect(),
            received,
            trace_id: trace::current().map(SpanContext::trace_id_hex),
        }
    }

    pub(super) fn write(&self, status: u16, bytes: u64, is_complete: bool) {
        let AccessLogEntry { started, source, user, method, path, agent, received, trace_id } = self;
        let (client, request_id) = source.as_ref().map(|source| (source.address, source.id.as_str())).unzip();
        let client = client.map(tracing::field::display);
        let (received_bytes, elapsed_ms) = (received.load(Ordering::Relaxed), clock::elapsed_ms(*started));
        let outcome = if is_complete { "request completed" } else { "request aborted" };
        tracing::info!(
            target: super::logs::ACCESS_TARGET,
            client, user = user.name(), request_id, method, path, status, bytes, received_bytes, elapsed_ms, agent,
            trace_id, "{outcome}"
        );
    }
}

/// Counts the bytes of a request body.
pub(super) struct RequestObserver {
    pub(super) total: Counter,
    pub(super) bytes: Arc<AtomicU64>,
}

impl BodyObserver for RequestObserver {
    fn on_data(&mut self, bytes: u64) {
        self.total.inc_by(bytes);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Counts the bytes of a response body, and writes the log entry when dropped.
pub(super) struct ResponseObserver {
    pub(super) total: Counter,
    /// The log entry and the response status, if the request is logged.
    pub(super) entry: Option<(AccessLogEntry, u16)>,
    pub(super) bytes: u64,
    /// Bytes remaining, if the length is known. hyper stops polling after the last byte, so this is how completion is
    /// detected.
    pub(super) remaining: Option<u64>,
    pub(super) is_complete: bool,
}

impl BodyObserver for ResponseObserver {
    fn on_data(&mut self, bytes: u64) {
        self.total.inc_by(bytes);
        self.bytes += bytes;
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(bytes));
        self.is_complete |= self.remaining == Some(0);
    }

    fn on_end(&mut self) {
        self.is_complete = true;
    }
}

impl Drop for ResponseObserver {
    fn drop(&mut self) {
        if let Some((entry, status)) = &self.entry {
            entry.write(*status, self.bytes, self.is_complete);
        }
    }
}
