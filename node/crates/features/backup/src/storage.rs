//! The operations on named objects that a directory and a bucket support.

use std::io;
use std::ops::Range;

use bytes::Bytes;

/// Objects are written and read in parts of this size.
pub(crate) const PART_BYTES: u64 = 8 * 1024 * 1024;
/// The most objects that one folder may hold.
pub(crate) const OBJECTS_MAX: usize = 2_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Object {
    /// Without the folder that was listed.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// Unix time by the destination's clock.
    pub(crate) modified_ms: u64,
}

#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) objects: Vec<Object>,
    pub(crate) folders: Vec<String>,
}

/// Decides how much of a disk a write must leave free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Metadata,
    Blob,
}

/// Every method blocks. An object appears atomically and durably, and one that exists is left as it is.
pub(crate) trait Storage: Send + Sync {
    /// What is directly in a folder, which need not exist. The top one is `""`.
    fn list(&self, folder: &str) -> io::Result<Listing>;

    /// `None` if the object does not exist.
    fn size_of(&self, name: &str) -> io::Result<Option<u64>>;

    /// The range must be inside the object, and not empty.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes>;

    /// Creates an empty object. Unlike the other writes, this is open to readers.
    fn mark(&self, name: &str) -> io::Result<()>;

    fn put(&self, name: &str, bytes: Bytes, content: Content) -> io::Result<()>;

    /// Fails early if `bytes` are known not to fit.
    fn start_upload(&self, name: &str, bytes: u64, content: Content) -> io::Result<Box<dyn Upload>>;

    /// Deletes what an unfinished write has left, given its path in `uploads`.
    fn discard_upload(&self, temporary: &str) -> io::Result<()>;

    /// Succeeds if the object does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// Every method blocks. Parts may be written concurrently.
pub(crate) trait Upload: Send + Sync {
    /// Parts are numbered from 0. All but the last have the same size, of at least [`PART_BYTES`].
    fn put_part(&self, number: usize, offset: u64, bytes: Bytes) -> io::Result<()>;

    fn finish(&self) -> io::Result<()>;

    fn discard(&self) -> io::Result<()>;
}

/// Divides an object into ranges of `part_bytes`.
pub(crate) fn parts(bytes: u64, part_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    (0..bytes.div_ceil(part_bytes)).map(move |number| number * part_bytes..bytes.min((number + 1) * part_bytes))
}

pub(crate) fn invalid_data(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) fn too_many_objects(folder: &str) -> io::Error {
    io::Error::other(format!("/{folder} has more than {OBJECTS_MAX} entries"))
}

pub(crate) fn read_only() -> io::Error {
    io::Error::other("the destination was opened for reading")
}
