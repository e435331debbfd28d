//! The settings of an HTTP listener.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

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
            redirected_networks: Vec::new(),
            public_url: None,
            local_names: Vec::new(),
            plain: false,
            stale_permissions_max: None,
        }
    }
}
