//! The clients of a rollout: how many there are, and how they reach the registry.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::region::HttpTransport;

/// The layers of each image. A client transfers them in parallel, and never has more connections than this.
pub const LAYERS: usize = 3;
/// How long Docker 29 and containerd 2.3 wait for response headers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Descriptors and ports that are left for everything other than the clients.
const SPARE_SOCKETS: u64 = 512;

/// How fast layers are transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Each transfer has its own rate, between 0.25 and 1 MiB/s.
    Throttled,
    /// Each transfer stops after its headers until [`super::Rollout::finish`], so that all overlap on a machine of any
    /// speed. Only a few clients connect at a time, and only a few transfers continue at a time.
    Held,
    Unlimited,
    /// Like `Unlimited`, with the kernel's default socket buffers, which can take a whole layer.
    Burst,
}

#[derive(Clone, Debug)]
pub struct Fleet {
    /// The registry.
    pub address: SocketAddr,
    pub transport: HttpTransport,
    /// The `name:secret` with which every client fetches its own token.
    pub login: Option<String>,
    /// The address of all clients. `None` leaves the choice to the kernel.
    pub source: Option<IpAddr>,
    pub clients: usize,
    pub pace: Pace,
    /// The longest wait for a connection, for response headers, or for progress on a body.
    pub timeout: Duration,
}

impl Fleet {
    /// Throttled clients that use plain HTTP and have no login.
    pub fn new(address: SocketAddr, clients: usize) -> Fleet {
        Fleet {
            address,
            transport: HttpTransport::Plain,
            login: None,
            source: None,
            clients,
            pace: Pace::Throttled,
            timeout: RESPONSE_TIMEOUT,
        }
    }
}

/// The largest fleet that fits this process's hard limit on open files, and the range of ephemeral ports.
pub fn clients_max() -> usize {
    let descriptors = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let sockets = descriptors.min(ephemeral_ports().unwrap_or(u16::MAX.into()));
    sockets.saturating_sub(SPARE_SOCKETS) as usize / LAYERS
}

fn ephemeral_ports() -> Option<u64> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let (first, last) = range.trim().split_once('\t')?;
    (last.parse::<u64>().ok()? + 1).checked_sub(first.parse().ok()?)
}
