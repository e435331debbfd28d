//! Middleware that samples requests and records their server spans, with the attribute names of the OpenTelemetry
//! semantic conventions for HTTP and gRPC. It is not installed while tracing is off.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body::{Frame, SizeHint};
use node_http::{RequestSource, Routes, redacted_path, route_template};
use runtime::trace::{self, Span, SpanContext, SpanKind};
use tonic::Code;

use crate::config::keys::Tracing;

const KNOWN_METHODS: [&str; 9] = ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"];
/// The admin service is left out: `init` and `join` start workers, which would stay in the caller's trace forever.
const TRACED_SERVICES: [&str; 3] =
    ["longshore.raft.v1.Metadata", "longshore.blobs.v1.Blobs", "longshore.sessions.v1.Sessions"];

/// Traces sampled requests to the registry's routes. Probes, metrics and unknown paths are not traced.
pub fn trace_requests(routes: Routes, config: &Tracing) -> Routes {
    if !trace::is_enabled() {
        return routes;
    }
    let is_parent_based = config.parent_based;
    Routes::new(move |request| {
        let span = http_span(&request, parent(request.headers()).filter(|_| is_parent_based));
        let routes = routes.clone();
        async move {
            let Some(span) = span else { return routes.handle(request).await };
            let pending = span.enter(|| routes.handle(request));
            respond(span, pending, record_http_status).await
        }
    })
}

/// Traces the calls that other nodes make for a sampled request.
pub fn trace_peer_calls(routes: Router) -> Router {
    if !trace::is_enabled() {
        return routes;
    }
    routes.layer(from_fn(async |request: Request, next: Next| match grpc_span(&request) {
        Some(span) => respond(span, next.run(request), |span, reply| record_grpc_status(span, reply.headers())).await,
        None => next.run(request).await,
    }))
}

/// A repeated header is malformed.
fn parent(headers: &HeaderMap) -> Option<SpanContext> {
    let mut values = headers.get_all(SpanContext::HEADER).iter();
    SpanContext::parse(values.next()?.to_str().ok()?).filter(|_| values.next().is_none())
}

/// Returns `None` unless the request is sampled.
fn http_span(request: &Request, parent: Option<SpanContext>) -> Option<Span> {
    let route = route_template(request.uri().path())?;
    let method = KNOWN_METHODS.into_iter().find(|name| request.method() == name);
    let mut span = Span::start(format_args!("{} {route}", method.unwrap_or("HTTP")), SpanKind::Server, parent);
    span.context()?;
    span.set_text("http.request.method", method.unwrap_or("_OTHER"));
    span.set_text("http.route", route);
    // Leave out the query, in which a client may have put a credential.
    span.set_text("url.path", redacted_path(request.uri()).split('?').next().unwrap_or_default());
    if let Some(agent) = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()) {
        span.set_text("user_agent.original", agent);
    }
    if let Some(source) = request.extensions().get::<RequestSource>() {
        span.set_text("url.scheme", if source.is_encrypted { "https" } else { "http" });
        span.set_text("client.address", source.address);
        span.set_text("longshore.request_id", &source.id);
    }
    Some(span)
}

fn grpc_span(request: &Request) -> Option<Span> {
    let parent = parent(request.headers())?;
    let name = request.uri().path().strip_prefix('/')?;
    let (service, method) = name.split_once('/').filter(|(service, _)| TRACED_SERVICES.contains(service))?;
    let mut span = Span::start(name, SpanKind::Server, Some(parent));
    span.set_text("rpc.system", "grpc");
    span.set_text("rpc.service", service);
    span.set_text("rpc.method", method);
    Some(span)
}

fn record_http_status(span: &mut Span, response: &mut Response) {
    let status = response.status();
    span.set_number("http.response.status_code", status.as_u16().into());
    if status.is_server_error() {
        span.fail(status.as_u16());
    }
    if let Some(value) = span.context().and_then(|context| HeaderValue::try_from(context.to_string()).ok()) {
        response.headers_mut().insert("traceresponse", value);
    }
}

/// The status is in the trailers, or in the headers of a response without messages.
fn record_grpc_status(span: &mut Span, headers: &HeaderMap) {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    let Some(code) = headers.get("grpc-status").map(|value| Code::from_bytes(value.as_bytes())) else { return };
    span.set_number("rpc.grpc.status_code", code as u64);
    if matches!(code, DataLoss | DeadlineExceeded | Internal | Unavailable | Unimplemented | Unknown) {
        span.fail(format_args!("{code:?}"));
    }
}

async fn respond(
    mut span: Span,
    pending: impl Future<Output = Response>,
    record_status: fn(&mut Span, &mut Response),
) -> Response {
    // This remains if the caller disconnects, which drops the future.
    span.fail("cancelled");
    let mut response = trace::scope(span.context(), pending).await;
    span.clear_failure();
    record_status(&mut span, &mut response);
    response.map(|body| Body::new(TracedBody { body, span }))
}

/// Keeps the span open and current while the response streams, because a fetch-through can start at any offset.
struct TracedBody {
    body: Body,
    span: Span,
}

impl http_body::Body for TracedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let TracedBody { body, span } = self.get_mut();
        let frame = ready!(span.enter(|| Pin::new(body).poll_frame(context)));
        match frame.as_ref().map(|frame| frame.as_ref().map(Frame::trailers_ref)) {
            Some(Ok(Some(trailers))) => record_grpc_status(span, trailers),
            Some(Err(_)) => span.fail("response_aborted"),
            Some(Ok(None)) | None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
