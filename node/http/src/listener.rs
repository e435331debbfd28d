//! The HTTP accept loop, with connection limits and graceful shutdown.

mod backpressure;
mod connection;
mod header_timer;
mod parse_errors;
mod peer_socket;
mod proxy_protocol;
mod read_limit;
mod receive_buffer;
mod record_wait;
mod socket;
mod socket_reader;
mod windows;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use futures_util::FutureExt as _;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;

use super::connection_limit::ConnectionPermit;
use super::limits::Limits;
use super::routes::Routes;
use super::scheduler::Scheduler;
use connection::ConnectionHandler;
pub use peer_socket::PeerSocket;
use receive_buffer::UploadCount;
use windows::WindowBudget;

/// TCP keepalive settings. They detect a dead client within two minutes, even behind a NAT that has dropped the
/// connection.
const KEEPALIVE_IDLE: Duration = Duration::from_mins(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 4;
/// Avoids a busy loop while no file descriptor is free.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The content type of a TLS handshake record, and so the first byte of every TLS connection (RFC 8446 §5.1).
pub const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Length of the accept queue. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;
/// How long connections may wait in the accept queue before queued requests are refused to free connections. Go
/// clients give up on a TLS handshake after 10 s.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(5);

/// The tokens of running tasks, oldest first. A task cancels its own token when it ends.
#[derive(Default)]
pub struct EvictionQueue(VecDeque<CancellationToken>);

impl EvictionQueue {
    /// Adds a task, and cancels the oldest if `max` are already running.
    pub fn push(&mut self, task: CancellationToken, max: usize) {
        self.0.retain(|task| !task.is_cancelled());
        if self.0.len() >= max {
            self.0.pop_front().inspect(CancellationToken::cancel);
        }
        self.0.push_back(task);
    }
}

pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Allows a restart while the previous process's connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves HTTP until `shutdown`, then stops accepting and lets open connections finish their requests. With `tls`,
/// plain HTTP is rejected unless the settings allow it.
#[boxed]
pub async fn serve(
    listener: TcpListener,
    tls: Option<tls::TlsServer>,
    routes: Routes,
    limits: Limits,
    shutdown: CancellationToken,
    tasks: Tasks,
) -> io::Result<()> {
    let scheduler = Arc::new(Scheduler::new(limits.connections().clone(), limits.pools().uploads.clone()));
    let windows = WindowBudget::default();
    let uploads = UploadCount::default();
    let handler =
        ConnectionHandler { tls, is_encrypted: false, routes, limits, scheduler, windows, uploads, shutdown, tasks };
    let ConnectionHandler { limits, shutdown, tasks, .. } = &handler;
    let mut full_since = None;
    loop {
        let accepted = async {
            let (stream, remote) = match listener.accept().now_or_never() {
                Some(accepted) => accepted?,
                None => {
                    full_since = None;
                    listener.accept().await?
                }
            };
            let permit = wait_for_capacity(&stream, limits, &mut full_since).await;
            Ok::<_, io::Error>((stream, remote.ip(), permit))
        };
        let Some(accepted) = shutdown.run_until_cancelled(accepted).await else { return Ok(()) };
        match accepted {
            Ok((stream, remote, permit)) => {
                if let Err(error) = set_socket_options(&stream) {
                    tracing::debug!(%error, "failed to set TCP nodelay or keepalive");
                }
                tasks.spawn(TaskKind::Request, "http connection", handler.clone().serve(stream, remote, permit));
            }
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                tracing::warn!(code = "accept_failed", %error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Waits until the limits allow another connection, and closes idle ones meanwhile. `full_since` is when connections
/// began to wait, and is reset once the accept queue is empty.
///
/// The owners of queued connections are unknown. If it does not drain, the busiest tenant loses its queued
/// requests, so that it cannot keep the others out.
async fn wait_for_capacity(stream: &TcpStream, limits: &Limits, full_since: &mut Option<Instant>) -> ConnectionPermit {
    let connections = limits.connections();
    loop {
        if has_free_descriptor(stream, limits.settings().descriptors_max)
            && let Some(permit) = connections.try_acquire()
        {
            return permit;
        }
        let waited = full_since.get_or_insert_with(clock::now).elapsed();
        if !connections.evict_longest_idle() && waited >= BACKLOG_TIME_MAX {
            limits.pools().shed(connections.eviction_batch());
        }
        connections.wait_for_close().await;
    }
}

/// Whether the socket is within the descriptor budget, or a descriptor within it has been freed since.
fn has_free_descriptor(stream: &TcpStream, descriptors_max: u64) -> bool {
    !exceeds_fd_budget(stream, descriptors_max)
        || rustix::io::fcntl_dupfd_cloexec(stream, 0).is_ok_and(|lowest| !exceeds_fd_budget(&lowest, descriptors_max))
}

/// Whether an accept error concerns only one connection rather than the listener.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused)
}

/// Whether the socket uses a descriptor reserved for work in progress. The OS always assigns the lowest free number.
pub fn exceeds_fd_budget(stream: &impl AsRawFd, descriptors_max: u64) -> bool {
    u64::try_from(stream.as_raw_fd()).is_ok_and(|number| number >= descriptors_max)
}

/// Enables `TCP_NODELAY` for small responses, and keepalive to detect dead clients.
pub fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::{RequestSource, Settings};

    #[tokio::test]
    async fn sets_nodelay_and_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("local address");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (_client, (stream, _)) = (client.expect("connected"), accepted.expect("accepted"));
        set_socket_options(&stream).expect("options are set");
        assert!(stream.nodelay().expect("read socket option"));
        assert!(sockopt::socket_keepalive(&stream).expect("read socket option"));
        assert_eq!(sockopt::tcp_keepidle(&stream).expect("read socket option"), KEEPALIVE_IDLE);
        assert_eq!(sockopt::tcp_keepintvl(&stream).expect("read socket option"), KEEPALIVE_INTERVAL);
        assert_eq!(sockopt::tcp_keepcnt(&stream).expect("read socket option"), KEEPALIVE_PROBES);
    }

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";

    /// Starts a listener. Cancel the returned tasks to stop it.
    async fn start_listener(limits: Limits) -> (SocketAddr, Tasks) {
        let listener = bind("127.0.0.1:0".parse().expect("valid address")).expect("bind");
        let (address, tasks) = (listener.local_addr().expect("local address"), Tasks::new());
        let routes = Routes::new(|request: http::Request<Body>| {
            let source = request.extensions().get::<RequestSource>().expect("a source");
            std::future::ready(http::Response::new(Body::from(format!("{} is here", source.address))))
        });
        tasks.spawn_fallible(
            TaskKind::Listener,
            "listener",
            serve(listener, None, routes, limits, tasks.token(), tasks.clone()),
        );
        (address, tasks)
    }

    /// Sends `text`, and reads until the response ends or the connection closes.
    async fn send(stream: &mut TcpStream, text: &[u8]) -> String {
        let mut received = Vec::new();
        let exchange = async {
            stream.write_all(text).await?;
            while !received.ends_with(b"here") && stream.read_buf(&mut received).await? > 0 {}
            Ok::<_, io::Error>(())
        };
        let _ended = tokio::time::timeout(Duration::from_secs(30), exchange)
            .await
            .expect("response or close before the timeout");
        String::from_utf8_lossy(&received).into_owned()
    }

    #[tokio::test]
    async fn only_a_listed_balancer_names_its_client() {
        let header = "PROXY TCP4 192.0.2.9 127.0.0.1 4711 443\r\n";
        for (network, header, expected) in [
            ("127.0.0.1/32", header, "192.0.2.9 is here"),
            ("127.0.0.1/32", "PROXY UNKNOWN\r\n", "127.0.0.1 is here"),
            ("127.0.0.1/32", "", "127.0.0.1 is here"),
            ("127.0.0.1/32", "PROXY TCP4 name 127.0.0.1 4711 443\r\n", " 400 "),
            ("127.0.0.1/32", header.repeat(2).as_str(), " 400 "),
            ("127.0.0.2/32", header, " 400 "),
        ] {
            let proxy_protocol = vec![network.parse().expect("valid network")];
            let (address, tasks) =
                start_listener(Limits::new(Settings { proxy_protocol, ..Settings::default() })).await;
            let text = format!("{header}PUT / HTTP/1.1\r\nhost: a\r\nx-forwarded-for: 203.0.113.9\r\n\r\n");
            let (first, rest) = text.as_bytes().split_at(1);
            let mut stream = TcpStream::connect(address).await.expect("connected");
            stream.write_all(first).await.expect("sent");
            // Lets the listener see an incomplete header.
            tokio::time::sleep(Duration::from_millis(10)).await;
            let response = send(&mut stream, rest).await;
            assert!(response.contains(expected), "{header}: {response}");
            tasks.cancel();
        }
    }

    #[tokio::test]
    async fn idle_connection_is_closed_after_the_configured_time() {
        let settings = Settings { idle_max: Some(Duration::from_millis(50)), ..Settings::default() };
        let (address, tasks) = start_listener(Limits::new(settings)).await;
        assert_eq!(send(&mut TcpStream::connect(address).await.expect("connected"), b"").await, "");
        tasks.cancel();
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_for_new_ones() {
        let (address, tasks) =
            start_listener(Limits::new(Settings { connections_max: 4, ..Settings::default() })).await;
        let mut held = Vec::new();
        // One connection sends nothing, one sends partial headers, and two complete a request.
        for text in [b"".as_slice(), b"GET / HT", REQUEST, REQUEST] {
            let mut stream = TcpStream::connect(address).await.expect("connected");
            if text == REQUEST {
                assert!(send(&mut stream, text).await.contains(" 200 "));
            } else {
                stream.write_all(text).await.expect("sent");
            }
            held.push(stream);
        }
        let mut late = TcpStream::connect(address).await.expect("connected");
        assert!(send(&mut late, REQUEST).await.contains(" 200 "), "a fifth connection is served");
        let mut later = TcpStream::connect(address).await.expect("connected");
        assert!(send(&mut later, REQUEST).await.contains(" 200 "), "a sixth connection is served");
        assert_eq!(send(&mut held[0], b"").await, "", "the longest-idle connection was closed");
        assert_eq!(send(&mut held[1], b"").await, "");
        assert!(send(&mut held[3], REQUEST).await.contains(" 200 "), "the most recently used connection stays open");
        tasks.cancel();
        assert!(tasks.drain(Duration::from_secs(10)).await);
    }

    #[tokio::test]
    async fn connection_over_fd_budget_waits_for_a_descriptor() {
        let limits = Limits::new(Settings { descriptors_max: 0, ..Settings::default() });
        let (address, tasks) = start_listener(limits.clone()).await;
        let mut waiting = TcpStream::connect(address).await.expect("connected");
        assert!(tokio::time::timeout(Duration::from_millis(300), send(&mut waiting, REQUEST)).await.is_err());
        limits.set(Settings::default());
        assert!(send(&mut waiting, b"").await.contains(" 200 "));
        tasks.cancel();
        assert!(tasks.drain(Duration::from_secs(10)).await);
    }

    #[tokio::test]
    async fn connection_burst_fits_in_backlog() {
        let listener = bind("127.0.0.1:0".parse().expect("valid address")).expect("bind");
        let address = listener.local_addr().expect("local address");
        let mut held = Vec::new();
        for index in 0..300 {
            let connected = tokio::time::timeout(Duration::from_secs(10), TcpStream::connect(address)).await;
            held.push(connected.unwrap_or_else(|_| panic!("connection {index} timed out")).expect("connected"));
        }
    }
}
