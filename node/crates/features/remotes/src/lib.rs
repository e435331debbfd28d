//! Layer 5: what the pull-through cache, imports and mirrors share.
//!
//! ```text
//! logins        finds the registries that no longer accept their login
//! connection    settings, secrets and clients of other registries
//! supervisor    runs background tasks, and the workers of imports and mirrors
//! ```

mod connection;
mod logins;
pub mod supervisor;

pub use connection::{OperationError, Remotes, consistency_for, is_same_address, summary};
