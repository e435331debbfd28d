//! Old state that returns: reverted volumes, clones, and machines that were thought lost.

use std::fs;
use std::time::Duration;

use tests::volume::Volume;
use tokio::time::sleep;

use super::{Canary, advance, back_up, expect_recovery, push_canaries};
use crate::checks::check_files;
use crate::operations::disasters::restore_backup;
use crate::operations::nodes::{CLOCK_DELAY, boot, inject, resume};
use crate::world::{Rule, Step, World, poll, require};

/// A store learns of a revision in the background, within this time.
const RECORD_DELAY: Duration = Duration::from_secs(3);
/// Long enough for a node to start and to win an election.
const TAKEOVER_TIME: Duration = Duration::from_secs(6);
/// More images than any budget should let a small store lose.
const UNKNOWN_IMAGES: usize = 30;

async fn expect_no_push(world: &mut World, machine: usize, claim: &'static str) {
    let canary = Canary::new(world);
    let push = async || canary.push(world, machine).await.map_err(|error| format!("{error:?}"));
    if poll(TAKEOVER_TIME, push).await.is_ok() {
        world.violate(Rule::OldState, claim, format!("{} accepted {}", world.name(machine), canary.name));
    }
}

/// Expects `status --check` to fail, and to contain `word`. A node that has exited must have logged the word.
async fn expect_report(world: &mut World, machine: usize, word: &str, claim: &'static str) {
    let has_exited = world.testbed.cluster.regions[machine].process_mut().exit_status().is_some();
    let check = async |world: &World| {
        let output = world.testbed.query(machine, "status --check").await;
        let text = if has_exited {
            tests::logs::tail(&world.testbed.cluster.regions[machine].log())
        } else {
            output.text.clone()
        };
        if !output.is_ok() && text.contains(word) { Ok(()) } else { Err(text) }
    };
    world.expect(Rule::OldState, claim, check).await;
}

/// Runs the hourly sweep three times, whether or not the nodes have a quorum.
async fn pass_sweeps(world: &mut World) {
    for minutes in [65, 65, 65, 1] {
        let Some(clock) = &mut world.testbed.clock else { return };
        clock.advance(minutes);
        world.testbed.note(format!("sleep {minutes}m"));
        sleep(CLOCK_DELAY).await;
    }
}

pub(super) async fn revert_data(world: &mut World, member: usize) -> Step {
    let snapshot = world.testbed.snapshot(member);
    advance(world, member).await?;
    let backup = back_up(world).await?;
    sleep(RECORD_DELAY).await;
    world.testbed.revert(member, &snapshot, Volume::Data);
    world.testbed.start(member);
    expect_no_push(world, member, "a node that is behind its store accepts no push").await;
    expect_report(world, member, "backup", "a reverted single node names a backup as the repair").await;
    pass_sweeps(world).await;
    restore_backup(world, backup, member, &[], true).await?;
    expect_recovery(world, Rule::Advice, "a backup repairs a reverted node").await
}

pub(super) async fn revert_blobs(world: &mut World, member: usize) -> Step {
    let snapshot = world.testbed.snapshot(member);
    advance(world, member).await?;
    inject(world, |world| world.testbed.revert(member, &snapshot, Volume::Blobs)).await;
    resume(world, member).await
}

pub(super) async fn revert_follower(world: &mut World) -> Step {
    let member = world.testbed.cluster.follower().await;
    let volume = world.pick([Volume::Data, Volume::Both])?;
    let snapshot = world.testbed.snapshot(member);
    advance(world, member).await?;
    inject(world, |world| world.testbed.revert(member, &snapshot, volume)).await;
    world.testbed.start(member);
    expect_recovery(world, Rule::OldState, "a reverted follower catches up by itself").await
}

