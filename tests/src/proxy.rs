//! A TCP proxy for one directed link between nodes. It injects latency, bandwidth limits, partitions and resets.
//!
//! Latency uses a queue: each byte leaves `one_way` after it arrived, so throughput is unaffected. A partition holds
//! all bytes and new connections without closing anything, like a network that drops packets. Healing delivers the held
//! bytes. A reset closes all open connections.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Size of the read buffer.
const PIECE_BYTES: usize = 64 * 1024;
/// Queue length per connection and direction. It holds 64 MiB, which is more than half a second at 1 Gbit/s.
const PIECES_MAX: usize = 1024;
/// A shared limit makes up for this much idle time, so that late timers cost no bandwidth.
const TIMER_SLACK: Duration = Duration::from_millis(20);
/// Nodes keep dialling the proxies of spare node ids, so connections that waited for ever would use up the descriptors.
const TARGET_TIMEOUT: Duration = Duration::from_secs(60);

/// The link's current settings.
#[derive(Clone, Debug, Default)]
struct State {
    target: Option<String>,
    one_way: Duration,
    /// Bytes per second for each connection and direction.
    rate_max: Option<u64>,
    request_limit: Option<Arc<SharedLimit>>,
    reply_limit: Option<Arc<SharedLimit>>,
    is_partitioned: bool,
    are_replies_held: bool,
    resets: u64,
    counters: Arc<Counters>,
}

impl State {
    fn shared_limit(&self, flow: Flow) -> Option<&SharedLimit> {
        match flow {
            Flow::Request => self.request_limit.as_deref(),
            Flow::Reply => self.reply_limit.as_deref(),
        }
    }
}

/// A bandwidth that all connections share.
#[derive(Debug)]
struct SharedLimit {
    bytes_per_second: u64,
    free_at: Mutex<Instant>,
}

impl SharedLimit {
    /// Queues bytes behind those of the other connections, and returns when they will have crossed.
    fn reserve(&self, ready_at: Instant, bytes: usize) -> Instant {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let start = (ready_at - TIMER_SLACK).max(*free_at);
        *free_at = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *free_at
    }
}

/// Totals over all connections.
#[derive(Debug, Default)]
struct Counters {
    connections: AtomicU64,
    round_trips: AtomicU64,
    request_bytes: AtomicU64,
    reply_bytes: AtomicU64,
}

impl Counters {
    fn bytes(&self, flow: Flow) -> &AtomicU64 {
        match flow {
            Flow::Request => &self.request_bytes,
            Flow::Reply => &self.reply_bytes,
        }
    }
}

/// Which way bytes flow on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// From the side that dialled.
    Request,
    /// To the side that dialled.
    Reply,
}

/// A running proxy. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    state: watch::Sender<State>,
    _tasks: JoinSet<()>,
}

