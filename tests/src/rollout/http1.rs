//! HTTP/1.1 directly on a stream. Unlike a general client, it has no task and no buffer per connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};

use super::message::{Body, Head, Request};
use crate::client::ByteStream;

const BUFFER_BYTES: usize = 128 * 1024;
/// Small, so that little of the body is read together with the headers.
const HEAD_READ_BYTES: usize = 2048;
const HEAD_BYTES_MAX: usize = 16 * 1024;
const HEADERS_MAX: usize = 32;

thread_local! {
    /// Bytes are checked as soon as they are read, so all connections of a thread share one buffer.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

pub(super) struct Http1 {
    stream: Box<dyn ByteStream>,
    host: SocketAddr,
    /// A chunked request body is being sent.
    is_chunked: bool,
    /// The bytes of the response body that arrived with its headers.
    unread: Bytes,
}

impl Http1 {
    pub(super) fn new(stream: Box<dyn ByteStream>, host: SocketAddr) -> Http1 {
        Http1 { stream, host, is_chunked: false, unread: Bytes::new() }
    }

    pub(super) async fn send(&mut self, request: &Request, authorization: Option<&str>) -> io::Result<()> {
        self.is_chunked = request.body == Body::Streamed;
        let mut text = format!("{} {} HTTP/1.1\r\nhost: {}\r\n", request.method, request.target, self.host);
        for (name, value) in request.headers(authorization) {
            text.extend([name, ": ", value.as_str(), "\r\n"]);
        }
        text.push_str(if self.is_chunked { "transfer-encoding: chunked\r\n\r\n" } else { "\r\n" });
        self.write_and_flush(Bytes::from(text)).await
    }

    pub(super) async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        if !self.is_chunked {
            return self.write_and_flush(piece).await;
        }
        let size = Bytes::from(format!("{:x}\r\n", piece.len()));
        self.write_and_flush(size.chain(piece).chain(Bytes::from_static(b"\r\n"))).await
    }

    async fn write_and_flush(&mut self, mut bytes: impl Buf) -> io::Result<()> {
        self.stream.write_all_buf(&mut bytes).await?;
        self.stream.flush().await
    }

    pub(super) async fn response(&mut self) -> io::Result<Head> {
        if std::mem::take(&mut self.is_chunked) {
            // If the server has closed the connection, its response or the read's error says why.
            self.write_and_flush(Bytes::from_static(b"0\r\n\r\n")).await.ok();
        }
        let mut received = Vec::new();
        while received.len() < HEAD_BYTES_MAX {
            let mut keep = |bytes: &[u8]| received.extend_from_slice(bytes);
            self.read(HEAD_READ_BYTES, &mut keep).await?;
            if let Some((head, length)) = parse_head(&received)? {
                self.unread = Bytes::from(received).slice(length..);
                return Ok(head);
            }
        }
        Err(io::Error::other(format!("the response headers exceed {HEAD_BYTES_MAX} bytes")))
    }

    /// Passes between 1 and `limit` bytes to `consume`, and returns their number.
    pub(super) async fn read(&mut self, limit: usize, consume: &mut impl FnMut(&[u8])) -> io::Result<usize> {
        if self.unread.is_empty() {
            return poll_fn(|context| self.poll_stream(context, limit, consume)).await;
        }
        let bytes = self.unread.split_to(limit.min(self.unread.len()));
        consume(&bytes);
        Ok(bytes.len())
    }

    fn poll_stream(
        &mut self,
        context: &mut Context<'_>,
        limit: usize,
        consume: &mut impl FnMut(&[u8]),
    ) -> Poll<io::Result<usize>> {
        BUFFER.with_borrow_mut(|buffer| -> Poll<io::Result<usize>> {
            let mut buffer = ReadBuf::new(&mut buffer[..limit.min(BUFFER_BYTES)]);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(io::Error::other("the server closed the connection")));
            }
            consume(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }
}

/// Returns the headers and their length in bytes, or `None` if they are incomplete.
fn parse_head(received: &[u8]) -> io::Result<Option<(Head, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = response.parse(received).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let headers = response.headers.iter().map(|header| (header.name, header.value));
    Ok(Some((Head::new(response.code.unwrap_or_default(), headers), length)))
}
