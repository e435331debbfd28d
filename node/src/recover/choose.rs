//! Chooses the backup to restore at a destination, and downloads its metadata.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use backup::{Destination, Location, StoredBackup};
use consensus::bootstrap;
use domain::MemberName;
use domain::calendar::format_utc;
use domain::text::shell_word;
use itertools::Itertools as _;

use super::keys::Key;
use crate::config::Config;
use crate::output::{CommandResult, fail};
use crate::restore_source::bucket_at;

const DOWNLOAD_FILE: &str = "restoring.backup";
/// Members can have different keys. But a key that opens only a much older backup is probably the wrong one.
const KEY_FALLBACK_SECONDS_MAX: u64 = 24 * 3600;
const ACCESS_HINT: &str = "check --from. A directory and its files must belong to the node's user. A bucket is \
     reached with the backup.bucket_* keys of the configuration, which --set adds to a new one";

/// A destination, and the backup in it that the operator has named, if any.
pub(super) struct Origin {
    pub(super) location: Location,
    file: Option<String>,
}

impl Origin {
    /// Without `from`, this is the configured destination.
    pub(super) fn parse(config: &Config, from: Option<&str>) -> CommandResult<Origin> {
        let Some(from) = from.map(str::to_owned).or_else(|| config.backup.location().map(|own| own.to_string())) else {
            return Err(fail("the configuration has no backup destination", "add --from DIRECTORY, or --from URL"));
        };
        if let Some((_, path)) = from.split_once("://") {
            let named = from.rsplit_once('/').filter(|(_, file)| path.contains('/') && file.ends_with(".backup"));
            let (url, file) = named.map_or((from.as_str(), None), |(url, file)| (url, Some(file.to_owned())));
            return Ok(Origin { location: Location::Bucket(bucket_at(config, url.to_owned())), file });
        }
        let path =
            fs::canonicalize(&from).map_err(|error| fail(format!("cannot read {from}: {error}"), ACCESS_HINT))?;
        Ok(match path.parent().zip(path.file_name()).filter(|_| path.is_file()) {
            Some((parent, file)) => {
                Origin { location: Location::Directory(parent.to_owned()), file: Some(file.display().to_string()) }
            }
            None => Origin { location: Location::Directory(path.clone()), file: None },
        })
    }

    /// The option that selects exactly this backup.
    fn option_for(&self, backup: &StoredBackup) -> String {
        let destination = self.location.to_string();
        format!("--from {}", shell_word(&format!("{}/{}", destination.trim_end_matches('/'), backup.file)))
    }

    /// The backups to try, best first.
    fn candidates<'a>(&self, all: &'a [StoredBackup], at_ms: Option<u64>) -> CommandResult<Vec<&'a StoredBackup>> {
        let location = &self.location;
        if let Some(file) = &self.file {
            let named =
                all.iter().filter(|backup| backup.file == *file && (at_ms.is_none() || backup.is_taken_by(at_ms)));
            let absent = || fail(format!("{location} has no backup {file} for that time"), "pass only the destination");
            return Some(named.collect_vec()).filter(|named| !named.is_empty()).ok_or_else(absent);
        }
        let cluster_of = |backup: &&StoredBackup| backup.name.as_ref().map(|name| name.series.cluster.to_string());
        let dated = all.iter().rev().filter(|backup| backup.name.is_some()).collect_vec();
        let Some(oldest_ms) = dated.iter().filter_map(|backup| backup.taken_ms()).min() else {
            let hint = "check --from; to restore a file that `cluster-cli backup` wrote, pass that file";
            return Err(fail(format!("{location} has no scheduled backups"), hint));
        };
        let early = dated.iter().copied().filter(|backup| backup.is_taken_by(at_ms)).collect_vec();
        if early.is_empty() {
            let message = format!("{location} has no backup from then; the oldest is of {} UTC", format_utc(oldest_ms));
            return Err(fail(message, "pass a later time to --at"));
        }
        if !dated.iter().map(cluster_of).all_equal() {
            let mut options = early.iter().copied().unique_by(cluster_of).map(|backup| self.option_for(backup));
            let hint = format!("choose one of their newest backups:\n  {}", options.join("\n  "));
            return Err(fail(format!("{location} has backups of several clusters"), &hint));
        }
        Ok(early)
    }
}

/// Deletes the downloaded file when it is dropped.
pub(super) struct Download(pub(super) PathBuf);

