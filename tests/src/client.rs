//! A low-level HTTP client. Its errors distinguish a request that was never sent from one whose outcome is unknown.

mod tokens;

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tls::Protocol;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

pub use self::tokens::{bearer, parameter};
use crate::certificate;
use crate::content::{Content, Sha256};

/// Applies unless the request sets its own timeout.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a request got no response.
#[derive(Clone, Debug)]
pub enum SendError {
    /// The request was not sent, so it had no effect.
    NotSent(String),
    /// The request was sent and may have taken effect.
    Unknown(String),
}

/// A request body.
#[derive(Clone, Debug, Default)]
pub enum Payload {
    /// `Content-Length: 0`.
    #[default]
    Empty,
    /// Sent with `Content-Length`.
    Literal(Bytes),
    /// Generated while it is sent, with `Content-Length`.
    Generated(Content),
    /// Sent with chunked transfer encoding.
    Chunked(Bytes),
}

#[derive(Clone, Debug)]
pub struct HttpRequest {
    pub method: Method,
    /// Path and query.
    pub path: String,
    /// Headers other than `Host` and `Content-Length`.
    pub headers: Vec<(String, String)>,
    pub payload: Payload,
    /// Covers the response headers in [`Client::open`], and the entire response in [`Client::send`].
    pub timeout: Duration,
}

impl HttpRequest {
    /// A request without a body.
    pub fn new(method: Method, path: impl Into<String>) -> HttpRequest {
        HttpRequest {
            method,
            path: path.into(),
            headers: Vec::new(),
            payload: Payload::Empty,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    pub fn header(mut self, name: &str, value: impl Into<String>) -> HttpRequest {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    pub fn payload(mut self, payload: Payload) -> HttpRequest {
        self.payload = payload;
        self
    }

    pub fn with_timeout(mut self, timeout: Duration) -> HttpRequest {
        self.timeout = timeout;
        self
    }
}

/// A response with its body in memory.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpResponse {
    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        text(&self.headers, name)
    }

    /// True if a `Warning` header marks the response as possibly stale.
    pub fn is_marked_stale(&self) -> bool {
        self.headers.get_all("warning").iter().any(|value| String::from_utf8_lossy(value.as_bytes()).contains("stale"))
    }

    /// The body as text, for messages.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The first error code of an OCI error body; empty when there is none.
    pub fn code(&self) -> String {
        let body: serde_json::Value = serde_json::from_slice(&self.body).unwrap_or_default();
        body["errors"][0]["code"].as_str().unwrap_or_default().to_owned()
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The length and hash of a response body that was read and discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyHash {
    /// Bytes received.
    pub len: u64,
    /// In the form `sha256:…`.
    pub sha256: String,
    /// False if the body was truncated.
    pub is_complete: bool,
}

/// A response whose body has not been read yet.
pub struct StreamingResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    body: Incoming,
    sender: Sender,
    idle: ConnectionPool,
}

impl StreamingResponse {
    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        text(&self.headers, name)
    }

    /// Returns the next part of the body, or `None` at its end.
    pub async fn next(&mut self) -> Option<Result<Bytes, String>> {
        loop {
            match self.body.frame().await? {
                Ok(frame) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Some(Ok(bytes));
                    }
                }
                Err(error) => return Some(Err(error.to_string())),
            }
        }
    }

    /// Reads the body into memory. A truncated body is an error.
    pub async fn read_all(mut self) -> Result<HttpResponse, SendError> {
        let mut body = BytesMut::new();
        while let Some(next) = self.next().await {
            body.extend_from_slice(&next.map_err(SendError::Unknown)?);
        }
        let response =
            HttpResponse { status: self.status, headers: std::mem::take(&mut self.headers), body: body.freeze() };
        self.return_to_pool();
        Ok(response)
    }

    /// Reads the body and keeps only its hash.
    pub async fn hash_body(mut self) -> BodyHash {
        let mut hasher = Sha256::default();
        let mut len = 0;
        let mut is_complete = true;
        while let Some(next) = self.next().await {
            let Ok(bytes) = next else {
                is_complete = false;
                break;
            };
            hasher.update(&bytes);
            len += bytes.len() as u64;
        }
        // A body shorter than its `Content-Length` is also truncated.
        if let Ok(announced) = self.header("content-length").parse::<u64>() {
            is_complete &= announced == len;
        }
        if is_complete {
            self.return_to_pool();
        }
        BodyHash { len, sha256: hasher.finish(), is_complete }
    }

    fn return_to_pool(self) {
        lock(&self.idle).push(self.sender);
    }
}

type ConnectionPool = Arc<Mutex<Vec<Sender>>>;

