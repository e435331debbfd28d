//! Deleting what should not be there any more: condemned copies, unreferenced blobs, abandoned uploads.

pub(crate) mod collector;
pub(crate) mod condemned;
mod grace;
mod retention;
