//! Serves one connection: the PROXY header, the TLS handshake, then HTTP/1.1, or HTTP/2 if ALPN selects it.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use domain::limits::{CREDENTIALS_BYTES_MAX, REQUEST_HEAD_BYTES_MAX, STREAMS_MAX};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{Method, Request, Response, Version, header};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use runtime::{TaskKind, Tasks, correlation};
use tls::Protocol;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::backpressure::Backpressure;
use super::header_timer::HeaderTimer;
use super::parse_errors::{ErrorRewriter, ResponseTracker};
use super::read_limit::ReadLimit;
use super::receive_buffer::{ReceiveBuffer, UploadCount};
use super::socket::ClientSocket;
use super::windows::WindowBudget;
use super::{TLS_HANDSHAKE_BYTE, proxy_protocol};
use crate::body::{self, ObservedBody};
use crate::connection_limit::ConnectionPermit;
use crate::limits::Limits;
use crate::log_path::log_context;
use crate::request_source::{REQUEST_ID, RequestSource};
use crate::routes::Routes;
use crate::scheduler::{Flow, Scheduler};
use crate::{caching, tls_required_routes};

/// The request line and all headers. The handlers check the limit of each part.
const HEAD_BYTES_MAX: usize = REQUEST_HEAD_BYTES_MAX + CREDENTIALS_BYTES_MAX;
/// How long a closing connection waits for the rest of partially received headers.
const HTTP1_CLOSE_GRACE: Duration = Duration::from_secs(1);
/// HTTP/2 needs longer, because responses may still be in flight after their handlers finish.
const HTTP2_CLOSE_GRACE: Duration = Duration::from_secs(30);
// Security control: registry-handshake-timeout
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// In a burst of thousands of connections, the node and its clients both fall behind with their handshakes.
const CROWDED_HANDSHAKE_OVERTIME: Duration = Duration::from_secs(50);
/// HTTP/2 keepalive.
const PING_INTERVAL: Duration = Duration::from_mins(1);
const PING_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum frame size advertised to clients. Large frames reduce the per-frame overhead.
const FRAME_BYTES_MAX: u32 = 256 * 1024;

/// A listener's settings and routes, cloned for each connection.
#[derive(Clone)]
pub(super) struct ConnectionHandler {
    /// `None` serves plain HTTP/1.1.
    pub(super) tls: Option<tls::TlsServer>,
    /// Set once the TLS handshake has completed.
    pub(super) is_encrypted: bool,
    pub(super) routes: Routes,
    pub(super) limits: Limits,
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) windows: WindowBudget,
    pub(super) uploads: UploadCount,
    /// Cancelled when connections should close after their current requests.
    pub(super) shutdown: CancellationToken,
    pub(super) tasks: Tasks,
}

/// One accepted connection.
struct Connection {
    /// The TCP peer, or the client that its PROXY header names.
    remote: IpAddr,
    permit: ConnectionPermit,
    backpressure: Arc<Backpressure>,
    flow: Arc<Flow>,
}