impl Proxy {
    /// Listens on a free loopback port. Connections wait up to a minute for a target.
    pub async fn listen() -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let (state, receiver) = watch::channel(State::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, receiver));
        Ok(Proxy { address, state, _tasks: tasks })
    }

    /// The address to dial instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards connections to `target` (`host:port`).
    pub fn set_target(&self, target: String) {
        self.state.send_modify(|state| state.target = Some(target));
    }

    /// Delays every byte by `one_way`; a round trip takes twice that.
    pub fn delay(&self, one_way: Duration) {
        self.state.send_modify(|state| state.one_way = one_way);
    }

    /// Limits the bandwidth of each connection and direction.
    pub fn throttle(&self, bytes_per_second: u64) {
        self.state.send_modify(|state| state.rate_max = Some(bytes_per_second));
    }

    /// Limits the total bandwidth of the replies on all connections, like a server's uplink.
    pub fn limit_replies(&self, bytes_per_second: u64) {
        let limit = Arc::new(SharedLimit { bytes_per_second, free_at: Mutex::new(Instant::now()) });
        self.state.send_modify(|state| state.reply_limit = Some(limit));
    }

    /// Limits the total bandwidth towards the target: this proxy's requests, and the replies of the `reverse` one.
    pub fn limit_direction(&self, reverse: &Proxy, bytes_per_second: u64) {
        reverse.limit_replies(bytes_per_second);
        let limit = reverse.state.borrow().reply_limit.clone();
        self.state.send_modify(|state| state.request_limit = limit);
    }

    /// Holds all traffic until the link is healed.
    pub fn partition(&self) {
        self.state.send_modify(|state| state.is_partitioned = true);
    }

    /// Holds the bytes that flow back to the side that dialled. Requests still arrive.
    pub fn hold_replies(&self) {
        self.state.send_modify(|state| state.are_replies_held = true);
    }

    /// Delivers the held bytes and resumes forwarding.
    pub fn heal(&self) {
        self.state.send_modify(|state| (state.is_partitioned, state.are_replies_held) = (false, false));
    }

    /// How often a connection's target has replied after receiving bytes. This needs no knowledge of the protocol, so
    /// it works through TLS. Requests that wait for each other count once each, and background traffic counts too.
    pub fn round_trips(&self) -> u64 {
        self.state.borrow().counters.round_trips.load(Ordering::Relaxed)
    }

    /// The connections that the proxy has accepted so far.
    pub fn connections(&self) -> u64 {
        self.state.borrow().counters.connections.load(Ordering::Relaxed)
    }

    /// The bytes that have crossed the link in one direction. Bytes that are still delayed or held do not count.
    pub fn bytes(&self, flow: Flow) -> u64 {
        self.state.borrow().counters.bytes(flow).load(Ordering::Relaxed)
    }

    /// Closes every open connection.
    pub fn reset(&self) {
        self.state.send_modify(|state| state.resets += 1);
    }
}

async fn accept(listener: TcpListener, state: watch::Receiver<State>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, _)) = accepted {
                    state.borrow().counters.connections.fetch_add(1, Ordering::Relaxed);
                    connections.spawn(handle_connection(stream, state.clone()));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn handle_connection(client: TcpStream, state: watch::Receiver<State>) {
    let resets = state.borrow().resets;
    let mut watched = state.clone();
    tokio::select! {
        _ = watched.wait_for(|state| state.resets != resets) => {}
        () = forward(client, state) => {}
    }
}

async fn forward(client: TcpStream, mut state: watch::Receiver<State>) {
    if tokio::time::timeout(TARGET_TIMEOUT, state.wait_for(|state| state.target.is_some())).await.is_err() {
        return;
    }
    // The kernel has already completed the TCP handshake, so add its round trip here.
    let (target, one_way) = match state.wait_for(|state| !state.is_partitioned).await {
        Ok(open) => (open.target.clone().unwrap_or_default(), open.one_way),
        Err(_) => return,
    };
    tokio::time::sleep(one_way * 2).await;
    let Ok(server) = TcpStream::connect(&target).await else { return };
    if client.set_nodelay(true).is_err() || server.set_nodelay(true).is_err() {
        return;
    }
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    // Each direction ends independently, which preserves half-closed connections.
    let is_reply_due = AtomicBool::new(false);
    tokio::join!(
        pump(client_read, server_write, state.clone(), Flow::Request, &is_reply_due),
        pump(server_read, client_write, state, Flow::Reply, &is_reply_due),
    );
}

/// Queued bytes and their delivery time. Empty bytes mark the end of the stream.
struct QueuedBytes {
    due: Instant,
    bytes: Bytes,
}

async fn pump(
    read: OwnedReadHalf,
    write: OwnedWriteHalf,
    state: watch::Receiver<State>,
    flow: Flow,
    is_reply_due: &AtomicBool,
) {
    let (sender, receiver) = mpsc::channel(PIECES_MAX);
    tokio::join!(
        read_into_queue(read, sender, state.clone(), flow, is_reply_due),
        write_from_queue(write, receiver, state, flow, is_reply_due)
    );
}

async fn read_into_queue(
    mut read: OwnedReadHalf,
    sender: mpsc::Sender<QueuedBytes>,
    state: watch::Receiver<State>,
    flow: Flow,
    is_reply_due: &AtomicBool,
) {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(PIECE_BYTES);
        let bytes_read = read.read_buf(&mut buffer).await.unwrap_or(0);
        if flow == Flow::Reply && bytes_read > 0 && is_reply_due.swap(false, Ordering::Relaxed) {
            state.borrow().counters.round_trips.fetch_add(1, Ordering::Relaxed);
        }
        let due = Instant::now() + state.borrow().one_way;
        if sender.send(QueuedBytes { due, bytes: buffer.split().freeze() }).await.is_err() || bytes_read == 0 {
            return;
        }
    }
}

