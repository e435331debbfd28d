//! Checks the `backup` keys, and derives the destination from them.

use std::fs::File;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use backup::Location;
use blobs::BucketConfig;
use domain::encoding::read_verbatim;
use tls::ClusterKey;

use super::check::directory_problem;
use super::describe_io_error;
use super::keys::{Backup, Config};
use super::reader::{Diagnostic, Reader};

const KEEP_MAX: u64 = 10_000;
const KEY_FILE_KIB_MAX: u64 = 64;
/// Subdirectories of `storage.data` that the node may empty or move.
const MANAGED_DIRECTORIES: [&str; 4] = ["snapshots", "index", "damaged", "pulls"];

impl Backup {
    pub(crate) fn bucket_config(&self) -> Option<BucketConfig> {
        Some(BucketConfig {
            section: "backup",
            url: self.bucket.clone()?,
            endpoint: self.bucket_endpoint.as_ref().map(|url| url.0.clone()),
            region: self.bucket_region.clone(),
            credentials: self.bucket_credentials.clone(),
            ca_file: self.bucket_ca_file.clone(),
            profile: self.bucket_profile.clone(),
            account: self.bucket_account.clone(),
            virtual_hosted: self.bucket_virtual_hosted,
            ..BucketConfig::default()
        })
    }

    /// `None` if scheduled backups are off.
    pub(crate) fn location(&self) -> Option<Location> {
        self.bucket_config().map(Location::Bucket).or_else(|| self.directory.clone().map(Location::Directory))
    }

    /// Reads `key_file`, if it is set. Blocks.
    pub(crate) fn read_key(&self) -> Result<Option<ClusterKey>, String> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let failed = |reason: &str| format!("{}: {reason}", path.display());
        let text = File::open(path).and_then(|file| read_verbatim(file, KEY_FILE_KIB_MAX));
        let text = text.map_err(|error| failed(&describe_io_error(&error)))?;
        ClusterKey::for_backup(&text).map(Some).map_err(failed)
    }
}

/// Checks the values. It does not touch the destination, because a hung mount must not keep the node from starting.
pub(super) fn rules(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let (backup, mut errors) = (&config.backup, Vec::new());
    let mut report = |key: &str, problem: &str, remedy: &str| errors.push(reader.diagnostic(key, problem, remedy));
    for (key, span) in [("backup.interval", backup.interval), ("backup.timeout", backup.timeout)] {
        if !(Duration::from_secs(1)..=Duration::from_hours(365 * 24)).contains(&span.0) {
            report(
                key,
                &format!("{} is out of range", domain::units::exact_duration(span.as_ms())),
                "set 1 s to 365 days",
            );
        }
    }
    if backup.keep.0 > KEEP_MAX {
        report("backup.keep", &format!("{} is out of range", backup.keep.0), "set 1 to 10000");
    }
    if let Some(directory) = &backup.directory {
        if backup.bucket.is_some() {
            report("backup.bucket", "conflicts with backup.directory", "set only one destination");
        }
        if directory.to_string_lossy().contains("://") {
            report("backup.directory", "is a URL", "set backup.bucket instead");
        }
        if let Some(problem) = config.backup_overlap(false) {
            report("backup.directory", &problem, "set another path");
        }
    }
    if let Some(bucket) = backup.bucket_config() {
        if !["s3://", "gs://", "az://"].iter().any(|scheme| bucket.url.starts_with(scheme)) {
            report("backup.bucket", "is not a bucket URL", "use a form such as s3://bucket/prefix, gs:// or az://");
        } else if config.bucket().is_some_and(|store| is_overlapping(&store, &bucket)) {
            report("backup.bucket", "overlaps storage.bucket", "use another bucket, or a prefix next to the blobs");
        }
    }
    errors
}

/// Warns about settings that suggest a schedule, although there is no destination.
pub(super) fn unused_warning(config: &Config, reader: &Reader) -> Option<Diagnostic> {
    let backup = &config.backup;
    let is_intended = backup.key_file.is_some() || backup.bucket_endpoint.is_some();
    (is_intended && backup.location().is_none()).then(|| {
        reader.diagnostic("backup.directory", "is not set, so no backups are taken", "set it, or set backup.bucket")
    })
}

/// Checks the files and the directory for `config check`. A running node reports these problems as failed backups.
pub(super) fn check_files(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let (backup, mut errors) = (&config.backup, Vec::new());
    if let Err(reason) = backup.read_key() {
        errors.push(reader.diagnostic("backup.key_file", reason, "provide a readable file with a random key"));
    }
    if let Some((problem, remedy)) = backup.directory.as_deref().and_then(directory_problem) {
        errors.push(reader.diagnostic("backup.directory", problem, remedy));
    }
    if let (None, Some(problem)) = (config.backup_overlap(false), config.backup_overlap(true)) {
        errors.push(reader.diagnostic("backup.directory", problem, "set another path"));
    }
    if let Some(Err(reason)) = backup.bucket_config().map(|bucket| bucket.check()) {
        let remedy = "correct the backup.bucket keys or the files they refer to";
        errors.push(reader.diagnostic("backup.bucket", reason, remedy));
    }
    errors
}

impl Config {
    /// Describes the problem if `backup.directory` is inside a directory that the node may empty. Blocks if it follows
    /// symbolic links.
    pub(crate) fn backup_overlap(&self, follow_links: bool) -> Option<String> {
        let directory = resolve(self.backup.directory.as_ref()?, follow_links);
        let managed = MANAGED_DIRECTORIES.iter().map(|name| self.storage.data.join(name));
        let parent =
            managed.chain([self.blobs_directory()]).find(|path| directory.starts_with(resolve(path, follow_links)))?;
        Some(format!("is inside {}, whose files the node may delete", parent.display()))
    }
}

/// An absolute path without `..`. It need not exist.
fn resolve(path: &Path, follow_links: bool) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
        if follow_links {
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}

/// True if one prefix contains the other.
fn is_overlapping(store: &BucketConfig, backups: &BucketConfig) -> bool {
    let (first, second) = (Path::new(&store.url), Path::new(&backups.url));
    (&store.endpoint, &store.account) == (&backups.endpoint, &backups.account)
        && (first.starts_with(second) || second.starts_with(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_keys(backup: &str) -> Vec<String> {
        let text = format!("[storage]\ndata = '/data'\nbucket = 's3://one/blobs'\n[backup]\n{backup}");
        let errors = Config::parse("node.toml", &text, &[], false, false).err();
        errors.into_iter().flat_map(|errors| errors.list).map(|error| error.key).collect()
    }

    #[test]
    fn invalid_value_is_refused_under_its_key() {
        for text in [
            "interval = '0s'",
            "timeout = '366d'",
            "keep = 0",
            "keep = 10001",
            "directory = 's3://two'",
            "bucket = '/backups'",
            "bucket = 's3://two'\ndirectory = '/backups'",
        ] {
            assert_eq!(refused_keys(text), [format!("backup.{}", text.split_once(' ').unwrap().0)], "{text}");
        }
    }

    #[test]
    fn destination_is_refused_only_if_it_overlaps_the_store() {
        for (text, errors) in [
            ("directory = '/data/blobs'", 1),
            ("directory = '/data/other/../blobs/staging'", 1),
            ("directory = '/data/snapshots'", 1),
            ("directory = '/data/blobs-backups'", 0),
            ("bucket = 's3://one'", 1),
            ("bucket = 's3://one//blobs/backups/'", 1),
            ("bucket = 's3://one/blobs-backups'", 0),
        ] {
            assert_eq!(refused_keys(text).len(), errors, "{text}");
        }
    }
}
