//! Reads a directory, a tar file or a bucket in the same way, with deadlines and off the async threads.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use archive::slice::Slice;
use archive::tree::{Subdirectory, Tree};
use blobs::BucketReader;
use bytes::Bytes;
use domain::units::format_size;
use domain::{Algorithm, Digest};
use futures_util::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use crate::failure::Failure;
use crate::source::BlobStream;

const CHUNK_BYTES: u64 = 1 << 20;
const CHUNKS_IN_FLIGHT: usize = 3;
const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// A call to a hung mount keeps its thread after the deadline, so their number is limited.
static THREADS: Semaphore = Semaphore::const_new(32);

#[derive(Clone)]
pub(super) enum Medium {
    Local(Arc<Tree>),
    Bucket(BucketReader),
}

#[derive(Clone)]
pub(super) struct Files {
    pub(super) medium: Medium,
    /// Precedes every path. It is empty or ends with a slash.
    pub(super) root: String,
}

enum Content {
    Local(Slice),
    Bucket(BucketReader),
}

pub(super) struct File {
    content: Content,
    path: String,
    pub(super) size: u64,
    pub(super) modified_ms: Option<u64>,
}

pub(super) async fn blocking<T: Send + 'static>(
    deadline: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let running = async {
        let permit = THREADS.acquire().await.map_err(io::Error::other)?;
        runtime::spawn_blocking(move || (work(), permit).0).await?
    };
    tokio::time::timeout(deadline, running).await?
}

pub(super) fn describe(label: &str, error: &io::Error) -> Failure {
    let message = format!("cannot read {label}: {error}");
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Failure::Missing(format!("{label} is missing")),
        ErrorKind::PermissionDenied => Failure::Permanent(format!(
            "{message}; give the user that runs the node read access, for example with `chown -R`"
        )),
        ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::InvalidFilename => Failure::Permanent(message),
        _ => Failure::Transient(message),
    }
}

/// For a file whose absence means damage, as opposed to a deletion.
pub(super) fn required(error: Failure) -> Failure {
    match error {
        Failure::Missing(message) => Failure::Permanent(message),
        other => other,
    }
}

/// Adds the digest, because the caller may know only a tag.
pub(super) fn missing_manifest(digest: &Digest, error: Failure) -> Failure {
    match error {
        Failure::Missing(_) => Failure::Permanent(format!("{digest} is listed, but its file is missing")),
        other => other,
    }
}

pub(super) fn optional<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure::Missing(_)) => Ok(None),
        other => other.map(Some),
    }
}

/// Passes on a temporary error. The inner error concerns only one file.
pub(super) fn confined<T>(result: Result<T, Failure>) -> Result<Result<T, Failure>, Failure> {
    match result {
        Err(error @ (Failure::Transient(_) | Failure::Wait { .. })) => Err(error),
        other => Ok(other),
    }
}

impl Files {
    pub(super) fn below(&self, root: &str) -> Files {
        Files { medium: self.medium.clone(), root: format!("{}{root}", self.root) }
    }

    pub(super) async fn open(&self, path: &str) -> Result<File, Failure> {
        let path = format!("{}{path}", self.root);
        let opened = match self.medium.clone() {
            Medium::Local(tree) => {
                let path = path.clone();
                let slice = blocking(READ_TIMEOUT, move || tree.file(&path)).await;
                slice.map(|slice| ((slice.size, slice.modified_ms), Content::Local(slice)))
            }
            Medium::Bucket(bucket) => bucket.stat(&path).await.map(|status| (status, Content::Bucket(bucket))),
        };
        let ((size, modified_ms), content) = opened.map_err(|error| describe(&path, &error))?;
        Ok(File { content, path, size, modified_ms })
    }

    pub(super) async fn has(&self, path: &str) -> Result<bool, Failure> {
        Ok(optional(self.open(path).await)?.is_some())
    }

