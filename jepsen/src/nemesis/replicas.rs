//! Faults that move or delete replicas. Blobs must reach their target regions and stay available meanwhile.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::disk::{LOST_BLOBS_MAX, blob_files, digest_of, held_by_others};
use super::members::wipe_and_rejoin;
use super::{FaultContext, InjectionResult};
use crate::journal::Injection;
use crate::link::Link;
use crate::partition::Partition;
use crate::testbed::WAIT_TIMEOUT;
use crate::tool;

/// Outgoing bytes per second that keep a new image under-replicated for a while.
pub(super) const THROTTLED_RATE: u64 = 500_000;
const FILES_TO_DELETE: usize = 3;
/// How long a member may take to refetch deleted blobs after a sync.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);

/// Decommissions a member that holds the only replica of an image. The image must survive.
pub(super) async fn leave_with_last_replica(context: &FaultContext<'_>) -> InjectionResult {
    let members = context.testbed.members.len();
    let at = usize::try_from(context.seed).unwrap_or(0) % members;
    let member = &context.testbed.members[at];
    let throttle = context
        .testbed
        .wan
        .impair(Partition::Outbound.pairs(&[at], members), Link { rate: THROTTLED_RATE, ..Link::default() });
    let pushed = match context.canary.push_durability_local(member, context.seed).await {
        Ok(pushed) => pushed,
        Err(reason) => return Ok(Injection::Skipped(format!("the push failed: {reason}"))),
    };
    let other = &context.testbed.members[(at + 1) % members];
    let mut node = member.node.lock().await;
    match timeout(WAIT_TIMEOUT, other.decommission(member)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Ok(Injection::Unknown(error)),
        Err(_) => {
            return Ok(Injection::Unknown(format!("{} did not finish leaving within {WAIT_TIMEOUT:?}", member.name)));
        }
    }
    node.kill();
    node.id = 0;
    drop(throttle);
    let joined = wipe_and_rejoin(context, member, &mut node).await?;
    drop(node);
    context.canary.verify_everywhere(context.testbed, &pushed).await;
    Ok(joined)
}

/// Changes an image's placement to a region that is cut off for a while. Afterwards, every region must serve it.
pub(super) async fn change_placement(context: &FaultContext<'_>) -> InjectionResult {
    let members = &context.testbed.members;
    let at = usize::try_from(context.seed).unwrap_or(0) % members.len();
    let next = (at + 1) % members.len();
    let (from, to) = (&members[at], &members[next]);
    let pushed = match context.canary.push_placed(from, context.seed).await {
        Ok(pushed) => pushed,
        Err(reason) => return Ok(Injection::Skipped(reason)),
    };
    // Otherwise the new region has the image before the old one could drop it too early.
    let partition = Link { is_partitioned: true, ..Link::default() };
    let partition = context.testbed.wan.impair(Partition::Split.pairs(&[next], members.len()), partition);
    if let Err(reason) = context.canary.set_placement(from, to.identity.region).await {
        return Ok(Injection::Unknown(reason));
    }
    context.wait_duration().await;
    drop(partition);
    context.canary.verify_everywhere(context.testbed, &pushed).await;
    Ok(Injection::Done)
}

/// Deletes a few blob files and starts a sync. The member must refetch them soon.
pub(super) async fn delete_files_and_sync(context: &FaultContext<'_>) -> InjectionResult {
    // Faults that destroy data always target the same member.
    let Some(member) = context.testbed.members.last() else {
        return Ok(Injection::Skipped("there is no member".to_owned()));
    };
    if context.testbed.lost_blobs.fetch_add(FILES_TO_DELETE, Ordering::Relaxed) + FILES_TO_DELETE > LOST_BLOBS_MAX {
        return Ok(Injection::Skipped("the run's limit on lost blobs is reached".to_owned()));
    }
    let node = member.node.lock().await;
    let store = node.blobs.data();
    let elsewhere = held_by_others(&context.testbed.members, |other| other.name != member.name);
    let is_replicated = |blob: &std::path::PathBuf| digest_of(blob).is_some_and(|name| elsewhere.contains(&name));
    let chosen: Vec<_> = blob_files(&store).into_iter().filter(is_replicated).take(FILES_TO_DELETE).collect();
    if chosen.is_empty() {
        return Ok(Injection::Skipped("none of the member's blobs has another replica yet".to_owned()));
    }
    for blob in &chosen {
        if let Err(error) = fs::remove_file(blob) {
            return Ok(Injection::Unknown(format!("{}: {error}", blob.display())));
        }
    }
    let gone: BTreeSet<String> = chosen.iter().filter_map(|blob| digest_of(blob)).collect();
    if let Err(error) = async { member.admin().await?.start_sync().await }.await {
        return Ok(Injection::Unknown(error));
    }
    // Ignore blobs that have been garbage-collected in the meantime.
    let check_repaired = || async {
        let here: BTreeSet<String> = blob_files(&store).iter().filter_map(|blob| digest_of(blob)).collect();
        let elsewhere = held_by_others(&context.testbed.members, |other| other.name != member.name);
        let left = gone.difference(&here).filter(|name| elsewhere.contains(*name)).count();
        if left == 0 { Ok(()) } else { Err(format!("{left} of {} blobs are still missing", gone.len())) }
    };
    if let Err(error) = tool::until(REPAIR_TIMEOUT, check_repaired).await {
        let description = format!("sync did not repair the store within {REPAIR_TIMEOUT:?}: {error}");
        context.testbed.recorder.record_liveness_violation(member.name, description);
    }
    Ok(Injection::Done)
}
