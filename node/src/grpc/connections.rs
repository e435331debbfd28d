//! Accepts, authenticates and tracks connections to the peer listener and the admin socket.
//!
//! Handshakes run concurrently and have a timeout, so a stalled one blocks no others. [`super::auth`] authorizes each
//! request. When a caller's access is revoked, its connections and their streams are closed.
//!
//! Pending handshakes and unauthenticated connections are bounded, and the oldest is evicted at the limit. Legitimate
//! callers authenticate within milliseconds, so a flood rarely evicts them.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::Uid;
use node_http::listener::{self, ACCEPT_RETRY_DELAY, EvictionQueue, PeerSocket, TLS_HANDSHAKE_BYTE};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::{TaskKind, Tasks};
use tls::{Caller, PeerServer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

// Security control: peer-handshake-timeout
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 512;
const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 256;
/// Maximum lifetime of an unauthenticated connection. A joining node waits this long for its response.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new connection may stay open without sending a request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_QUEUE_MAX: usize = 64;
/// Interval between attempts to bind the admin socket, whose directory is only created at bootstrap.
const SOCKET_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Mutual TLS.
    Tls,
    /// Unencrypted TCP.
    Plain {
        /// The client is on this machine, and runs as root or as the node's user.
        is_local: bool,
    },
    /// The Unix admin socket, which only the node's user and root can open.
    Socket,
}

/// Connection details attached to each request.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) transport: Transport,
    /// The identity presented in the TLS handshake.
    pub(crate) caller: Caller,
    /// The client's address. `None` for the admin socket.
    pub(crate) remote: Option<IpAddr>,
    /// Set once a request has been authorized for a known node or operator.
    pub(crate) is_authenticated: Arc<AtomicBool>,
    pub(crate) has_sent_request: Arc<AtomicBool>,
}

impl ConnectionInfo {
    fn new(transport: Transport, caller: Caller, remote: Option<IpAddr>) -> Self {
        ConnectionInfo { transport, caller, remote, is_authenticated: Arc::default(), has_sent_request: Arc::default() }
    }
}

/// Tracks the open connections and their callers. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Connections(Arc<ConnectionTable>);

#[derive(Default)]
struct ConnectionTable {
    next_id: AtomicU64,
    /// Ordered by arrival.
    open: Mutex<BTreeMap<u64, Entry>>,
}

#[derive(Clone)]
struct Entry {
    info: ConnectionInfo,
    since: Instant,
    cancel: CancellationToken,
}

impl Entry {
    fn is_unauthenticated(&self) -> bool {
        self.info.transport != Transport::Socket
            && !self.info.is_authenticated.load(Ordering::Relaxed)
            && !self.cancel.is_cancelled()
    }
}

impl Connections {
    /// Closes authenticated connections whose caller `is_revoked`, and returns their number.
    pub(crate) fn close_revoked(&self, is_revoked: impl Fn(&Caller) -> bool) -> usize {
        // Release the lock first, because `is_revoked` may read the state.
        let all: Vec<_> = self.0.open.lock().values().cloned().collect();
        // Only TLS connections have credentials that can be revoked.
        let should_close = |info: &ConnectionInfo| {
            info.transport == Transport::Tls
                && info.is_authenticated.load(Ordering::Relaxed)
                && is_revoked(&info.caller)
        };
        let revoked = all.into_iter().filter(|entry| !entry.cancel.is_cancelled() && should_close(&entry.info));
        // Security control: revoked-connections-closed
        revoked.map(|entry| entry.cancel.cancel()).count()
    }