    /// The names of at most `limit` files in a directory. Empty if it does not exist.
    pub(super) async fn names(&self, path: &str, limit: usize) -> Result<Vec<String>, Failure> {
        let path = format!("{}{path}", self.root);
        let label = format!("the directory {path}");
        let listed = match self.medium.clone() {
            Medium::Local(tree) => blocking(READ_TIMEOUT, move || tree.files(&path, limit)).await,
            Medium::Bucket(bucket) => bucket.files(&path, limit).await,
        };
        Ok(optional(listed.map_err(|error| describe(&label, &error)))?.unwrap_or_default())
    }

    /// Empty if the directory does not exist.
    pub(super) async fn subdirectories(&self, path: &str) -> Result<Vec<Subdirectory>, Failure> {
        let path = format!("{}{path}", self.root).trim_end_matches('/').to_owned();
        let label = if path.is_empty() { "the source".to_owned() } else { format!("the directory {path}") };
        let listed = match self.medium.clone() {
            Medium::Local(tree) => blocking(READ_TIMEOUT, move || tree.subdirectories(&path)).await,
            Medium::Bucket(bucket) => (bucket.subdirectories(&path).await)
                .map(|names| names.into_iter().map(|name| Subdirectory { name, is_link: false }).collect()),
        };
        Ok(optional(listed.map_err(|error| describe(&label, &error)))?.unwrap_or_default())
    }
}

impl File {
    pub(super) async fn read_at(&self, offset: u64, length: u64) -> Result<Bytes, Failure> {
        let result = match &self.content {
            _ if length == 0 => Ok(Bytes::new()),
            Content::Local(slice) => {
                let slice = slice.clone();
                blocking(READ_TIMEOUT, move || slice.read_at(offset, length)).await.map(Bytes::from)
            }
            Content::Bucket(bucket) => bucket.read(&self.path, offset..self.size.min(offset + length)).await,
        };
        result.map_err(|error| describe(&self.path, &error))
    }

    pub(super) async fn read(&self, bytes_max: u64) -> Result<Bytes, Failure> {
        if self.size > bytes_max {
            return Err(self.invalid(&format!("it is larger than the limit of {}", format_size(bytes_max))));
        }
        self.read_at(0, self.size).await
    }

    /// Reads the whole file.
    pub(super) async fn digest(self) -> Result<Digest, Failure> {
        let mut hasher = Algorithm::Sha256.hasher();
        let mut chunks = self.into_stream(0);
        while let Some(chunk) = chunks.next().await.transpose()? {
            let update = move || {
                hasher.update(&chunk);
                hasher
            };
            hasher = runtime::spawn_blocking(update).await?;
        }
        Ok(Algorithm::Sha256.finish(hasher))
    }

    pub(super) fn invalid(&self, reason: &dyn std::fmt::Display) -> Failure {
        Failure::Permanent(format!("{} is invalid: {reason}", self.path))
    }

    pub(super) fn into_stream(self, start: u64) -> BlobStream {
        let file = Arc::new(self);
        let chunks = stream::iter((start..file.size).step_by(CHUNK_BYTES as usize)).map(move |offset| {
            let file = Arc::clone(&file);
            async move { file.read_at(offset, CHUNK_BYTES).await }
        });
        chunks.buffered(CHUNKS_IN_FLIGHT).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_resumes_at_any_offset() {
        let directory = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..251).cycle().take(2_500_000).collect();
        std::fs::write(directory.path().join("layer"), &content).unwrap();
        let tree = Tree::open(&directory.path().canonicalize().unwrap()).unwrap();
        let files = Files { medium: Medium::Local(Arc::new(tree)), root: String::new() };
        for start in [0, 1, 1_048_576, 2_499_999] {
            let rest = files.open("layer").await.unwrap().into_stream(start as u64);
            let rest: Vec<Bytes> = rest.map(Result::unwrap).collect().await;
            assert!(rest.concat() == content[start..], "wrong bytes from {start}");
        }
    }
}
