//! Sends one OTLP export request over gRPC or HTTP. Errors omit the receiver's own text, which may echo a credential.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use parking_lot::Mutex;
use prost::Message as _;
use runtime::clock;
use tls::tcp::Stream;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};

use super::files::{self, SetupError};
use super::grpc_retry;
use crate::config::OtlpProtocol;
use crate::config::keys::Tracing;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const HTTP_PATH: &str = "/v1/traces";

pub(super) struct ExportError {
    pub(super) reason: String,
    /// The shortest wait before a retry, or `None` if a retry would fail too.
    pub(super) retry_after: Option<Duration>,
}

impl ExportError {
    fn transient(reason: impl ToString) -> Self {
        ExportError { reason: reason.to_string(), retry_after: Some(Duration::ZERO) }
    }
}

type ExportResult = Result<ExportTraceServiceResponse, ExportError>;

pub(super) struct Transport {
    url: Uri,
    headers_file: Option<PathBuf>,
    client: Client,
}

enum Client {
    Grpc { tls: Option<tls::Client>, idle: Mutex<Option<Channel>> },
    Http(tls::WebClient<Full<Bytes>>),
}

impl Transport {
    /// Returns `None` if tracing is off. Reads files, but does not connect.
    pub(super) fn new(config: &Tracing) -> Result<Option<Self>, SetupError> {
        let Some(endpoint) = &config.endpoint else { return Ok(None) };
        let url = export_url(&endpoint.0, config.protocol)?;
        let is_encrypted = url.scheme_str() == Some("https");
        if config.ca_file.is_some() && !is_encrypted {
            let problem = "tracing.endpoint does not use TLS".to_owned();
            let hint = "use an https:// endpoint, or unset tracing.ca_file";
            return Err(SetupError { key: "tracing.ca_file", problem, hint });
        }
        files::read_headers(config.headers_file.as_deref())?;
        let tls = |protocol| is_encrypted.then(|| files::tls_client(config.ca_file.as_deref(), protocol)).transpose();
        let client = match config.protocol {
            OtlpProtocol::Grpc => Client::Grpc { tls: tls(tls::Protocol::Http2)?, idle: Mutex::default() },
            OtlpProtocol::HttpProtobuf => Client::Http(tls::WebClient::new(tls(tls::Protocol::Http1)?)),
        };
        Ok(Some(Transport { url, headers_file: config.headers_file.clone(), client }))
    }

    /// Blocks while it reads the headers file.
    pub(super) async fn export(&self, message: &ExportTraceServiceRequest) -> ExportResult {
        let headers = files::read_headers(self.headers_file.as_deref()).map_err(ExportError::transient)?;
        let timed_out = |_| ExportError::transient(format!("no response within {} s", EXPORT_TIMEOUT.as_secs()));
        tokio::time::timeout(EXPORT_TIMEOUT, self.send(headers, message)).await.map_err(timed_out)?
    }

    async fn send(&self, headers: HeaderMap, message: &ExportTraceServiceRequest) -> ExportResult {
        match &self.client {
            Client::Http(client) => post(client, self.url.clone(), headers, message).await,
            Client::Grpc { tls, idle } => {
                // Only a connection that worked is kept, so a dead one costs a single timeout.
                let channel = idle.lock().take().unwrap_or_else(|| grpc_channel(&self.url, tls.clone()));
                let mut request = tonic::Request::new(message.clone());
                *request.metadata_mut() = MetadataMap::from_headers(headers);
                let mut client = TraceServiceClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
                let response = client.export(request).await.map_err(|status| grpc_error(&status))?;
                *idle.lock() = Some(channel);
                Ok(response.into_inner())
            }
        }
    }
}

fn export_url(endpoint: &str, protocol: OtlpProtocol) -> Result<Uri, SetupError> {
    let invalid = |problem: &str, hint| SetupError { key: "tracing.endpoint", problem: problem.to_owned(), hint };
    let is_grpc = protocol == OtlpProtocol::Grpc;
    let path = if is_grpc || endpoint.ends_with(HTTP_PATH) { "" } else { HTTP_PATH };
    // `Uri` treats an invalid port as absent.
    let is_valid = |authority: &http::uri::Authority| {
        let has_valid_port = authority.port_u16().map_or(authority.as_str() == authority.host(), |port| port > 0);
        has_valid_port && !authority.host().is_empty()
    };
    let url = format!("{endpoint}{path}").parse().ok().filter(|url: &Uri| url.authority().is_some_and(is_valid));
    let url = url.ok_or_else(|| invalid("invalid host or port", "use a URL such as \"http://127.0.0.1:4317\""))?;
    if is_grpc && url.path() != "/" {
        let hint = "remove the path, or set tracing.protocol = \"http/protobuf\"";
        return Err(invalid("a gRPC endpoint cannot have a path", hint));
    }
    Ok(url)
}

fn grpc_channel(url: &Uri, tls: Option<tls::Client>) -> Channel {
    Endpoint::from(url.clone()).connect_with_connector_lazy(tower::service_fn(move |url: Uri| {
        let tls = tls.clone();
        let connecting = async move {
            let host = url.host().unwrap_or_default();
            let port = url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
            let stream = tls::tcp::connect(tls::resolver::lookup(host, port).await?, EXPORT_TIMEOUT, None).await?;
            match tls {
                Some(tls) => tls.connect(host, stream).await.map(Stream::new),
                None => Ok(Stream::new(stream)),
            }
        };
        async { tls::resolver::timeout(EXPORT_TIMEOUT, connecting).await?.map(TokioIo::new) }
    }))
}

fn grpc_error(status: &tonic::Status) -> ExportError {
    // Only a local error has a source.
    if let Some(cause) = std::iter::successors(status.source(), |&error| error.source()).last() {
        return ExportError::transient(cause);
    }
    ExportError { reason: format!("gRPC status {:?}", status.code()), retry_after: grpc_retry::retry_after(status) }
}

async fn post(
    client: &tls::WebClient<Full<Bytes>>,
    url: Uri,
    mut headers: HeaderMap,
    message: &ExportTraceServiceRequest,
) -> ExportResult {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
    let mut request = http::Request::new(Full::from(message.encode_to_vec()));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (Method::POST, url, headers);
    let (head, body) = client.send(request).await.map_err(ExportError::transient)?.into_parts();
    if !head.status.is_success() {
        let wait = Duration::from_secs(tls::retry_after_s(&head.headers, clock::wall_ms() / 1000).unwrap_or(0));
        let retry_after = matches!(head.status.as_u16(), 429 | 502..=504).then_some(wait);
        return Err(ExportError { reason: format!("HTTP status {}", head.status), retry_after });
    }
    // The receiver has the spans, so an unreadable body is no reason to send them again.
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.ok();
    Ok(body.and_then(|body| ExportTraceServiceResponse::decode(body.to_bytes()).ok()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_path_is_appended_once() {
        for endpoint in ["https://[::1]/otlp", "https://[::1]/otlp/v1/traces"] {
            assert_eq!(export_url(endpoint, OtlpProtocol::HttpProtobuf).unwrap(), "https://[::1]/otlp/v1/traces");
        }
    }

    #[test]
    fn invalid_grpc_endpoint_is_refused() {
        for rest in ["localhost:4317/v1/traces", "localhost:99999", "localhost:0", "localhost:x", ":4317"] {
            assert!(export_url(&format!("http://{rest}"), OtlpProtocol::Grpc).is_err(), "{rest}");
        }
    }
}
