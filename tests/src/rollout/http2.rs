//! HTTP/2 through hyper. The transfers of a client are streams of one connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use super::message::{Body, Head, Request};
use crate::client::{ByteStream, RequestBody};

/// The stream's window and the largest frame. hyper always reads the socket, so only the window holds the server back.
const WINDOW_BYTES: u32 = 64 * 1024;

/// One request at a time on a shared connection.
pub(super) struct Http2 {
    sender: SendRequest<RequestBody>,
    host: SocketAddr,
    driver: Arc<JoinSet<()>>,
    request_body: Option<mpsc::Sender<Bytes>>,
    response: Option<BoxFuture<'static, hyper::Result<Response<Incoming>>>>,
    response_body: Option<Incoming>,
    /// The rest of the last frame.
    unread: Bytes,
}

impl Http2 {
    pub(super) async fn handshake(stream: Box<dyn ByteStream>, host: SocketAddr) -> io::Result<Http2> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(WINDOW_BYTES).max_frame_size(WINDOW_BYTES);
        let handshake = builder.handshake::<_, RequestBody>(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        // The requests in flight get the same error.
        driver.spawn(async move { drop(connection.await) });
        Ok(Http2::new(sender, host, Arc::new(driver)))
    }

    fn new(sender: SendRequest<RequestBody>, host: SocketAddr, driver: Arc<JoinSet<()>>) -> Http2 {
        Http2 { sender, host, driver, request_body: None, response: None, response_body: None, unread: Bytes::new() }
    }

    /// Another user of the same connection.
    pub(super) fn share(&self) -> Http2 {
        Http2::new(self.sender.clone(), self.host, self.driver.clone())
    }

    pub(super) fn send(&mut self, request: &Request, authorization: Option<&str>) -> io::Result<()> {
        let url = format!("https://{}{}", self.host, request.target);
        let mut builder = http::Request::builder().method(request.method.clone()).uri(url);
        for (name, value) in request.headers(authorization) {
            builder = builder.header(name, value);
        }
        let body = if request.body == Body::Empty {
            RequestBody::Buffered(None)
        } else {
            let (pieces, receiver) = mpsc::channel(1);
            self.request_body = Some(pieces);
            RequestBody::streamed(ReceiverStream::new(receiver))
        };
        let request = builder.body(body).map_err(io::Error::other)?;
        self.response = Some(Box::pin(self.sender.send_request(request)));
        Ok(())
    }

    pub(super) async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let pieces = self.request_body.as_ref().expect("the request has a body");
        pieces.send(piece).await.map_err(io::Error::other)
    }

    pub(super) async fn response(&mut self) -> io::Result<Head> {
        self.request_body = None;
        let response = self.response.take().expect("a request was sent");
        let (parts, body) = response.await.map_err(io::Error::other)?.into_parts();
        self.response_body = Some(body);
        let headers = parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        Ok(Head::new(parts.status.as_u16(), headers))
    }

    /// Passes between 1 and `limit` bytes to `consume`, and returns their number.
    pub(super) async fn read(&mut self, limit: usize, consume: &mut impl FnMut(&[u8])) -> io::Result<usize> {
        let body = self.response_body.as_mut().expect("a response has arrived");
        while self.unread.is_empty() {
            let frame = body.frame().await.ok_or_else(|| io::Error::other("the server ended the stream early"))?;
            self.unread = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        let bytes = self.unread.split_to(limit.min(self.unread.len()));
        consume(&bytes);
        Ok(bytes.len())
    }
}
