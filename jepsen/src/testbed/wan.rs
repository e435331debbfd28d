//! The simulated wide-area network, which routes every packet between nodes.
//!
//! Each TUN device has a reader thread that forwards undelayed packets itself. Delayed packets go into a queue, from
//! which one more thread delivers them when they are due.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tun_rs::SyncDevice;

use super::packet::{PACKET_BYTES_MAX, Packet};
use crate::clock::Clock;
use crate::link::{Link, Links, Pair};

/// Destination and bytes of each delayed packet, keyed by arrival time and sequence number.
type PacketQueue = BTreeMap<(u64, u64), (usize, Vec<u8>)>;

/// Segments of one packet are delivered together if they arrive within this time.
const BATCH_NS: u64 = 2_000_000;
/// How often the delivery thread wakes while the queue is empty.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping this stops the delivery thread. The reader threads exit when the nodes' namespaces are deleted.
pub(crate) struct Wan(Arc<Router>);

impl Wan {
    /// Starts routing between `devices`, which are in member order.
    pub(super) fn start(devices: Vec<SyncDevice>, links: Links) -> Result<Wan, String> {
        let members = devices.len();
        let router = Arc::new(Router {
            devices,
            links: Mutex::new(links),
            clock: Clock::start(),
            queue: Mutex::default(),
            sequence: AtomicU64::new(0),
            wakeup: Condvar::new(),
            is_stopped: AtomicBool::new(false),
        });
        let wan = Wan(router.clone());
        for from in 0..members {
            let router = router.clone();
            spawn_thread(move || router.read_loop(from))?;
        }
        spawn_thread(move || router.delivery_loop())?;
        Ok(wan)
    }

    /// The bytes that were sent on a link, including dropped ones.
    pub(crate) fn sent_bytes(&self, pair: Pair) -> u64 {
        lock(&self.0.links).sent_bytes(pair)
    }

    /// Limits each member's total outgoing bytes per second.
    pub(crate) fn limit_uplink(&self, uplink: u64) {
        lock(&self.0.links).limit_uplink(uplink);
    }

    /// Replaces the properties that the links have without faults.
    pub(crate) fn set_baseline(&self, link: impl Fn(Pair) -> Link) {
        lock(&self.0.links).set_baseline(link);
    }

    /// Impairs the links of `pairs` until the guard is dropped.
    pub(crate) fn impair(&self, pairs: Vec<Pair>, impairment: Link) -> ImpairmentGuard<'_> {
        ImpairmentGuard { router: &self.0, handle: lock(&self.0.links).impair(pairs, impairment) }
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Removes a link impairment when dropped.
pub(crate) struct ImpairmentGuard<'a> {
    router: &'a Router,
    handle: u64,
}

impl Drop for ImpairmentGuard<'_> {
    fn drop(&mut self) {
        lock(&self.router.links).restore(self.handle);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn spawn_thread(work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let thread = thread::Builder::new().name("wan".to_owned()).spawn(|| {
        // A real network does not slow down when its hosts are busy. On Linux, this affects only the calling thread.
        rustix::process::setpriority_process(None, -15).ok();
        work();
    });
    thread.map(drop).map_err(|error| format!("cannot spawn a network thread: {error}"))
}

struct Router {
    devices: Vec<SyncDevice>,
    links: Mutex<Links>,
    clock: Clock,
    queue: Mutex<PacketQueue>,
    sequence: AtomicU64,
    wakeup: Condvar,
    is_stopped: AtomicBool,
}

impl Router {
    /// Reads and routes the packets that one member sends.
    fn read_loop(&self, from: usize) {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        // The read fails once the node's namespace is deleted.
        while let Ok(len) = self.devices[from].recv(&mut packet) {
            Packet::parse(&packet[..len]).inspect(|packet| self.route(from, packet));
        }
    }

    fn route(&self, from: usize, packet: &Packet<'_>) {
        let Some(to) = packet.destination().filter(|to| *to < self.devices.len() && *to != from) else { return };
        let now = self.clock.now();
        let mut links = lock(&self.links);
        let arrivals = Vec::from_iter(packet.segment_sizes().map(|bytes| links.arrival((from, to), bytes, now)));
        drop(links);
        let mut first = 0;
        for batch in arrivals.chunk_by(|a, b| a.map(|time| time / BATCH_NS) == b.map(|time| time / BATCH_NS)) {
            if let Some(Some(arrival)) = batch.last() {
                self.send(to, packet.extract(first..first + batch.len()), *arrival, now);
            }
            first += batch.len();
        }
    }

    fn send(&self, to: usize, packet: Vec<u8>, arrival: u64, now: u64) {
        if arrival <= now {
            self.write_packet(to, &packet);
            return;
        }
        let mut queue = lock(&self.queue);
        let is_next = queue.first_key_value().is_none_or(|((first, _), _)| arrival < *first);
        queue.insert((arrival, self.sequence.fetch_add(1, Ordering::Relaxed)), (to, packet));
        if is_next {
            self.wakeup.notify_one();
        }
    }

    fn write_packet(&self, to: usize, packet: &[u8]) {
        // A full queue or a deleted namespace drops the packet, as a real network would.
        self.devices[to].send(packet).ok();
    }

    /// Delivers queued packets when they are due.
    fn delivery_loop(&self) {
        let mut queue = lock(&self.queue);
        while !self.is_stopped.load(Ordering::Relaxed) {
            let next = queue.first_key_value().map(|((arrival, _), _)| *arrival);
            let wait =
                next.map_or(IDLE_INTERVAL, |arrival| Duration::from_nanos(arrival.saturating_sub(self.clock.now())));
            if wait.is_zero() {
                let due = queue.pop_first();
                drop(queue);
                due.into_iter().for_each(|(_, (to, packet))| self.write_packet(to, &packet));
                queue = lock(&self.queue);
            } else {
                let woken = self.wakeup.wait_timeout(queue, wait);
                queue = woken.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
    }
}
