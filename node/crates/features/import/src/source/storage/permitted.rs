//! The directories and buckets that this node's configuration lets imports read.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::Location;
use blobs::{BucketConfig, BucketReader};
use boxed::boxed;
use domain::ClusterId;
use parking_lot::Mutex;
use serde_json::Value;

use super::backup_source::BackupSource;
use super::backups::Backups;
use super::detect::detect;
use super::files::{Medium, blocking, describe};
use super::unpacked::Unpacked;
use crate::failure::Failure;
use crate::source::Source;

const DECOMPRESSION_TIME_MAX: Duration = Duration::from_mins(30);
/// Opening a tar file also reads all of its headers.
const OPEN_TIMEOUT: Duration = Duration::from_mins(40);
const RELEASE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
struct Permitted {
    directories: Vec<PathBuf>,
    buckets: Vec<BucketConfig>,
}

/// Clones share their settings, so that a reload reaches all of them.
#[derive(Clone)]
pub struct NodeSources {
    permitted: Arc<Mutex<Permitted>>,
    unpacked: Arc<Unpacked>,
    backups: Arc<Backups>,
}

fn is_bucket(location: &str) -> bool {
    !location.starts_with('/') && location.contains("://")
}

/// Removes `..` without reading the disk.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

impl Permitted {
    fn bucket(&self, location: &str) -> Option<BucketConfig> {
        let covers = |bucket: &&BucketConfig| {
            let rest = location.strip_prefix(bucket.url.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || (rest.starts_with('/') && rest.split('/').all(|it| it != "..")))
        };
        Some(BucketConfig { url: location.to_owned(), ..self.buckets.iter().find(covers)?.clone() })
    }

    fn has_directory(&self, location: &str) -> bool {
        self.directories.iter().any(|directory| normalize(Path::new(location)).starts_with(normalize(directory)))
    }

    /// The lines keep what is already permitted.
    fn refusal(&self, location: &str) -> String {
        let (key, mut values): (_, Vec<_>) = if is_bucket(location) {
            ("buckets", self.buckets.iter().map(|bucket| bucket.url.clone()).collect())
        } else {
            ("directories", self.directories.iter().map(|path| path.display().to_string()).collect())
        };
        values.push(location.to_owned());
        // A JSON list of strings is valid TOML.
        let mut lines = format!("[import]\n{key} = {}", Value::from(values));
        if is_bucket(location) && self.buckets.is_empty() {
            lines += "\nbucket_endpoint = \"https://s3.example.com\"  # the object store's URL\n\
                      bucket_credentials = \"/etc/longshore/import-credentials\"  # a file with its keys";
        }
        format!(
            "import.{key} of this node does not permit {location}; put these lines in its configuration file, then \
             run `cluster-cli node reload`:\n{lines}"
        )
    }

    /// Blocks. A location that is not permitted is not touched, so the error does not reveal whether it exists.
    fn connect(&self, location: &str, unpacked: &Unpacked) -> Result<Medium, Failure> {
        if let Some(config) = self.bucket(location) {
            return BucketReader::connect(&config).map(Medium::Bucket).map_err(Failure::Permanent);
        }
        if !is_bucket(location) && !location.starts_with('/') {
            return Err(Failure::Permanent(format!("{location} is not an absolute path on the node's machine")));
        }
        if !self.has_directory(location) {
            return Err(Failure::Permanent(self.refusal(location)));
        }
        let failed = |error| match describe(location, &error) {
            Failure::Missing(_) => {
                Failure::Permanent(format!("{location} does not exist on the node's machine; copy or mount it there"))
            }
            other => other,
        };
        let path = normalize(Path::new(location)).canonicalize().map_err(failed)?;
        if !self.directories.iter().any(|directory| directory.canonicalize().is_ok_and(|root| path.starts_with(root))) {
            let refusal = self.refusal(&path.to_string_lossy());
            return Err(Failure::Permanent(format!("{location} leads through a symbolic link, and {refusal}")));
        }
        Ok(Medium::Local(unpacked.open(&path, DECOMPRESSION_TIME_MAX).map_err(failed)?))
    }
}