impl ConnectionHandler {
    /// Serves the connection until either side closes it.
    ///
    /// Each phase is boxed. Otherwise every connection would keep memory for the largest of them.
    pub(super) async fn serve(mut self, mut stream: TcpStream, peer: IpAddr, permit: ConnectionPermit) {
        let Some(remote) = Box::pin(self.resolve_remote(&mut stream, peer, &permit)).await else { return };
        let connection = Connection { remote, permit, backpressure: Arc::default(), flow: Arc::default() };
        let stall_max = self.limits.settings().write_stall_max;
        let buffer = ReceiveBuffer::new(self.uploads.clone());
        let socket =
            ClientSocket::new(stream, stall_max, buffer, connection.backpressure.clone(), connection.flow.clone());
        socket.limit_unsent_bytes(self.scheduler.is_crowded());
        let Some(tls) = self.tls.take() else { return Box::pin(self.http1(socket, &connection)).await };
        let mut handshake = Box::pin(async {
            let is_plain = socket.peek().await?.is_some_and(|first| first != TLS_HANDSHAKE_BYTE);
            if is_plain {
                return Ok::<_, std::io::Error>(Err(socket));
            }
            let (stream, protocol) = tls.accept(socket).await?;
            Ok(Ok((Box::new(stream), protocol)))
        });
        let result = tokio::select! {
            // A signature takes as long as many small requests, so handshakes take turns as transfers do.
            result = self.scheduler.run(&connection.flow, || true, handshake.as_mut()) => result,
            () = self.handshake_expired() => return tracing::debug!(client = %remote, "TLS handshake timed out"),
            () = self.close_requested(&connection.permit) => return,
        };
        drop(handshake);
        match result {
            Ok(Ok((stream, protocol))) => {
                self.is_encrypted = true;
                match protocol {
                    Protocol::Http1 => Box::pin(self.http1(stream, &connection)).await,
                    Protocol::Http2 => Box::pin(self.http2(stream, &connection)).await,
                }
            }
            Ok(Err(socket)) => {
                // Security control: tls-listener-refuses-plain-http
                if !self.limits.settings().plain {
                    self.routes = tls_required_routes(self.limits.clone(), self.tasks.clone());
                }
                Box::pin(self.http1(socket, &connection)).await;
            }
            Err(error) => tracing::debug!(%error, client = %remote, "TLS handshake failed"),
        }
    }

    /// The client of a TCP load balancer, or else `peer`. `None` if the connection must close.
    async fn resolve_remote(&self, stream: &mut TcpStream, peer: IpAddr, permit: &ConnectionPermit) -> Option<IpAddr> {
        if !self.limits.settings().is_tcp_proxy(peer) {
            return Some(peer);
        }
        let client = tokio::select! {
            client = proxy_protocol::read_client(stream) => client,
            () = self.handshake_expired() => Err(std::io::ErrorKind::TimedOut.into()),
            () = self.close_requested(permit) => return None,
        };
        let client = client.inspect_err(|error| tracing::debug!(%error, %peer, "failed to read a PROXY header"));
        Some(client.ok()?.unwrap_or(peer))
    }

    async fn handshake_expired(&self) {
        tokio::time::sleep(HANDSHAKE_TIMEOUT).await;
        if self.scheduler.is_crowded() {
            tokio::time::sleep(CROWDED_HANDSHAKE_OVERTIME).await;
        }
    }

    /// Resolves on shutdown or eviction.
    async fn close_requested(&self, permit: &ConnectionPermit) {
        tokio::select! {
            () = self.shutdown.cancelled() => {}
            () = permit.evicted() => {}
        }
    }

    async fn http1(&self, stream: impl AsyncRead + AsyncWrite + Unpin, connection: &Connection) {
        let activity = connection.permit.activity();
        let responses = ResponseTracker::new(activity.clone());
        let stream = ReadLimit::new(stream, self.scheduler.clone(), self.uploads.clone(), responses.clone());
        let stream = ErrorRewriter::new(stream, responses.clone());
        let mut builder = http1::Builder::new();
        let idle_timeout = self.limits.settings().idle_timeout(connection.remote);
        builder.timer(HeaderTimer::default()).header_read_timeout(idle_timeout);
        builder.max_buf_size(HEAD_BYTES_MAX).max_header_size(HEAD_BYTES_MAX);
        let service = self.service(connection, move || responses.begin());
        let serving = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
        let idle = std::future::pending();
        self.drive(
            serving,
            http1::Connection::graceful_shutdown,
            connection,
            idle,
            activity.idle_after(HTTP1_CLOSE_GRACE),
        )
        .await;
    }

