//! Layer 5: what the pull-through cache, imports and mirrors share.
//!
//! ```text
//! connection    settings, secrets and clients of other registries
//! supervisor    runs background tasks, and the workers of imports and mirrors
//! ```

mod connection;
pub mod supervisor;

pub use connection::{OperationError, Remotes, consistency_for, summary};
