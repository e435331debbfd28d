//! Garbage collection: unreferenced blobs, their replicas, expired tags and abandoned uploads.

pub(crate) mod collector;
pub(crate) mod condemned;
pub(crate) mod eviction;
mod grace;
mod retention;
pub(crate) mod trash;
