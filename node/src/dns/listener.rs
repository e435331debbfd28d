//! The DNS listeners. Resolvers use UDP, and fall back to TCP for large responses or when rate limited.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dns::Transport;
use node_http::listener::{self, ACCEPT_RETRY_DELAY, EvictionQueue};
use runtime::{TaskKind, Tasks, clock};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::DnsServer;
use super::udp::QuerySocket;

/// When queries arrive closer together than this, the thread sleeps this long and handles them as a batch. A wakeup
/// costs more than a response, and takes CPU from blob transfers. The socket buffers several hundred queries.
const BATCH_WINDOW: Duration = Duration::from_micros(500);
const QUERY_BYTES_MAX: usize = 4096;
/// At the limit a new connection evicts the oldest, so idle connections cannot lock out others (RFC 7766 §6.2.3).
const CONNECTIONS_MAX: usize = 256;
/// Per-connection limits on queries and idle time (RFC 7766 §6.2.3).
const QUERIES_MAX: usize = 1000;
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The shortest round trip of a connection is read again for its first queries, in case the handshake was delayed.
const TIMED_QUERIES_MAX: usize = 16;

pub(crate) struct Sockets {
    udp: QuerySocket,
    tcp: TcpListener,
}

impl Sockets {
    /// Binds the address for both UDP and TCP.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Sockets> {
        let udp = QuerySocket::bind(address)?;
        // With port 0, TCP must use the port that UDP was assigned.
        let tcp = listener::bind(udp.address)?;
        Ok(Sockets { udp, tcp })
    }

    /// Serves queries until shutdown.
    pub(crate) fn serve(self, dns_server: &DnsServer, tasks: &Tasks) {
        tracing::info!(address = %self.udp.address, "DNS server listening");
        let (socket, udp_server, cancel) = (self.udp, dns_server.clone(), tasks.token().child_token());
        // On a dedicated blocking thread a query costs two system calls and never queues behind blob transfers.
        tasks.spawn_fallible(TaskKind::Listener, "dns over udp", async move {
            let _cancel_on_drop = cancel.clone().drop_guard();
            runtime::spawn_blocking(move || serve_udp(socket, &udp_server, &cancel)).await
        });
        tasks.spawn(TaskKind::Listener, "dns over tcp", serve_tcp(self.tcp, dns_server.clone(), tasks.clone()));
    }
}

fn serve_udp(mut socket: QuerySocket, dns_server: &DnsServer, cancel: &CancellationToken) {
    let (mut packet, mut buffer) = ([0; QUERY_BYTES_MAX], Vec::new());
    let (mut last, mut is_busy) = (clock::now(), false);
    while !cancel.is_cancelled() {
        let Some(query) = socket.receive(&mut packet, !is_busy) else {
            is_busy &= last.elapsed() < BATCH_WINDOW;
            if is_busy {
                std::thread::sleep(BATCH_WINDOW);
            }
            continue;
        };
        let now = clock::now();
        is_busy |= now - std::mem::replace(&mut last, now) < BATCH_WINDOW;
        let client = query.client;
        let reply = dns_server.handle_query(&packet[..query.length], client.ip(), Transport::Udp, buffer);
        if !reply.packet.is_empty()
            && let Err(error) = socket.reply(query, &reply.packet)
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
    let mut round_trip = None;
    for number in 0..QUERIES_MAX {
        let length = timeout(IDLE_MAX, stream.read_u16()).await??;
        packet.resize(usize::from(length), 0);
        timeout(IDLE_MAX, stream.read_exact(&mut packet)).await??;
        if number < TIMED_QUERIES_MAX {
            round_trip = tls::tcp_info::round_trip(&stream);
        }
        if let Some((view, round_trip)) = dns_server.view().zip(round_trip) {
            view.record_tcp_query(client.ip(), round_trip.as_millis() as u32, number == 0, dns_server.now_ms());
        }
        let reply = dns_server.handle_query(&packet, client.ip(), Transport::Tcp, buffer);
        let Ok(length @ 1..) = u16::try_from(reply.packet.len()) else { return Ok(()) };
        // Send length and message in one write, because some clients read only once.
        let framed = [&length.to_be_bytes()[..], &reply.packet].concat();
        timeout(IDLE_MAX, stream.write_all(&framed)).await??;
        buffer = reply.packet;
    }
    Ok(())
}
