//! Derives each service's settings from the node configuration.

use std::time::Duration;

use consensus::{Profile, SealKeys, bootstrap};
use domain::{ClusterId, StoreIdentity};
use tokio::sync::Semaphore;

use crate::capacity::Capacity;
use crate::config::value::{Count, Span};
use crate::config::{Config, Dns, StaleHead};
use crate::dns;

const DISK_SCRUB_INTERVAL: Span = Span(Duration::from_hours(30 * 24));
/// Object stores check their own disks, and bill every read.
const BUCKET_SCRUB_INTERVAL: Span = Span(Duration::from_hours(180 * 24));
/// The part of `writes.response_max` that is left for a request after its longest wait in the queue.
const TIME_AFTER_QUEUE: Duration = Duration::from_secs(4);

pub(super) fn blobs_config(node_config: &Config, cluster: ClusterId, capacity: Capacity) -> blobs::Config {
    let storage = &node_config.storage;
    let mut config = blobs::Config::new(node_config.blobs_directory(), cluster, storage.data.join("index"));
    config.bucket = node_config.bucket();
    config.bucket_cached = storage.bucket_cached;
    config.index_cache_bytes = storage.index_cache_bytes.0;
    config.chunk_cache_bytes_max = permits(storage.hot_bytes.map_or(capacity.default_hot_bytes(), |size| size.0));
    config.client_read_bytes_max = permits(capacity.scale(config.client_read_bytes_max as u64));
    let spare_descriptors = capacity.descriptors.saturating_sub(capacity.client_descriptors());
    config.read_files_max = config.read_files_max.min(permits(spare_descriptors / 4));
    config.pull_cache_bytes_max = storage.cache_bytes.0;
    config.uploads_open_max = uploads_open_max(node_config, capacity);
    config.reserve = node_config.reserve();
    // Replication permits deletions once it has checked the watermark.
    config.may_delete = false;
    config
}

pub(super) fn uploads_open_max(config: &Config, capacity: Capacity) -> usize {
    permits(config.upload.open_max.map_or(capacity.default_open_uploads(), |count| count.0))
}

fn permits(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)
}

/// The name server advertises `dns.server_addresses`, falling back to its listen address and then to the registry's
/// addresses.
pub(super) fn dns_settings(node_config: &Config) -> dns::Settings {
    let Dns { listen, addresses, server_addresses, rate_limit, round_trips, countries, check_delegation } =
        &node_config.dns;
    let listen_ip = listen.map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
    let servers = match (listen, listen_ip) {
        (None, _) => Vec::new(),
        (Some(_), _) if !server_addresses.0.is_empty() => server_addresses.0.clone(),
        (Some(_), Some(listen_ip)) => vec![listen_ip],
        (Some(_), None) => addresses.0.clone(),
    };
    dns::Settings {
        listen: *listen,
        addresses: addresses.0.clone(),
        servers,
        public_url: node_config.public_url(),
        checks_delegation: *check_delegation,
        rate_limit: rate_limit.0,
        measured_listener: round_trips.then_some(node_config.http.listen),
        countries: countries.clone(),
    }
}

pub(super) fn replication_config(node_config: &Config) -> replication::Config {
    let Config { raft, replication, storage, upload, .. } = node_config;
    let default_interval = if storage.bucket.is_some() { BUCKET_SCRUB_INTERVAL } else { DISK_SCRUB_INTERVAL };
    let scrub_every = storage.scrub_every.unwrap_or(default_interval);
    let base = match raft.profile {
        Profile::Auto => replication::Config::adaptive(),
        Profile::Lan => replication::Config::default(),
        Profile::Wan => replication::Config::wan(),
    };
    replication::Config {
        fetches_max: usize::try_from(replication.fetches_max.0).unwrap_or(usize::MAX),
        bandwidth: replication.bandwidth.map(|rate| rate.0),
        upload_expiry_ms: upload.expiry.as_ms(),
        scrub_bandwidth: (!scrub_every.0.is_zero()).then_some(storage.scrub_bandwidth.0),
        scrub_every_ms: scrub_every.as_ms(),
        // One period for load balancers to react, and one for the uploads that they sent meanwhile.
        leave_drain_ms: node_config.shutdown.lame_duck.as_ms().saturating_mul(2),
        leave_resolvers_ms_max: node_config.shutdown.resolvers_max.as_ms(),
        ..base
    }
}

pub(super) fn registry_config(node_config: &Config) -> registry::Config {
    let Config { reads, writes, .. } = node_config;
    registry::Config {
        durability_wait_max: writes.durability_wait_max.0,
        response_max: node_config.response_max(),
        allows_overtime: writes.response_max.is_none(),
        serve_stale_head: reads.stale_head == StaleHead::Serve,
        pull_count_interval: reads.pull_count_interval.0,
        ..registry::Config::default()
    }
}

