//! Layer 7: sets a machine up for `init`, `join` and `restore`. It writes the `node.toml`, and starts the node.
//!
//! Every check comes before the first change, and every step can be repeated.
//!
//! ```text
//! machine   the files, ports and service manager of this machine
//! config    the contents of the file, and whether they may replace an existing one
//! address   the address on which the node listens
//! args      the options
//! report    errors and notes for the terminal
//! ```

pub mod address;
mod args;
pub mod config;
mod machine;
mod report;

pub use args::{CONFIG_PATH, SetupArgs, setting};
pub use machine::Machine;
pub use report::{Error, ErrorKind};