/// A connection, used for one request at a time.
enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
    async fn is_ready(&mut self) -> bool {
        match self {
            Sender::Http1(sender) => sender.ready().await.is_ok(),
            Sender::Http2(sender) => sender.ready().await.is_ok(),
        }
    }

    async fn send(&mut self, request: Request<RequestBody>) -> hyper::Result<Response<Incoming>> {
        match self {
            Sender::Http1(sender) => sender.send_request(request).await,
            Sender::Http2(sender) => sender.send_request(request).await,
        }
    }
}

/// A bidirectional byte stream, with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The `Authorization` value for a `name:secret` login.
pub fn basic(login: &str) -> String {
    format!("Basic {}", STANDARD.encode(login))
}

/// A client of one address. Clones are cheap and share a connection pool.
#[derive(Clone)]
pub struct Client {
    address: String,
    /// `None` means plaintext HTTP/1.1.
    tls_protocol: Option<Protocol>,
    /// The `Authorization` header of every request.
    authorization: Option<String>,
    /// If set, the client exchanges `authorization` for bearer tokens and sends those instead.
    tokens: Option<tokens::TokenCache>,
    idle: ConnectionPool,
    drivers: Arc<Mutex<JoinSet<()>>>,
}

impl Client {
    /// Creates a client of `[scheme://][name:secret@]host:port`.
    ///
    /// `https` selects HTTP/1.1 over TLS, and `h2` selects HTTP/2 over TLS. Both trust only [`certificate::shared`].
    /// Credentials are sent with every request.
    pub fn new(address: impl Into<String>) -> Client {
        let address = address.into();
        let (tls_protocol, address) = match address.split_once("://") {
            Some(("https", rest)) => (Some(Protocol::Http1), rest.to_owned()),
            Some(("h2", rest)) => (Some(Protocol::Http2), rest.to_owned()),
            _ => (None, address),
        };
        let (authorization, address) = match address.rsplit_once('@') {
            Some((login, address)) => (Some(basic(login)), address.to_owned()),
            None => (None, address),
        };
        Client { address, tls_protocol, authorization, tokens: None, idle: Arc::default(), drivers: Arc::default() }
    }

    /// Clones the client without sharing its connections.
    pub fn with_new_pool(&self) -> Client {
        Client { idle: Arc::default(), drivers: Arc::default(), ..self.clone() }
    }

    /// `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request and reads the entire response.
    pub async fn send(&self, request: HttpRequest) -> Result<HttpResponse, SendError> {
        let timeout = request.timeout;
        match tokio::time::timeout(timeout, async { self.open(request).await?.read_all().await }).await {
            Ok(result) => result,
            Err(_) => Err(SendError::Unknown(format!("no complete response within {timeout:?}"))),
        }
    }

    /// Sends a request and returns as soon as the response headers arrive.
    pub async fn open(&self, request: HttpRequest) -> Result<StreamingResponse, SendError> {
        let send =
            |authorization| self.open_with(request.clone(), RequestBody::from(request.payload.clone()), authorization);
        let first = send(self.authorization_for(&request.path).await?).await?;
        match self.token_for_challenge(&first).await? {
            Some(token) => send(Some(token)).await,
            None => Ok(first),
        }
    }