pub(super) fn pull_log_settings(
    config: &Config,
    metadata: &consensus::Handle,
    is_new_node: bool,
) -> pull_log::Settings {
    pull_log::Settings {
        directory: config.storage.data.join("pulls"),
        keep_ms: config.pulls.keep.0.map(|period| period.as_ms()),
        bytes_max: config.pulls.bytes_max.0,
        cluster: metadata.identity().cluster.to_string(),
        is_new_node,
        previous_boot: metadata.writes.previous_boot().unwrap_or_default(),
    }
}

/// Returns the callback that formats the blob store during bootstrap. An existing store keeps its id.
pub(crate) fn format_store(config: &Config) -> bootstrap::FormatStore {
    let (root, bucket) = (config.blobs_directory(), config.bucket());
    let time_budget = config.storage.prefixes_max.0;
    Box::new(move |cluster, applicant| {
        let formatted = match &bucket {
            Some(bucket) => blobs::format_bucket(&root, bucket, cluster, applicant),
            None => blobs::format(&root, cluster, false)
                .inspect(|_| blobs::make_prefixes(&root, time_budget))
                .map(StoreIdentity::from),
        };
        formatted.map_err(|error| error.to_string())
    })
}

/// `seal_keys` encrypt the node's secrets at rest.
pub fn consensus_config(config: &Config, seal_keys: SealKeys) -> consensus::Config {
    let Config { peer, storage, raft, reads, .. } = config;
    consensus::Config {
        data: storage.data.clone(),
        peer_address: config.peer_address(),
        via: peer.via.0.clone(),
        profile: raft.profile,
        strict_wait_ms_max: reads.strict_wait_max.map(Span::as_ms),
        failover_wait_ms_max: reads.failover_wait_max.map(Span::as_ms),
        read_leases: reads.lease,
        log_cache_bytes: usize::try_from(raft.log_cache_bytes.0).unwrap_or(usize::MAX),
        state_cache_bytes: usize::try_from(raft.state_cache_bytes.0).unwrap_or(usize::MAX),
        log_entries_kept: raft.log_entries_kept.0,
        leader_placement_window: raft.leader_placement_window.0,
        snapshot_every: raft.snapshot_every.0,
        log_bytes_max: raft.log_bytes_max.0,
        store_incarnation: 0,
        insecure: peer.insecure,
        witness: false,
        login: false,
        token: None,
        existing_store: None,
        bucket: None,
        seal_keys,
        format_level_max: raft
            .format_level_max
            .map_or(state::FORMAT_LEVEL, |level| u32::try_from(level.0).unwrap_or(u32::MAX).min(state::FORMAT_LEVEL)),
    }
}

/// The configured number of connections, or the default. Warns if the descriptors allow fewer than are configured.
fn connections_max(config: &Config, capacity: Capacity) -> u64 {
    let Some(Count(wanted)) = config.http.connections_max else { return capacity.default_connections() };
    let connections_max = wanted.min(capacity.connections_max());
    if connections_max < wanted {
        tracing::warn!(
            code = "connection_limit_reduced",
            descriptors = capacity.descriptors,
            connections_max,
            wanted,
            "connection limit reduced below the configured value; raise the open file limit"
        );
    }
    connections_max
}

