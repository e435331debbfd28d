//! Defines every configuration key with its type, default and help text. The parser, the example file and the docs are
//! generated from these definitions.

use std::net::SocketAddr;
use std::path::PathBuf;

use consensus::{LeaseMode, Profile};
use domain::bandwidth::BandwidthSchedule;
use domain::{AvailabilityZone, Coordinates, Durability, MemberName, RegionName};

use super::reader::Reader;
use super::reload::{ConfigChanges, RELOADABLE_KEYS};
use super::schema::Preset::{Set, Unset};
use super::schema::{Key, Section, WrittenValues};
use super::value::{
    AbsolutePaths, Addresses, Bandwidth, BootstrapMode, BucketUrls, ByteSize, Count, Endpoint, HostPort, HostPorts,
    Hosts, Interval, LogFormat, LogLevel, Networks, OtlpProtocol, Programs, Ratio, Retention, Span, StaleHead,
    UnixMillis, Url, Value, Via,
};

macro_rules! sections {
    ($(
        $(#[doc = $doc:literal])+
        $struct:ident in $section:ident {
            $($(#[doc = $key_doc:literal])+ $key:ident: $type:ty = $preset:expr;)+
        }
    )+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Clone, Debug, PartialEq)]
            pub struct $struct {
                $($(#[doc = $key_doc])+ pub $key: $type,)+
            }

            impl $struct {
                const SECTION: Section = Section {
                    name: stringify!($section),
                    doc: &[$($doc),+],
                    keys: &[$(Key {
                        path: concat!(stringify!($section), ".", stringify!($key)),
                        type_name: <$type>::NAME,
                        name: stringify!($key),
                        doc: &[$($key_doc),+],
                        preset: $preset,
                    }),+],
                };

                // Read every key before failing, so that all errors are reported together.
                fn read(reader: &mut Reader) -> Option<Self> {
                    $(let $key = reader.take::<$type>(concat!(stringify!($section), ".", stringify!($key)), $preset);)+
                    Some($struct { $($key: $key?),+ })
                }

                fn apply_reloadable(&mut self, newer: &Self, changes: &mut ConfigChanges) {
                    $(
                        let key = concat!(stringify!($section), ".", stringify!($key));
                        if self.$key != newer.$key && changes.record(key) {
                            self.$key = newer.$key.clone();
                        }
                    )+
                }
            }
        )+

        /// The settings of a node.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[doc = $doc])+ pub $section: $struct,)+
            pub(super) written: WrittenValues,
        }

        impl Config {
            pub(super) fn read(reader: &mut Reader) -> Option<Self> {
                $(let $section = $struct::read(reader);)+
                Some(Config { $($section: $section?,)+ written: reader.written_values() })
            }

            /// Copies the reloadable keys from `newer`, and returns all keys that differ.
            pub fn apply_reloadable(&mut self, newer: &Config) -> ConfigChanges {
                let mut changes = ConfigChanges::default();
                self.written.copy_from(&newer.written, RELOADABLE_KEYS);
                $(self.$section.apply_reloadable(&newer.$section, &mut changes);)+
                changes
            }
        }

        /// All sections in the order of the example file.
        pub const SECTIONS: &[Section] = &[$($struct::SECTION),+];
    };
}

sections! {
    /// The registry listener. It also serves /healthz and /readyz, and /metrics unless login is required; see
    /// `metrics.listen`.
    Http in http {
        /// Address on which the registry listens.
        listen: SocketAddr = Set("\"127.0.0.1:5000\"");
        /// TLS certificate chain (PEM), leaf first. Plain HTTP is then refused unless `plain` is set. The file is
        /// checked for changes every 30 s.
        certificate: Option<PathBuf> = Unset("\"/etc/longshore/registry.crt\"");
        /// Private key (PEM) of the leaf certificate.
        key: Option<PathBuf> = Unset("\"/etc/longshore/registry.key\"");
        /// Serve HTTPS with the cluster-managed certificate (`cluster-cli cert set`) instead of one from files. TLS
        /// handshakes fail until that certificate is issued.
        cluster_certificate: bool = Set("false");
        /// Allow plain HTTP on a non-loopback address, for use behind a TLS proxy or on a trusted network. Without this
        /// or a certificate, the node only starts on a loopback address. With both, the port accepts HTTP and HTTPS.
        plain: bool = Set("false");
        /// Serve the web console at /console, the management API at /api/v1, single sign-on and `docker search`.
        management: bool = Set("true");
        /// URL at which clients reach this node. Unset: `http.listen`, with https:// if a certificate is configured.
        public_url: Option<Url> = Unset("\"https://paris.registry.example.com\"");
        /// Maximum number of open connections. At the limit, a new connection waits, and evicts the one that has been
        /// idle longest. Unset: derived from the memory and open-file limits (docs/operating/sizing.md).
        connections_max: Option<Count> = Unset("4096");
        /// Maximum number of concurrent pulls, including responses still being sent. Further pulls are queued, and get
        /// 429 shortly before `writes.response_max`. Part of this limit, of `pushes_max` and of `waiters_max` is
        /// reserved for clients below their fair share. Unset: `connections_max`.
        pulls_max: Option<Count> = Unset("1024");
        /// Maximum number of concurrent pushes. Further pushes are queued like pulls. Unset: derived from the memory
        /// and open-file limits.
        pushes_max: Option<Count> = Unset("512");
        /// Maximum number of additional requests that are waiting for a revision, a linearizable read, data from
        /// another region or blob durability. Further requests get 429, or 503 for a manifest whose blobs are still
        /// replicating. Unset: `connections_max`.
        waiters_max: Option<Count> = Unset("1024");
        /// Maximum total size of the manifests being received. Further requests wait briefly and then get 429.
        manifests_bytes_max: ByteSize = Set("\"64MiB\"");
        /// Idle timeout for request bodies, from 1 s to 5 min. After a timeout an upload keeps the bytes received,
        /// unless the chunk had a Content-Range.
        body_idle_max: Span = Set("\"60s\"");
        /// Close the connection if the client reads nothing of a response for this long. At least 1 s.
        write_stall_max: Span = Set("\"60s\"");
        /// Proxies and load balancers whose `Forwarded`, `X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host`
        /// headers are honoured. Behind any other proxy, all clients share one client's limits, and the access log
        /// shows the proxy's address. Network grants never apply to these addresses. List no TCP load balancer here.
        trusted_proxies: Networks = Set("[]");
        /// TCP load balancers whose PROXY protocol header (version 1 or 2) is honoured. They must send it for every
        /// client, or the client can send its own. Network grants never apply to these addresses.
        proxy_protocol: Networks = Set("[]");
        /// Close a connection that sends no request for this long, from 1 s to 1 day. It must exceed the load
        /// balancer's idle timeout. Unset: 11 min for `trusted_proxies`, and 2 min for other clients.
        idle_max: Option<Span> = Unset("\"11m\"");
        /// How long a node without quorum keeps authorizing clients from its last known permissions. After that,
        /// requests get 503. Unset: no limit.
        stale_permissions_max: Option<Span> = Unset("\"1h\"");
        /// CA certificates (PEM) to trust for connections to OIDC identity providers, in addition to the system's.
        issuer_ca_file: Option<PathBuf> = Unset("\"/etc/longshore/issuers.pem\"");
    }

    /// A separate listener for /metrics, /healthz and /readyz, which registry clients cannot overload.
    Metrics in metrics {
        /// Address of the metrics listener. Port 0 picks a free port and logs it. Unset: 127.0.0.1:5100, or a free port
        /// if that is in use.
        listen: Option<SocketAddr> = Unset("\"127.0.0.1:5100\"");
    }

    /// The gRPC listener for other nodes and cluster-cli.
    Peer in peer {
        /// Address of the peer listener.
        listen: SocketAddr = Set("\"127.0.0.1:7000\"");
        /// `host:port` by which other nodes reach this one. Unset: `peer.listen`.
        address: Option<HostPort> = Unset("\"paris.example.com:7000\"");
        /// Overrides the address used to dial individual nodes, by node id. Useful with NAT or tunnels.
        via: Via = Set("{}");
        /// Unix socket that gives local users admin access to the node and its cluster without an operator key. Unset:
        /// `admin.sock` in `storage.data`.
        socket: Option<PathBuf> = Unset("\"/run/longshore/admin.sock\"");
        /// File with the key that encrypts the node's secrets in `storage.data`, so that a copy of the disk reveals no
        /// cluster keys. The first line is the key, at least 32 characters. Previous keys may follow, one per line.
        /// Unset: no encryption at rest.
        seal_key_file: Option<PathBuf> = Unset("\"/run/credentials/longshore.service/seal\"");
        /// Command that prints the seal key, for example from a secret manager. Run with `/bin/sh -c` at every start.
        seal_key_command: Option<String> = Unset("\"vault kv get -field=seal secret/longshore\"");
        /// Create or join a cluster without mTLS. Peer traffic is then unencrypted, and anyone who can reach a peer
        /// port controls the cluster. Use this only on a trusted network, such as a VPN.
        insecure: bool = Set("false");
        /// Use BBR congestion control towards distant peers, edge sites and clients, if the kernel has `tcp_bbr`. It
        /// keeps its speed when packets are lost. With `false`, connections keep the system's default.
        bbr: bool = Set("true");
    }

    /// The built-in GeoDNS server, which directs each client to the nearest healthy region (docs/operating/dns.md).
    Dns in dns {
        /// Address on which DNS is served, over UDP and TCP. Unset: this node does not serve DNS.
        listen: Option<SocketAddr> = Unset("\"192.0.2.7:53\"");
        /// IP addresses at which clients reach this node's registry. If empty, DNS directs no clients here.
        addresses: Addresses = Set("[]");
        /// IP addresses at which resolvers reach this name server, if they differ from `listen`.
        server_addresses: Addresses = Set("[]");
        /// Response rate limit: UDP responses per second to one network. Above it, resolvers must use TCP or DNS
        /// cookies.
        rate_limit: Count = Set("1000");
        /// Measure the round-trip time of registry clients, and direct a network to another region if that is clearly
        /// faster.
        round_trips: bool = Set("true");
        /// Check that the parent zone delegates the registry's name. Turn this off on every node if your resolvers
        /// forward the name to the nodes instead.
        check_delegation: bool = Set("true");
        /// GeoIP country database in CSV or MaxMind DB format, reloaded when it changes. Use the same file on every
        /// node.
        countries: Option<PathBuf> = Unset("\"/etc/longshore/countries.mmdb\"");
    }

    /// The region's location, which is shown to operators and used to compute distances.
    Region in region {
        /// Latitude and longitude in degrees. A location passed to `init` or `join` takes precedence.
        location: Option<Coordinates> = Unset("\"48.86,2.35\"");
    }

    /// How a node that is not in a cluster yet gets into one (docs/operating/bootstrap.md). These keys can
    /// stay in place afterwards.
    Bootstrap in bootstrap {
        /// "manual": wait for `cluster-cli init` or `cluster-cli join`. "join": join through one of `peers`. "init":
        /// create the cluster, if `init_file`, `init_before` or `record_url` permits it. With `secret_file`, join it if
        /// it exists. Set "init" on one node only, or on those that share `record_url`.
        mode: BootstrapMode = Set("\"manual\"");
        /// Name of this node's region.
        region: Option<RegionName> = Unset("\"paris\"");
        /// Name of this node's member, which must be unique in the cluster. Unset: the region's name.
        member: Option<MemberName> = Unset("\"paris-1\"");
        /// The member's availability zone. Members of a region that have the same zone are expected to fail together.
        zone: Option<AvailabilityZone> = Unset("\"eu-west-3a\"");
        /// Peer addresses of the other nodes, at most 64. "init" waits until each confirms that it has no cluster.
        peers: HostPorts = Set("[]");
        /// Like `peers`, for the nodes that share `record_url`. "init" waits only 20 s for an unreachable one.
        siblings: HostPorts = Set("[]");
        /// File with a random secret of at least 32 characters, the same on all nodes. A node that has it joins without
        /// a token, and replaces itself after losing its volume. The file is read at each use.
        secret_file: Option<PathBuf> = Unset("\"/etc/longshore/bootstrap-secret\"");
        /// "join": file with the join token, at most 4 KiB. The node waits for it to appear.
        token_file: Option<PathBuf> = Unset("\"/etc/longshore/join-token\"");
        /// "join": vote, and store blobs only while a region is down.
        witness: bool = Set("false");
        /// "init": a file whose existence permits one new cluster. The node deletes it.
        init_file: Option<PathBuf> = Unset("\"/var/lib/longshore/init\"");
        /// "init": permits a new cluster during the 24 hours before this time. Requires `peers`.
        init_before: Option<UnixMillis> = Unset("\"2027-01-31T12:00:00Z\"");
        /// "init": regions that must store a push before it is acknowledged: "local", "majority", "all" or a number.
        durability: Durability = Set("\"majority\"");
        /// "init": name of the first user, who gets all repositories and the role `operate`.
        admin_user: String = Set("\"admin\"");
        /// "init": file with that user's password. It is read only for a new cluster. Unset: no user is created.
        admin_password_file: Option<PathBuf> = Unset("\"/etc/longshore/admin-password\"");
        /// The node runs `cluster-cli apply -f` with this file when it starts and when the file changes.
        settings_file: Option<PathBuf> = Unset("\"/etc/longshore/settings.toml\"");
        /// Add `--prune` to that command.
        settings_prune: bool = Set("false");
        /// Kubernetes: the ConfigMap that records the cluster. With `secret_file`, an empty one permits one "init".
        record_url: Option<Endpoint> = Unset("\"https://kubernetes.default.svc/api/v1/namespaces/a/configmaps/b\"");
        /// Kubernetes: the scale of this region's StatefulSet. The node reports if it is below the number of members.
        scale_url: Option<Endpoint> =
            Unset("\"https://kubernetes.default.svc/apis/apps/v1/namespaces/a/statefulsets/b/scale\"");
        /// Directory with the `token` and `ca.crt` for `record_url` and `scale_url`.
        kubernetes_credentials: Option<PathBuf> = Unset("\"/etc/longshore/kubernetes\"");
    }

    /// Disks and object storage.
    Storage in storage {
        /// Directory for the node's identity, Raft log, replicated state and, by default, blobs.
        data: PathBuf = Set("\"/var/lib/longshore\"");
        /// Directory of the blob store. Unset: `blobs` in `storage.data`.
        blobs: Option<PathBuf> = Unset("\"/srv/longshore/blobs\"");
        /// Store blobs in this bucket, under a prefix unique to the region: s3://, gs:// or az://. The `blobs`
        /// directory then stages uploads. Test it with `longshore-node store check`. Unset: blobs are stored in the
        /// `blobs` directory.
        bucket: Option<String> = Unset("\"s3://registry-paris/blobs\"");
        /// Share the bucket prefix with other regions. Each blob is stored once, by the region that received it, and
        /// all of them read it there. For durability these regions count as one. Takes effect when the region joins.
        /// The members of one region share their prefix without this setting.
        bucket_shared: bool = Set("false");
        /// Endpoint URL of the object store. Unset: the provider's default.
        bucket_endpoint: Option<Endpoint> = Unset("\"https://minio.example.com:9000\"");
        /// The cloud provider's region of the bucket.
        bucket_region: Option<String> = Unset("\"eu-west-3\"");
        /// S3: put the bucket's name in the host name instead of the path. Alibaba OSS and Tencent COS require this.
        bucket_virtual_hosted: bool = Set("false");
        /// Azure: the storage account. Unset: the one in `bucket_credentials`, or AZURE_STORAGE_ACCOUNT_NAME.
        bucket_account: Option<String> = Unset("\"registryparis\"");
        /// Credentials file of the bucket (docs/operating/object-stores.md). S3: an AWS credentials file. Google: the
        /// JSON of a service account, a user or workload identity federation. Azure: lines `account = …` and `key = …`.
        /// Unset: the node's environment, then the machine's IAM role or managed identity.
        bucket_credentials: Option<PathBuf> = Unset("\"/run/credentials/longshore.service/bucket\"");
        /// S3 and Azure: the profile to read from that file. Unset: AWS_PROFILE (S3 only), then `default`, then the
        /// file's only profile.
        bucket_profile: Option<String> = Unset("\"registry\"");
        /// CA bundle (PEM) for the object store. Unset: the system trust store.
        bucket_ca_file: Option<PathBuf> = Unset("\"/etc/longshore/minio.crt\"");
        /// Cache blobs pulled from the bucket on the local disk, up to `cache_bytes`.
        bucket_cached: bool = Set("false");
        /// Clients in these networks are redirected to the bucket for blobs of 4 MiB or more, with a presigned URL
        /// valid for up to 15 minutes. They must be able to reach the same endpoint as this node. The node cannot
        /// verify the data that they receive.
        bucket_redirect: Networks = Set("[]");
        /// Disk space that uploads and replication leave free for the Raft log and state. At least 64 MiB if they share
        /// a disk. Unset: 5 % of the disk, clamped to between 256 MiB and 2 GiB, and at most half of the disk.
        reserve_bytes: Option<ByteSize> = Unset("\"2GiB\"");
        /// Size of the pull cache for blobs that a placement assigns to other regions. Blobs above a quarter of this
        /// size are not cached. The cache shrinks when the disk is full. 0 disables it.
        cache_bytes: ByteSize = Set("\"10GiB\"");
        /// Memory cache for data that several clients pull within seconds, so that it is read and verified only once.
        /// The memory is released when idle. 0 disables it. Unset: an eighth of the memory, at most 128 MiB.
        hot_bytes: Option<ByteSize> = Unset("\"128MiB\"");
        /// Time that `init` and `join` may spend creating the 4,096 directories of a new disk store, which speeds up
        /// the first pushes. "0s" skips this, which suits short-lived regions.
        prefixes_max: Span = Set("\"2s\"");
        /// Cache size of the node's local index of blobs.
        index_cache_bytes: ByteSize = Set("\"4MiB\"");
        /// Read rate of the scrub, which checks stored blobs for bit rot when the disk is otherwise idle.
        scrub_bandwidth: Bandwidth = Set("\"16MiB/s\"");
        /// Interval between the starts of two scrubs. "0s" disables scrubbing. Unset: 30 days on a disk, and 180 days
        /// in a bucket, where every scrub is billed as a download of all blobs (docs/operating/object-stores.md).
        scrub_every: Option<Span> = Unset("\"30d\"");
    }

    /// Scheduled backups (docs/operating/backups.md). Set `directory` or `bucket` to enable them.
    Backup in backup {
        /// Write backups to this directory, preferably on another disk. Nodes and clusters can share it.
        directory: Option<PathBuf> = Unset("\"/var/backups/longshore\"");
        /// Write backups to this bucket and prefix: s3://, gs:// or az://. It must be outside `storage.bucket`, and
        /// inherits none of its settings. Nodes and clusters can share it.
        bucket: Option<String> = Unset("\"s3://registry-backups/longshore\"");
        /// Store the blobs too, each of them once and unencrypted. With false, a backup holds only the metadata.
        blobs: bool = Set("true");
        /// Time between backups, from 1 s to 365 days.
        interval: Span = Set("\"6h\"");
        /// Number of this member's backups to keep, from 1 to 10000.
        keep: Count = Set("28");
        /// Include the cluster's keys, encrypted with the first line of this file (`openssl rand -hex 32`). Unset: a
        /// restore loses webhooks, DNSSEC keys and the cluster's TLS certificate.
        key_file: Option<PathBuf> = Unset("\"/etc/longshore/backup.key\"");
        /// Time after which writing the metadata counts as failed, from 1 s to 365 days. The blobs have no timeout.
        timeout: Span = Set("\"15min\"");
        /// Warn if the cluster has images, but no member has a complete backup. `cluster-cli dev` turns this off.
        warn_if_missing: bool = Set("true");
        /// Endpoint URL of the object store. Unset: the provider's default.
        bucket_endpoint: Option<Endpoint> = Unset("\"https://minio.example.com:9000\"");
        /// The cloud provider's region of the bucket.
        bucket_region: Option<String> = Unset("\"eu-west-3\"");
        /// S3: put the bucket's name in the host name instead of the path.
        bucket_virtual_hosted: bool = Set("false");
        /// Azure: the storage account. Unset: the one in `bucket_credentials`, or AZURE_STORAGE_ACCOUNT_NAME.
        bucket_account: Option<String> = Unset("\"registrybackups\"");
        /// Credentials file, in the format of `storage.bucket_credentials`. Unset: the node's environment, then the
        /// machine's IAM role or managed identity.
        bucket_credentials: Option<PathBuf> = Unset("\"/run/credentials/longshore.service/backup-bucket\"");
        /// S3 and Azure: the profile to read from that file.
        bucket_profile: Option<String> = Unset("\"backups\"");
        /// CA bundle (PEM) for the object store. Unset: the system trust store.
        bucket_ca_file: Option<PathBuf> = Unset("\"/etc/longshore/minio.crt\"");
    }

    /// The directories and buckets that imports may read on this node (docs/operating/export.md).
    Import in import {
        /// Directories and tar files, with everything below them.
        directories: AbsolutePaths = Set("[]");
        /// S3 buckets or prefixes, with everything below them. They need `bucket_endpoint` and `bucket_credentials`.
        buckets: BucketUrls = Set("[]");
        /// Endpoint URL of the object store.
        bucket_endpoint: Option<Endpoint> = Unset("\"https://minio.example.com:9000\"");
        /// Credentials file, in the format of `storage.bucket_credentials`. Listing and reading is enough.
        bucket_credentials: Option<PathBuf> = Unset("\"/etc/longshore/import-credentials\"");
        /// The profile to read from that file.
        bucket_profile: Option<String> = Unset("\"old-registry\"");
        /// The cloud provider's region of the buckets.
        bucket_region: Option<String> = Unset("\"eu-west-3\"");
        /// Put the bucket's name in the host name instead of the path.
        bucket_virtual_hosted: bool = Set("false");
        /// CA bundle (PEM) for the object store. Unset: the system trust store.
        bucket_ca_file: Option<PathBuf> = Unset("\"/etc/longshore/minio.crt\"");
    }

    /// Raft consensus for metadata.
    Raft in raft {
        /// "auto" follows the cluster's timing setting, which a new cluster derives from measured round trips. "lan" (a
        /// few milliseconds between the regions) and "wan" (50 to 250 ms) fix this node's timeouts. A mix is safe, but
        /// causes needless elections; `cluster-cli status` reports it.
        profile: Profile = Set("\"auto\"");
        /// How long a region must make most writes before the leader moves there. After a leader change, nothing moves
        /// for five times as long. From 1s to 24h.
        leader_placement_window: Span = Set("\"60s\"");
        /// Cache size of the Raft log database.
        log_cache_bytes: ByteSize = Set("\"2MiB\"");
        /// Cache size of the state database.
        state_cache_bytes: ByteSize = Set("\"8MiB\"");
        /// Number of log entries retained so that lagging peers can catch up without a snapshot.
        log_entries_kept: Count = Set("10000");
        /// Number of log entries between snapshots.
        snapshot_every: Count = Set("10000");
        /// Maximum size of the Raft log.
        log_bytes_max: ByteSize = Set("\"512MiB\"");
        /// Highest metadata format level that this node accepts, at least 20. Pinning one node to the current level
        /// keeps a rollback possible after an upgrade. Unset: the highest level that this release supports.
        format_level_max: Option<Count> = Unset("20");
    }

    /// Read consistency (docs/internals/consistency.md).
    Reads in reads {
        /// How long a pull waits for the leader before it is served from local state and marked stale. A node that is
        /// catching up waits longer. Unset: 1 s (lan), 3 s (wan), or in between (auto).
        strict_wait_max: Option<Span> = Unset("\"1s\"");
        /// How long a request that cannot be served stale waits for a leader failover. Unset: 3 s (lan), 10 s (wan),
        /// or in between (auto).
        failover_wait_max: Option<Span> = Unset("\"3s\"");
        /// "on": this node serves linearizable reads locally under a lease, and writes wait for it. "leader": it does
        /// so only as the leader, and otherwise needs one round trip. "off": as the leader, it confirms each read with
        /// a quorum and grants no leases. Use "off" on all nodes if machines and their clocks can be paused for
        /// seconds, as during VM snapshots.
        lease: LeaseMode = Set("\"on\"");
        /// Response to a manifest HEAD when a linearizable read is unavailable: "serve" (marked stale) or "refuse"
        /// (503).
        stale_head: StaleHead = Set("\"serve\"");
        /// How often this node adds its pull counts to the cluster's statistics, or "off" to count nothing. A crash
        /// loses the counts of one interval. Retention by pull time works with either setting.
        pull_count_interval: Interval = Set("\"1min\"");
    }

    /// The record of who pulled what from this node (docs/operating/pulls.md).
    Pulls in pulls {
        /// How long pulls are kept. "off" records nothing, and deletes this node's record.
        keep: Retention = Set("\"30d\"");
        /// Disk space for the record, in `storage.data`. Beyond it, the oldest pulls are deleted early.
        bytes_max: ByteSize = Set("\"1GiB\"");
    }

    /// Pushes.
    Writes in writes {
        /// How long the blobs of a pushed manifest are replicated with priority while they are not durable. Also
        /// the longest that a push waits beyond the default of `response_max`.
        durability_wait_max: Span = Set("\"15min\"");
        /// Longest time from the last byte of a registry request to its response, at least 5 s. Docker 29 and
        /// containerd 2.3 give up after 30 s. Raise it only if all clients wait longer. Unset: 19 s, but a push that
        /// makes progress may wait longer if it comes from dockerd's classic image store, or is part of a burst
        /// (docs/operating/replication.md).
        response_max: Option<Span> = Unset("\"19s\"");
    }

    /// Upload sessions.
    Upload in upload {
        /// Age at which an abandoned upload is removed.
        expiry: Span = Set("\"24h\"");
        /// Maximum number of open uploads. At the limit, the longest-idle upload is evicted if it has been idle for 5
        /// minutes. One eighth of the limit is reserved for clients and repositories below their fair share. Unset:
        /// four times the default of `http.pushes_max`, from 1,024 to 65,536.
        open_max: Option<Count> = Unset("1024");
        /// Minimum chunk size advertised in OCI-Chunk-Min-Length. Smaller chunks are still accepted. Unset: the header
        /// is omitted.
        chunk_bytes_min: Option<ByteSize> = Unset("\"5MiB\"");
    }

    /// Blob replication between regions.
    Replication in replication {
        /// Maximum number of concurrent background fetches. The same number again is allowed for fetches that a client
        /// is waiting for. Up to four times as many run for blobs of at most 4 MiB.
        fetches_max: Count = Set("4");
        /// Bandwidth limit for this node's background fetches from other regions. Fetches within a region, and those
        /// that a client is waiting for, are not throttled. Separately, it limits the node's imports from registries
        /// that have no `--bandwidth`. Unset: no limit.
        bandwidth: Option<Bandwidth> = Unset("\"100MiB/s\"");
        /// Overrides `bandwidth` by weekday and UTC time. The first match applies:
        /// ["mon-fri 08:00-18:00 20MB/s", "sat-sun none"].
        bandwidth_hours: BandwidthSchedule = Set("[]");
    }

    /// Logs on standard error.
    Log in log {
        /// "text" or "json".
        format: LogFormat = Set("\"text\"");
        /// error, warn, info, debug or trace, also per module: "info,consensus=debug".
        level: LogLevel = Set("\"info\"");
        /// Log one line per completed registry request, excluding health checks and metrics.
        access: bool = Set("false");
    }

    /// OpenTelemetry traces, exported over OTLP.
    Tracing in tracing {
        /// URL of the OTLP receiver; https:// enables TLS. With "http/protobuf", /v1/traces is appended unless the URL
        /// already ends with it. Unset: tracing is off.
        endpoint: Option<Endpoint> = Unset("\"http://127.0.0.1:4317\"");
        /// "grpc" (usually port 4317) or "http/protobuf" (usually port 4318).
        protocol: OtlpProtocol = Set("\"grpc\"");
        /// Fraction of registry requests that are traced, from 0 to 1.
        sample_ratio: Ratio = Set("0.01");
        /// Continue the trace in a client's `traceparent` header, and follow its sampled flag, even before it logs in.
        /// If false, the header is ignored and `sample_ratio` decides for every request.
        parent_based: bool = Set("false");
        /// File of headers for the receiver, such as an API key, with one `Name: value` per line. It is read again for
        /// every export.
        headers_file: Option<PathBuf> = Unset("\"/etc/longshore/otlp-headers\"");
        /// CA certificates (PEM) that verify the receiver. Unset: the system trust store.
        ca_file: Option<PathBuf> = Unset("\"/etc/longshore/otlp-ca.crt\"");
        /// The `service.name` of this node's spans.
        service_name: String = Set("\"longshore\"");
    }

    /// Connections to other registries, for the pull-through cache, imports and mirrors.
    Upstream in upstream {
        /// Docker credential helpers that `--credential-helper` may name. "ecr-login" runs
        /// `docker-credential-ecr-login` from PATH; an absolute path runs that file.
        credential_helpers: Programs = Set("[]");
        /// Further host names of this registry, for reports of deployed images and containerd's `ns` parameter. Once an
        /// upstream exists, a request for an unknown `ns` gets 404. The dialled host, the DNS zone and the regions'
        /// public URLs need no entry.
        local_names: Hosts = Set("[]");
    }

    /// Graceful shutdown.
    Shutdown in shutdown {
        /// How long the node keeps serving after SIGTERM or SIGINT while /readyz returns 503, so that load balancers
        /// can react. "0s" disables the delay. `leave` waits twice the value that the leader started with.
        lame_duck: Span = Set("\"5s\"");
        /// With the built-in DNS server, that delay is extended until cached DNS answers expire (the TTL plus 3 s), up
        /// to this limit.
        resolvers_max: Span = Set("\"35s\"");
        /// Longest wait for running requests after SIGTERM or SIGINT. Moving open uploads to other nodes may take as
        /// long again.
        drain_max: Span = Set("\"8s\"");
        /// Longest wait for other members to fetch blobs that only this one holds. "0s" disables the wait.
        handover_max: Span = Set("\"30s\"");
    }
}
