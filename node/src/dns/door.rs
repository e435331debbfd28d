//! The sockets: datagrams, and connections for what is too long or has to be proved.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use dns::Over;
use runtime::{TaskKind, Tasks};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Names;

/// Threads that answer datagrams. They block: a query costs two system calls, and waits for no task that serves a blob.
const WORKERS: usize = 2;
/// How soon they notice that the node stops.
const BLOCK_MAX: Duration = Duration::from_millis(100);
/// Longest question that is read. Unit: bytes.
const QUESTION_BYTES_MAX: usize = 4096;
/// Connections at once; one more ends the oldest, so that idle ones lock nobody out (RFC 7766 §6.2.3).
const CONNECTIONS_MAX: usize = 256;
/// Questions of one connection, and how long it may be silent (RFC 7766 §6.2.3).
const QUESTIONS_MAX: usize = 1000;
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Pause after a socket failed: it would fail again at once.
const PAUSE: Duration = Duration::from_millis(100);

/// The sockets of the door.
pub(crate) struct Sockets {
    datagrams: Arc<UdpSocket>,
    connections: TcpListener,
}

impl Sockets {
    /// Listens at an address, over UDP and TCP.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Sockets> {
        let datagrams = UdpSocket::bind(address)?;
        datagrams.set_read_timeout(Some(BLOCK_MAX))?;
        datagrams.set_write_timeout(Some(BLOCK_MAX))?;
        // Port 0 takes a free one, the same for both.
        let connections = crate::http::listen::bind(datagrams.local_addr()?)?;
        Ok(Sockets { datagrams: Arc::new(datagrams), connections })
    }

    /// Answers until the end.
    pub(crate) fn serve(self, names: &Names, tasks: &Tasks) {
        if let Ok(address) = self.datagrams.local_addr() {
            tracing::info!(%address, "questions for the registry's name are answered");
        }
        for _ in 0..WORKERS {
            let (socket, names, ended) = (Arc::clone(&self.datagrams), names.clone(), tasks.token().child_token());
            tasks.spawn_fallible(TaskKind::Door, "dns over udp", async move {
                let _with_its_task = ended.clone().drop_guard();
                tokio::task::spawn_blocking(move || datagrams(&socket, &names, &ended)).await
            });
        }
        tasks.spawn(TaskKind::Door, "dns over tcp", connections(self.connections, names.clone(), tasks.clone()));
    }
}

fn datagrams(socket: &UdpSocket, names: &Names, ended: &CancellationToken) {
    let (mut packet, mut buffer) = ([0; QUESTION_BYTES_MAX], Vec::new());
    while !ended.is_cancelled() {
        let Ok((length, client)) = socket.recv_from(&mut packet) else {
            // Nobody asked, or somebody did not wait for an earlier answer.
            continue;
        };
        let said = names.answer(&packet[..length], client.ip(), Over::Udp, buffer);
        if !said.packet.is_empty()
            && let Err(error) = socket.send_to(&said.packet, client)
        {
            tracing::debug!(%client, error = %error, "an answer was not sent");
        }
        buffer = said.packet;
    }
}

async fn connections(listener: TcpListener, names: Names, tasks: Tasks) {
    let mut open = VecDeque::<CancellationToken>::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = tasks.cancelled() => return,
        };
        match accepted {
            Ok((stream, client)) => {
                open.retain(|ended| !ended.is_cancelled());
                if open.len() >= CONNECTIONS_MAX
                    && let Some(oldest) = open.pop_front()
                {
                    oldest.cancel();
                }
                let (names, ended) = (names.clone(), tasks.token().child_token());
                open.push_back(ended.clone());
                tasks.spawn(TaskKind::Request, "dns connection", async move {
                    let _gone = ended.clone().drop_guard();
                    tokio::select! {
                        // Whatever breaks off there is the client's to ask again.
                        _ = connection(stream, client, &names) => {}
                        () = ended.cancelled() => {}
                    }
                });
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn connection(mut stream: TcpStream, client: SocketAddr, names: &Names) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut packet, mut buffer) = (Vec::new(), Vec::new());
    for _ in 0..QUESTIONS_MAX {
        let length = timeout(IDLE_MAX, stream.read_u16()).await??;
        packet.resize(usize::from(length), 0);
        timeout(IDLE_MAX, stream.read_exact(&mut packet)).await??;
        let said = names.answer(&packet, client.ip(), Over::Tcp, buffer);
        let Ok(length) = u16::try_from(said.packet.len()) else { return Ok(()) };
        if length == 0 {
            return Ok(());
        }
        // In one packet: some clients read no further.
        let whole = [&length.to_be_bytes()[..], &said.packet].concat();
        timeout(IDLE_MAX, stream.write_all(&whole)).await??;
        buffer = said.packet;
    }
    Ok(())
}