/// Caps each pool at the connection limit. A larger pool would never fill, so its fair-share reserve would have no
/// effect.
pub(super) fn http_settings(config: &Config, capacity: Capacity) -> node_http::Settings {
    let http = &config.http;
    let connections_max = connections_max(config, capacity);
    let pool =
        |count: Option<Count>, default: u64| permits(count.map_or(default, |count| count.0).min(connections_max));
    node_http::Settings {
        connections_max: permits(connections_max),
        descriptors_max: capacity.client_descriptors(),
        pulls_max: pool(http.pulls_max, connections_max),
        pushes_max: pool(http.pushes_max, capacity.default_pushes()),
        waiters_max: pool(http.waiters_max, connections_max),
        queue_time_max: config.response_max().saturating_sub(TIME_AFTER_QUEUE),
        manifest_bytes_max: permits(http.manifests_bytes_max.0),
        body_idle_max: http.body_idle_max.0,
        write_stall_max: http.write_stall_max.0,
        chunk_bytes_min: config.upload.chunk_bytes_min.map(|size| size.0),
        trusted_proxies: http.trusted_proxies.0.clone(),
        proxy_protocol: http.proxy_protocol.0.clone(),
        idle_max: http.idle_max.map(|span| span.0),
        public_url: http.public_url.as_ref().map(|url| url.0.as_str().into()),
        local_names: config.upstream.local_names.0.clone(),
        redirected_networks: config.storage.bucket_redirect.0.clone(),
        plain: http.plain,
        stale_permissions_max: http.stale_permissions_max.map(|span| span.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_scrubbed_less_often_by_default() {
        let days = |keys: &str| {
            let loaded = Config::parse("node.toml", &format!("[storage]\n{keys}"), &[], false, false);
            replication_config(&loaded.expect("valid config").config).scrub_every_ms / 86_400_000
        };
        assert_eq!(["", "bucket = 's3://b'", "bucket = 's3://b'\nscrub_every = '30d'"].map(days), [30, 180, 30]);
    }

    #[test]
    fn bootstrap_creates_prefix_directories_within_time_budget() {
        let created_within = |time: &str| {
            let directory = tempfile::tempdir().expect("create temp dir");
            let text = format!("[storage]\ndata = {:?}\nprefixes_max = {time:?}", directory.path());
            let config = Config::parse("node.toml", &text, &[], false, false).expect("valid config").config;
            let applicant =
                domain::StoreApplicant { member: domain::MemberId(1), has_siblings: false, stores: Vec::new() };
            format_store(&config)(ClusterId([1; 16]), applicant).expect("format store");
            std::fs::read_dir(config.blobs_directory().join("data/sha256")).expect("read blob directory").count()
        };
        assert_eq!([created_within("0s"), created_within("1h")], [0, 4096]);
    }

    #[test]
    fn small_machine_reduces_the_storage_defaults_but_not_configured_limits() {
        let limits = |text: &str| {
            let config = Config::parse("node.toml", text, &[], false, false).expect("valid config").config;
            let capacity = Capacity { memory_bytes: 256 << 20, descriptors: 1024 };
            let blobs = blobs_config(&config, ClusterId([1; 16]), capacity);
            [blobs.chunk_cache_bytes_max >> 20, blobs.uploads_open_max, blobs.read_files_max]
        };
        assert_eq!(limits(""), [32, 1024, 64]);
        assert_eq!(limits("[storage]\nhot_bytes = '200MiB'\n[upload]\nopen_max = 5000"), [200, 5000, 64]);
    }

    #[test]
    fn configured_response_deadline_disables_overtime() {
        let allows_overtime = |text: &str| {
            let config = Config::parse("node.toml", text, &[], false, false).expect("valid config").config;
            registry_config(&config).allows_overtime
        };
        assert_eq!(["", "[writes]\nresponse_max = '30s'"].map(allows_overtime), [true, false]);
    }

    #[test]
    fn http_settings_follow_config() {
        let parse = |text: &str| Config::parse("node.toml", text, &[], false, false).expect("valid config").config;
        let capacity = Capacity { memory_bytes: 1 << 30, descriptors: 20_000 };
        let http_settings = |config: &Config| http_settings(config, capacity);
        let derived = node_http::Settings {
            connections_max: 17_790,
            descriptors_max: 18_976,
            pulls_max: 17_790,
            pushes_max: 4096,
            waiters_max: 17_790,
            ..node_http::Settings::default()
        };
        assert_eq!(http_settings(&parse("")), derived);
        assert_eq!(http_settings(&parse("[http]\nconnections_max = 50000")), derived, "descriptors cap the limit");
        let set = "[http]\nconnections_max = 7\npulls_max = 5\npushes_max = 4\nwaiters_max = 3\n\
                   manifests_bytes_max = \"4MiB\"\n\
                   body_idle_max = \"2s\"\nwrite_stall_max = \"3s\"\ntrusted_proxies = [\"10.0.0.0/8\"]\n\
                   proxy_protocol = [\"172.16.0.0/24\"]\nidle_max = \"11m\"\n\
                   stale_permissions_max = \"1h\"\n[upload]\nchunk_bytes_min = \"5MiB\"\n\
                   [storage]\nbucket_redirect = [\"192.0.2.0/24\"]";
        let expected = node_http::Settings {
            connections_max: 7,
            descriptors_max: 18_976,
            pulls_max: 5,
            pushes_max: 4,
            waiters_max: 3,
            queue_time_max: Duration::from_secs(15),
            manifest_bytes_max: 4 << 20,
            body_idle_max: Duration::from_secs(2),
            write_stall_max: Duration::from_secs(3),
            chunk_bytes_min: Some(5 << 20),
            trusted_proxies: vec!["10.0.0.0/8".parse().expect("valid network")],
            proxy_protocol: vec!["172.16.0.0/24".parse().expect("valid network")],
            idle_max: Some(Duration::from_mins(11)),
            redirected_networks: vec!["192.0.2.0/24".parse().expect("valid network")],
            public_url: None,
            local_names: Vec::new(),
            plain: false,
            stale_permissions_max: Some(Duration::from_hours(1)),
        };
        assert_eq!(http_settings(&parse(set)), expected);
        let few = http_settings(&parse("[http]\nconnections_max = 7"));
        assert_eq!(
            [few.pulls_max, few.pushes_max, few.waiters_max],
            [7; 3],
            "pools are capped at the connection limit"
        );
    }
}
