//! Layer 2: content-addressed blob storage, with upload sessions, verified range reads and an inventory. This is the
//! only crate that uses `object_store`.
//!
//! It owns the files of one store (see docs/internals/storage-format.md), and knows nothing of repository rules, Raft
//! or peers. Callers look up replicas in the replicated state and pass them in.
//!
//! ```text
//! handle                            the public API
//! maintenance                       background tasks
//! upload, transfer                  client uploads; transfers from peers
//! staging                           hashes, syncs, uploads and checkpoints a blob while it arrives
//! read                              verified reads, shared by any number of readers
//! replicas                          deletion, quarantine and scrubbing of replicas
//! migration                         moves a store to another disk or bucket
//! store                             the shared state of an open store
//! inventory, pins                   which replicas exist; which must not be deleted
//! sketch                            compact set summaries for anti-entropy
//! pipeline, writeback               ordered blocking jobs; incremental syncs of large files
//! bucket                            the backend for S3, Google Cloud Storage and Azure
//! disk, hash, chunk_cache           local files and free space; hashing; recently read chunks
//! fair_semaphore                    queues in which tenants take turns
//! buffers, model                    buffer pools; shared types and errors
//! ```

mod bucket;
mod buffers;
mod chunk_cache;
mod disk;
mod fair_semaphore;
pub mod handle;
mod hash;
mod inventory;
mod maintenance;
mod migration;
mod model;
mod pins;
mod pipeline;
mod read;
mod replicas;
pub mod sketch;
mod staging;
mod store;
mod transfer;
mod upload;
mod writeback;

pub use bucket::{
    BucketConfig, BucketFolder, BucketReader, BucketReport, Capability, FolderEntry, FolderUpload, check_bucket,
    format as format_bucket, probe_bucket, storage_kind as bucket_storage_kind,
};
pub use disk::format::{FormatError, can_format, format, identify, make_prefixes, relabel, wipe};
pub use disk::{Reserve, VolumeFault, VolumeProbe, Watermark, spare_inodes};
pub use handle::Handle;
pub use handle::watermark::{clear_watermark, find_bucket_user, newest_incarnation};
pub use hash::{ChunkHashes, chunk_count, chunk_hash, proof_bytes, prove_slice};
pub use migration::{Cutover, MigrationProgress, MigrationReport, StorageLocation, move_store};
pub use store::{Config, OpenError};