    async fn http2(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, connection: &Connection) {
        let activity = connection.permit.activity();
        let mut builder = http2::Builder::new(StreamExecutor(self.tasks.clone()));
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
        builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
        let windows = self.windows.take();
        builder.initial_stream_window_size(windows.stream_bytes);
        builder.initial_connection_window_size(windows.connection_bytes);
        builder.max_frame_size(FRAME_BYTES_MAX);
        let stream_activity = activity.clone();
        let service = self.service(connection, move || stream_activity.begin_stream());
        let serving = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
        let idle = activity.idle_for(self.limits.settings().idle_timeout(connection.remote));
        let grace = activity.idle_after(HTTP2_CLOSE_GRACE);
        self.drive(serving, http2::Connection::graceful_shutdown, connection, idle, grace).await;
    }

    /// Builds the request service. The guard that `begin` returns is held until the response body has been sent.
    fn service<W: Send + 'static + body::BodyObserver, B: Fn() -> W>(
        &self,
        connection: &Connection,
        begin: B,
    ) -> impl HttpService<Incoming, ResBody = ObservedBody<W>, Error = !, Future: Send + 'static> + use<W, B> {
        let (routes, limits, is_encrypted) = (self.routes.clone(), self.limits.clone(), self.is_encrypted);
        let remote = connection.remote;
        let backpressure = connection.backpressure.clone();
        let flow = connection.flow.clone();
        service_fn(move |request: Request<Incoming>| {
            // hyper strips the body of a HEAD response only for HTTP/1.
            let has_no_body = request.method() == Method::HEAD && request.version() == Version::HTTP_2;
            let mut request = request.map(Body::new);
            let source = RequestSource::new(remote, is_encrypted, request.headers(), &limits.settings());
            let header = source.id_header();
            let current = correlation::Request { id: source.id.clone(), details: Some(log_context(&request)) };
            request.extensions_mut().insert(source);
            request.extensions_mut().insert(flow.clone());
            let backpressure = backpressure.clone();
            let (guard, pending) = (begin(), correlation::scope(current, routes.handle(request)));
            async move {
                let mut response: Response<Body> = pending.await;
                caching::set_default(response.status(), response.headers_mut());
                if let Some(header) = header {
                    response.headers_mut().insert(REQUEST_ID, header);
                }
                if has_no_body {
                    response = without_body(response);
                }
                Ok(response.map(|body| ObservedBody { body: backpressure.apply(body), observer: guard }))
            }
        })
    }

    /// Drives the connection. On shutdown, eviction or `idle`, starts a graceful close that lasts until `grace`
    /// resolves.
    async fn drive<C: Future<Output = hyper::Result<()>>>(
        &self,
        mut serving: Pin<&mut C>,
        start_close: fn(Pin<&mut C>),
        connection: &Connection,
        idle: impl Future<Output = ()>,
        grace: impl Future<Output = ()>,
    ) {
        let Connection { permit, backpressure, flow, .. } = connection;
        let activity = permit.activity();
        let is_transferring = || (flow.take_has_transferred() || backpressure.is_blocked()) && !activity.is_idle();
        // `FuturesUnordered` gives these futures their own waker. Otherwise every request would poll them, contending
        // on state shared by all connections.
        let mut should_close = FuturesUnordered::from_iter([async {
            tokio::select! { () = self.close_requested(permit) => {}, () = idle => {} }
        }]);
        let result = tokio::select! {
            result = self.scheduler.run(flow, is_transferring, serving.as_mut()) => result,
            _ = should_close.next() => {
                start_close(serving.as_mut());
                tokio::select! {
                    result = serving => result,
                    () = grace => Ok(()),
                }
            }
        };
        if let Err(error) = result {
            // Clients often close early, so this is not a warning.
            tracing::debug!(%error, "connection closed with an error");
        }
    }
}

/// Strips the body but keeps its `Content-Length`. Source: RFC 9110 §9.3.2.
fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    Response::from_parts(parts, Body::empty())
}

/// Runs each HTTP/2 stream in its own task.
#[derive(Clone)]
struct StreamExecutor(Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, handling: F) {
        drop(self.0.spawn(TaskKind::Request, "http stream", handling));
    }
}
