//! Remembers the destination that `restore` has read, so that the node gets its blobs there, also after a restart.

use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::{fs, io};

use backup::{Location, RestoreSource};
use blobs::BucketConfig;
use serde::{Deserialize, Serialize};

use crate::config::Config;

/// In `storage.data`, until all blobs are copied.
const MARKER_FILE: &str = "restore-source";

/// Has the settings that `restore` ran with, which may have come from its environment. It holds no secret.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Marker {
    /// The backup that the node keeps from being pruned.
    pinned: Option<String>,
    directory: Option<PathBuf>,
    bucket: String,
    endpoint: Option<String>,
    region: Option<String>,
    credentials: Option<PathBuf>,
    profile: Option<String>,
    account: Option<String>,
    virtual_hosted: bool,
    ca_file: Option<PathBuf>,
}

impl Marker {
    /// Makes the paths absolute, because the node has another working directory.
    fn of(location: &Location) -> io::Result<Marker> {
        Ok(match location.clone() {
            Location::Directory(path) => Marker { directory: Some(absolute(path)?), ..Marker::default() },
            Location::Bucket(bucket) => Marker {
                pinned: None,
                directory: None,
                bucket: bucket.url,
                endpoint: bucket.endpoint,
                region: bucket.region,
                credentials: bucket.credentials.map(absolute).transpose()?,
                profile: bucket.profile,
                account: bucket.account,
                virtual_hosted: bucket.virtual_hosted,
                ca_file: bucket.ca_file.map(absolute).transpose()?,
            },
        })
    }

    fn into_location(self, config: &Config) -> Location {
        if let Some(path) = self.directory {
            return Location::Directory(path);
        }
        let configured = bucket_at(config, self.bucket);
        Location::Bucket(BucketConfig {
            endpoint: self.endpoint,
            region: self.region,
            // The operator may add these after finding that the node lacks the environment of the command.
            credentials: self.credentials.or(configured.credentials),
            profile: self.profile,
            account: self.account,
            virtual_hosted: self.virtual_hosted,
            ca_file: self.ca_file,
            ..configured
        })
    }
}

/// A bucket that is reached with the `backup.bucket_*` keys.
pub(crate) fn bucket_at(config: &Config, url: String) -> BucketConfig {
    let mut section = config.backup.clone();
    section.bucket = Some(url);
    BucketConfig { is_restore_source: true, ..section.bucket_config().unwrap_or_default() }
}

fn marker_path(data: &Path) -> PathBuf {
    data.join(MARKER_FILE)
}

/// `None` forgets the destination of an earlier restore.
pub(crate) fn record(config: &Config, location: Option<&Location>, pinned: Option<&str>) -> io::Result<()> {
    let path = marker_path(&config.storage.data);
    match location {
        Some(location) => {
            let marker = Marker { pinned: pinned.map(str::to_owned), ..Marker::of(location)? };
            atomic_file::write(&path, serde_json::to_vec_pretty(&marker)?)
        }
        None if path.exists() => fs::remove_file(path),
        None => Ok(()),
    }
}

/// Where a node of a restored cluster finds the blobs that no member holds, and whether `restore` has named that place.
/// Otherwise it is the node's own destination, which may have what strict residency kept out of the others. Blocks.
pub(crate) fn open(config: &Config) -> Result<Option<(Arc<RestoreSource>, bool)>, String> {
    let path = marker_path(&config.storage.data);
    let unreadable = |error: &dyn std::fmt::Display| {
        format!("cannot read {}: {error}; repeat the restore, or delete that file", path.display())
    };
    let marker: Marker = match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| unreadable(&error))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(config.backup.location().map(|own| (Arc::new(RestoreSource::new(&own, None, None)), false)));
        }
        Err(error) => return Err(unreadable(&error)),
    };
    let pinned = marker.pinned.clone();
    Ok(Some((Arc::new(RestoreSource::new(&marker.into_location(config), Some(path), pinned)), true)))
}
