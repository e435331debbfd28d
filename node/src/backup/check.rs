//! `longshore-node backup check`: tests that a backup can be restored, without a running node or cluster.

use std::fs::File;
use std::io;
use std::path::Path;

use backup::{BlobList, BlobRef, Condition, StoredBackup};
use consensus::bootstrap::{BackupState, read_local_node, read_sealed_keys};
use domain::repository::prefix_argument;
use domain::text::escape;
use health::units::{bytes, count};

use super::commands::Listing;
use crate::config::{Config, describe_io_error};
use crate::output::{CommandResult, fail, print};

const BLOBS_SHOWN_MAX: usize = 20;
const OTHER_BACKUP_HINT: &str = "check another backup with --name; `longshore-node backup list` prints their names";

/// Checks the named backup, or the newest complete one. `reads_data` reads every byte of its blobs.
pub(crate) fn check(config: &Config, name: Option<&str>, reads_data: bool) -> CommandResult {
    let mut listing = Listing::read(config)?;
    // The command also works on a machine that is no member, or whose data is damaged.
    if let (None, Ok(Some(node))) = (name, read_local_node(&config.storage.data)) {
        listing.keep_cluster(node.cluster)?;
    }
    let candidates = listing.candidates(name)?;
    let newest = candidates[0];
    let complete = candidates.into_iter().find(|backup| backup.is_complete()).filter(|_| config.backup.blobs);
    let backup = complete.unwrap_or(newest);
    if backup != newest {
        print(&format!("skipped {}, which is not complete\n", escape(&newest.file)));
    }
    print(&format!("checking {}\n", escape(&backup.file)));
    // Credentials that only read can check too.
    let pin = listing.destination.pin(backup).ok();
    let result =
        check_metadata(config, &listing, backup).and_then(|()| check_blobs(config, &listing, backup, reads_data));
    if let Some(pin) = pin {
        pin.release();
    }
    result
}

fn check_metadata(config: &Config, listing: &Listing, backup: &StoredBackup) -> CommandResult {
    let no_scratch = |error: io::Error| {
        let message = format!("cannot load the metadata: {}", describe_io_error(&error));
        fail(message, "set TMPDIR to a writable directory with more free space")
    };
    let scratch = tempfile::tempdir().map_err(no_scratch)?;
    BackupState::require_space(scratch.path(), backup.bytes).map_err(no_scratch)?;
    let path = scratch.path().join("backup");
    let unusable =
        |error: io::Error| fail(listing.location.describe("read the metadata in", &error), OTHER_BACKUP_HINT);
    listing.destination.copy_to(backup, &mut File::create(&path).map_err(no_scratch)?).map_err(unusable)?;
    BackupState::load(&path, &scratch.path().join("state")).map_err(unusable)?;
    print(&format!("metadata: intact, {}\n", bytes(backup.bytes)));
    check_keys(config, &path)
}

fn check_keys(config: &Config, backup: &Path) -> CommandResult {
    let Some(sealed) = read_sealed_keys(backup).map_err(|error| fail(error, OTHER_BACKUP_HINT))? else {
        print("keys: not included, so a restore loses the cluster's secrets; set backup.key_file\n");
        return Ok(());
    };
    let hint = "set backup.key_file to the key that the backup was taken with";
    let key = config.backup.read_key().map_err(|reason| fail(reason, hint))?;
    let key = key.ok_or_else(|| fail("the backup has encrypted keys, but backup.key_file is not set", hint))?;
    key.open_backup_section(&sealed).ok_or_else(|| fail("its keys do not decrypt with backup.key_file", hint))?;
    print("keys: they decrypt with backup.key_file\n");
    Ok(())
}

fn check_blobs(config: &Config, listing: &Listing, backup: &StoredBackup, reads_data: bool) -> CommandResult {
    let Listing { location, destination, .. } = listing;
    let failed = |error: io::Error| fail(location.describe("check the blobs in", &error), OTHER_BACKUP_HINT);
    let Some(list) = destination.blob_list(backup).map_err(failed)? else {
        if config.backup.blobs {
            return Err(fail("this backup holds only the metadata", OTHER_BACKUP_HINT));
        }
        print("blobs: not included\nthe metadata can be restored\n");
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let found = runtime.block_on(destination.check_blobs(&list, reads_data)).map_err(failed)?;
    print(&describe_blobs(&list, &found, reads_data));
    if found.is_empty() {
        print("the backup can be restored\n");
        return Ok(());
    }
    // An incomplete backup is expected to lack blobs.
    let is_damage = |(_, condition): &&(BlobRef, Condition)| backup.is_complete() || *condition == Condition::Damaged;
    let noted = found.iter().filter(is_damage).try_for_each(|(blob, _)| destination.note_damage(&blob.digest));
    let hint = match (backup.is_complete(), noted) {
        (false, _) => "the backup is not complete; `cluster-cli status` shows its progress",
        (true, Ok(())) => "the next scheduled backup writes those again that the registry still has; then check again",
        (true, Err(_)) => "repeat the check with permission to write, so that the next scheduled backup repairs them",
    };
    Err(fail(format!("the backup lacks an intact copy of {}", count(found.len() as u64, "blob")), hint))
}

fn describe_blobs(list: &BlobList, found: &[(BlobRef, Condition)], reads_data: bool) -> String {
    let state = if reads_data { "intact" } else { "present" };
    let total = list.blobs.len();
    let mut text = format!("blobs: {} of {total} {state}, {}", total - found.len(), bytes(list.bytes()));
    text += if reads_data { "\n" } else { "; add --deep to read every byte\n" };
    for (blob, condition) in found.iter().take(BLOBS_SHOWN_MAX) {
        text +=
            &format!("  {} {}\n", if *condition == Condition::Missing { "missing" } else { "damaged" }, blob.digest);
    }
    if found.len() > BLOBS_SHOWN_MAX {
        text += &format!("  and {} more\n", found.len() - BLOBS_SHOWN_MAX);
    }
    for prefix in &list.left_out {
        text += &format!("left out for strict residency: {}\n", prefix_argument(prefix));
    }
    text
}