async fn write_from_queue(
    mut write: OwnedWriteHalf,
    mut pieces: mpsc::Receiver<QueuedBytes>,
    mut state: watch::Receiver<State>,
    flow: Flow,
    is_reply_due: &AtomicBool,
) {
    let mut free_at = Instant::now();
    while let Some(held) = pieces.recv().await {
        let rate_max = state.borrow().rate_max;
        let transfer_seconds = rate_max.map_or(0.0, |rate| held.bytes.len() as f64 / rate as f64);
        free_at = free_at.max(held.due) + Duration::from_secs_f64(transfer_seconds);
        // Reserving before the delay has passed would keep the link idle until then.
        tokio::time::sleep_until(free_at).await;
        if let Some(limit) = state.borrow().shared_limit(flow) {
            free_at = limit.reserve(free_at, held.bytes.len());
        }
        tokio::time::sleep_until(free_at).await;
        let is_held = |state: &State| state.is_partitioned || (state.are_replies_held && flow == Flow::Reply);
        if state.wait_for(|state| !is_held(state)).await.is_err() {
            return;
        }
        is_reply_due.fetch_or(flow == Flow::Request, Ordering::Relaxed);
        state.borrow().counters.bytes(flow).fetch_add(held.bytes.len() as u64, Ordering::Relaxed);
        let done = if held.bytes.is_empty() { write.shutdown().await } else { write.write_all(&held.bytes).await };
        if done.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;
    use tokio::time::{Instant, timeout};

    use super::{Flow, Proxy};
    use crate::cluster::WAIT_TIMEOUT;
    use crate::wait;

    /// Starts an echo server behind a proxy.
    async fn echo() -> (Proxy, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port is free");
        let target = listener.local_addr().expect("the listener is bound").to_string();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut open = JoinSet::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                open.spawn(async move {
                    let (mut read, mut write) = stream.split();
                    tokio::io::copy(&mut read, &mut write).await.ok();
                });
            }
        });
        let proxy = Proxy::listen().await.expect("a loopback port is free");
        proxy.set_target(target);
        (proxy, tasks)
    }

    async fn write_bytes(stream: &mut TcpStream, payload: &[u8]) {
        stream.write_all(payload).await.expect("the write succeeds");
    }

    async fn read_bytes(stream: &mut TcpStream, len: usize) -> Vec<u8> {
        let mut echoed = vec![0; len];
        stream.read_exact(&mut echoed).await.expect("the read succeeds");
        echoed
    }

    #[tokio::test]
    async fn forwards_bytes_in_order_and_eof() {
        let (proxy, _server) = echo().await;
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        let payload: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
        let (mut read, mut write) = stream.split();
        let send = async {
            write.write_all(&payload).await.expect("the write succeeds");
            write.shutdown().await.expect("the shutdown succeeds");
        };
        let mut echoed = Vec::new();
        let receive = async { read.read_to_end(&mut echoed).await.expect("EOF is forwarded") };
        tokio::join!(send, receive);
        assert!(echoed == payload, "echoed bytes differ");
    }

    #[tokio::test]
    async fn delay_takes_a_round_trip_and_keeps_bandwidth() {
        let (proxy, _server) = echo().await;
        proxy.delay(Duration::from_millis(40));
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        write_bytes(&mut stream, b"warm").await;
        read_bytes(&mut stream, 4).await;
        let start = Instant::now();
        write_bytes(&mut stream, b"ping").await;
        read_bytes(&mut stream, 4).await;
        assert!(start.elapsed() >= Duration::from_millis(80), "a round trip took {:?}", start.elapsed());
        // These are at least 256 pieces. Delayed one after the other, they would miss the deadline on any machine.
        proxy.delay(Duration::from_millis(500));
        let (mut read, mut write) = stream.split();
        let block = vec![7; 32 * 1024 * 1024];
        let mut echoed = vec![0; block.len()];
        let both = async { tokio::join!(write.write_all(&block), read.read_exact(&mut echoed)) };
        let (sent, received) = timeout(WAIT_TIMEOUT, both).await.expect("delays add up instead of overlapping");
        sent.and(received.map(drop)).expect("the link passes bytes");
    }

    #[tokio::test]
    async fn throttle_limits_bandwidth() {
        let (proxy, _server) = echo().await;
        proxy.throttle(1024 * 1024);
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        let start = Instant::now();
        let block = vec![7; 512 * 1024];
        let (mut read, mut write) = stream.split();
        let mut echoed = vec![0; block.len()];
        let (sent, received) = tokio::join!(write.write_all(&block), read.read_exact(&mut echoed));
        sent.and(received.map(drop)).expect("the link passes bytes");
        assert!(start.elapsed() >= Duration::from_millis(450), "512 KiB at 1 MiB/s took only {:?}", start.elapsed());
    }

    #[tokio::test]
    async fn connections_share_the_limit_on_replies() {
        let (proxy, _server) = echo().await;
        proxy.limit_replies(1024 * 1024);
        let exchange = async || {
            let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
            write_bytes(&mut stream, &[7; 128 * 1024]).await;
            read_bytes(&mut stream, 128 * 1024).await
        };
        let start = Instant::now();
        tokio::join!(exchange(), exchange());
        assert!(start.elapsed() >= Duration::from_millis(240), "256 KiB at 1 MiB/s took only {:?}", start.elapsed());
    }

    #[tokio::test]
    async fn partition_holds_traffic_until_healed() {
        let (proxy, _server) = echo().await;
        let mut old = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        write_bytes(&mut old, b"one").await;
        assert_eq!(read_bytes(&mut old, 3).await, b"one");
        proxy.partition();
        write_bytes(&mut old, b"two").await;
        let mut new = TcpStream::connect(proxy.address()).await.expect("the kernel accepts");
        write_bytes(&mut new, b"new").await;
        let held = timeout(Duration::from_millis(200), read_bytes(&mut old, 3)).await;
        assert!(held.is_err(), "bytes crossed a partition");
        proxy.heal();
        assert_eq!(read_bytes(&mut new, 3).await, b"new");
        assert_eq!(read_bytes(&mut old, 3).await, b"two");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_a_target_is_closed() {
        let proxy = Proxy::listen().await.expect("a loopback port is free");
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        assert_eq!(stream.read(&mut [0]).await.expect("the proxy closes the connection"), 0);
    }

    #[tokio::test]
    async fn each_exchange_counts_as_one_round_trip() {
        let (proxy, _server) = echo().await;
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        for exchanges in 1..=3 {
            write_bytes(&mut stream, b"ping").await;
            read_bytes(&mut stream, 4).await;
            assert_eq!(proxy.round_trips(), exchanges);
        }
        assert_eq!(proxy.connections(), 1);
    }

    #[tokio::test]
    async fn requests_arrive_while_replies_are_held() {
        let (proxy, _server) = echo().await;
        proxy.hold_replies();
        let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        write_bytes(&mut stream, b"ping").await;
        let has_replied = || async { (proxy.round_trips() == 1).then_some(()).ok_or_else(String::new) };
        wait::until("the server to reply", WAIT_TIMEOUT, has_replied).await;
        assert!(timeout(Duration::from_millis(200), read_bytes(&mut stream, 4)).await.is_err(), "a held reply arrived");
        assert_eq!((proxy.bytes(Flow::Request), proxy.bytes(Flow::Reply)), (4, 0));
        proxy.heal();
        assert_eq!(read_bytes(&mut stream, 4).await, b"ping");
        assert_eq!(proxy.bytes(Flow::Reply), 4);
    }

    #[tokio::test]
    async fn reset_closes_only_existing_connections() {
        let (proxy, _server) = echo().await;
        let mut old = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        write_bytes(&mut old, b"one").await;
        read_bytes(&mut old, 3).await;
        proxy.reset();
        let mut rest = Vec::new();
        let ended = timeout(WAIT_TIMEOUT, old.read_to_end(&mut rest)).await.expect("the connection ends");
        assert!(ended.is_err() || rest.is_empty());
        let mut new = TcpStream::connect(proxy.address()).await.expect("the proxy is listening");
        write_bytes(&mut new, b"new").await;
        assert_eq!(read_bytes(&mut new, 3).await, b"new");
    }
}
