//! Named objects under a prefix that is not a blob store, such as backups.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt as _, PutMode};
use parking_lot::Mutex;

use super::completion::Completion;
use super::driver::{Driver, IntegrityMode, Patience};
use super::errors::{detail, to_io_error, to_write_error, verbatim_error};
use super::marker::Marker;
use super::{Bucket, BucketConfig};
use crate::disk::if_exists;

/// The deadline for all pages of a listing.
const LISTING_MAX: Duration = Duration::from_mins(5);

/// A client for the objects under a prefix. Every write has a checksum, but the client does not test whether the server
/// verifies it. Every method blocks, so call it from a thread outside an async runtime.
pub struct BucketFolder {
    bucket: Bucket,
    writer: Arc<dyn Driver>,
}

pub enum FolderEntry {
    Object { name: String, bytes: u64, modified_ms: u64 },
    Folder(String),
}

/// A multipart upload in progress.
pub struct FolderUpload {
    pub id: String,
    key: Path,
    /// By their numbers, with their sizes.
    parts: Mutex<BTreeMap<usize, (PartId, u64)>>,
}

impl BucketFolder {
    /// Builds the client without sending a request.
    pub fn connect(config: &BucketConfig) -> io::Result<BucketFolder> {
        let bucket = Bucket::connect(config)?;
        // The plain client of S3 sends an MD5, which more servers understand than its other checksums.
        let mode = if config.url.starts_with("s3://") { IntegrityMode::ReadBack } else { IntegrityMode::Checksum };
        Ok(BucketFolder { writer: bucket.writer_for(mode).objects, bucket })
    }

    /// The key of a name as a listing returns it, which is encoded already.
    fn key(&self, name: &str) -> io::Result<Path> {
        let key = Path::parse(format!("{}/{name}", self.bucket.keys.root()).trim_matches('/'));
        key.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
    }

    /// What is directly under a path. The top one is `""`.
    pub fn list(&self, path: &str) -> io::Result<Vec<FolderEntry>> {
        let key = self.key(path)?;
        let listing = self.request(async {
            let listing = self.bucket.objects.list_with_delimiter((!key.as_ref().is_empty()).then_some(&key));
            let listed = tokio::time::timeout(LISTING_MAX, listing).await;
            listed.map_err(|_| verbatim_error("listing the prefix timed out".to_owned()))?
        })?;
        let folders = listing.common_prefixes.iter().filter_map(Path::filename);
        // Some tools create an empty object for each folder.
        let objects = listing.objects.iter().filter(|object| object.location != key).filter_map(|object| {
            let modified_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
            Some(FolderEntry::Object { name: object.location.filename()?.to_owned(), bytes: object.size, modified_ms })
        });
        Ok(folders.map(|name| FolderEntry::Folder(name.to_owned())).chain(objects).collect())
    }

    /// `None` if the object does not exist.
    pub fn size_of(&self, name: &str) -> io::Result<Option<u64>> {
        self.bucket.size_of(&self.key(name)?)
    }

    pub fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        let key = self.key(name)?;
        self.bucket.wait(Patience::Background.scope(self.bucket.objects.get_range(&key, range))).map_err(to_io_error)
    }

    /// Leaves an existing object as it is.
    pub fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let key = self.key(name)?;
        self.request(async {
            match self.writer.put_opts(&key, bytes.clone().into(), PutMode::Create.into()).await {
                Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(()),
                Err(error) if lacks_conditional_writes(&error) => match self.bucket.objects.head(&key).await {
                    Err(Error::NotFound { .. }) => self.writer.put(&key, bytes.into()).await.map(drop),
                    found => found.map(drop),
                },
                Err(error) => Err(error),
            }
        })
    }

    /// Succeeds if the object does not exist.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.bucket.remove(&self.key(name)?)
    }

    pub fn start_upload(&self, name: &str) -> io::Result<FolderUpload> {
        let key = self.key(name)?;
        let id = self.request(self.writer.create_multipart(&key))?;
        Ok(FolderUpload { id, key, parts: Mutex::default() })
    }

    /// Parts are numbered from 0, and may be sent concurrently. All but the last must have the same size, at least
    /// 5 MiB.
    pub fn put_part(&self, upload: &FolderUpload, number: usize, bytes: Bytes) -> io::Result<()> {
        let length = bytes.len() as u64;
        let part = self.request(self.writer.put_part(&upload.key, &upload.id, number, bytes.into()))?;
        upload.parts.lock().insert(number, (part, length));
        Ok(())
    }

    pub fn complete_upload(&self, upload: &FolderUpload) -> io::Result<()> {
        let FolderUpload { id, key, parts } = upload;
        let parts = std::mem::take(&mut *parts.lock());
        let size = parts.values().map(|(_, length)| length).sum();
        let parts = parts.into_values().map(|(part, _)| part).collect();
        let completion = Completion { bucket: &self.bucket, objects: &*self.writer, key, id, parts, size };
        // All requests for one part have the same bytes, and a failed upload is never resumed.
        self.request(completion.run(&mut Marker::default(), |_| Ok(()))).map(drop)
    }

    /// Succeeds if the upload has ended.
    pub fn abort_upload(&self, name: &str, id: &str) -> io::Result<()> {
        let key = self.key(name)?;
        let aborted = self.bucket.wait(self.bucket.objects.abort_multipart(&key, &id.to_owned()));
        if_exists(aborted.map_err(to_io_error)).map(drop)
    }

    fn request<T>(&self, work: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        self.bucket.wait(Patience::Background.scope(work)).map_err(to_write_error)
    }
}

fn lacks_conditional_writes(error: &Error) -> bool {
    let detail = detail(error);
    matches!(error, Error::NotImplemented { .. })
        || ["NotImplemented", "Not Implemented", "InvalidArgument"].into_iter().any(|code| detail.contains(code))
}
