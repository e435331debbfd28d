//! The keys that a running node reloads on SIGHUP or `cluster-cli node reload`.

pub const RELOADABLE_KEYS: &[&str] = &[
    "http.connections_max",
    "http.pulls_max",
    "http.pushes_max",
    "http.waiters_max",
    "http.manifests_bytes_max",
    "http.body_idle_max",
    "http.write_stall_max",
    "http.trusted_proxies",
    "http.proxy_protocol",
    "http.idle_max",
    "storage.cache_bytes",
    "storage.bucket_redirect",
    "upload.open_max",
    "upload.chunk_bytes_min",
    "replication.bandwidth",
    "replication.bandwidth_hours",
    "import.directories",
    "import.buckets",
    "import.bucket_endpoint",
    "import.bucket_credentials",
    "import.bucket_profile",
    "import.bucket_region",
    "import.bucket_virtual_hosted",
    "import.bucket_ca_file",
    "log.level",
    "log.access",
    "shutdown.lame_duck",
    "shutdown.resolvers_max",
    "shutdown.drain_max",
    "shutdown.handover_max",
];

/// The keys that differ between the running configuration and a newer one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigChanges {
    /// Changes that took effect immediately.
    pub applied: Vec<&'static str>,
    /// Changes that require a restart.
    pub after_restart: Vec<&'static str>,
}

impl ConfigChanges {
    /// Records a changed key. Returns true if it is reloadable.
    pub(super) fn record(&mut self, key: &'static str) -> bool {
        let is_reloadable = RELOADABLE_KEYS.contains(&key);
        let list = if is_reloadable { &mut self.applied } else { &mut self.after_restart };
        list.push(key);
        is_reloadable
    }
}
