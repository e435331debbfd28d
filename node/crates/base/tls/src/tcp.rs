//! Opens a TCP connection to whichever address answers first, as RFC 8305 describes.
//!
//! hyper's connector races only the two address families, and cannot limit the packet size.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;

use boxed::boxed;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper_util::client::legacy::connect::{Connected, Connection};
use itertools::Itertools as _;
use lru::LruCache;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

/// The head start of each address over the next. Source: RFC 8305 §5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: usize = 32;
/// An address that has lost a race is tried last for this long.
const DEMOTION: Duration = Duration::from_mins(10);
const DEMOTED_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
static DEMOTED_AT: LazyLock<Mutex<LruCache<SocketAddr, Instant>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(DEMOTED_MAX)));

/// Tries only `addresses`, and each for at most `limit`. With `mtu`, neither side sends larger packets.
#[boxed]
pub async fn connect(addresses: Vec<SocketAddr>, limit: Duration, mtu: Option<u16>) -> io::Result<TcpStream> {
    crate::drill::permit_outbound()?;
    connect_unchecked(addresses, limit, mtu).await
}

/// For a caller that has checked whether a drill forbids the connection.
pub(crate) async fn connect_unchecked(
    addresses: Vec<SocketAddr>,
    limit: Duration,
    mtu: Option<u16>,
) -> io::Result<TcpStream> {
    race(addresses, |address| within(limit, open(address, mtu))).await
}

/// Bounds one step of connecting, such as a handshake.
pub(crate) async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out =
        |_| io::Error::new(ErrorKind::TimedOut, format!("connection timed out after {} s", limit.as_secs()));
    tokio::time::timeout(limit, step).await.map_err(timed_out)?
}

async fn open(address: SocketAddr, mtu: Option<u16>) -> io::Result<TcpStream> {
    let (socket, header_bytes) =
        if address.is_ipv4() { (TcpSocket::new_v4()?, 40) } else { (TcpSocket::new_v6()?, 60) };
    if let Some(mtu) = mtu.filter(|_| !address.ip().is_loopback())
        && let Err(error) = SockRef::from(&socket).set_tcp_mss(u32::from(mtu) - header_bytes)
    {
        tracing::debug!(%error, "cannot limit the TCP segment size");
    }
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Alternates between the address families, starting with that of the first address.
fn order(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == prefers_ipv6);
    let mut ordered = first.into_iter().interleave(second).unique().take(ATTEMPTS_MAX).collect_vec();
    let demoted = DEMOTED_AT.lock();
    ordered.sort_by_cached_key(|address| demoted.peek(address).copied().filter(|at| at.elapsed() < DEMOTION));
    ordered
}

async fn race<T, F>(addresses: Vec<SocketAddr>, attempt: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let addresses = order(addresses);
    let mut untried = addresses.iter().copied().enumerate();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        if let Some((position, address)) = untried.next() {
            let connecting = attempt(address);
            running.push(async move { Ok::<_, io::Error>((position, connecting.await?)) });
        }
        match tokio::time::timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok((position, stream)))) => {
                addresses[..position].iter().for_each(|loser| _ = DEMOTED_AT.lock().put(*loser, Instant::now()));
                return Ok(stream);
            }
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    // An address family without a route says nothing about the server.
    let is_local =
        |error: &io::Error| matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable);
    Err(errors.into_iter().min_by_key(is_local).unwrap_or_else(|| io::Error::other("the host has no address")))
}

trait Io: AsyncRead + AsyncWrite + Send {}

impl<S: AsyncRead + AsyncWrite + Send> Io for S {}

/// An outbound connection, with or without TLS.
pub struct Stream {
    io: Pin<Box<dyn Io>>,
    /// It leads to an HTTP proxy, which needs absolute URLs.
    pub(crate) is_to_proxy: bool,
}

impl Stream {
    pub fn new(io: impl AsyncRead + AsyncWrite + Send + 'static) -> Stream {
        Stream { io: Box::pin(io), is_to_proxy: false }
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_to_proxy)
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.io.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io.as_mut().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_shutdown(cx)
    }
}

/// These tests open no socket. Each has its own port, because demotions are shared.
#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result and the milliseconds that it took. A host without an outcome is silent.
    async fn run(port: u16, hosts: &[(&str, Option<Result<(), ErrorKind>>)]) -> (Result<(), ErrorKind>, u128) {
        let addresses = hosts.iter().map(|(host, _)| SocketAddr::new(host.parse().unwrap(), port)).collect_vec();
        let started = Instant::now();
        let attempt = |address| {
            let outcome = hosts[addresses.iter().position(|known| *known == address).unwrap()].1;
            within(Duration::from_secs(2), async move {
                let Some(outcome) = outcome else { return std::future::pending().await };
                Ok(outcome?)
            })
        };
        (race(addresses.clone(), attempt).await.map_err(|error| error.kind()), started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_family_delays_only_the_first_connection() {
        let hosts = [("2001:db8::1", None), ("2001:db8::2", None), ("192.0.2.1", Some(Ok(())))];
        assert_eq!(run(1, &hosts).await, (Ok(()), 250));
        assert_eq!(run(1, &hosts).await, (Ok(()), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_of_one_family_race_too() {
        let refused = Some(Err(ErrorKind::ConnectionRefused));
        let hosts = [("192.0.2.1", None), ("192.0.2.2", refused), ("192.0.2.3", None), ("192.0.2.4", Some(Ok(())))];
        assert_eq!(run(2, &hosts).await, (Ok(()), 500));
    }

    #[tokio::test(start_paused = true)]
    async fn error_comes_from_an_address_with_a_route() {
        let hosts = [("2001:db8::1", Some(Err(ErrorKind::NetworkUnreachable))), ("192.0.2.1", None)];
        assert_eq!(run(3, &hosts).await, (Err(ErrorKind::TimedOut), 2000));
    }
}
