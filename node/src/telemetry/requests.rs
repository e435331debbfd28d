//! Middleware that records request metrics and the access log. To bound cardinality, labels never include a repository,
//! digest or address; those appear only in the access log.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header;
use http_body::Body as _;
use node_http::{ObservedBody, Overload, Routes, Surface};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use runtime::clock::Instant;

use super::access_log::{AccessLogEntry, RequestObserver, ResponseObserver};
use super::logs::Logs;
use super::metrics::Metrics;
use super::names::{HTTP_RECEIVED, HTTP_REFUSED, HTTP_REQUEST_SECONDS, HTTP_REQUESTS, HTTP_SENT};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StatusLabels {
    method: &'static str,
    route: &'static str,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LatencyLabels {
    method: &'static str,
    route: &'static str,
}

struct RequestMetrics {
    responses: Family<StatusLabels, Counter>,
    seconds: Family<LatencyLabels, Histogram>,
    refused: Family<[(&'static str, String); 1], Counter>,
    received: Counter,
    sent: Counter,
    logs: Logs,
}

impl RequestMetrics {
    /// Starts the series of pulls and pushes at 0. Prometheus cannot see the increase that creates a series, so it
    /// would miss the first burst of errors.
    fn create_common_series(&self) {
        for (method, route, success) in [
            ("GET", "manifests", 200),
            ("HEAD", "manifests", 200),
            ("PUT", "manifests", 201),
            ("GET", "blobs", 200),
            ("HEAD", "blobs", 200),
            ("POST", "uploads", 202),
            ("PATCH", "uploads", 202),
            ("PUT", "uploads", 201),
        ] {
            drop(self.seconds.get_or_create(&LatencyLabels { method, route }));
            for code in [success, 429, 500, 503] {
                drop(self.responses.get_or_create(&StatusLabels { method, route, code }));
            }
        }
        drop(self.refused.get_or_create(&[("cause", Overload::Requests.to_string())]));
    }
}

/// Wraps `routes` with metrics and, if enabled, the access log.
pub fn instrument(routes: Routes, metrics: &Metrics, logs: Logs) -> Routes {
    // 0.5 ms to 16 s.
    let buckets = || Histogram::new(exponential_buckets(0.0005, 2.0, 16));
    let requests = RequestMetrics {
        responses: Family::default(),
        seconds: Family::new_with_constructor(buckets),
        refused: Family::default(),
        received: Counter::default(),
        sent: Counter::default(),
        logs,
    };
    requests.create_common_series();
    metrics.register(HTTP_REQUESTS, &requests.responses);
    metrics.register(HTTP_REQUEST_SECONDS, &requests.seconds);
    metrics.register(HTTP_REFUSED, &requests.refused);
    metrics.register(HTTP_RECEIVED, &requests.received);
    metrics.register(HTTP_SENT, &requests.sent);
    let requests = Arc::new(requests);
    Routes::new(move |request| observe(requests.clone(), routes.clone(), request))
}

async fn observe(requests: Arc<RequestMetrics>, routes: Routes, mut request: Request) -> Response {
    let (method, route) = (method_label(request.method()), route_label(request.uri().path()));
    let started = runtime::clock::now();
    let received = Arc::new(AtomicU64::new(0));
    let is_logged = requests.logs.is_access_log_enabled() && route != "operators";
    let entry = is_logged.then(|| AccessLogEntry::begin(&mut request, started, received.clone()));
    if !request.body().is_end_stream() {
        let observer = RequestObserver { total: requests.received.clone(), bytes: received };
        request = request.map(|body| Body::new(ObservedBody { body, observer }));
    }
    let mut pending = PendingRequest { requests, method, route, started, entry, is_recorded: false };
    let response = routes.handle(request).await;
    let code = response.status().as_u16();
    let entry = pending.record(code);
    if let Some(busy) = response.extensions().get::<Overload>() {
        pending.requests.refused.get_or_create(&[("cause", busy.to_string())]).inc();
    }
    let has_no_body = method == "HEAD" || matches!(code, 204 | 304);
    let is_complete = has_no_body || response.body().is_end_stream();
    let announced = || response.headers().get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    let remaining = response.body().size_hint().exact().or_else(announced);
    let total = pending.requests.sent.clone();
    let observer =
        ResponseObserver { total, entry: entry.map(|entry| (entry, code)), bytes: 0, remaining, is_complete };
    response.map(|body| Body::new(ObservedBody { body, observer }))
}

/// The status recorded when the client disconnects before the response. It is never sent.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// A request in progress. If the client disconnects, this is dropped and still records the request, because abandoned
/// requests often indicate a problem.
struct PendingRequest {
    requests: Arc<RequestMetrics>,
    method: &'static str,
    route: &'static str,
    started: Instant,
    entry: Option<AccessLogEntry>,
    is_recorded: bool,
}

impl PendingRequest {
    /// Records the request's metrics, and returns its access log entry.
    fn record(&mut self, code: u16) -> Option<AccessLogEntry> {
        let PendingRequest { requests, method, route, started, .. } = &*self;
        requests.seconds.get_or_create(&LatencyLabels { method, route }).observe(started.elapsed().as_secs_f64());
        requests.responses.get_or_create(&StatusLabels { method, route, code }).inc();
        self.is_recorded = true;
        self.entry.take()
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.is_recorded
            && let Some(entry) = self.record(CLIENT_CLOSED_REQUEST)
        {
            entry.write(CLIENT_CLOSED_REQUEST, 0, false);
        }
    }
}

/// Unusual methods share one label, so that clients cannot create new label values.
fn method_label(method: &http::Method) -> &'static str {
    ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"].into_iter().find(|name| method == name).unwrap_or("other")
}

fn route_label(path: &str) -> &'static str {
    if let Some(surface) = Surface::of(path) {
        return surface.label();
    }
    let path = path.trim_matches('/');
    let mut parts = path.rsplit('/');
    match (parts.next(), parts.next(), parts.next()) {
        (Some("v2"), None, _) => "base",
        (Some("healthz" | "readyz" | "metrics"), None, _) | (Some("region"), Some("readyz"), None) => "operators",
        _ if !path.starts_with("v2/") => "other",
        (Some("_events"), Some("v2"), None) => "events",
        (Some("_catalog"), Some("v2"), None) => "catalog",
        (Some("uploads"), Some("blobs"), Some(_)) | (Some(_), Some("uploads"), Some("blobs")) => "uploads",
        (Some("list"), Some("tags"), Some(_)) => "tags",
        (Some(_), Some("blobs"), Some(_)) => "blobs",
        (Some(_), Some("manifests"), Some(_)) => "manifests",
        (Some(_), Some("referrers"), Some(_)) => "referrers",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use axum::{Extension, Router};

    use super::*;
    use admin::phase::PhaseCell;
    use node_http::{Limits, Settings};

    #[test]
    fn paths_map_to_route_labels() {
        for (path, kind) in [
            ("/v2/", "base"),
            ("/v2/_catalog", "catalog"),
            ("/v2/team/app/blobs/uploads/", "uploads"),
            ("/v2/team/app/blobs/uploads/abc", "uploads"),
            ("/v2/team/app/blobs/sha256:00", "blobs"),
            ("/v2/team/app/manifests/latest", "manifests"),
            ("/v2/a/tags/list", "tags"),
            ("/v2/a/referrers/sha256:00", "referrers"),
            ("/readyz", "operators"),
            ("/readyz/region", "operators"),
            ("/etc/passwd", "other"),
        ] {
            assert_eq!(route_label(path), kind, "{path}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn disconnect_is_counted_as_499() {
        let metrics = Metrics::new(PhaseCell::default(), Limits::new(Settings::default()), None);
        let routes = Router::new().route("/v2/", get(std::future::pending::<&str>));
        let routes = instrument(routes.into(), &metrics, Logs::default());
        let response = routes.handle(Request::builder().uri("/v2/").body(Body::empty()).unwrap());
        let waited = tokio::time::timeout(std::time::Duration::from_millis(1), response).await;
        assert!(waited.is_err(), "the handler never responds");
        let rendered = metrics.render().unwrap();
        assert!(rendered.contains("{method=\"GET\",route=\"base\",code=\"499\"} 1\n"), "{rendered}");
    }

    #[tokio::test]
    async fn response_is_counted_by_route_and_code() {
        let metrics = Metrics::new(PhaseCell::default(), Limits::new(Settings::default()), None);
        let routes = Router::new().route("/v2/", get(async || (Extension(Overload::Uploads), "{}")));
        let routes = instrument(routes.into(), &metrics, Logs::default());
        for method in ["GET", "BREW"] {
            let request = Request::builder().method(method).uri("/v2/").body(Body::empty()).unwrap();
            let _response = routes.handle(request).await;
        }
        let rendered = metrics.render().unwrap();
        let expected = "longshore_http_requests_total{method=\"GET\",route=\"base\",code=\"200\"} 1\n";
        assert!(rendered.contains(expected), "{rendered}");
        assert!(rendered.contains("longshore_http_too_many_requests_total{cause=\"uploads\"} 1\n"), "{rendered}");
        assert!(rendered.contains("{method=\"other\",route=\"base\",code=\"405\"} 1\n"), "{rendered}");
        assert!(
            rendered.contains("longshore_http_request_seconds_count{method=\"GET\",route=\"base\"} 1\n"),
            "{rendered}"
        );
    }
}
