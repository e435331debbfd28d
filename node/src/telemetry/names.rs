//! What a node measures, and how it is called.

/// A metric as documented.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Name without the suffix `_total` of counters.
    pub name: &'static str,
    /// Meaning and unit.
    pub help: &'static str,
    /// How it behaves.
    pub kind: Kind,
}

/// How a metric behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Goes up and down.
    Gauge,
    /// Only ever grows while the process runs.
    Counter,
    /// Counts by size.
    Histogram,
}

macro_rules! metrics {
    ($($constant:ident $kind:ident $name:literal $help:literal;)+) => {
        $(pub(crate) const $constant: Metric = Metric { name: $name, help: $help, kind: Kind::$kind };)+
        /// Every metric of a node.
        pub const METRICS: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    READY Gauge "longshore_ready" "1 when this region serves pulls (like /readyz)";
    READY_FOR_PUSH Gauge "longshore_ready_for_push" "1 when this region accepts pushes (like /readyz?for=push)";
    QUORUM Gauge "longshore_quorum_heard" "1 when a majority of the regions was heard within a lease";
    LEADER Gauge "longshore_leader" "1 when this node leads";
    DIVERGED Gauge "longshore_diverged" "1 when a majority of the regions has another state and this node serves nothing";
    UNDECIDED Gauge "longshore_undecided" "1 when regions differ in state and no majority agrees: writes are refused";
    TERM Gauge "longshore_term" "Raft term";
    APPLIED Gauge "longshore_applied_revision" "Newest log index applied here";
    COMMITTED Gauge "longshore_committed_revision" "Newest log index known here as committed";
    LOG_BYTES Gauge "longshore_log_bytes" "Bytes of the entries in the Raft log";
    LOG_PURGED Gauge "longshore_log_purged_revision" "Newest log index that was purged; a peer behind it needs a snapshot";
    STATE_DAMAGED Gauge "longshore_state_damaged" "1 while the disk damaged this node's state and another region's has not taken its place";
    LOG_DAMAGED Counter "longshore_log_damaged_entries" "Entries of the Raft log found damaged on the disk since start";
    SNAPSHOTS Counter "longshore_snapshots_installed" "Snapshots received and put in place since start";
    SNAPSHOT_SENT Counter "longshore_snapshot_sent_bytes" "Bytes of snapshots sent to peers since start";
    SNAPSHOT_RECEIVED Counter "longshore_snapshot_received_bytes" "Bytes of snapshots received since start";
    SNAPSHOT_RESUMED Counter "longshore_snapshot_resumed_bytes" "Bytes of snapshots that were here already when a transfer went on where it broke off";
    COMMIT_SECONDS Histogram "longshore_commit_seconds" "Seconds from proposing a write here until it was applied";
    PEER_ROUND_TRIP Gauge "longshore_peer_round_trip_seconds" "Seconds that a region takes to answer what costs it nothing, by region";
    BACKLOG_BLOBS Gauge "longshore_backlog_blobs" "Blobs this region wants and does not hold yet, lost ones aside";
    BACKLOG_BYTES Gauge "longshore_backlog_bytes" "Bytes of the blobs this region wants and does not hold yet, lost ones aside";
    LOST_BLOBS Gauge "longshore_lost_blobs" "Blobs this region wants and no region holds: push them again";
    ALONE_BLOBS Gauge "longshore_alone_blobs" "Blobs that this region alone holds and others are yet to fetch: they would be lost with it";
    ALONE_BYTES Gauge "longshore_alone_bytes" "Bytes of blobs that this region alone holds and others are yet to fetch";
    DISK_TOTAL Gauge "longshore_blob_disk_bytes" "Size of the blob store's disk";
    DISK_FREE Gauge "longshore_blob_disk_free_bytes" "Free bytes of the blob store's disk";
    DISK_RESERVE Gauge "longshore_blob_disk_reserve_bytes" "Free bytes at which uploads and fetches stop";
    FETCHES Gauge "longshore_fetches" "Blob fetches running";
    FETCHED_BLOBS Counter "longshore_fetched_blobs" "Blobs fetched from other regions since start";
    FETCHED_BYTES Counter "longshore_fetched_bytes" "Bytes fetched from other regions since start";
    REDIRECTS Counter "longshore_blob_redirects" "Reads of blobs that were sent to the bucket itself since start";
    CACHE_HITS Counter "longshore_cache_hits" "Reads of blobs placed elsewhere that were answered by the cache since start";
    FETCH_SECONDS Histogram "longshore_fetch_seconds" "Seconds that fetching a blob from other regions took";
    LAG_SECONDS Histogram "longshore_lag_seconds" "Seconds that blobs accepted elsewhere were wanted here until this region held them";
    PEER_FETCHED Counter "longshore_peer_fetched_bytes" "Bytes fetched from each region since start, by region";
    LEFTOVERS Gauge "longshore_blob_disk_leftover_bytes" "Bytes that go when the disk is full, by kind: fetches that broke off, the cache of blobs placed elsewhere, damaged copies in quarantine, silent uploads";
    FETCH_FAILURES Counter "longshore_fetch_failures" "Blob fetches that failed since start";
    DAMAGED Counter "longshore_damaged_copies" "Copies of blobs found missing or damaged since start";
    CONFIRM_LOSS Gauge "longshore_confirm_loss" "1 while too many copies are missing or damaged at once and the operator is asked (sync --confirm-loss)";
    SCRUB_AGE Gauge "longshore_scrub_age_seconds" "Seconds since every copy of a blob here was read again and found whole or replaced; 0 before the first time";
    DISKS_DIFFER Gauge "longshore_disk_differences" "Blobs that the disk of a region has and this one has not, though its rows name a copy, as of the last comparison, by region";
    RESTARTS Counter "longshore_worker_restarts" "Workers of replication and collection that panicked and began anew since start; a person must look";
    SUSPECTS Gauge "longshore_damaged_last_copies" "Damaged copies here of blobs that no other region holds; they serve what is whole of them";
    DURABILITY_SECONDS Histogram "longshore_durability_wait_seconds" "Seconds that manifest puts waited for their blobs to be durable in enough regions";
    WEBHOOK_BEHIND Gauge "longshore_webhook_behind_events" "Events after the cursor of a webhook, be they for it or not, by webhook";
    WEBHOOK_PARKED Gauge "longshore_webhook_parked_events" "Events that a receiver fails on and that wait for an operator, by webhook";
    WEBHOOK_GAPS Gauge "longshore_webhook_gaps" "How often events were gone before a webhook had sent them, since its last discard, by webhook";
    WEBHOOK_DELIVERED Counter "longshore_webhook_delivered_events" "Events that a receiver took from any region, by webhook";
    WEBHOOK_FAILED Counter "longshore_webhook_failed_attempts" "Requests to a receiver that failed in any region, by webhook";
    UPLOADS Gauge "longshore_uploads" "Upload sessions open here";
    UPLOADS_MAX Gauge "longshore_uploads_max" "Upload sessions that may be open here at once";
    CERTIFICATE_END Gauge "longshore_certificate_not_after_seconds" "When the certificate of the registry's door ends, in seconds since 1970";
    PLACES Gauge "longshore_http_places_taken" "Connections, pulls, pushes and waiting requests at the registry's door, by pool";
    PLACES_MAX Gauge "longshore_http_places" "How many of each there may be at once, by pool";
    PROCESS_FILES Gauge "process_open_fds" "File descriptors open";
    PROCESS_FILES_MAX Gauge "process_max_fds" "File descriptors that the system allows";
    PROCESS_MEMORY Gauge "process_resident_memory_bytes" "Bytes of memory that the process has in use";
    HTTP_REQUESTS Counter "longshore_http_requests" "Requests at the registry's door, by method, route and code; 499: the client went away before the answer";
    HTTP_REFUSED Counter "longshore_http_too_many_requests" "Requests answered 429, by cause: requests, waiters, manifests, uploads, writes, fetches";
    HTTP_RECEIVED Counter "longshore_http_received_bytes" "Bytes of requests' bodies received at the registry's door";
    HTTP_SENT Counter "longshore_http_sent_bytes" "Bytes of answers' bodies sent at the registry's door";
    DNS_ANSWERS Counter "longshore_dns_answers" "Answers to questions for the registry's name, by code; dropped: beyond what one network gets";
    HTTP_REQUEST_SECONDS Histogram "longshore_http_request_seconds" "Seconds until the head of an answer, by method and route";
}
