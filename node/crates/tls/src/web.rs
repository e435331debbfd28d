//! Many questions to a few servers, over connections that are kept: what object stores and receivers of webhooks are asked.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response, Uri};
use http_body::Body;
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tower_service::Service;

use crate::client::Client;

/// Longest that a connection may take to come about.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// After so long the next address of a server is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long a connection without a question is kept. Many servers close theirs after a minute.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Connections without a question that are kept for each server.
const IDLE_CONNECTIONS_MAX: usize = 64;

/// Asks servers again and again, by HTTP/1.1. Cheap to clone; all clones share the connections.
pub struct Web<B>(legacy::Client<Dialer, B>);

impl<B> Clone for Web<B> {
    fn clone(&self) -> Self {
        Web(self.0.clone())
    }
}

impl<B> fmt::Debug for Web<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Web")
    }
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WebError(#[source] legacy::Error);

impl WebError {
    /// What lies at the bottom of it.
    pub fn cause(&self) -> &(dyn Error + 'static) {
        std::iter::successors(self.source(), |cause| (*cause).source()).last().unwrap_or(self)
    }

    /// Whether the question never left.
    pub fn is_connect(&self) -> bool {
        self.0.is_connect()
    }
}

impl<B: Body + Send + Unpin + 'static> Web<B>
where
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    /// Believes whom `client` believes, which has to speak HTTP/1.1. Without it only `http://` is asked.
    pub fn new(client: Option<Client>) -> Web<B> {
        Web::over(Dialer { client, resolve: None })
    }

    /// The same for one server, whose addresses `resolve` gives or refuses for each new connection.
    pub fn only_to(client: Option<Client>, resolve: impl Fn() -> Resolving + Send + Sync + 'static) -> Web<B> {
        Web::over(Dialer { client, resolve: Some(Arc::new(resolve)) })
    }

    fn over(dialer: Dialer) -> Web<B> {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        Web(builder.build(dialer))
    }

    /// Asks one thing. Give it a deadline.
    pub async fn ask(&self, request: Request<B>) -> Result<Response<Incoming>, WebError> {
        self.0.request(request).await.map_err(WebError)
    }
}

/// Makes the connections.
#[derive(Clone)]
struct Dialer {
    client: Option<Client>,
    resolve: Option<Arc<dyn Fn() -> Resolving + Send + Sync>>,
}

type Resolving = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection, encrypted or not.
struct Wire(TokioIo<Box<dyn Stream>>);

impl Service<Uri> for Dialer {
    type Response = Wire;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Wire>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no connection came about in time");
            tokio::time::timeout(CONNECT_MAX, dial(dialer, server)).await.map_err(late)?
        })
    }
}

async fn dial(Dialer { client, resolve }: Dialer, server: Uri) -> io::Result<Wire> {
    let wrong = |what: &str| io::Error::new(io::ErrorKind::InvalidInput, what.to_owned());
    let host = server.host().ok_or_else(|| wrong("the URL names no server"))?;
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let is_encrypted = server.scheme_str() == Some("https");
    let port = server.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
    let addresses = match resolve {
        Some(resolve) => resolve().await?,
        None => tokio::net::lookup_host((bare, port)).await?.collect(),
    };
    let stream = connect(&addresses).await?;
    stream.set_nodelay(true)?;
    let stream: Box<dyn Stream> = match client {
        Some(client) if is_encrypted => Box::new(client.connect(host, stream).await?),
        None if is_encrypted => return Err(wrong("there is nobody to believe for https://")),
        _ => Box::new(stream),
    };
    Ok(Wire(TokioIo::new(stream)))
}

/// Connects to the first address that answers. One that swallows packets has a head start, and not all the time (RFC 8305 §5).
async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let (mut attempts, mut rest) = (JoinSet::new(), addresses.iter());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = rest.next() {
            attempts.spawn(TcpStream::connect(*address));
        }
        match tokio::time::timeout(HEAD_START, attempts.join_next()).await {
            Ok(Some(ended)) => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

impl Connection for Wire {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Write for Wire {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_never_answers_does_not_hide_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (full, open) = (socket.listen(0).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let addresses = [&full, &open].map(|listener| listener.local_addr().unwrap());
        // Linux answers nobody while a listener's queue is full.
        let _queued = TcpStream::connect(addresses[0]).await.unwrap();
        tokio::time::timeout(CONNECT_MAX * 6, connect(&addresses)).await.expect("in time").unwrap();
        assert_eq!(connect(&[]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
