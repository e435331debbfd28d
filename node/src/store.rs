//! The `longshore-node store` commands, which test a bucket, and migrate, reformat or replace the blob store.

use std::time::Duration;

use blobs::{BucketReport, Cutover, MigrationProgress, MigrationReport, StorageLocation};
use consensus::{SealKeys, bootstrap};
use parking_lot::Mutex;
use runtime::clock;

use crate::config::Config;
use crate::output::{CommandResult, confirm, fail, note, print};
use crate::server::{consensus_config, format_store};

/// Probes the bucket, and prints one line per capability.
pub(crate) fn check(config: &Config) -> CommandResult {
    let Some(bucket) = config.bucket() else {
        let root = config.blobs_directory();
        print(&format!("no bucket is configured; blobs are stored locally in {}\n", root.display()));
        return Ok(());
    };
    let BucketReport { capabilities, integrity, changes } = blobs::check_bucket(&bucket, &config.blobs_directory())
        .map_err(|error| fail(error, "correct the storage.bucket keys"))?;
    let mut is_usable = true;
    for capability in &capabilities {
        let (mark, message) = match &capability.outcome {
            Ok(message) => ("yes", message),
            Err(reason) if capability.is_required() => {
                is_usable = false;
                ("NO", reason)
            }
            Err(reason) if capability.is_conclusive => ("no", reason),
            Err(reason) => ("?", reason),
        };
        let label = if capability.outcome.is_err() && !capability.is_required() { "(optional) " } else { "" };
        print(&format!("{:21} {mark:4} {label}{message}\n", capability.name));
    }
    changes.iter().for_each(|change| print(&format!("changed since the node's last probe: {change}\n")));
    if is_usable {
        print(&format!("upload integrity: {integrity}\n"));
        print(&format!("{} can store this region's blobs\n", bucket.url));
        return Ok(());
    }
    let hint = "fix the items marked NO, or use another object store";
    Err(fail(format!("{} cannot store this region's blobs", bucket.url), hint))
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Migrates the blobs to the store that `to` configures.
pub(crate) fn relocate(from: &Config, to: &Config, finish: bool, leave_unreadable: bool) -> CommandResult {
    let mode = match (finish, leave_unreadable) {
        (false, _) => Cutover::No,
        (true, false) => Cutover::IfComplete,
        (true, true) => Cutover::Force,
    };
    let hint = "blobs copied so far are kept; fix the cause and retry";
    if from.storage.data != to.storage.data {
        let message = "storage.data differs between the two configurations, but this command only moves blobs";
        return Err(fail(message, "change only storage.blobs and the storage.bucket keys"));
    }
    let Some(member) = bootstrap::read_member_id(&from.storage.data).map_err(|error| fail(error, hint))? else {
        let hint = "pass the node's current configuration with --config";
        return Err(fail("this node is not in a cluster, so it has no blobs", hint));
    };
    ensure_siblings_permit(from, to)?;
    let location = |config: &Config| StorageLocation {
        root: config.blobs_directory(),
        bucket: config.bucket(),
        reserve: config.reserve(),
    };
    let (started, last_report) = (clock::now(), Mutex::new(clock::now()));
    let report_progress = |moved: MigrationProgress| {
        let mut last_report = last_report.lock();
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            *last_report = clock::now();
            note(&format_progress(moved, started.elapsed()));
        }
    };
    let moved = blobs::move_store(&location(from), &location(to), member, mode, &report_progress);
    let MigrationReport { progress, corrupt, unreadable, is_finished } = moved.map_err(|error| fail(error, hint))?;
    let MigrationProgress { blobs, bytes, skipped, .. } = progress;
    print(&format!("copied {blobs} blobs ({} MB); {skipped} were already present\n", bytes / 1_000_000));
    for (digests, message) in [
        (&corrupt, "was already corrupt at the source; the node will detect this and repair it from other regions"),
        (&unreadable, "is unreadable and was not copied; it will be fetched again if another region has it"),
    ] {
        digests.iter().for_each(|digest| print(&format!("{digest} {message}\n")));
    }
    if finish && !is_finished {
        let message = format!("{} blobs are unreadable, so the old store remains active", unreadable.len());
        return Err(fail(message, "retry, or add --leave-unreadable to finish without them"));
    }
    let old = from.bucket().map_or_else(|| from.blobs_directory().join("data").display().to_string(), |old| old.url);
    print(&if finish {
        format!(
            "the destination is now the active blob store\nnext: start the node with the new configuration; {old} \
             can be deleted once `cluster-cli verify --deep` finds no problem\n"
        )
    } else {
        "the node still uses the old store\nnext: stop it, and repeat this command with --finish to copy the \
         remaining blobs\n"
            .to_owned()
    });
    Ok(())
}

