//! Replication settings and fixed limits. The defaults suit a LAN.

use domain::limits;

/// Settings for replication, garbage collection and the peer blob service.
#[derive(Clone, Debug)]
pub struct Config {
    /// Maximum concurrent backlog fetches. Urgent fetches get the same number of additional slots. Each fetch uses up
    /// to about 2 MiB of memory.
    pub fetches_max: usize,
    /// Total bandwidth for background fetches from other regions, in bytes per second. `None` means unlimited.
    pub bandwidth: Option<u64>,
    /// Maximum concurrent fetches started by pulls, in addition to `fetches_max`.
    pub fetch_through_max: usize,
    /// Maximum concurrent reads served to peers.
    pub serves_max: usize,
    /// The number of backlog rows loaded at a time.
    pub window_rows: usize,
    /// Timeout from connecting to a holder until its first message.
    pub first_byte_ms_max: u64,
    /// Timeout for a running transfer that makes no progress.
    pub progress_ms_max: u64,
    /// Chunks per request of a direct read.
    pub direct_chunks: u64,
    /// How long background fetches wait for a failing sibling that holds the blob.
    pub sibling_grace_ms: u64,
    /// Scrub bandwidth in bytes per second. `None` disables periodic scrubs.
    pub scrub_bandwidth: Option<u64>,
    /// Interval between scrubs.
    pub scrub_every_ms: u64,
    /// How long a report waits to be batched with others.
    pub report_linger_ms: u64,
    /// A durability wait fails after this long without progress.
    pub durability_stall_ms: u64,
    /// Interval between garbage collection runs. Defaults to a quarter of the shortest expiry age.
    pub collect_every_ms: Option<u64>,
    /// The age, in cluster time, at which abandoned uploads are purged.
    pub upload_expiry_ms: u64,
    /// The delay before the first sweep for orphaned replicas, and the interval between sweeps. Until the sweep, a
    /// client can retry an unrecorded upload's closing PUT without resending the data.
    pub sweep_after_ms: u64,
    /// How long a leaving member fails its readiness check before it is removed.
    pub leave_drain_ms: u64,
    /// The longest additional wait for DNS answers that name the member to expire.
    pub leave_resolvers_ms_max: u64,
    /// Replaces the timeouts and `direct_chunks` while a peer is distant.
    pub wide_area: Option<Box<Config>>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            fetches_max: 4,
            bandwidth: None,
            fetch_through_max: 32,
            serves_max: 64,
            window_rows: 2000,
            first_byte_ms_max: 2_000,
            progress_ms_max: 10_000,
            direct_chunks: 2,
            sibling_grace_ms: 3_000,
            scrub_bandwidth: None,
            scrub_every_ms: 30 * 24 * 3_600_000,
            report_linger_ms: 50,
            durability_stall_ms: 15_000,
            collect_every_ms: None,
            upload_expiry_ms: limits::UPLOAD_EXPIRY_MS,
            sweep_after_ms: 3_600_000,
            leave_drain_ms: 0,
            leave_resolvers_ms_max: 0,
            wide_area: None,
        }
    }
}

impl Config {
    /// Settings that follow the measured round trips.
    pub fn adaptive() -> Self {
        Config { wide_area: Some(Box::new(Config::wan())), ..Config::default() }
    }

    /// Settings for round trips of 50–250 ms.
    pub fn wan() -> Self {
        Config {
            first_byte_ms_max: 5_000,
            progress_ms_max: 20_000,
            direct_chunks: 8,
            sibling_grace_ms: 10_000,
            durability_stall_ms: 30_000,
            ..Config::default()
        }
    }
}

/// Blobs below this size are fetched in batches.
pub(crate) const SMALL_BLOB_BYTES: u64 = limits::BULK_MESSAGE_BYTES as u64;
pub(crate) const SMALL_BATCH_BLOBS_MAX: usize = 256;
pub(crate) const SMALL_BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum concurrent writes of small blobs. A disk syncs many as fast as one, but each needs a thread of about 1.5 MB.
pub(crate) const SMALL_WRITES_MAX: usize = 64;
/// A range further than this ahead of a running fetch is read directly from a holder.
pub(crate) const FAR_AHEAD_BYTES: u64 = 8 * 1024 * 1024;
/// No fetch starts while this many replicas await their commit. Each costs memory, pinned disk space and a report.
/// Without quorum, further pulls are therefore streamed from holders and not stored.
pub(crate) const UNCOMMITTED_MAX: usize = 1_024;
/// The fair queue is limited in repositories and in blobs per repository.
pub(crate) const FAIR_QUEUE_REPOSITORIES_MAX: usize = 16;
pub(crate) const FAIR_QUEUE_BLOBS_MAX: usize = 16;
/// Maximum entries in each of the priority and retry tables.
pub(crate) const TRACKED_DIGESTS_MAX: usize = 10_000;
/// The size of a verified chunk.
pub(crate) const CHUNK_BYTES: u64 = limits::HASH_CHUNK_BYTES as u64;
/// A stand-in takes a member's replicas once it has been down, or has stored nothing, for this long. A restart takes
/// less. With an election before it and a transfer after it, the first push still succeeds within 15 s.
pub(crate) const STAND_IN_AFTER: std::time::Duration = std::time::Duration::from_secs(8);
/// An upload that gets no bytes for this long stops replicating. The receivers keep what a checkpoint covers.
pub(crate) const EAGER_IDLE_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// The gRPC metadata key with which a sibling marks its pushes.
pub(crate) const SIBLING_METADATA_KEY: &str = "longshore-sibling";

/// The gRPC metadata keys of a `Stage` call: the request's `StageOptions`, and the offset in the response.
pub(crate) const STAGE_OPTIONS_KEY: &str = "longshore-stage-bin";
pub(crate) const STAGED_BYTES_KEY: &str = "longshore-staged-bytes";
