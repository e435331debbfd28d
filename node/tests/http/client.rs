//! A minimal HTTP client that uses one connection per request and never retries.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use runtime::{TaskKind, Tasks};

const TIMEOUT: Duration = Duration::from_secs(60);

type RequestBody = http_body_util::combinators::BoxBody<Bytes, std::io::Error>;

/// A fully buffered response, with chainable assertions.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) request_line: String,
}

pub(crate) struct TestRequest {
    address: SocketAddr,
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: RequestBody,
    tasks: Tasks,
}

impl TestRequest {
    pub(crate) fn new(address: SocketAddr, method: &str, path: &str, tasks: Tasks) -> Self {
        let body = Full::new(Bytes::new()).map_err(|never| match never {}).boxed();
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        TestRequest { address, method, path: path.to_owned(), headers: Vec::new(), body, tasks }
    }

    pub(crate) fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// Sends the body with `Content-Length`.
    pub(crate) fn body(mut self, bytes: impl Into<Bytes>) -> Self {
        self.body = Full::new(bytes.into()).map_err(|never| match never {}).boxed();
        self
    }

    /// Sends the body with chunked transfer encoding.
    pub(crate) fn chunked(mut self, bytes: impl Into<Bytes>) -> Self {
        let bytes: Bytes = bytes.into();
        let pieces: Vec<Bytes> = bytes.chunks(100_000).map(Bytes::copy_from_slice).collect();
        let frames = futures_util::stream::iter(pieces).map(|piece| Ok(Frame::data(piece)));
        self.body = BodyExt::boxed(StreamBody::new(frames));
        self
    }

    /// Returns an error if the connection fails.
    pub(crate) async fn try_send(self) -> Result<TestResponse, hyper::Error> {
        let request_line = format!("{} {} at {}", self.method, self.path, self.address);
        let stream = tokio::net::TcpStream::connect(self.address).await.unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        self.tasks.spawn(TaskKind::Request, "client", async move {
            // A connection error also surfaces in the response.
            let _ = connection.await;
        });
        let mut request = Request::builder().method(self.method).uri(&self.path).header("host", "example.com");
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let sent = sender.send_request(request.body(self.body).unwrap());
        let response =
            tokio::time::timeout(TIMEOUT, sent).await.unwrap_or_else(|_| panic!("no response to {request_line}"))?;
        let (parts, body) = response.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(TestResponse { status: parts.status.as_u16(), headers: parts.headers, body, request_line })
    }

    /// Panics if the connection fails.
    pub(crate) async fn send(self) -> TestResponse {
        let request_line = format!("{} {}", self.method, self.path);
        self.try_send().await.unwrap_or_else(|error| panic!("{request_line}: {error}"))
    }
}

impl TestResponse {
    /// Asserts the status and the headers that every response must have.
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        let text = String::from_utf8_lossy(&self.body[..self.body.len().min(500)]).into_owned();
        assert_eq!(self.status, status, "{}: {text}", self.request_line);
        assert_eq!(self.header("docker-distribution-api-version"), Some("registry/2.0"), "{}", self.request_line);
        assert!(self.headers.contains_key("longshore-region"), "{}", self.request_line);
        if status == StatusCode::SERVICE_UNAVAILABLE || status == StatusCode::TOO_MANY_REQUESTS {
            assert!(self.headers.contains_key("retry-after"), "{}", self.request_line);
        }
        self
    }

    /// Asserts the status and the OCI error code. A HEAD response must have no body instead.
    #[track_caller]
    pub(crate) fn error(self, status: u16, code: &str) -> Self {
        let response = self.expect(status);
        if response.request_line.starts_with("HEAD") {
            assert!(response.body.is_empty(), "{}", response.request_line);
        } else {
            let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert_eq!(body["errors"][0]["code"], code, "{}: {body}", response.request_line);
        }
        response
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    #[track_caller]
    pub(crate) fn has_header(self, name: &str, value: impl AsRef<str>) -> Self {
        assert_eq!(self.header(name), Some(value.as_ref()), "{name} of {}", self.request_line);
        self
    }

    #[track_caller]
    pub(crate) fn has_body(self, bytes: &[u8]) -> Self {
        assert!(
            self.body == bytes,
            "the {}-byte body of {} differs from the expected {} bytes",
            self.body.len(),
            self.request_line,
            bytes.len()
        );
        self
    }

    pub(crate) fn location(&self) -> String {
        let location =
            self.header("location").unwrap_or_else(|| panic!("no Location: {}", self.request_line)).to_owned();
        assert!(location.starts_with("/v2/"), "{location} is not path-absolute");
        location
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}
