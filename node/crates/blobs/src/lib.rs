//! Floor 2: bytes under a digest. Upload sessions, verification, range reads, inventory; the one door to object_store.
//!
//! Owns the files of one store (ground.md §3) and nothing else: it knows no repository rules, no Raft, no peers. Who
//! holds which copy is told by the caller, from the replicated state.
//!
//! ```text
//! handle                     the door
//! keeper                     the background life of a store
//! upload, transfer, read     how bytes come in and go out
//! copies                     copies as files: found, removed, moved aside, their group values
//! moving                     a store goes to another disk or bucket
//! store                      an open store: what all that is done with its bytes shares
//! inventory, pins            which copies lie here; which must stay
//! sketch                     what a set of digests comes to, for those who compare two
//! lane, syncs                work in order off the async threads; a large file synced in steps
//! bucket                     copies as objects of S3, Google's or Azure's stores
//! disk, hash, hot, memory    files, space and quarantine; digests and groups; what many ask for; buffers
//! model                      words
//! ```

mod bucket;
mod copies;
mod disk;
pub mod handle;
mod hash;
mod hot;
mod inventory;
mod keeper;
mod lane;
mod memory;
mod model;
mod moving;
mod pins;
mod read;
pub mod sketch;
mod store;
mod syncs;
mod transfer;
mod upload;

pub use bucket::{BucketConfig, Capability, Checked, check_bucket, format as format_bucket};
pub use disk::Reserve;
pub use disk::format::{FormatError, format, give_up, identify, make_prefixes};
pub use handle::Handle;
pub use hash::{Groups, group_count};
pub use moving::{Finish, Moved, Place, Progress, move_store};
pub use store::{Config, OpenError};
