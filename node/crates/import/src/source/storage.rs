//! Sources that a node reads as files: an OCI layout or distribution's storage, in a directory, tar file or bucket.
//!
//! ```text
//! permitted              the `[import]` section of the node's configuration
//! detect                 recognizes the format
//! layout, distribution   the two formats
//! files                  reads from a directory, a tar file or a bucket
//! ```

mod detect;
mod distribution;
mod files;
mod layout;
mod permitted;

pub use permitted::NodeSources;
