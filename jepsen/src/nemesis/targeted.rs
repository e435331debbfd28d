//! Targeted faults. Each sets up one specific situation and checks the only correct behaviour.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::members::wipe_and_rejoin;
use super::process;
use super::{FaultContext, InjectionResult};
use crate::invariant::Invariant;
use crate::journal::Injection;
use crate::link::Link;
use crate::partition::Partition;
use crate::testbed::{Member, Node, WAIT_TIMEOUT};
use crate::tool;

/// How long a leader may keep leading with a stalled disk, after the duration of the fault.
const TAKEOVER_MAX: Duration = Duration::from_secs(10);
/// Number of reads queued at a paused leader, and the time allowed for sending them.
const QUEUED_READS: usize = 8;
const SEND_DELAY: Duration = Duration::from_millis(50);
/// After this many entries, a node with the short log settings of [`crate::scenario`] has purged its log.
const ENTRIES_UNTIL_PURGE: u64 = 700;
/// A node starts to verify its state 10 s after it starts.
const VERIFICATION_TIME: Duration = Duration::from_secs(13);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Locks all victims and rotates the list by a random amount.
async fn lock_rotated<'a>(context: &FaultContext<'a>) -> Vec<(&'a Member, MutexGuard<'a, Node>)> {
    let mut nodes = context.lock_victims().await;
    let first = usize::try_from(context.seed).unwrap_or(0) % nodes.len();
    nodes.rotate_left(first);
    nodes
}

/// Kills one member and tries to remove another that the quorum now needs. Writes must continue, whether or not the
/// removal is accepted.
pub(super) async fn remove_needed_voter(context: &FaultContext<'_>) -> InjectionResult {
    let mut nodes = lock_rotated(context).await;
    let [(down, node), (needed, other), (survivor, _), ..] = &mut nodes[..] else {
        return Ok(Injection::Skipped("there are too few members".to_owned()));
    };
    node.kill();
    let removal = timeout(LEAVE_TIMEOUT, survivor.decommission(needed)).await;
    if let Err(error) = context.canary.await_write(survivor).await {
        let (needed, down) = (needed.name, down.name);
        let description = format!("writes stopped after the request to remove {needed} while {down} was down: {error}");
        context.testbed.recorder.record_liveness_violation(survivor.name, description);
    }
    down.start(node)?;
    match removal {
        Ok(Err(_)) => Ok(Injection::Done),
        Ok(Ok(())) => {
            other.id = 0;
            wipe_and_rejoin(context, needed, other).await
        }
        Err(_) => Ok(Injection::Unknown("the removal timed out".to_owned())),
    }
}

/// Partitions a region of one member. A write with durability `all` must not be acknowledged.
pub(super) async fn partition_with_durability_all(context: &FaultContext<'_>) -> InjectionResult {
    let members = context.testbed.members.len();
    let isolated = usize::try_from(context.seed).unwrap_or(0) % members;
    let [isolated, writer] = [isolated, (isolated + 1) % members];
    if let Err(reason) = context.canary.prepare_durability(&context.testbed.members[writer], "all").await {
        return Ok(Injection::Skipped(reason));
    }
    let _partition = context
        .testbed
        .wan
        .impair(Partition::Split.pairs(&[isolated], members), Link { is_partitioned: true, ..Link::default() });
    let (writer, isolated) = (&context.testbed.members[writer], context.testbed.members[isolated].name);
    if context.canary.write_with_durability(writer, "all", context.seed).await.is_ok() {
        let description = format!("a write with durability `all` was acknowledged while {isolated} was partitioned");
        context.testbed.recorder.record_violation(Invariant::RegionLoss, writer.name, description);
    }
    Ok(Injection::Done)
}

