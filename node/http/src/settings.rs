//! The settings of an HTTP listener.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

const IDLE_MAX: Duration = Duration::from_mins(2);
/// A proxy answers 502 if the node closes a connection just as it is reused. Google Cloud's keep theirs for 600 s.
const PROXY_IDLE_MAX: Duration = Duration::from_mins(11);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Further connections wait in the kernel's accept queue, which costs the node nothing.
    pub connections_max: usize,
    /// The descriptors that connections and uploads may use. The remaining ones are reserved for the node's own work.
    pub descriptors_max: u64,
    /// Concurrent pulls. Further ones are queued.
    pub pulls_max: usize,
    /// Concurrent pushes. Further ones are queued.
    pub pushes_max: usize,
    /// Waiting requests, in addition to pulls and pushes.
    pub waiters_max: usize,
    /// How long a request is queued before it gets 429.
    pub queue_time_max: Duration,
    /// Total size of the manifests being received. Further requests wait briefly and then get 429.
    pub manifest_bytes_max: usize,
    /// Idle timeout for request bodies.
    pub body_idle_max: Duration,
    /// How long a client may stop reading a response, during which it holds a request permit.
    pub write_stall_max: Duration,
    /// The advertised `OCI-Chunk-Min-Length`. Smaller chunks are still accepted.
    pub chunk_bytes_min: Option<u64>,
    /// Proxies whose forwarding headers are honoured.
    pub trusted_proxies: Vec<IpNet>,
    /// TCP load balancers whose PROXY protocol header is honoured.
    pub proxy_protocol: Vec<IpNet>,
    /// How long a connection may wait for its next request. `None` chooses by peer.
    pub idle_max: Option<Duration>,
    /// `http.public_url`, if it is set.
    pub public_url: Option<Arc<str>>,
    /// Further values of `ns` that name this registry.
    pub local_names: Vec<String>,
    /// Client networks that are redirected to the bucket for large blobs.
    pub redirected_networks: Vec<IpNet>,
    /// Also accept plain HTTP on a TLS port.
    pub plain: bool,
    /// How long local permissions are trusted without quorum. `None` means no limit.
    pub stale_permissions_max: Option<Duration>,
}

impl Settings {
    pub(super) fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&peer.to_canonical()))
    }

    pub(super) fn is_tcp_proxy(&self, peer: IpAddr) -> bool {
        self.proxy_protocol.iter().any(|network| network.contains(&peer.to_canonical()))
    }

    /// Includes the time to receive the next request's headers.
    pub(super) fn idle_timeout(&self, peer: IpAddr) -> Duration {
        self.idle_max.unwrap_or(if self.is_trusted_proxy(peer) { PROXY_IDLE_MAX } else { IDLE_MAX })
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            connections_max: 4096,
            descriptors_max: u64::MAX,
            pulls_max: 1024,
            pushes_max: 512,
            waiters_max: 1024,
            queue_time_max: Duration::from_secs(15),
            manifest_bytes_max: 64 * 1024 * 1024,
            body_idle_max: Duration::from_mins(1),
            write_stall_max: Duration::from_mins(1),
            chunk_bytes_min: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: Vec::new(),
            idle_max: None,
            redirected_networks: Vec::new(),
            public_url: None,
            local_names: Vec::new(),
            plain: false,
            stale_permissions_max: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_proxy_may_idle_longer_than_cloud_balancers_do() {
        let trusted_proxies = vec!["10.0.0.0/24".parse().expect("valid network")];
        let settings = Settings { trusted_proxies, ..Settings::default() };
        assert!(settings.idle_timeout([10, 0, 0, 1].into()) >= Duration::from_secs(620));
        assert_eq!(settings.idle_timeout([10, 0, 1, 1].into()), IDLE_MAX);
    }
}
