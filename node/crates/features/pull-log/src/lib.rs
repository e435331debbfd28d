//! Layer 2: the pull log, in which a node records the manifest requests that it has served.
//!
//! The log is local to the node, and is not replicated. A request only appends to a buffer in memory. The log knows
//! since when it is complete, so that a search never passes a lost record off as an image that was not pulled.
//!
//! ```text
//! handle    public API, and the task that writes
//! search    finds the newest matching pulls
//! store     the files, their age limit and their disk budget
//! frame     a compressed batch with its checksum
//! entry     one pull, and its encoding
//! ```

mod entry;
pub mod frame;
mod handle;
mod search;
mod store;
#[cfg(test)]
mod tests;

pub use entry::{Position, Pull};
pub use handle::PullLog;
pub use search::{Found, Image, Query};
pub use store::{Removal, Settings};
