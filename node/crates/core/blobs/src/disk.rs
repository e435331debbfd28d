//! A store's local disk: file layout, identity, free space, pull cache and quarantine. Also defines the `Backend`
//! trait, which disks and buckets implement. All I/O here blocks.

mod backend;
mod errors;
mod eviction;
mod files;
pub(crate) mod format;
mod identity;
mod layout;
mod local;
mod open_file;
mod probe;
mod pull_cache;
mod quarantine;
mod source;
mod space;
mod suspects;
mod watermark;

pub(crate) use backend::{Backend, ClassifyUploads, IsPinned, ReplicaEntry};
pub(crate) use errors::{BucketUnavailable, WriteError, is_bucket_unavailable, is_transient, is_unreadable};
#[cfg(test)]
pub(crate) use files::DIRECTORY_SYNCS;
pub(crate) use files::{allocated_bytes, if_exists, make_directory, sync_directory, sync_written, write_synced};
pub(crate) use identity::{StoreMarker, encode_identity, parse_identity, read_identity, refuse_newer};
pub(crate) use layout::{
    ALGORITHMS, DataName, JOURNAL_EXTENSION, Layout, MIGRATION_PREFIX, PREFIXES, StagingName, blob_key,
    chunk_hashes_key, parse_data, parse_download, parse_fetch, parse_prefix, parse_staged, parse_stream, parse_suspect,
    parse_transfer, prefix_number,
};
pub(crate) use local::LocalBackend;
pub(crate) use open_file::OpenFile;
pub use probe::{VolumeFault, VolumeProbe};
pub(crate) use pull_cache::PullCache;
pub(crate) use quarantine::Quarantine;
pub(crate) use source::{Source, read_with_uncached_retry};
pub(crate) use space::{DiskMonitor, Reclaimable};
pub use space::{Reserve, spare_inodes};
pub(crate) use suspects::Suspects;
pub use watermark::Watermark;
pub(crate) use watermark::host_id;
