//! Takes in a blob from a client, a peer or another registry. Hashing, syncing and the upload to a bucket all happen
//! while the bytes arrive, so only a bounded amount of work remains after the last byte or after a restart.
//!
//! ```text
//! writer         appends bytes, and slows their sender
//! reader         reads a growing file for another node
//! progress       the state between two writers; its recovery and its commit
//! file_writer    the write stage
//! window         which bytes are still on the local disk
//! journal        checkpoints
//! ```

mod file_writer;
pub(crate) mod journal;
mod progress;
mod reader;
pub(crate) mod window;
mod writer;

pub(crate) use file_writer::LargeUploads;
pub(crate) use progress::Progress;
pub use reader::UploadReader;
pub(crate) use window::Window;
pub(crate) use writer::{Purpose, StagingWriter};
