//! The sockets: datagrams, and connections for what is too long or has to be proved.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dns::Over;
use runtime::{TaskKind, Tasks, clock};
use rustix::net::{RecvFlags, recvfrom};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Names;

/// How soon the thread that answers datagrams notices that the node stops.
const BLOCK_MAX: Duration = Duration::from_millis(100);
/// While queries follow each other more closely than this, they are left to gather for so long: waking a thread costs more than an
/// answer, and takes the processor from one that serves a blob. A socket keeps some hundreds of them.
const GATHER: Duration = Duration::from_micros(500);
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
    datagrams: UdpSocket,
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
        Ok(Sockets { datagrams, connections })
    }

    /// Answers until the end.
    pub(crate) fn serve(self, names: &Names, tasks: &Tasks) {
        if let Ok(address) = self.datagrams.local_addr() {
            tracing::info!(%address, "questions for the registry's name are answered");
        }
        let (socket, own, ended) = (self.datagrams, names.clone(), tasks.token().child_token());
        // On a thread that blocks: a query costs two system calls, and waits for no task that serves a blob.
        tasks.spawn_fallible(TaskKind::Door, "dns over udp", async move {
            let _with_its_task = ended.clone().drop_guard();
            tokio::task::spawn_blocking(move || datagrams(&socket, &own, &ended)).await
        });
        tasks.spawn(TaskKind::Door, "dns over tcp", connections(self.connections, names.clone(), tasks.clone()));
    }
}

fn datagrams(socket: &UdpSocket, names: &Names, ended: &CancellationToken) {
    let (mut packet, mut buffer) = ([0; QUESTION_BYTES_MAX], Vec::new());
    let (mut last, mut is_busy) = (clock::now(), false);
    while !ended.is_cancelled() {
        let flags = if is_busy { RecvFlags::DONTWAIT } else { RecvFlags::empty() };
        let came = recvfrom(socket, &mut packet[..], flags).ok();
        let Some((length, client)) =
            came.and_then(|(length, _, from)| Some((length, SocketAddr::try_from(from?).ok()?)))
        else {
            // Nobody asked, or somebody did not wait for an earlier answer.
            is_busy &= last.elapsed() < GATHER;
            if is_busy {
                std::thread::sleep(GATHER);
            }
            continue;
        };
        let now = clock::now();
        is_busy |= now - std::mem::replace(&mut last, now) < GATHER;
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