/// Restores an old state file without the matching log. The log has been purged past that state, so the node must
/// refuse to run with the gap.
pub(super) async fn restore_old_state(context: &FaultContext<'_>) -> InjectionResult {
    let mut nodes = lock_rotated(context).await;
    nodes.truncate(1);
    let Some((member, mut node)) = nodes.pop() else { return Ok(Injection::Skipped("there is no member".to_owned())) };
    let state = node.log.data().join("state.redb");
    let old = state.with_extension("old");
    let Ok(before) = member.status().await else { return Ok(Injection::Skipped("the node is unreachable".to_owned())) };
    node.kill();
    fs::copy(&state, &old).map_err(|error| format!("{}: {error}", state.display()))?;
    member.start(&mut node)?;
    // Wait until the log has been purged past the old state.
    if let Err(reason) = tool::until(WAIT_TIMEOUT, || member.has_applied(before.applied + ENTRIES_UNTIL_PURGE)).await {
        return Ok(Injection::Skipped(reason));
    }
    node.kill();
    fs::rename(&old, &state).map_err(|error| format!("{}: {error}", state.display()))?;
    member.start(&mut node)?;
    let decided = tool::until(WAIT_TIMEOUT / 2, || {
        let has_exited = node.process.as_mut().is_some_and(|process| process.exit_status().is_some());
        async move { if has_exited { Ok(true) } else { member.check_recovered().await.map(|()| false) } }
    });
    match decided.await {
        Ok(true) => {
            node.process = None;
            // Rejoin, as the node's error message advises.
            let joined = wipe_and_rejoin(context, member, &mut node).await?;
            if joined == Injection::Done {
                // The purged log forced a snapshot. After a restart, the node verifies the rows that it received.
                node.kill();
                member.start(&mut node)?;
                tokio::time::sleep(VERIFICATION_TIME).await;
            }
            Ok(joined)
        }
        Ok(false) => Ok(Injection::Skipped("the log still covered the old state".to_owned())),
        Err(error) => {
            let description = format!("the node neither serves nor exits with an outdated state file: {error}");
            context.testbed.recorder.record_violation(Invariant::StateAgreement, member.name, description);
            Ok(Injection::Done)
        }
    }
}

/// Stalls the leader's log disk. Another node must take over and accept writes.
pub(super) async fn stall_leader_disk(context: &FaultContext<'_>) -> InjectionResult {
    let members = &context.testbed.members;
    let Some(leader) = context.testbed.leader().await else { return Ok(Injection::Skipped("no leader".to_owned())) };
    let (hung, other) = (&members[leader], &members[(leader + 1) % members.len()]);
    let node = hung.node.lock().await;
    let _frozen = node.log.freeze()?;
    context.wait_duration().await;
    // A write alone shows nothing, because the leader keeps working from memory until its log queue is full.
    let takeover = tool::until(TAKEOVER_MAX, || async {
        context.canary.await_write(other).await?;
        let successor = context.testbed.leader().await.filter(|successor| *successor != leader);
        successor.map(drop).ok_or_else(|| "no other node leads".to_owned())
    });
    if let Err(error) = takeover.await {
        let description = format!("no takeover while the log disk of leader {} was stalled: {error}", hung.name);
        context.testbed.recorder.record_liveness_violation(other.name, description);
    }
    Ok(Injection::Done)
}

/// Pauses the leader until a new leader has moved a tag, then resumes it with reads of that tag waiting. It must not
/// serve the old value as current.
pub(super) async fn resume_stale_leader(context: &FaultContext<'_>) -> InjectionResult {
    let members = &context.testbed.members;
    let Some(leader) = context.testbed.leader().await else { return Ok(Injection::Skipped("no leader".to_owned())) };
    let (old_leader, other) = (&members[leader], &members[(leader + 1) % members.len()]);
    let before = context.canary.move_tag(other, context.seed).await;
    let node = old_leader.node.lock().await;
    let Some(process) = node.process.as_ref().filter(|_| before.is_ok()) else {
        return Ok(Injection::Skipped("the leader is down".to_owned()));
    };
    process.pause();
    // Without the partition, queued peer messages would reveal the new term immediately.
    let partition = Link { is_partitioned: true, ..Link::default() };
    let _partition = context.testbed.wan.impair(Partition::Split.pairs(&[leader], members.len()), partition);
    let moved = context.canary.move_tag(other, context.seed.wrapping_add(1)).await;
    let digest = moved.as_deref().unwrap_or_default();
    let reads = join_all((0..QUEUED_READS).map(|_| context.canary.is_current(old_leader, digest)));
    let (results, ()) = tokio::join!(reads, async {
        tokio::time::sleep(SEND_DELAY).await;
        process.resume();
    });
    if moved.is_ok() && results.contains(&false) {
        let description =
            format!("the old leader served a tag that {} had already overwritten, without a stale warning", other.name);
        context.testbed.recorder.record_violation(Invariant::LinearizableTags, old_leader.name, description);
    }
    Ok(moved.map_or_else(Injection::Unknown, |_| Injection::Done))
}

