//! Checks the node's disks and bucket with a real write, read and delete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use admin::Services;
use admin::types::{CheckResult, Finding};
use domain::ClusterId;
use rustix::fs::Access;
use tokio::sync::{Semaphore, oneshot};

use super::findings::Check;
use crate::config::Config;
use crate::server::Server;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
const DISK_HINT: &str = "check that the disk is mounted, has free space, and is writable by the node's user";
const BUCKET_HINT: &str =
    "correct the storage.bucket keys or the credentials; `longshore-node store check` has details";
/// Limits the threads that a stalled disk can hold.
static PROBES: Semaphore = Semaphore::const_new(2);

/// The cause of a failure, and what to do next.
type Fault = (String, &'static str);

/// `joining` is the cluster that the node is about to join, if that is known.
pub(crate) async fn check(server: &Server, joining: Option<ClusterId>) -> Finding {
    let (config, services) = (server.config(), server.phase.get().services());
    let (name, hint) = match config.bucket() {
        Some(bucket) => (bucket.url, BUCKET_HINT),
        None => (config.blobs_directory().display().to_string(), DISK_HINT),
    };
    let member_of = services.as_ref().map(|services| services.metadata.identity().cluster);
    let probing = async {
        let (permit, (sender, receiver)) = (PROBES.acquire().await, oneshot::channel());
        // Not a blocking task, because shutdown would wait for it.
        let thread = std::thread::Builder::new().name("store-probe".to_owned()).spawn(move || {
            drop(sender.send(probe(&config, member_of.or(joining), member_of.is_some())));
            drop(permit);
        });
        thread.ok()?;
        receiver.await.ok()
    };
    let finding = match tokio::time::timeout(TIMEOUT, probing).await {
        Ok(Some(Ok(()))) => Check::Store.ok(format!("wrote, read and deleted test data in {name}")),
        Ok(Some(Err((cause, hint)))) => Check::Store.failed(cause, hint),
        Ok(None) => Check::Store.warning("the probe's thread failed", "read the node's log, then retry"),
        Err(_) => Check::Store.failed(format!("{name} did not respond within {} s", TIMEOUT.as_secs()), hint),
    };
    let services = services.filter(|_| finding.result() == CheckResult::Ok);
    services.and_then(|services| refusal(&services).or_else(|| stale_watermark(&services))).unwrap_or(finding)
}

fn stale_watermark(services: &Services) -> Option<Finding> {
    let cause = services.replication.watermark_failure()?;
    let hint = "let the node write it, and expire its old versions in a bucket";
    Some(Check::Store.warning(format!("cannot update WATERMARK: {cause}"), hint))
}

/// Why a running store refuses uploads although it is writable.
fn refusal(services: &Services) -> Option<Finding> {
    let space = services.blobs.space();
    if space.total > 0 && space.free <= space.reserve {
        let [free, reserve] = [space.free, space.reserve].map(|bytes| bytes >> 20);
        let message = if space.free == 0 {
            "the disk is full: it has no blocks, or only the reserved inodes, left".to_owned()
        } else {
            format!("the disk is full: {free} MiB are free, and storage.reserve_bytes is {reserve} MiB")
        };
        return Some(Check::Store.failed(message, "free disk space, or enlarge the disk"));
    }
    services.blobs.bucket_write_error().map(|cause| Check::Store.failed(cause, BUCKET_HINT))
}

/// Blocks.
fn probe(config: &Config, cluster: Option<ClusterId>, is_member: bool) -> Result<(), Fault> {
    let root = config.blobs_directory();
    let unwritable =
        |path: &Path, error: io::Error| (format!("cannot write to {}: {error}", path.display()), DISK_HINT);
    for directory in [&config.storage.data, &root] {
        // Until `init` or `join` creates the directory, test the one in which it will be created.
        let existing = directory.ancestors().find(|path| is_member || path.exists()).unwrap_or(Path::new("."));
        write_read_delete(existing).map_err(|error| unwritable(directory, error))?;
    }
    for directory in ["staging", "data", "data/sha256"].map(|name| root.join(name)).iter().filter(|path| path.exists())
    {
        rustix::fs::access(directory, Access::WRITE_OK).map_err(|error| unwritable(directory, error.into()))?;
    }
    let check_owner = |name: &str, owner: Option<ClusterId>, hint| match owner.zip(cluster) {
        Some((owner, cluster)) if owner != cluster => {
            Err((format!("{name} belongs to another cluster, {owner}"), hint))
        }
        _ => Ok(()),
    };
    let (name, hint) = (root.display().to_string(), "mount the right disk, or set storage.blobs to an empty directory");
    let owner = blobs::identify(&root).map_err(|error| (error.to_string(), DISK_HINT))?.map(|(_, owner)| owner);
    check_owner(&name, owner, hint)?;
    if owner.is_none() && is_member {
        return Err((format!("{name} has no readable STORE file"), "mount the right disk, then restart the node"));
    }
    if owner.is_none() && matches!(blobs::can_format(&root), Ok(false)) {
        return Err((format!("{name} is not empty and has no readable STORE file"), hint));
    }
    let Some(bucket) = config.bucket() else { return Ok(()) };
    let owner = blobs::probe_bucket(&bucket).map_err(|error| (format!("{}: {error}", bucket.url), BUCKET_HINT))?;
    check_owner(&bucket.url, owner, "choose another prefix in storage.bucket")
}

fn write_read_delete(directory: &Path) -> io::Result<()> {
    let path = directory.join(format!(".doctor-{}", runtime::random::copy_id()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    // Delete first. A file left by a crash or a stalled write would keep the directory from being formatted.
    fs::remove_file(&path)?;
    let (written, mut read) = (runtime::random::bytes::<4096>(), [0; 4096]);
    file.write_all_at(&written, 0)?;
    file.sync_data()?;
    file.read_exact_at(&mut read, 0)?;
    if read == written { Ok(()) } else { Err(io::Error::other("a read did not return the data written")) }
}