    /// Closes connections that did not authenticate in time.
    pub(crate) fn close_unauthenticated(&self) {
        let open = self.0.open.lock();
        for entry in open.values().filter(|entry| entry.is_unauthenticated()) {
            let has_sent_request = entry.info.has_sent_request.load(Ordering::Relaxed);
            let timeout = if has_sent_request { UNAUTHENTICATED_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
            if entry.since.elapsed() > timeout {
                entry.cancel.cancel();
            }
        }
    }

    fn register(&self, stream: Pin<Box<dyn Stream>>, info: ConnectionInfo) -> Connection {
        let (id, cancel) = (self.0.next_id.fetch_add(1, Ordering::Relaxed), CancellationToken::new());
        let mut open = self.0.open.lock();
        open.insert(id, Entry { info: info.clone(), since: clock::now(), cancel: cancel.clone() });
        if open.len() > UNAUTHENTICATED_CONNECTIONS_MAX {
            let mut unauthenticated = open.values().filter(|entry| entry.is_unauthenticated());
            let oldest = unauthenticated.next().map(|entry| entry.cancel.clone());
            if unauthenticated.count() >= UNAUTHENTICATED_CONNECTIONS_MAX {
                oldest.inspect(CancellationToken::cancel);
            }
        }
        drop(open);
        let cancel = Box::pin(cancel.cancelled_owned());
        Connection { stream, info, connections: self.clone(), id, cancel, is_for_transfers: false }
    }
}

/// Leaves [`Connections`] when dropped.
pub(crate) struct Connection {
    stream: Pin<Box<dyn Stream>>,
    info: ConnectionInfo,
    connections: Connections,
    id: u64,
    cancel: Pin<Box<WaitForCancellationFutureOwned>>,
    is_for_transfers: bool,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.0.open.lock().remove(&self.id);
    }
}

trait Stream: AsyncRead + AsyncWrite + Send {}

impl<S: AsyncRead + AsyncWrite + Send> Stream for S {}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.cancel.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        self.stream.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// State shared by the accept loops.
#[derive(Clone)]
pub(crate) struct Acceptor<K> {
    /// Returns the TLS acceptor, once the node has a certificate.
    pub(crate) tls_server: K,
    pub(crate) connections: Connections,
    /// File descriptor budget for connections.
    pub(crate) descriptors_max: u64,
    pub(crate) tasks: Tasks,
    /// Stops the accept loops.
    pub(crate) shutdown: CancellationToken,
}

/// The accepted connections, for one server each.
pub(crate) struct Incoming {
    /// From nodes, for anything but Raft. Without mTLS there are none.
    pub(crate) transfers: ReceiverStream<io::Result<Connection>>,
    pub(crate) others: ReceiverStream<io::Result<Connection>>,
}

/// Accepts connections on the TCP listener and, if it can be bound, on the admin socket.
pub(crate) fn incoming<K: Fn() -> Option<PeerServer> + Clone + Send + Sync + 'static>(
    acceptor: Acceptor<K>,
    listener: TcpListener,
    socket: PathBuf,
) -> Incoming {
    let (sender, others) = mpsc::channel(ACCEPT_QUEUE_MAX);
    let (transfer_sender, transfers) = mpsc::channel(ACCEPT_QUEUE_MAX);
    let (tasks, mut handshakes) = (acceptor.tasks.clone(), EvictionQueue::default());
    tasks.spawn(TaskKind::Worker, "peer socket", serve_admin_socket(acceptor.clone(), socket, sender.clone()));
    tasks.spawn(TaskKind::Worker, "peer connections", async move {
        while let Some(accepted) = acceptor.shutdown.run_until_cancelled(listener.accept()).await {
            let stream = match accepted {
                Ok((stream, _)) if listener::exceeds_fd_budget(&stream, acceptor.descriptors_max) => continue,
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a peer connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let evicted = CancellationToken::new();
            handshakes.push(evicted.clone(), HANDSHAKES_MAX);
            let (acceptor, sender) = (acceptor.clone(), sender.clone());
            let transfer_sender = transfer_sender.clone();
            let tasks = acceptor.tasks.clone();
            tasks.spawn(TaskKind::Request, "peer handshake", async move {
                // Also cancel the token on completion, which marks the handshake as no longer pending.
                let pending_guard = evicted.clone().drop_guard();
                let result = tokio::select! {
                    result = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&acceptor, stream)) => result,
                    () = evicted.cancelled() => return,
                };
                drop(pending_guard);
                match result {
                    Ok(Ok(connection)) if connection.is_for_transfers => {
                        drop(transfer_sender.send(Ok(connection)).await);
                    }
                    Ok(Ok(connection)) => drop(sender.send(Ok(connection)).await),
                    Ok(Err(error)) => tracing::debug!(%error, "peer handshake failed"),
                    Err(_) => tracing::debug!("peer handshake timed out"),
                }
            });
        }
    });
    Incoming { transfers: ReceiverStream::new(transfers), others: ReceiverStream::new(others) }
}

