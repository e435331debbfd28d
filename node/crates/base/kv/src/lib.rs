//! Layer 1: synchronous key-value storage. This is the only crate that uses redb and sled.
//!
//! `database` (redb) holds data that must be durable: the Raft log and the replicated state. `cache` (sled) holds data
//! that can be rebuilt. Keys and values are opaque bytes. Any call may block on the disk, so callers choose the thread.
//!
//! ```text
//! database, cache    wrappers of redb and sled
//! panics             converts their panics to errors
//! ```

pub mod cache;
pub mod database;
mod panics;