    /// Streams the request body from `pieces`, with chunked transfer encoding.
    pub async fn open_stream(
        &self,
        request: HttpRequest,
        pieces: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<StreamingResponse, SendError> {
        let authorization = self.authorization_for(&request.path).await?;
        self.open_with(request, RequestBody::streamed(pieces), authorization).await
    }

    async fn open_with(
        &self,
        spec: HttpRequest,
        body: RequestBody,
        authorization: Option<String>,
    ) -> Result<StreamingResponse, SendError> {
        let method_expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(&spec.method);
        let target = match self.tls_protocol {
            Some(Protocol::Http2) => format!("https://{}{}", self.address, spec.path),
            _ => spec.path.clone(),
        };
        let mut request = Request::builder().method(spec.method).uri(target);
        let headers = request.headers_mut().ok_or_else(|| SendError::NotSent(format!("bad path {}", spec.path)))?;
        if method_expects_body && matches!(spec.payload, Payload::Empty) && matches!(body, RequestBody::Buffered(None))
        {
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        if self.tls_protocol != Some(Protocol::Http2) {
            headers.insert(HOST, HeaderValue::from_str(&self.address).expect("an address is a header value"));
        }
        if let Some(value) = &authorization {
            headers.insert(AUTHORIZATION, HeaderValue::from_str(value).expect("base64 is a valid header value"));
        }
        for (name, value) in &spec.headers {
            let name = http::HeaderName::from_bytes(name.as_bytes()).expect("a valid header name");
            headers.append(name, HeaderValue::from_bytes(value.as_bytes()).expect("a valid header value"));
        }
        let request = request.body(body).map_err(|error| SendError::NotSent(error.to_string()))?;
        let exchange = async {
            let mut sender = self.connection().await?;
            let response = sender.send(request).await.map_err(|error| classify_error(&error))?;
            let (head, body) = response.into_parts();
            Ok(StreamingResponse { status: head.status, headers: head.headers, body, sender, idle: self.idle.clone() })
        };
        match tokio::time::timeout(spec.timeout, exchange).await {
            Ok(opened) => opened,
            Err(_) => Err(SendError::Unknown(format!("no response within {:?}", spec.timeout))),
        }
    }

    async fn connection(&self) -> Result<Sender, SendError> {
        loop {
            let Some(mut pooled) = lock(&self.idle).pop() else { break };
            if pooled.is_ready().await {
                return Ok(pooled);
            }
        }
        let not_sent = |error: &dyn std::fmt::Display| SendError::NotSent(format!("{}: {error}", self.address));
        let stream = TokioIo::new(self.dial(self.tls_protocol).await.map_err(|error| not_sent(&error))?);
        // The driver's result can be dropped, because the request in flight gets the same error.
        if self.tls_protocol == Some(Protocol::Http2) {
            let handshake = http2::handshake(TokioExecutor::new(), stream).await;
            let (sender, driver) = handshake.map_err(|error| not_sent(&error))?;
            self.drive(async move { drop(driver.await) });
            Ok(Sender::Http2(sender))
        } else {
            let (sender, driver) = http1::handshake(stream).await.map_err(|error| not_sent(&error))?;
            self.drive(async move { drop(driver.await) });
            Ok(Sender::Http1(sender))
        }
    }

    fn drive(&self, driver: impl Future<Output = ()> + Send + 'static) {
        let mut drivers = lock(&self.drivers);
        while drivers.try_join_next().is_some() {}
        drivers.spawn(driver);
    }

    /// The `Authorization` header of every request, if any.
    pub fn authorization(&self) -> Option<&str> {
        self.authorization.as_deref()
    }

    /// Opens a connection on which the caller writes raw HTTP/1.1.
    pub async fn connect_raw(&self) -> io::Result<Box<dyn ByteStream>> {
        self.dial(self.tls_protocol.map(|_| Protocol::Http1)).await
    }

    async fn dial(&self, tls_protocol: Option<Protocol>) -> io::Result<Box<dyn ByteStream>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let Some(protocol) = tls_protocol else { return Ok(Box::new(stream)) };
        let trusted = certificate::shared().certificate.as_bytes();
        let client = tls::Client::trusting(trusted, protocol).map_err(io::Error::other)?;
        let (host, _port) = self.address.rsplit_once(':').expect("an address has a port");
        Ok(Box::new(client.connect(host, stream).await?))
    }
}

fn classify_error(error: &hyper::Error) -> SendError {
    if error.is_canceled() { SendError::NotSent(error.to_string()) } else { SendError::Unknown(error.to_string()) }
}

/// A [`Payload`] as a hyper body.
pub enum RequestBody {
    /// Generated content of known length.
    Sized {
        content: Content,
        /// Index of the next piece.
        next: u64,
    },
    /// A single buffer, or `None` if nothing is left to send.
    Buffered(Option<Bytes>),
    /// A stream of unknown length.
    Streamed(StreamBody<BoxStream<'static, Result<Frame<Bytes>, !>>>),
}

impl RequestBody {
    pub(crate) fn streamed(pieces: impl Stream<Item = Bytes> + Send + 'static) -> RequestBody {
        RequestBody::Streamed(StreamBody::new(pieces.map(|piece| Ok(Frame::data(piece))).boxed()))
    }
}

impl From<Payload> for RequestBody {
    fn from(payload: Payload) -> RequestBody {
        match payload {
            Payload::Empty => RequestBody::Buffered(None),
            Payload::Literal(bytes) => RequestBody::Buffered(Some(bytes)),
            Payload::Generated(content) => RequestBody::Sized { content, next: 0 },
            Payload::Chunked(bytes) => RequestBody::streamed(futures_util::stream::iter([bytes])),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        match self.get_mut() {
            RequestBody::Buffered(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            RequestBody::Sized { content, next } => {
                let piece = content.piece(*next);
                *next += 1;
                Poll::Ready((!piece.is_empty()).then_some(Ok(Frame::data(piece))))
            }
            RequestBody::Streamed(stream) => Pin::new(stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, RequestBody::Buffered(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Buffered(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            RequestBody::Sized { content, .. } => SizeHint::with_exact(content.len()),
            RequestBody::Streamed(_) => SizeHint::default(),
        }
    }
}
