//! Named objects under a prefix that is not a blob store, such as metadata backups.

use std::future::ready;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt as _};

use super::completion::Completion;
use super::driver::Patience;
use super::errors::{to_io_error, to_write_error, verbatim_error};
use super::marker::Marker;
use super::{Bucket, BucketConfig};
use crate::disk::if_exists;

/// The deadline for all pages of a listing.
const LISTING_MAX: Duration = Duration::from_mins(5);

/// A client for the objects directly under a prefix. It does not verify writes. Every method blocks, so call it from a
/// thread outside an async runtime.
pub struct BucketFolder(Bucket);

/// A multipart upload in progress.
pub struct FolderUpload {
    pub id: String,
    key: Path,
    parts: Vec<PartId>,
    size: u64,
}

impl BucketFolder {
    /// Builds the client without sending a request.
    pub fn connect(config: &BucketConfig) -> io::Result<BucketFolder> {
        Bucket::connect(config).map(BucketFolder)
    }

    /// Passes each object's name to `select`, and returns up to `limit` of its results.
    pub fn list<T>(&self, limit: usize, select: impl Fn(&str) -> Option<T>) -> io::Result<Vec<T>> {
        let root = self.0.keys.root();
        let select = |found: ObjectMeta| {
            let name = found.location.filename().filter(|name| self.0.keys.key(name) == found.location);
            ready(Ok(name.and_then(&select)))
        };
        self.request(async {
            let objects = self.0.objects.list((!root.as_ref().is_empty()).then_some(&root));
            let listed = tokio::time::timeout(LISTING_MAX, objects.try_filter_map(select).take(limit).try_collect());
            listed.await.map_err(|_| verbatim_error("listing the prefix timed out".to_owned()))?
        })
    }

    /// `None` if the object does not exist.
    pub fn size_of(&self, name: &str) -> io::Result<Option<u64>> {
        self.0.size_of(&self.0.keys.key(name))
    }

    pub fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.request(self.0.objects.get_range(&self.0.keys.key(name), range))
    }

    pub fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.request(self.0.objects.put(&self.0.keys.key(name), bytes.into())).map(drop)
    }

    /// Succeeds if the object does not exist.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(&self.0.keys.key(name))
    }

    pub fn start_upload(&self, name: &str) -> io::Result<FolderUpload> {
        let key = self.0.keys.key(name);
        let id = self.request(self.0.objects.create_multipart(&key))?;
        Ok(FolderUpload { id, key, parts: Vec::new(), size: 0 })
    }

    /// All parts but the last must have the same size, at least 5 MiB.
    pub fn put_part(&self, upload: &mut FolderUpload, bytes: Bytes) -> io::Result<()> {
        let length = bytes.len() as u64;
        let part = self.request(self.0.objects.put_part(&upload.key, &upload.id, upload.parts.len(), bytes.into()))?;
        upload.parts.push(part);
        upload.size += length;
        Ok(())
    }

    pub fn complete_upload(&self, upload: FolderUpload) -> io::Result<()> {
        let FolderUpload { id, key, parts, size } = upload;
        let completion = Completion { bucket: &self.0, objects: &*self.0.objects, key: &key, id: &id, parts, size };
        // All requests for one part have the same bytes, and a failed upload is never resumed.
        self.request(completion.run(&mut Marker::default(), |_| Ok(()))).map(drop)
    }

    /// Aborts the incomplete uploads of an object. `known_id` is for servers that cannot list them.
    pub fn abort_uploads(&self, name: &str, known_id: Option<String>) -> io::Result<()> {
        let key = self.0.keys.key(name);
        for id in self.request(self.0.admin.list_uploads(&key))?.unwrap_or_else(|| Vec::from_iter(known_id)) {
            if_exists(self.0.wait(self.0.objects.abort_multipart(&key, &id)).map_err(to_io_error))?;
        }
        Ok(())
    }

    fn request<T>(&self, work: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        self.0.wait(Patience::Background.scope(work)).map_err(to_write_error)
    }
}
