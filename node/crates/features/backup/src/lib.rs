//! Layer 6: scheduled backups of the metadata and the blobs, in a directory or a bucket.
//!
//! Every configured node writes its own series of backups, and all of them share the blobs. The objects at the
//! destination are the only stored state, and none is ever overwritten. `backup_format::layout` describes them.
//!
//! ```text
//! schedule            the background task
//! restore             supplies a restored node with blobs
//! metadata            writes the snapshot and its list of blobs
//! prune               deletes the blobs that no backup needs
//! transfer            makes a backup complete: sends new blobs, and replaces damaged ones
//! check               checks the blobs of a backup for `backup check`
//! send                copies one blob to the destination
//! source              the registry's blobs, and the share of time that a backup gets
//! plan, status        due time and retention; what the node reports
//! locks               how readers and writers keep pruning away
//! catalog             the backups at a destination
//! snapshot, reader    verified reads of the metadata, and of blobs
//! list                reads which blobs a backup needs
//! destination         opens a destination, and runs its blocking calls
//! directory, bucket   the two kinds of storage
//! storage             their interface
//! ```

mod bucket;
mod catalog;
mod check;
mod destination;
mod directory;
mod list;
mod locks;
mod metadata;
mod plan;
mod prune;
mod reader;
mod restore;
mod schedule;
mod send;
mod snapshot;
mod source;
mod status;
mod storage;
mod transfer;

pub use backup_format::list::{BlobList, BlobRef};
pub use backup_format::name::{BackupName, Series};
pub use catalog::{StoredBackup, newest_first};
pub use destination::{Destination, Location};
pub use directory::Disks;
pub use locks::Pin;
pub use reader::{BlobReader, Condition};
pub use restore::RestoreSource;
pub use schedule::start;
pub use source::{Eligibility, Host};
pub use status::{Settings, Status};

#[cfg(test)]
mod tests;
