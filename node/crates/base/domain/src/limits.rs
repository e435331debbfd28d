//! Limits and sizes shared between crates.

/// A larger manifest gets HTTP 413. The OCI distribution-spec ("Pushing Manifests") asks for at least 4 MB.
pub const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum layers, configs and index entries per manifest. Exceeding it returns HTTP 400.
pub const MANIFEST_CHILDREN_MAX: usize = 4096;
/// Maximum length of an artifact type, which appears in every referrers list. Exceeding it returns HTTP 400. RFC 6838
/// §4.2 allows 127 characters each for the type and the subtype.
pub const MEDIA_TYPE_BYTES_MAX: usize = 255;
pub const REPOSITORY_NAME_BYTES_MAX: usize = 255;
/// Defined by the OCI distribution-spec.
pub const TAG_BYTES_MAX: usize = 128;
/// Also applies to the names of members.
pub const REGION_NAME_BYTES_MAX: usize = 32;
/// The length of a Kubernetes label value, from which a zone is often taken.
pub const ZONE_NAME_BYTES_MAX: usize = 63;
pub const MEMBERS_PER_REGION_MAX: usize = 5;
/// Maximum joins with one token. A join that is abandoned after its admission also uses one.
pub const JOIN_TOKEN_USES_MAX: u32 = 100;
/// Maximum tags set by one manifest PUT. Exceeding it returns HTTP 414.
pub const TAGS_PER_PUT_MAX: usize = 100;
/// Maximum entries per page of a listing. A larger `n` is clamped.
pub const PAGE_ROWS_MAX: usize = 1000;
/// The largest page of tags or repositories that a client can request. Some clients read only a few pages.
pub const NAMES_PER_PAGE_MAX: usize = 100_000;
/// Maximum size of a listing page. crane reads only one page of referrers, and at most 4 MiB of it.
pub const PAGE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum size of the request line and headers, apart from `Authorization`.
pub const REQUEST_HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of an OIDC ID token. It holds 1,000 group names of 180 bytes each.
pub const ID_TOKEN_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of the `Authorization` header, and of the body of a token request. An ID token grows by a third in
/// Basic authentication.
pub const CREDENTIALS_BYTES_MAX: usize = 384 * 1024;
/// Maximum concurrent requests per HTTP/2 connection.
pub const STREAMS_MAX: u32 = 128;
/// Reads are verified in chunks of this size. The `.groups` file format depends on it, so it must never change.
pub const HASH_CHUNK_BYTES: usize = 1024 * 1024;
/// The lowest default for the open upload sessions of a node, which derives its limit from memory and descriptors.
pub const UPLOADS_OPEN_MAX: usize = 1024;
/// How long an idle upload session keeps its slot when all slots are in use.
pub const UPLOAD_IDLE_MS: u64 = 300_000;
/// An upload that has been idle for this long is evicted if another needs its disk space or its part of a quota.
pub const UPLOAD_ABANDONED_MS: u64 = 30_000;
/// Bytes of a request that can wait in socket buffers after the client has sent its last byte and started its response
/// timer: the defaults of Linux allow 4 MiB at the sender and 6 MiB at the receiver.
pub const SOCKET_BUFFER_BYTES: u64 = 10 * 1024 * 1024;
/// The largest blob. The part sizes of every kind of bucket are chosen to reach it.
pub const BLOB_BYTES_MAX: u64 = 1 << 40;
/// Upper bound for the configurable idle timeout of a request body. An upload's owner waits one minute longer for
/// forwarded bodies.
pub const BODY_IDLE_MS_MAX: u64 = 300_000;
/// Maximum digests per `Held`, `Lost` or `Deleted` report.
pub const REPORT_DIGESTS_MAX: usize = 500;
/// Maximum blobs checked per decommission step. Each check reads the blob's holders.
pub const DECOMMISSION_BLOBS_MAX: usize = 500;
/// Maximum history entries per tag.
pub const TAG_HISTORY_MAX: usize = 1000;
/// How far `Longshore-Min-Revision` may exceed the latest committed revision. No region can have returned a higher
/// revision, so it gets HTTP 400.
pub const REVISIONS_AHEAD_MAX: u64 = 1_000_000;
/// A retried command older than this, in cluster time, is rejected.
pub const DEDUPLICATION_WINDOW_MS: u64 = 120_000;
/// Maximum bytes of pending proposals on the leader. Further proposals are retried briefly, and then get HTTP 429.
pub const PROPOSAL_BYTES_LEADER_MAX: usize = 64 * 1024 * 1024;
/// Maximum bytes of pending proposals on a forwarding node. Further proposals wait, and then get HTTP 429.
pub const PROPOSAL_BYTES_NODE_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a message between nodes. An append batch must fit a command with a 4 MiB manifest.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the log entries in one append or apply batch.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum entries per append or apply batch.
pub const BATCH_ENTRIES_MAX: usize = 64;
/// From this round trip on, loss and socket buffers limit what one TCP connection can carry.
pub const DISTANT_ROUND_TRIP: std::time::Duration = std::time::Duration::from_millis(5);
/// Message size of bulk transfers.
pub const BULK_MESSAGE_BYTES: usize = 256 * 1024;
/// The free space at which a node resumes writing its log and state after the disk was full. Blobs on the same disk
/// always leave at least this much.
pub const RESERVE_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// Maximum Raft voters. Additional nodes are learners.
pub const VOTERS_MAX: usize = 7;
/// Default age, in cluster time, at which an abandoned upload session is purged.
pub const UPLOAD_EXPIRY_MS: u64 = 24 * 60 * 60 * 1000;

/// How long the blobs of a deleted backup are kept, for a reader that cannot write a pin: four intervals of the
/// schedule, and at most a day.
pub fn backup_grace_ms(interval_ms: u64) -> u64 {
    interval_ms.saturating_mul(4).min(24 * 60 * 60 * 1000)
}

/// Maximum tags in one report of the images that a region has fully replicated.
pub const ARRIVALS_MAX: usize = 500;

/// Maximum events that a webhook processes at once. Also the size of its dead-letter queue.
pub const WEBHOOK_WINDOW: usize = 1_000;
