//! Garbage collection: unreferenced blobs, expired tags and abandoned uploads.

pub(crate) mod collector;
pub(crate) mod eviction;
mod grace;
mod retention;
pub(crate) mod trash;