/// Only the reverted voter's store reveals that the two running voters lack an acknowledged push.
pub(super) async fn revert_majority(world: &mut World) -> Step {
    let members = world.running();
    let policies = &world.model.metadata.policies;
    // The push must succeed without one member.
    require(members.len() == 3 && !policies.names("durability") && !policies.names("placement"))?;
    let [stale, reverted, current] = [0, 1, 2].map(|index| members[index]);
    require(!world.swarm.is_bucket_shared)?;
    let snapshot = world.testbed.snapshot(reverted);
    world.testbed.kill(stale);
    let canary = Canary::new(world).store(world, reverted).await?;
    sleep(RECORD_DELAY).await;
    world.testbed.kill(current);
    world.testbed.revert(reverted, &snapshot, Volume::Data);
    world.testbed.start(reverted);
    boot(world, stale).await?;
    expect_no_push(world, stale, "a reverted voter completes no majority").await;
    world.testbed.start(current);
    expect_recovery(world, Rule::OldState, "the cluster recovers when the current voter returns").await?;
    let claim = "an acknowledged push survives a reverted voter";
    world.expect(Rule::OldState, claim, async |world| canary.pull(world, stale).await).await;
    Ok(())
}

/// Nothing but the blob files themselves shows that the metadata is old.
pub(super) async fn forget_files(world: &mut World, member: usize) -> Step {
    require(world.testbed.clock.is_some() && world.model.metadata.jobs.is_empty())?;
    let snapshot = world.testbed.snapshot(member);
    let canaries = push_canaries(world, member, UNKNOWN_IMAGES).await?;
    let backup = back_up(world).await?;
    world.testbed.kill(member);
    let files = world.testbed.cluster.regions[member].blobs().join("data");
    let saved = world.testbed.cluster.directory().join("blob-files");
    fs::rename(&files, &saved).expect("the store has files");
    world.testbed.revert(member, &snapshot, Volume::Both);
    fs::remove_dir_all(&files).and_then(|()| fs::rename(&saved, &files)).expect("the store is writable");
    boot(world, member).await?;
    pass_sweeps(world).await;
    world.testbed.kill(member);
    let blobs = Vec::from_iter(canaries.iter().flat_map(|canary| canary.artifact.blobs()));
    let replicas = world.testbed.replicas(member);
    let deleted = Vec::from_iter(blobs.iter().filter(|blob| !replicas.contains(*blob)));
    if deleted.len() * 2 > blobs.len() {
        let detail = format!("{} of {} were deleted", deleted.len(), blobs.len());
        world.violate(Rule::MassDeletion, "the deletion of unknown files stops by itself", detail);
    }
    for blob in deleted {
        world.model.owed.anywhere.remove(blob);
        world.model.owed.reachable.remove(blob);
    }
    restore_backup(world, backup, member, &[], true).await
}

fn copy_to_spare(world: &mut World, member: usize) -> usize {
    let spare = world.testbed.spare();
    let snapshot = world.testbed.snapshot(member);
    world.testbed.revert(spare, &snapshot, Volume::Both);
    world.testbed.configure(spare, member, &[]);
    spare
}

pub(super) async fn boot_clone(world: &mut World, member: usize) -> Step {
    let clone = copy_to_spare(world, member);
    if world.one_in(2) {
        advance(world, member).await?;
    }
    world.testbed.start(clone);
    expect_no_push(world, clone, "a clone accepts no push").await;
    world.testbed.release_spare();
    expect_recovery(world, Rule::OldState, "a clone does not displace its original").await
}

/// The spare plays the lost machine. Only the bucket connects it with the restored cluster.
pub(super) async fn boot_lost_machine(world: &mut World, member: usize) -> Step {
    require(world.testbed.minio.is_some())?;
    let backup = back_up(world).await?;
    let lost = copy_to_spare(world, member);
    restore_backup(world, backup, member, &[member], true).await?;
    advance(world, member).await?;
    world.testbed.start(lost);
    expect_no_push(world, lost, "a returning machine accepts no push").await;
    expect_report(world, lost, "restore", "a returning machine says why it does not serve").await;
    check_files(world);
    world.testbed.release_spare();
    expect_recovery(world, Rule::OldState, "a returning machine does not disturb the restored cluster").await
}
