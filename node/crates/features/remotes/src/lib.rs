//! Layer 5: what the pull-through cache, imports and mirrors share.
//!
//! ```text
//! logins        finds the registries that no longer accept their login
//! connection    settings, secrets and clients of other registries
//! supervisor    runs background tasks, and the workers of imports and mirrors
//! walk          bounds the concurrent walk over an image
//! locks, slots  a lock for each key; limits concurrent transfers
//! ```

mod connection;
mod locks;
mod logins;
mod slots;
pub mod supervisor;
pub mod walk;

pub use connection::{OperationError, Remotes, consistency_for, is_same_address, summary};
pub use locks::KeyedLocks;
pub use slots::TransferSlots;