/// Siblings all use disks or all share one bucket prefix, so the cluster would refuse a store that moved elsewhere. The
/// state of a running node is locked, but the cutover needs a stopped node.
fn ensure_siblings_permit(from: &Config, to: &Config) -> CommandResult {
    let bucket_url = |config: &Config| config.bucket().map(|bucket| bucket.url);
    if bucket_url(from) == bucket_url(to)
        || !matches!(bootstrap::has_siblings(&consensus_config(from, SealKeys::default())), Ok(true))
    {
        return Ok(());
    }
    let message = "this region has other members, and all of them must use disks or share one bucket prefix";
    Err(fail(message, "first remove the others with `cluster-cli leave REGION --member NAME`"))
}

fn format_progress(moved: MigrationProgress, elapsed: Duration) -> String {
    let MigrationProgress { prefixes, prefixes_total, blobs, bytes, .. } = moved;
    let (share, seconds) = (prefixes as f64 / prefixes_total.max(1) as f64, elapsed.as_secs_f64().max(0.001));
    let left = seconds * (1.0 - share) / share.max(0.001);
    let (mb, rate) = (bytes / 1_000_000, bytes as f64 / 1e6 / seconds);
    format!("{:3.0} %  {blobs} blobs, {mb} MB copied at {rate:.0} MB/s, about {left:.0} s left", share * 100.0)
}

/// Discards the blob store, so that the next `init` or `join` formats it.
pub(crate) fn format(config: &Config, replace: bool) -> CommandResult {
    if let Some(bucket) = config.bucket() {
        let hint = "for an empty store, set another prefix in storage.bucket and an empty storage.blobs, and run \
                    `longshore-node store adopt --yes`; keep the old objects until `cluster-cli verify` passes";
        let message =
            format!("this region's blobs are stored in {}, and this command does not empty buckets", bucket.url);
        return Err(fail(message, hint));
    }
    let root = config.blobs_directory();
    let path = root.display();
    let warning = format!("this discards every blob in {path}; those that no other region has are lost");
    confirm(replace, "--replace", &warning)?;
    blobs::wipe(&root).map_err(|error| fail(error, "stop the node, check the disk, then retry"))?;
    print(&format!("the blob store at {path} was discarded; the next init or join formats it\n"));
    if matches!(bootstrap::read_local_node(&config.storage.data), Ok(Some(_))) {
        print("next: run `longshore-node store adopt --yes` with this configuration, and start the node\n");
    }
    Ok(())
}

/// Makes a stopped member continue with whatever its configured location holds.
pub(crate) fn adopt(config: &Config, yes: bool) -> CommandResult {
    let root = config.blobs_directory();
    let warning = format!(
        "the node will have only the blobs in {}; if its disk is merely unmounted, mount it instead",
        config.bucket().map_or_else(|| root.display().to_string(), |bucket| bucket.url)
    );
    confirm(yes, "--yes", &warning)?;
    let relabel =
        |store, cluster| if config.bucket().is_none() { blobs::relabel(&root, store, cluster) } else { Ok(()) };
    let is_other =
        bootstrap::adopt_store(&consensus_config(config, SealKeys::default()), relabel, format_store(config))
            .map_err(|error| fail(error, "nothing was deleted; fix the cause and retry"))?;
    print(if is_other { "adopted the configured blob store\n" } else { "the node keeps its blob store\n" });
    print("next: start the node. It fetches what other members have, and `cluster-cli status` names any lost image\n");
    Ok(())
}
