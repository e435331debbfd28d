//! The DNS listeners. Resolvers use UDP, and fall back to TCP for large responses or when rate limited.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dns::Transport;
use node_http::listener::{self, ACCEPT_RETRY_DELAY, EvictionQueue};
use runtime::{TaskKind, Tasks, clock};
use rustix::net::{RecvFlags, recvfrom};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::DnsServer;

/// Bounds how long the UDP thread takes to notice shutdown.
const SOCKET_TIMEOUT: Duration = Duration::from_millis(100);
/// When queries arrive closer together than this, the thread sleeps this long and handles them as a batch. A wakeup
/// costs more than a response, and takes CPU from blob transfers. The socket buffers several hundred queries.
const BATCH_WINDOW: Duration = Duration::from_micros(500);
const QUERY_BYTES_MAX: usize = 4096;
/// At the limit a new connection evicts the oldest, so idle connections cannot lock out others (RFC 7766 §6.2.3).
const CONNECTIONS_MAX: usize = 256;
/// Per-connection limits on queries and idle time (RFC 7766 §6.2.3).
const QUERIES_MAX: usize = 1000;
const IDLE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Sockets {
    /// Binds the address for both UDP and TCP.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Sockets> {
        let udp = UdpSocket::bind(address)?;
        udp.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        udp.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        // With port 0, TCP must use the port that UDP was assigned.
        let tcp = listener::bind(udp.local_addr()?)?;
        Ok(Sockets { udp, tcp })
    }

    /// Serves queries until shutdown.
    pub(crate) fn serve(self, dns_server: &DnsServer, tasks: &Tasks) {
        if let Ok(address) = self.udp.local_addr() {
            tracing::info!(%address, "DNS server listening");
        }
        let (socket, udp_server, cancel) = (self.udp, dns_server.clone(), tasks.token().child_token());
        // On a dedicated blocking thread a query costs two system calls and never queues behind blob transfers.
        tasks.spawn_fallible(TaskKind::Listener, "dns over udp", async move {
            let _cancel_on_drop = cancel.clone().drop_guard();
            runtime::spawn_blocking(move || serve_udp(&socket, &udp_server, &cancel)).await
        });
        tasks.spawn(TaskKind::Listener, "dns over tcp", serve_tcp(self.tcp, dns_server.clone(), tasks.clone()));
    }
}

fn serve_udp(socket: &UdpSocket, dns_server: &DnsServer, cancel: &CancellationToken) {
    let (mut packet, mut buffer) = ([0; QUERY_BYTES_MAX], Vec::new());
    let (mut last, mut is_busy) = (clock::now(), false);
    while !cancel.is_cancelled() {
        let flags = if is_busy { RecvFlags::DONTWAIT } else { RecvFlags::empty() };
        let received = recvfrom(socket, &mut packet[..], flags).ok();
        let Some((length, client)) =
            received.and_then(|(length, _, from)| Some((length, SocketAddr::try_from(from?).ok()?)))
        else {
            // No query is pending, or the socket reported an error for an earlier response.
            is_busy &= last.elapsed() < BATCH_WINDOW;
            if is_busy {
                std::thread::sleep(BATCH_WINDOW);
            }
            continue;
        };
        let now = clock::now();
        is_busy |= now - std::mem::replace(&mut last, now) < BATCH_WINDOW;
        let reply = dns_server.handle_query(&packet[..length], client.ip(), Transport::Udp, buffer);
        if !reply.packet.is_empty()
            && let Err(error) = socket.send_to(&reply.packet, client)
        {
            tracing::debug!(%client, %error, "failed to send a DNS response");
        }
        buffer = reply.packet;
    }
}

async fn serve_tcp(listener: TcpListener, dns_server: DnsServer, tasks: Tasks) {
    let (mut open, shutdown) = (EvictionQueue::default(), tasks.token());
    while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok((stream, client)) => {
                let (dns_server, cancel) = (dns_server.clone(), tasks.token().child_token());
                open.push(cancel.clone(), CONNECTIONS_MAX);
                tasks.spawn(TaskKind::Request, "dns connection", async move {
                    let _cancel_on_drop = cancel.clone().drop_guard();
                    // Ignore connection errors. The client retries.
                    cancel.run_until_cancelled(serve_connection(stream, client, &dns_server)).await;
                });
            }
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn serve_connection(mut stream: TcpStream, client: SocketAddr, dns_server: &DnsServer) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut packet, mut buffer) = (Vec::new(), Vec::new());
    for _ in 0..QUERIES_MAX {
        let length = timeout(IDLE_MAX, stream.read_u16()).await??;
        packet.resize(usize::from(length), 0);
        timeout(IDLE_MAX, stream.read_exact(&mut packet)).await??;
        let reply = dns_server.handle_query(&packet, client.ip(), Transport::Tcp, buffer);
        let Ok(length @ 1..) = u16::try_from(reply.packet.len()) else { return Ok(()) };
        // Send length and message in one write, because some clients read only once.
        let framed = [&length.to_be_bytes()[..], &reply.packet].concat();
        timeout(IDLE_MAX, stream.write_all(&framed)).await??;
        buffer = reply.packet;
    }
    Ok(())
}
