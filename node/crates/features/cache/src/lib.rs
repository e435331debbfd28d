//! Layer 7: the pull-through cache, and reads from the old registry during a cut-over.
//!
//! Cached content is ordinary replicated content, written with [`state::command::Ingest`]. Everything else in this
//! crate is in memory, apart from a copy of each tag list, and losing it only costs requests to the source.
//!
//! ```text
//! handle              public API: manifests, lists, cut-overs, what gates need, and the operator's commands
//! lookup              asks a source about manifests and lists, once for the cluster
//! blob                downloads blobs once for the cluster, and streams them meanwhile
//! names               maps the names that mirror clients use to repositories
//! source              the upstream or cut-over source of a repository
//! reach               what an upstream lets clients read
//! answer              queries, answers and their lifetimes
//! settings, health    an upstream's settings; failures, backoff and counters
//! platform, via       selects the entries of an index; selects the node of a `--via` region
//! ```

mod answer;
pub mod blob;
mod handle;
mod health;
mod lookup;
pub mod names;
mod platform;
mod reach;
mod settings;
pub mod source;
mod via;

pub use handle::{Error, Handle, ManifestRequest, Served, Warning};
pub use health::{Failure, FailureKind, Stats};
pub use reach::Reach;
pub use settings::Settings;
pub use source::{Remote, Source, Sources};
