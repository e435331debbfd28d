//! Read-only, asynchronous access to a bucket that another program wrote, for imports.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt as _};

use super::driver::{self, BucketConfig, Driver};
use super::errors::detail;

/// The deadline for all pages of a listing. Each request also has its own.
const LISTING_MAX: Duration = Duration::from_mins(5);

/// Paths are relative to the prefix in the bucket's URL. Cheap to clone.
#[derive(Clone)]
pub struct BucketReader {
    objects: Arc<dyn Driver>,
    prefix: Path,
}

impl BucketReader {
    /// Blocks to read files, but sends no request.
    pub fn connect(config: &BucketConfig) -> Result<BucketReader, String> {
        let (clients, prefix) = driver::connect(config, None)?;
        Ok(BucketReader { objects: clients.objects, prefix: Path::parse(prefix).map_err(|error| error.to_string())? })
    }

    /// The names of the common prefixes directly under `path`.
    #[boxed]
    pub async fn subdirectories(&self, path: &str) -> io::Result<Vec<String>> {
        let key = self.key(path)?;
        let listing = tokio::time::timeout(LISTING_MAX, self.objects.list_with_delimiter(Some(&key))).await?;
        let prefixes = listing.map_err(|error| convert(&error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// The names of at most `limit` objects directly under `path`.
    #[boxed]
    pub async fn files(&self, path: &str, limit: usize) -> io::Result<Vec<String>> {
        let key = self.key(path)?;
        let listing = tokio::time::timeout(LISTING_MAX, self.objects.list_with_delimiter(Some(&key))).await?;
        let objects = listing.map_err(|error| convert(&error))?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename()).take(limit).map(str::to_owned).collect())
    }

    /// An object's size, and the Unix time of its last change in milliseconds.
    #[boxed]
    pub async fn stat(&self, path: &str) -> io::Result<(u64, Option<u64>)> {
        let object = self.objects.head(&self.key(path)?).await.map_err(|error| convert(&error))?;
        Ok((object.size, object.last_modified.timestamp_millis().try_into().ok()))
    }

    #[boxed]
    pub async fn read(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.objects.get_range(&self.key(path)?, range).await.map_err(|error| convert(&error))
    }

    /// Refuses `..` components.
    fn key(&self, path: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{path}", self.prefix))
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

fn convert(error: &Error) -> io::Error {
    let kind = match error {
        Error::NotFound { .. } => io::ErrorKind::NotFound,
        // Azure answers 409 for an archived blob.
        Error::AlreadyExists { .. } | Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            io::ErrorKind::PermissionDenied
        }
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, detail(error))
}