async fn handshake<K: Fn() -> Option<PeerServer>>(acceptor: &Acceptor<K>, stream: TcpStream) -> io::Result<Connection> {
    listener::set_socket_options(&stream)?;
    tls::congestion::select(&stream);
    let remote = Some(stream.peer_addr()?.ip().to_canonical());
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first[0] == TLS_HANDSHAKE_BYTE {
        let server = (acceptor.tls_server)().ok_or_else(|| io::Error::other("this node has no certificate yet"))?;
        let (stream, caller) = server.accept(PeerSocket::new(stream)).await?;
        let is_for_transfers = PeerServer::is_for_transfers(&stream);
        let info = ConnectionInfo::new(Transport::Tls, caller, remote);
        let mut connection = acceptor.connections.register(Box::pin(stream), info);
        connection.is_for_transfers = is_for_transfers;
        return Ok(connection);
    }
    let info = ConnectionInfo::new(Transport::Plain { is_local: is_local_owner(&stream)? }, Caller::default(), remote);
    Ok(acceptor.connections.register(Box::pin(stream), info))
}

/// True if the client could also open the admin socket. A sidecar that relays remote clients has a user of its own.
fn is_local_owner(stream: &TcpStream) -> io::Result<bool> {
    let remote = stream.peer_addr()?.ip();
    if !remote.is_loopback() && remote != stream.local_addr()?.ip() {
        return Ok(false);
    }
    Ok(match tls::tcp_info::peer_user(stream) {
        Ok(user) => user.map(Uid::from_raw).is_some_and(|user| user.is_root() || user == Uid::effective()),
        // Where the system never tells, no node could be set up otherwise.
        Err(error) => matches!(
            error.raw_os_error().map(Errno::from_raw),
            None | Some(Errno::ENOENT | Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT | Errno::EOPNOTSUPP)
        ),
    })
}

/// Binds the admin socket. A stale socket file is replaced, but one that another process listens on is not.
fn bind_admin_socket(path: &Path) -> io::Result<UnixListener> {
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Waits briefly for the admin socket, which is bound shortly after the data directory appears. Returns whether it is
/// up.
pub(super) async fn wait_for_admin_socket(path: &Path) -> bool {
    let opened = async {
        while tokio::net::UnixStream::connect(path).await.is_err() {
            tokio::time::sleep(SOCKET_RETRY_DELAY / 5).await;
        }
    };
    tokio::time::timeout(SOCKET_RETRY_DELAY * 20, opened).await.is_ok()
}

async fn serve_admin_socket<K>(acceptor: Acceptor<K>, path: PathBuf, sender: mpsc::Sender<io::Result<Connection>>) {
    let mut has_logged = false;
    let socket = loop {
        match bind_admin_socket(&path) {
            Ok(socket) => break socket,
            Err(error) if error.kind() != io::ErrorKind::NotFound && !has_logged => {
                has_logged = true;
                tracing::info!(path = %path.display(), %error, "failed to bind the admin socket; will retry");
            }
            Err(_) => {}
        }
        tokio::select! {
            () = acceptor.shutdown.cancelled() => return,
            () = tokio::time::sleep(SOCKET_RETRY_DELAY) => {}
        }
    };
    while let Some(accepted) = acceptor.shutdown.run_until_cancelled(socket.accept()).await {
        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let node_uid = rustix::process::geteuid().as_raw();
        if !stream.peer_cred().is_ok_and(|peer| peer.uid() == node_uid || peer.uid() == 0) {
            tracing::warn!(code = "admin_socket_access_denied", "denied another user access to the admin socket");
            continue;
        }
        let info = ConnectionInfo::new(Transport::Socket, Caller::default(), None);
        if sender.send(Ok(acceptor.connections.register(Box::pin(stream), info))).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use test_support::skip::{Requirement, skip, skip_if_portable};

    use super::*;

    #[tokio::test]
    async fn another_local_user_is_not_an_owner() {
        if skip_if_portable("only Linux tells the user of a connection") {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let is_owner = async |user: Uid| {
            let client = TcpStream::connect(address).await.unwrap();
            std::os::unix::fs::fchown(&client, Some(user.as_raw()), None).unwrap();
            is_local_owner(&listener.accept().await.unwrap().0).unwrap()
        };
        assert!(is_owner(Uid::effective()).await);
        if Uid::effective().is_root() {
            assert!(!is_owner(Uid::from_raw(1337)).await);
        } else {
            skip(Requirement::Namespaces, "only root can give a socket to another user");
        }
    }
}
