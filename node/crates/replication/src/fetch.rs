//! Fetches blobs from other regions. There is at most one fetch per digest, started by the backlog scheduler or by a
//! client's pull.

pub(crate) mod backlog;
mod commit;
mod fair_queue;
pub(crate) mod fetcher;
pub(crate) mod inflight;
mod lag;
mod plan;
mod priorities;
mod rate_limiter;
mod retries;
mod slots;
mod small_batch;
pub(crate) mod staged_replicas;
pub(crate) mod transfer;
