//! A mock OTLP receiver for gRPC and HTTP, with or without TLS.

use std::sync::{Arc, Mutex, MutexGuard};

use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use tests::client::ByteStream;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::{certificate, wait};
use tls::{CertificatePair, Protocol, TlsServer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

pub(super) const GRPC: &str = "grpc";
pub(super) const HTTP: &str = "http/protobuf";

#[derive(Default)]
pub(super) struct State {
    /// Each span with the region that sent it.
    pub(super) spans: Vec<(String, Span)>,
    /// The headers of every export.
    pub(super) headers: Vec<HeaderMap>,
    pub(super) hangs: bool,
    /// This many exports are refused as "unavailable" first.
    pub(super) refusals: usize,
}

#[derive(Clone, Default)]
struct Service(Arc<Mutex<State>>);

impl Service {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panicked")
    }

    async fn accept(&self, headers: HeaderMap, request: ExportTraceServiceRequest) -> bool {
        self.state().headers.push(headers);
        if self.state().hangs {
            return std::future::pending().await;
        }
        let mut state = self.state();
        if state.headers.len() <= state.refusals {
            return false;
        }
        for group in request.resource_spans {
            let region = attribute(&group.resource.unwrap_or_default().attributes, "cloud.region");
            let spans = group.scope_spans.into_iter().flat_map(|scope| scope.spans);
            state.spans.extend(spans.map(|span| (region.clone(), span)));
        }
        true
    }

    async fn post(self, request: Request<Incoming>) -> hyper::Result<Response<String>> {
        let (head, body) = request.into_parts();
        assert_eq!((head.method.as_str(), head.uri.path()), ("POST", "/v1/traces"));
        assert_eq!(head.headers["content-type"], "application/x-protobuf");
        let request = ExportTraceServiceRequest::decode(body.collect().await?.to_bytes()).expect("an OTLP request");
        let status = if self.accept(head.headers, request).await { 200 } else { 503 };
        Ok(Response::builder().status(status).body(String::new()).expect("a valid status"))
    }

    async fn serve(self, stream: TcpStream, protocol: &'static str, tls: Option<TlsServer>) -> Option<()> {
        let stream: Box<dyn ByteStream> = match tls {
            Some(tls) => Box::new(tls.accept(stream).await.ok()?.0),
            None => Box::new(stream),
        };
        if protocol == GRPC {
            let service = TowerToHyperService::new(TraceServiceServer::new(self));
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await.ok()
        } else {
            let service = hyper::service::service_fn(move |request| self.clone().post(request));
            http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
        }
    }
}

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: tonic::Request<ExportTraceServiceRequest>,
    ) -> tonic::Result<tonic::Response<ExportTraceServiceResponse>> {
        let (metadata, _, request) = request.into_parts();
        let is_accepted = self.accept(metadata.into_headers(), request).await;
        is_accepted.then(|| ExportTraceServiceResponse::default().into()).ok_or(tonic::Status::unavailable("busy"))
    }
}

pub(super) struct Collector {
    endpoint: String,
    protocol: &'static str,
    service: Service,
    _server: JoinSet<()>,
}

impl Collector {
    pub(super) async fn start(protocol: &'static str, scheme: &str) -> Collector {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoint = format!("{scheme}://{}", listener.local_addr().expect("an address"));
        let tls = (scheme == "https").then(|| {
            let pair = CertificatePair::parse(&certificate::shared().certificate, &certificate::shared().key);
            let alpn = if protocol == GRPC { Protocol::Http2 } else { Protocol::Http1 };
            TlsServer::new(&pair.expect("a valid pair"), &[alpn]).expect("a TLS configuration")
        });
        let (service, mut server) = (Service::default(), JoinSet::new());
        let shared = service.clone();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(shared.clone().serve(stream, protocol, tls.clone()));
            }
        });
        Collector { endpoint, protocol, service, _server: server }
    }

    /// Options for a cluster that exports to this collector. `extra` holds TOML values.
    pub(super) fn options(&self, extra: &[(&'static str, &str)]) -> Options {
        let mut settings = vec![
            ("tracing.endpoint", quoted(&self.endpoint)),
            ("tracing.protocol", quoted(self.protocol)),
            ("tracing.sample_ratio", "1.0".to_owned()),
            ("tracing.parent_based", "true".to_owned()),
        ];
        settings.extend(extra.iter().map(|(key, value)| (*key, (*value).to_owned())));
        Options { settings, allowed: vec!["trace_export_failed", "trace_spans_dropped"], ..Options::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.service.state()
    }

    /// Waits for a span of `trace` from `region` whose name contains `name`.
    pub(super) async fn await_span(&self, trace: u128, region: &str, name: &str) -> Span {
        wait::until(&format!("the span {name:?} from {region}"), WAIT_TIMEOUT, || async {
            let state = self.state();
            let spans = state.spans.iter().filter(|(_, span)| span.trace_id == trace.to_be_bytes());
            let found = spans.clone().find(|(from, span)| from == region && span.name.contains(name));
            let seen: Vec<_> = spans.map(|(from, span)| (from, &span.name)).collect();
            found.map(|(_, span)| span.clone()).ok_or(format!("{seen:?}"))
        })
        .await
    }
}

/// The value as text, or an empty string if the attribute is absent.
pub(super) fn attribute(attributes: &[KeyValue], key: &str) -> String {
    match attributes.iter().find(|pair| pair.key == key).and_then(|pair| pair.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        _ => String::new(),
    }
}
