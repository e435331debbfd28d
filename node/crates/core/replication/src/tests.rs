//! Tests of several nodes with real blob stores and connections, and a fake replicated state.

mod anti_entropy;
mod concurrency;
mod corruption;
mod direct_read;
mod eager;
mod fault;
pub(crate) mod fetch;
pub(crate) mod harness;
mod priority;
mod pull_cache;
mod push;
mod restore;
mod siblings;
mod wan;
