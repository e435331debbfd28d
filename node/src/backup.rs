//! Scheduled metadata backups to a directory or a bucket, with retention.
//!
//! Every configured node writes its own series of backups. The file names at the destination are the only stored
//! state: the schedule and the order of retention are derived from them.
//!
//! ```text
//! schedule, commands   the background task; `backup list` and `backup fetch`
//! write                streams and verifies one backup
//! worker               runs the destination's blocking calls
//! directory, bucket    the two destinations
//! destination, plan    their interface; eligibility, due time and retention
//! name                 file names
//! ```

mod bucket;
mod commands;
mod destination;
mod directory;
mod name;
mod plan;
mod schedule;
mod worker;
mod write;

pub(crate) use commands::{fetch, list};
pub(crate) use schedule::start;