impl NodeSources {
    /// Permits nothing. Compressed files are decompressed into the directory `scratch`.
    pub fn new(scratch: PathBuf) -> NodeSources {
        let backups = Arc::new(Backups::new(scratch.clone()));
        NodeSources { permitted: Arc::default(), unpacked: Arc::new(Unpacked::new(scratch)), backups }
    }

    /// Runs until it is dropped.
    pub(crate) async fn release_idle_archives(self) {
        loop {
            tokio::time::sleep(RELEASE_INTERVAL).await;
            let unpacked = self.unpacked.clone();
            drop(runtime::spawn_blocking(move || unpacked.release_idle()).await);
            let backups = self.backups.clone();
            drop(runtime::spawn_blocking(move || backups.release_idle()).await);
        }
    }

    /// Sources that are already open stay so until their pass ends.
    pub fn set(&self, directories: Vec<PathBuf>, buckets: Vec<BucketConfig>) {
        *self.permitted.lock() = Permitted { directories, buckets };
    }

    /// Lets imports read this cluster's backups there.
    pub fn set_backup_destination(&self, destination: Option<Location>) {
        *self.backups.destination.lock() = destination.map(|destination| match destination {
            // A job's source must look like a path.
            Location::Directory(path) => Location::Directory(std::path::absolute(&path).unwrap_or(path)),
            bucket @ Location::Bucket(_) => bucket,
        });
    }

    /// The source that a job stores for the newest intact backup that is not later than `time`.
    pub(crate) async fn choose_backup(&self, cluster: ClusterId, time: &str) -> Result<String, Failure> {
        let backups = self.backups.clone();
        let time = time.to_owned();
        let chosen = blocking(OPEN_TIMEOUT, move || Ok(backups.choose(cluster, &time))).await;
        chosen.map_err(|error| describe("the backups", &error))?
    }

    /// `None` unless `location` is a backup at this node's destination.
    pub(crate) async fn open_backup(
        &self,
        reads: &consensus::Reads,
        location: &str,
    ) -> Result<Option<BackupSource>, Failure> {
        let Some((file, at_ms)) = self.backups.parse(location) else { return Ok(None) };
        let backups = self.backups.clone();
        let cluster = reads.identity().cluster;
        let loaded = blocking(OPEN_TIMEOUT, move || Ok(backups.open(cluster, &file))).await;
        let loaded = loaded.map_err(|error| describe(location, &error))??;
        Ok(Some(BackupSource { loaded, at_ms, reads: reads.clone() }))
    }

    /// Compares names only. [`NodeSources::open`] also resolves symbolic links.
    pub fn permits(&self, location: &str) -> bool {
        let permitted = self.permitted.lock();
        permitted.bucket(location).is_some()
            || permitted.has_directory(location)
            || self.backups.parse(location).is_some()
    }

    /// `default_repository` receives the entries of a layout that name no repository.
    #[boxed]
    pub async fn open(&self, location: &str, default_repository: &str) -> Result<Box<dyn Source>, Failure> {
        let permitted = self.permitted.lock().clone();
        let unpacked = self.unpacked.clone();
        let owned = location.to_owned();
        let medium = blocking(OPEN_TIMEOUT, move || Ok(permitted.connect(&owned, &unpacked))).await;
        let medium = medium.map_err(|error| describe(location, &error))??;
        Box::pin(detect(medium, location, default_repository)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources() -> NodeSources {
        let sources = NodeSources::new(PathBuf::new());
        sources.set(vec!["/srv/old".into()], vec![BucketConfig { url: "s3://old/a/".into(), ..Default::default() }]);
        sources
    }

    #[test]
    fn permission_covers_whole_path_components() {
        for location in ["/srv/old", "/srv/old/a.tar", "/srv/new/../old", "s3://old/a", "s3://old/a/b"] {
            assert!(sources().permits(location), "{location}");
        }
        for location in ["/srv", "/srv/older", "/srv/old/..", "srv/old", "s3://old", "s3://old/ab", "s3://old/a/../b"] {
            assert!(!sources().permits(location), "{location}");
        }
    }

    #[test]
    fn refusal_quotes_the_location_and_keeps_other_entries() {
        assert!(sources().permitted.lock().refusal("/a\"b").ends_with(r#"directories = ["/srv/old","/a\"b"]"#));
    }
}
