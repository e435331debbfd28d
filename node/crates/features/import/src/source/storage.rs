//! Sources that a node reads as files: an OCI layout or distribution's storage, in a directory, tar file or bucket,
//! and the node's own backups.
//!
//! ```text
//! permitted              the `[import]` section of the node's configuration
//! backups, backup_source chooses and loads a backup; reads its images
//! detect                 recognizes the format
//! layout, distribution   the two formats
//! saved                  the images that `docker save` and other tools keep outside a layout's index
//! unlisted               the manifests among a layout's blobs
//! files, unpacked        reads from a directory, a tar file or a bucket; decompressed tar files
//! ```

mod backup_source;
mod backups;
mod detect;
mod distribution;
mod files;
mod layout;
mod permitted;
mod saved;
mod unlisted;
mod unpacked;

pub use backup_source::BackupSource;
pub(crate) use backup_source::stored_repositories;
pub(crate) use backups::REQUEST_PREFIX as BACKUP_PREFIX;
pub use permitted::NodeSources;
