//! Layer 7: imports from other registries, OCI layouts and the storage of CNCF distribution.
//!
//! An operator's command only changes the job's row. Some node then claims the job, does the work that is due, and
//! reports its progress into the same row. Content is written with the commands of an ordinary push.
//!
//! ```text
//! handle                 public API: start, dry run, changes and status
//! scheduler, status      which node runs a job; what operators see
//! worker, cleanup        one claim: passes, a verification, and reports on them; removal of partial downloads
//! pass, feed             one walk over the source, which copies, plans or verifies; polls of the source's events
//! uses                   reports of the images that are used here
//! blocks                 a site's copies of the source's blocks
//! services, backlog      the handles to the rest of the node; the events that are not applied yet
//! job, tally             a decoded row and the work that is due; the counts and problems of a pass
//! safeguards             what a worker's polls and passes share: the source's newest known event, and the budget
//! prune_budget           how many tags may be pruned within a day
//! settings, progress     the stored encodings
//! source, bandwidth      the kinds of sources; rate limits of downloads
//! failure                which errors are retried
//! ```

mod backlog;
mod bandwidth;
mod blocks;
mod cleanup;
mod failure;
mod feed;
mod handle;
mod job;
mod pass;
mod progress;
mod prune_budget;
mod safeguards;
mod scheduler;
mod services;
mod settings;
pub mod source;
mod status;
mod tally;
mod uses;
mod worker;

pub use bandwidth::NodeBandwidth;
pub use failure::Failure;
pub use handle::{Handle, paused_by_restore};