/// Replicates a large manifest over 4 Mbit/s links. The write must succeed without the leader losing its quorum.
pub(super) async fn put_large_manifest(context: &FaultContext<'_>) -> InjectionResult {
    let members = &context.testbed.members;
    let Some(leader) = context.testbed.leader().await else { return Ok(Injection::Skipped("no leader".to_owned())) };
    let leader = &members[leader];
    let pairs = (0..members.len()).flat_map(|from| (0..members.len()).map(move |to| (from, to)));
    let throttle = Link { rate: 500_000, ..Link::default() };
    let _narrow = context.testbed.wan.impair(pairs.filter(|(from, to)| from != to).collect(), throttle);
    let quorum_lost = async {
        while leader.status().await.map_or(true, |status| status.is_leader && status.has_quorum) {
            tokio::time::sleep(SEND_DELAY).await;
        }
    };
    let description = tokio::select! {
        put = context.canary.put_large(leader, context.seed) => match put {
            Ok(()) => return Ok(Injection::Done),
            Err(error) => format!("a large manifest put failed on low-bandwidth links: {error}"),
        },
        () = quorum_lost => {
            "the leader lost its quorum while replicating a large manifest on low-bandwidth links".to_owned()
        }
    };
    context.testbed.recorder.record_liveness_violation(leader.name, description);
    Ok(Injection::Done)
}

/// Corrupts a manifest in the state file of a stopped node. The node may fail the read, but must not serve the corrupt
/// bytes.
pub(super) async fn corrupt_manifest(context: &FaultContext<'_>) -> InjectionResult {
    let mut nodes = lock_rotated(context).await;
    nodes.truncate(1);
    let Some((member, mut node)) = nodes.pop() else { return Ok(Injection::Skipped("there is no member".to_owned())) };
    process::stop(context.testbed, member, &mut node).await;
    let state = node.log.data().join("state.redb");
    member.has_corrupt_metadata.store(true, Ordering::Relaxed);
    let corrupted = corrupt_occurrences(&state, context.canary.manifest_marker().as_bytes())
        .map_err(|error| format!("{}: {error}", state.display()))?;
    member.start(&mut node)?;
    if corrupted == 0 {
        return Ok(Injection::Skipped("the manifest is not in the state".to_owned()));
    }
    if let Err(error) = tool::until(WAIT_TIMEOUT, || member.check_recovered()).await {
        return Ok(Injection::Unknown(error));
    }
    if !context.canary.is_manifest_intact(member).await {
        context.testbed.recorder.record_violation(
            Invariant::ContentIntegrity,
            member.name,
            "the member served a manifest that does not match its digest".to_owned(),
        );
    }
    Ok(Injection::Done)
}

/// Changes the last byte of every occurrence of `pattern` in a file. Returns the number of occurrences.
fn corrupt_occurrences(file: &Path, pattern: &[u8]) -> std::io::Result<usize> {
    let bytes = fs::read(file)?;
    let file = File::options().write(true).open(file)?;
    let offsets: Vec<usize> = find_offsets(&bytes, pattern).collect();
    let last = pattern.len() - 1;
    let other = if pattern[last] == b'0' { b"1" } else { b"0" };
    offsets.iter().try_for_each(|at| file.write_all_at(other, (at + last) as u64))?;
    Ok(offsets.len())
}

fn find_offsets<'a>(bytes: &'a [u8], pattern: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    let begins = bytes.iter().enumerate().filter(|(_, byte)| **byte == pattern[0]).map(|(at, _)| at);
    begins.filter(|at| bytes[*at..].starts_with(pattern))
}
