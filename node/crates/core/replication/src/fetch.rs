//! Fetches blobs from other members. There is at most one fetch per digest, started by the backlog scheduler, by a
//! client's pull, or by the member that received the upload.

pub(crate) mod backlog;
pub(crate) mod backups;
mod commit;
pub(crate) mod deferred;
mod fair_queue;
pub(crate) mod fetcher;
pub(crate) mod inflight;
mod lag;
mod plan;
mod priorities;
pub(crate) mod progress;
pub(crate) mod pushed;
mod rate_limiter;
mod retries;
pub(crate) mod siblings;
mod slots;
mod small_batch;
pub(crate) mod staged_replicas;
mod store_watch;
pub(crate) mod transfer;
