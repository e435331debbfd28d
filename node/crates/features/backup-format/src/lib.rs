//! Layer 2: the names and encodings of the objects at a backup's destination. `backup` does the I/O.
//!
//! ```text
//! list     which blobs a backup needs
//! layout   the names of all objects
//! name     the name of a backup
//! ```

pub mod layout;
pub mod list;
pub mod name;
