//! Disks and buckets, and their failures.

pub(crate) mod bucket;
mod bucket_capabilities;
mod bucket_crashes;
mod bucket_reads;
mod corruption;
mod disk_failures;
mod durability;
mod index_loss;
mod large_blobs;
mod shared_bucket;
mod store_migration;
mod unreliable_bucket;
mod watermark;