impl Drop for Download {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

pub(super) struct Chosen {
    pub(super) download: Download,
    /// Its name at the destination.
    pub(super) file: String,
    /// The members of its cluster that have stored blobs at the destination.
    pub(super) writers: Vec<MemberName>,
    /// Names the backup, and says which blobs it lacks.
    pub(super) description: String,
    pub(super) has_blobs: bool,
}

fn download_to(path: &Path, destination: &Destination, backup: &StoredBackup) -> io::Result<Option<Vec<u8>>> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    destination.copy_to(backup, &mut file)?;
    bootstrap::read_sealed_keys(path)
}

/// Skips a backup only if it is damaged, or the key opens one that is almost as new. Any other error ends the search,
/// because an outage must not select older data.
pub(super) fn choose(
    data: &Path,
    origin: &Origin,
    at_ms: Option<u64>,
    key: &Key,
    warn: fn(String),
) -> CommandResult<Chosen> {
    let warn_skipped = |backup: &StoredBackup, why: &str| warn(format!("warning: skipped {}: {why}", backup.file));
    let failed = |error: io::Error| fail(origin.location.describe("read the backups in", &error), ACCESS_HINT);
    let destination = Destination::open(&origin.location).map_err(failed)?;
    let all = destination.backups().map_err(failed)?;
    let candidates = origin.candidates(&all, at_ms)?;
    fs::create_dir_all(data).map_err(|error| fail(format!("cannot create {}: {error}", data.display()), ""))?;
    let download = Download(data.join(DOWNLOAD_FILE));
    let mut refused: Option<(&StoredBackup, String)> = None;
    for (position, backup) in candidates.iter().copied().enumerate() {
        if refused.as_ref().is_some_and(|(newest, _)| !may_stand_in(backup, newest, key)) {
            break;
        }
        let sealed = match download_to(&download.0, &destination, backup) {
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {
                warn_skipped(backup, &error.to_string());
                continue;
            }
            downloaded => downloaded.map_err(failed)?,
        };
        if let Err(reason) = key.open(sealed.as_deref()) {
            refused.get_or_insert((backup, reason));
            continue;
        }
        if let Some((newest, reason)) = &refused {
            warn_skipped(newest, reason);
        }
        let description = describe(origin, &destination, backup, &candidates[position + 1..]);
        let file = backup.file.clone();
        let writers = writers(&all, backup);
        return Ok(Chosen { download, file, writers, description, has_blobs: backup.has_blobs() });
    }
    Err(match refused {
        Some((newest, reason)) => fail(
            format!("{}: {reason}", newest.file),
            "use the key of the member that the name starts with, or choose an older backup with --at",
        ),
        None => fail(format!("{} has no intact backup to restore", origin.location), "try another destination"),
    })
}

fn may_stand_in(older: &StoredBackup, newest: &StoredBackup, key: &Key) -> bool {
    let Some((older, newest)) = older.name.as_ref().zip(newest.name.as_ref()) else { return false };
    matches!(key, Key::File(..) | Key::Configured(..))
        && older.series.incarnation == newest.series.incarnation
        && newest.unix_seconds.saturating_sub(older.unix_seconds) <= KEY_FALLBACK_SECONDS_MAX
}

fn writers(all: &[StoredBackup], chosen: &StoredBackup) -> Vec<MemberName> {
    let cluster = chosen.name.as_ref().map(|name| name.series.cluster);
    let names = all.iter().filter(|backup| backup.has_blobs()).filter_map(|backup| backup.name.as_ref());
    names.filter(|name| Some(name.series.cluster) == cluster).map(|name| name.series.member.clone()).collect()
}

fn describe(origin: &Origin, destination: &Destination, backup: &StoredBackup, older: &[&StoredBackup]) -> String {
    let time = backup.taken_ms().map(|ms| format!(", taken {} UTC", format_utc(ms))).unwrap_or_default();
    let mut text = format!("backup: {}{time}\n", backup.file);
    if !backup.is_complete() {
        text += if backup.has_blobs() {
            "warning: this backup was not completed, so some blobs may be missing.\n"
        } else {
            "warning: this backup was taken without blobs.\n"
        };
        if let Some(complete) = older.iter().find(|older| older.is_complete()) {
            text += &format!("The newest complete one is: {}\n", origin.option_for(complete));
        }
    }
    // The restore itself needs no list.
    let left_out = destination.blob_list(backup).ok().flatten().map(|list| list.left_out).unwrap_or_default();
    if !left_out.is_empty() {
        let prefixes = left_out.iter().map(|prefix| if prefix.is_empty() { "/" } else { prefix.as_str() }).join(", ");
        text += &format!(
            "warning: strict residency kept the blobs of {prefixes} out of this backup. They return when a node of \
             their placement joins with its old store or its [backup] section.\n"
        );
    }
    text
}
