//! Verified reads of blobs, for any number of slow clients and for peers.
//!
//! A reader keeps only its position. It takes each piece from the first of these that has it:
//!
//! 1. A chunk in memory: one that was read ahead, or one in the chunk cache.
//! 2. A local file whose slice checksums are known. From the page cache this needs no thread handoff.
//! 3. A load of the whole chunk, which all readers of the blob share. It verifies the chunk and records its checksums.
//!    A chunk from a bucket or a peer is also written to a local spill file if other readers will need it.
//!
//! Everything larger than one slice is charged to a memory budget. Without budget a reader continues in slices, so
//! stalled readers never block others.
//!
//! ```text
//! readers               opens each blob once for all its readers
//! cursor                one reader's position and read-ahead
//! batch                 runs the loads of consecutive chunks
//! blob                  what the readers of one blob share
//! bucket_cache          the spill file that outlives its readers
//! origin, spill, load   where chunks come from; local copies of remote chunks; one chunk that readers wait for
//! piece, chunk_hashes   reads of a few slices; loading of a replica's chunk hashes
//! context, file         the memory budget and the I/O queues; files within the descriptor budget
//! weak_map
//! ```

mod batch;
mod blob;
mod bucket_cache;
mod chunk_hashes;
mod context;
mod cursor;
mod file;
mod load;
mod origin;
mod piece;
mod readers;
mod spill;
mod weak_map;

pub(crate) use blob::OpenBlob;
pub(crate) use chunk_hashes::load_chunk_hashes;
pub(crate) use context::{Audience, Queue, ReadContext};
pub(crate) use cursor::Cursor;
pub(crate) use file::SharedFile;
pub(crate) use origin::LocalFile;
pub use origin::RemoteSource;
pub(crate) use piece::Piece;
pub use readers::BlobReader;
pub(crate) use readers::Readers;

#[cfg(test)]
mod tests;
