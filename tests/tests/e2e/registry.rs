//! Pushes, pulls and deletions, and their limits.

mod abandoned_uploads;
mod bounded_memory;
mod expiry;
pub(crate) mod in_use;
mod large_clients;
mod listeners;
mod pull_counts;
mod pull_log;
mod quota_and_retention;
mod rollout;
pub(crate) mod schema1;
mod trash;
mod upload_crashes;
mod upload_forwarding;
mod upload_limit;
