//! Garbage collection: unreferenced blobs, their replicas, expired tags and abandoned uploads.

pub(crate) mod collector;
pub(crate) mod condemned;
mod grace;
mod retention;
pub(crate) mod trash;
