//! Layer 7: push replication, which keeps another registry equal to a prefix of this one.
//!
//! Events say only *which* tag or manifest to look at. The worker always sends its current value, so work can be
//! repeated, merged and resumed on another node.
//!
//! ```text
//! handle              operators' commands and the status
//! scheduler           claims mirrors and runs their workers
//! location            which node runs a mirror
//! worker              follows events, runs full syncs, retries and reports
//! preview             what a full sync would overwrite or delete
//! scan                lists the items of a full sync
//! target              makes one tag or manifest at the target equal to the local one
//! ledger              the record of what was sent, which is all that may be deleted
//! blobs, presence     uploads and mounts; what the target is known to have
//! image, overwrite    an image in push order; whether a tag at the target may change
//! progress            the worker's checkpoint
//! item                units of work, and the events that cause them
//! context             handles to the other subsystems
//! settings            options and names at the target
//! ```

mod blobs;
mod context;
mod handle;
mod image;
mod item;
mod ledger;
mod location;
mod overwrite;
mod presence;
mod preview;
mod progress;
mod scan;
mod scheduler;
mod settings;
mod target;
mod worker;

pub use handle::{Handle, paused_by_restore};
