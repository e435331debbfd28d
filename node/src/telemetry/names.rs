//! The name, type and help text of every metric.

use prometheus_client::metrics::MetricType;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Metric {
    /// For counters, the name without the `_total` suffix.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) kind: MetricType,
}

macro_rules! metrics {
    ($($constant:ident $kind:ident $name:literal $help:literal;)+) => {
        $(pub(crate) const $constant: Metric = Metric { name: $name, help: $help, kind: MetricType::$kind };)+
        /// Every metric of a node.
        #[cfg(test)]
        pub(super) const METRICS: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    BUILD_INFO Gauge "longshore_build_info" "Always 1, with the version, commit and format_level of this program";
    MEMBER_INFO Gauge "longshore_member_info" "Always 1, with the region, member and zone of this node";
    PROBLEM Gauge "longshore_problem" "1 for each problem that /readyz lists, by code; absent otherwise";
    READY Gauge "longshore_ready" "1 when this node serves pulls (like /readyz)";
    READY_FOR_PUSH Gauge "longshore_ready_for_push" "1 when this node accepts pushes (like /readyz?for=push)";
    QUORUM Gauge "longshore_quorum_heard" "1 when this node had contact with a quorum within the lease period";
    LEADER Gauge "longshore_leader" "1 when this node is the Raft leader";
    VOTER Gauge "longshore_voter" "1 when this node is a Raft voter, and 0 when it is a learner";
    DIVERGED Gauge "longshore_diverged"
        "1 when this node's state differs from the majority's, so it has stopped serving";
    DIVERGED_WITHOUT_MAJORITY Gauge "longshore_undecided"
        "1 when the nodes' states have diverged without a majority, so writes are rejected";
    TERM Gauge "longshore_term" "Raft term";
    APPLIED Gauge "longshore_applied_revision" "Highest Raft log index applied on this node";
    COMMITTED Gauge "longshore_committed_revision" "Highest Raft log index that this node knows to be committed";
    LOG_BYTES Gauge "longshore_log_bytes" "Total size of the entries in the Raft log";
    LOG_PURGED Gauge "longshore_log_purged_revision"
        "Highest log index removed by compaction; a peer behind it needs a snapshot";
    STATE_CORRUPT Gauge "longshore_state_damaged"
        "1 while this node's state file is corrupt and has not been replaced from another node";
    LOG_CORRUPT Counter "longshore_log_damaged_entries" "Corrupt Raft log entries found on disk";
    SNAPSHOTS Counter "longshore_snapshots_installed" "Snapshots received and installed";
    SNAPSHOT_SENT Counter "longshore_snapshot_sent_bytes" "Snapshot bytes sent to peers";
    SNAPSHOT_RECEIVED Counter "longshore_snapshot_received_bytes" "Snapshot bytes received from peers";
    SNAPSHOT_RESUMED Counter "longshore_snapshot_resumed_bytes"
        "Snapshot bytes that did not need resending when an interrupted transfer resumed";
    COMMIT_SECONDS Histogram "longshore_commit_seconds" "Write latency on this node, from proposal to apply";
    PEER_ROUND_TRIP Gauge "longshore_peer_round_trip_seconds" "Network round-trip time to peers, by region and member";
    PEER_REACHABLE Gauge "longshore_peer_reachable"
        "1 when another member responded in the last 30 s, by peer and peer_member";
    LEASE_HELD Gauge "longshore_read_lease_held"
        "1 when this node answers linearizable reads locally, under a read lease or the leader lease";
    LEASE_DURATION Gauge "longshore_read_lease_duration_seconds" "Longest read lease that this node grants as leader";
    LEASE_GRANTED Gauge "longshore_read_lease_granted"
        "1 when a follower may hold a read lease, so that writes wait for it, by peer; leader only";
    LEASE_STATE Gauge "longshore_read_lease_state"
        "Always 1, by peer and state: held, inherited, suspended, ineligible, declined, unreachable, lagging, \
         disabled, pending; leader only";
    LEASE_WRITE_WAIT Gauge "longshore_read_lease_write_wait_seconds"
        "Time that the oldest pending write has waited for a lease holder, by peer; leader only";
    LEASE_SUSPENSIONS Counter "longshore_read_lease_suspensions"
        "Read leases suspended because their holder delayed writes, by peer; leader only";
    LINEARIZABLE_READS Counter "longshore_linearizable_reads"
        "Linearizable reads, by path: lease, or read_index, which includes the leader's own reads";
    HEARTBEAT_INTERVAL Gauge "longshore_raft_heartbeat_interval_seconds" "Heartbeat interval in effect on this node";
    ELECTION_TIMEOUT Gauge "longshore_raft_election_timeout_seconds"
        "Time that the leader may be silent before this node starts an election";
    PLACEMENT_TRANSFERS Counter "longshore_leader_placement_transfers"
        "Leadership transfers that this node made to follow writes or a pin";
    REPLICATION_PAUSED Gauge "longshore_replication_paused" "1 while an operator has paused replication to this member";
    BACKLOG_AGE Gauge "longshore_backlog_age_seconds"
        "Time that the oldest blob in this member's backlog has waited; 0 without a backlog";
    BACKLOG_BLOBS Gauge "longshore_backlog_blobs" "Blobs waiting to be replicated to this member, excluding lost blobs";
    BACKLOG_BYTES Gauge "longshore_backlog_bytes" "Bytes waiting to be replicated to this member, excluding lost blobs";
    LOST_BLOBS Gauge "longshore_lost_blobs" "Blobs that an image needs but no region holds, excluding cached content";
    UNAVAILABLE_IMAGES Gauge "longshore_unavailable_images" "Tags whose image cannot be pulled, as this node sees it";
    BLOCKED_PREFIXES Gauge "longshore_blocked_prefixes" "Prefixes that cannot take pushes, as this node sees it";
    LOST_SECRETS Gauge "longshore_lost_secrets" "Secrets and keys that a restore lost";
    SPLIT_BRAIN_NODES Gauge "longshore_split_brain_nodes"
        "Nodes from before a restore or recovery that serve as a separate registry";
    UNDER_REPLICATED_BLOBS Gauge "longshore_alone_blobs" "Under-replicated blobs whose only replica is in this region";
    UNDER_REPLICATED_BYTES Gauge "longshore_alone_bytes"
        "Total size of the under-replicated blobs whose only replica is in this region";
    DISK_TOTAL Gauge "longshore_blob_disk_bytes" "Size of the blob store's disk";
    DISK_FREE Gauge "longshore_blob_disk_free_bytes" "Free space on the blob store's disk";
    DISK_RESERVE Gauge "longshore_blob_disk_reserve_bytes" "Free space threshold at which uploads and fetches stop";
    FETCHES Gauge "longshore_fetches" "Blob fetches in progress";
    FETCHED_BLOBS Counter "longshore_fetched_blobs" "Blobs fetched from other members";
    FETCHED_BYTES Counter "longshore_fetched_bytes" "Blob bytes received from other members, by every route";
    REQUESTED_BYTES Counter "longshore_requested_bytes"
        "Verified blob bytes that fetches and reads have brought, without those that arrived during their upload";
    REDIRECTS Counter "longshore_blob_redirects" "Blob reads redirected to the bucket";
    CACHE_HITS Counter "longshore_cache_hits" "Blob reads served from the pull cache";
    FETCH_SECONDS Histogram "longshore_fetch_seconds" "Duration of blob fetches from other members";
    LAG_SECONDS Histogram "longshore_lag_seconds"
        "Replication lag, from when this member was assigned a blob until it held it";
    PEER_FETCHED Counter "longshore_peer_fetched_bytes" "Blob bytes received by every route, by source region and member";
    RECLAIMABLE_BYTES Gauge "longshore_blob_disk_leftover_bytes"
        "Bytes that are reclaimed when the disk is full, by kind: interrupted fetches, pull cache, quarantined \
         replicas, idle uploads";
    FETCH_FAILURES Counter "longshore_fetch_failures" "Failed blob fetches";
    CORRUPT_REPLICAS Counter "longshore_damaged_copies" "Blob replicas found missing or corrupt";
    CONFIRM_LOSS Gauge "longshore_confirm_loss"
        "1 while repair is paused because too many replicas are missing or corrupt (see sync --confirm-loss)";
    DEFERRED_DELETIONS Gauge "longshore_deferred_deletions"
        "Blob files that are kept because their remaining replicas are not confirmed";
    RESTORE_UNCONFIRMED Gauge "longshore_restore_unconfirmed"
        "1 while the node keeps the files that it found after a restore or rejoin (see recover --confirm)";
    SCRUB_AGE Gauge "longshore_scrub_age_seconds" "Time since the last scrub finished; 0 before the first";
    DISKS_DIFFER Gauge "longshore_disk_differences"
        "Blobs that another member has and that are recorded here but missing from this store, as of the last \
         anti-entropy run, by region and member";
    RESTARTS Counter "longshore_worker_restarts"
        "Replication and garbage collection workers restarted after a panic; investigate any increase";
    CORRUPT_SOLE_REPLICAS Gauge "longshore_damaged_last_copies"
        "Corrupt replicas of blobs that no other member holds; only their intact chunks are served";
    DURABILITY_SECONDS Histogram "longshore_durability_wait_seconds"
        "Time that manifest pushes waited for their blobs to become durable in enough regions";
    WEBHOOK_BEHIND Gauge "longshore_webhook_behind_events"
        "Events after a webhook's cursor, including those that its filter excludes, by webhook";
    WEBHOOK_DEAD_LETTERED Gauge "longshore_webhook_parked_events"
        "Dead-lettered events waiting for an operator, by webhook";
    WEBHOOK_GAPS Gauge "longshore_webhook_gaps"
        "Number of times that events expired before delivery, since the last discard, by webhook";
    WEBHOOK_DELIVERED Counter "longshore_webhook_delivered_events" "Events delivered from any region, by webhook";
    WEBHOOK_FAILED Counter "longshore_webhook_failed_attempts" "Failed delivery attempts from any region, by webhook";
    UPSTREAM_HITS Counter "longshore_upstream_cache_hits"
        "Requests that this node answered from the cache, by upstream";
    UPSTREAM_MISSES Counter "longshore_upstream_cache_misses"
        "Requests to this node for content that was not cached, by upstream";
    UPSTREAM_STALE Counter "longshore_upstream_stale_responses"
        "Cached copies served because the upstream failed, by upstream";
    UPSTREAM_NOT_STORED Counter "longshore_upstream_not_stored"
        "Manifests and blobs that were served but not kept, for example beyond a quota, by upstream";
    UPSTREAM_REQUESTS Counter "longshore_upstream_requests" "Requests that this node sent, by upstream";
    UPSTREAM_ERRORS Counter "longshore_upstream_errors" "Failed requests that this node sent, by upstream";
    UPSTREAM_DOWNLOADED Counter "longshore_upstream_downloaded_bytes" "Bytes that this node downloaded, by upstream";
    UPSTREAM_RATE_LIMIT Gauge "longshore_upstream_rate_limit_remaining"
        "Pulls left, if the upstream has reported a rate limit to this node, by upstream";
    UPSTREAM_CACHED Gauge "longshore_upstream_cached_bytes" "Size of the cached images, by upstream";
    UPSTREAM_FAILING Gauge "longshore_upstream_failing"
        "1 when this node's last request failed or was rate limited, within ten minutes, by upstream";
    IMPORT_IMAGES Gauge "longshore_import_images" "Images found in the current or last pass, by import";
    IMPORT_DONE Gauge "longshore_import_processed_images" "Images processed in the current or last pass, by import";
    IMPORT_FAILED Gauge "longshore_import_failed_images"
        "Images that the current or last pass could not copy, by import";
    IMPORT_BYTES Gauge "longshore_import_copied_bytes" "Bytes downloaded in the current or last pass, by import";
    IMPORT_LAST_PASS Gauge "longshore_import_last_pass_timestamp_seconds"
        "End of the last pass as a Unix timestamp, or 0 before the first, by import";
    IMPORT_FAILING Gauge "longshore_import_failing" "1 when the last attempt failed as a whole, by import";
    MIRROR_PENDING Gauge "longshore_mirror_pending_events" "Events that are not processed yet, by mirror";
    MIRROR_LAG Gauge "longshore_mirror_lag_seconds" "Age of the oldest pending event, by mirror";
    MIRROR_MANIFESTS Counter "longshore_mirror_pushed_manifests" "Manifests pushed from any region, by mirror";
    MIRROR_BYTES Counter "longshore_mirror_pushed_bytes" "Bytes pushed from any region, by mirror";
    MIRROR_FAILED Gauge "longshore_mirror_failed_images" "Images that could not be pushed, by mirror";
    MIRROR_FAILING Gauge "longshore_mirror_failing" "1 while pushes to the target fail, by mirror";
    MIRROR_PAUSED Gauge "longshore_mirror_paused" "1 while an operator has paused the mirror, by mirror";
    SITES Gauge "longshore_sites"
        "Edge sites that follow this registry, by state: idle, syncing, failing, paused, silent";
    SITE_LAG Gauge "longshore_site_lag_seconds"
        "Age of the oldest change that an edge site lacks, for the 100 furthest behind, by account, site and state";
    SCAN_QUEUE Gauge "longshore_scan_queue_jobs" "Scan jobs that wait or run, by kind: image, rescan";
    SCAN_QUEUE_AGE Gauge "longshore_scan_queue_age_seconds" "How long the oldest scan job has waited";
    SCAN_IMAGES Gauge "longshore_scan_images"
        "Images under scanning, by status: pending, scanned, no_packages, unsupported, incomplete, failed";
    SCAN_DATABASE_AGE Gauge "longshore_scan_database_age_seconds"
        "Time since the advisory database in use was built; 0 without one";
    SCAN_DATABASE_STALE Gauge "longshore_scan_database_stale"
        "1 when the advisory database in use is older than its maximum age";
    SCAN_DATABASE_REJECTED Gauge "longshore_scan_database_rejected"
        "1 while the advisory database's tag names a database that was rejected";
    EXPORTS Counter "longshore_exports" "Exports that ended on this node, by result: completed, failed, interrupted";
    EXPORT_BYTES Counter "longshore_export_sent_bytes" "Bytes that this node sent for exports";
    UPLOADS Gauge "longshore_uploads" "Open upload sessions on this node";
    UPLOADS_MAX Gauge "longshore_uploads_max" "Maximum number of open upload sessions on this node";
    CERTIFICATE_EXPIRY Gauge "longshore_certificate_not_after_seconds"
        "Expiry time of the registry's TLS certificate, as a Unix timestamp";
    CHAIN_EXPIRY Gauge "longshore_certificate_chain_not_after_seconds"
        "Earliest expiry time among the registry's TLS certificate and its intermediates, as a Unix timestamp";
    RENEWAL_ON_SCHEDULE Gauge "longshore_certificate_renewal_on_schedule"
        "1 when the cluster renews the TLS certificate with ACME, and the renewal is not overdue";
    GATES Gauge "longshore_gates"
        "Gates, by state: enforcing, observing, or preparing until the first pass over their images has ended";
    GATE_DECISIONS Counter "longshore_gate_decisions"
        "Decisions of gates on this node, by kind (promotion, pull) and result: allowed, refused, observed, \
         overridden, bypassed";
    GATE_QUEUE Gauge "longshore_gate_queue_images"
        "Images under a gate whose signatures or findings wait to be checked, up to 10,000";
    GATE_GRACE_IMAGES Gauge "longshore_gate_grace_images"
        "Images that a pull gate will refuse when their grace period ends, up to 10,000";
    GATE_GRACE_REMAINING Gauge "longshore_gate_grace_remaining_seconds"
        "Time until the first grace period ends, or 0 if none is running";
    QUOTAS Gauge "longshore_quotas" "Prefixes that have a quota";
    QUOTA_USED Gauge "longshore_quota_used"
        "Usage of the 100 fullest quotas, by prefix and resource: bytes, manifests, tags, repositories";
    QUOTA_LIMIT Gauge "longshore_quota_limit" "Limits of the 100 fullest quotas, by prefix and resource";
    ROBOTS Gauge "longshore_robots" "Robot accounts, including expired ones";
    ROBOT_EXPIRY Gauge "longshore_robot_expiry_timestamp_seconds"
        "Expiry time of the 100 robots whose expiry is nearest to now, as a Unix timestamp, by robot";
    BACKUP_SUCCESS Gauge "longshore_backup_last_success_timestamp_seconds"
        "Time of the newest complete backup of this node, as a Unix timestamp; 0 before the first";
    BACKUP_FAILURES Counter "longshore_backup_failures" "Scheduled backups that failed on this node";
    BACKUP_INTERVAL Gauge "longshore_backup_interval_seconds" "Time between scheduled backups; 0 when they are off";
    BACKUP_PENDING Gauge "longshore_backup_pending_bytes" "Bytes of blobs that this node's newest backup lacks";
    BACKUP_SENT Counter "longshore_backup_sent_bytes" "Bytes of blobs that this node has stored in backups";
    BACKUP_REPAIRS Counter "longshore_backup_repaired_blobs"
        "Damaged or missing blobs that this node has written to the backup destination again";
    HTTP_PERMITS Gauge "longshore_http_places_taken"
        "Connection and request permits in use on the registry listener, by pool";
    HTTP_PERMITS_MAX Gauge "longshore_http_places" "Connection and request limits of the registry listener, by pool";
    RATE_LIMITED Counter "longshore_rate_limited"
        "Requests and transfers above a rate limit, by the limit's subject and outcome: delayed, refused, observed";
    PROCESS_START Gauge "process_start_time_seconds" "Start time of the process, as a Unix timestamp";
    PROCESS_CPU Counter "process_cpu_seconds" "User and system CPU time in seconds";
    PROCESS_FILES Gauge "process_open_fds" "Number of open file descriptors";
    PROCESS_FILES_MAX Gauge "process_max_fds" "Maximum number of open file descriptors";
    PROCESS_MEMORY Gauge "process_resident_memory_bytes" "Resident memory size in bytes";
    HTTP_REQUESTS Counter "longshore_http_requests"
        "Registry requests, by method, route and code; 499 means that the client disconnected before the response";
    HTTP_REFUSED Counter "longshore_http_too_many_requests"
        "Requests rejected with 429, by cause: requests, waiters, manifests, uploads, writes, fetches, logins, \
         replication, rate_limit";
    HTTP_RECEIVED Counter "longshore_http_received_bytes" "Request body bytes received by the registry";
    HTTP_SENT Counter "longshore_http_sent_bytes" "Response body bytes sent by the registry";
    DNS_ANSWERS Counter "longshore_dns_answers" "DNS responses, by code; dropped means that the query was rate limited";
    HTTP_REQUEST_SECONDS Histogram "longshore_http_request_seconds"
        "Request latency until the response headers, by method and route";
}
