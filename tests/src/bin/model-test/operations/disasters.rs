//! Backups, exports, restores, recoveries and drills.

use std::time::Duration;

use tests::source_registry::Match;

use super::nodes::{attempt_briefly, boot, inject, must_succeed, rejoin, reset, resume};
use crate::checks::check_tags;
use crate::model::CACHED;
use crate::world::NodeState::{Detached, Outside};
use crate::world::{Archive, Rule, Step, Stop, World, require};

/// Long enough for a node to elect itself and to start its jobs.
const DRILL_DURATION: Duration = Duration::from_secs(4);

/// Describes a file that was just written. `None` if a tag changed meanwhile, so that its content is not known.
pub(super) async fn describe(world: &mut World, path: String) -> Step<Option<Archive>> {
    let digests = |world: &World| {
        let tags = world.model.metadata.tags.iter();
        Vec::from_iter(tags.map(|(name, tagged)| (name.clone(), tagged.artifact.digest().to_owned())))
    };
    let before = digests(world);
    check_tags(world).await?;
    let archive = Archive {
        path,
        step: world.model.step,
        metadata: world.model.metadata.clone(),
        members: world.members(),
        regions: (0..world.nodes.len()).map(|member| world.region(member)).collect(),
        running: world.running(),
        blobs: world.model.all_blobs(),
    };
    Ok((before == digests(world)).then_some(archive))
}

pub(super) async fn back_up(world: &mut World) -> Step {
    let path = format!("step-{}.backup", world.model.step);
    let output = world.command(&format!("backup {path} --key-file backup.key")).await?;
    must_succeed(world, output)?;
    let backup = describe(world, path).await?;
    world.backups.extend(backup);
    Ok(())
}

pub(super) async fn export(world: &mut World) -> Step {
    let may_fail = world.model.has_had_loss || world.model.metadata.policies.names("residency");
    require(world.model.metadata.tags.values().all(|tagged| world.model.must_be_pullable(&tagged.artifact)))?;
    let path = format!("exports/step-{}", world.model.step);
    let since = world.exports.first().map(|full| format!("--since {}", full.path)).unwrap_or_default();
    let command = format!("export / --output {path} {since}");
    if may_fail {
        if !attempt_briefly(world, &command).await {
            return Ok(());
        }
    } else {
        let output = world.command(&command).await?;
        if !output.is_ok() {
            world.violate(Rule::Runbooks, "an intact registry can be exported", output.text);
            return Ok(());
        }
    }
    let export = describe(world, path).await?;
    world.exports.extend(export);
    Ok(())
}

/// Kills every node. Afterwards, the cluster consists of these members, without their nodes.
fn detach_all(world: &mut World, members: &[usize]) {
    for member in 0..world.nodes.len() {
        world.testbed.kill(member);
        world.nodes[member] = if members.contains(&member) { Detached } else { Outside };
    }
}

pub(super) async fn restore(world: &mut World) -> Step {
    let backup = world.pick(world.backups.clone())?;
    let member = world.pick(backup.running.clone())?;
    let wiped = if world.one_in(4) { vec![member] } else { Vec::new() };
    let has_keys = !world.one_in(3);
    restore_backup(world, backup, member, &wiped, has_keys).await
}

pub(super) async fn restore_backup(
    world: &mut World,
    backup: Archive,
    member: usize,
    wiped: &[usize],
    has_keys: bool,
) -> Step {
    let fault = |world: &mut World| {
        detach_all(world, &backup.members);
        wiped.iter().for_each(|member| world.testbed.wipe(*member));
    };
    inject(world, fault).await;
    backup.regions.iter().copied().enumerate().for_each(|(member, region)| world.set_region(member, region));
    reset(world, member).await?;
    let keys = if has_keys { "--key-file backup.key" } else { "--without-keys" };
    let output =
        world.testbed.node(member, &format!("restore {} {} {keys}", backup.path, world.member_flags(member))).await;
    must_succeed(world, output)?;
    world.model.restore(backup.metadata, has_keys);
    world.model.unconfirmed = &world.model.owed.anywhere - &backup.blobs;
    world.exports.clear();
    world.testbed.remote.clear_log();
    resume(world, member).await
}

/// Loses every disk, and follows the runbook with the newest backup and exports.
pub(super) async fn lose_everything(world: &mut World) -> Step {
    let exports = world.exports.clone();
    let (full, newest) = exports.first().zip(exports.last()).ok_or(Stop::NotApplicable)?;
    let backup = world.backups.last().cloned().ok_or(Stop::NotApplicable)?;
    // Under strict residency, each placement needs an export and an import of its own.
    require(backup.step > world.model.restored && !backup.metadata.policies.names("residency"))?;
    let member = world.pick(backup.running.clone())?;
    let everyone = Vec::from_iter(0..world.nodes.len());
    let is_export_newer = newest.step > backup.step;
    restore_backup(world, backup, member, &everyone, true).await?;
    if world.one_in(2) {
        for _ in world.members_in(&[Detached]) {
            rejoin(world).await?;
        }
    }
    attempt_briefly(world, &format!("wait --for ready={}", world.region(member))).await;
    let locate = |export: &Archive| world.testbed.cluster.directory().join(&export.path).display().to_string();
    let base = if exports.len() > 1 { format!("--base {}", locate(full)) } else { String::new() };
    let job = format!("step-{}", world.model.step);
    let start = format!("import start {job} --from {} {base} --restore --wait", locate(newest));
    let output = world.command(&start).await?;
    // A newer backup can have images that no export has.
    let force = if is_export_newer { must_succeed(world, output).map(|_| "")? } else { "--force" };
    let output = world.command(&format!("import finish {job} {force} --yes")).await?;
    must_succeed(world, output)?;
    world.model.load_export(&newest.metadata, is_export_newer);
    Ok(())
}

pub(super) async fn recover(world: &mut World) -> Step {
    let members = world.members();
    require(members.len() > 1)?;
    let survivor = world.pick(world.running())?;
    // The survivor then has every acknowledged write.
    world.await_quorum().await?;
    inject(world, |world| detach_all(world, &members)).await;
    let output = world.testbed.node(survivor, "recover --yes").await;
    must_succeed(world, output)?;
    resume(world, survivor).await
}

pub(super) async fn confirm(world: &mut World) -> Step {
    require(world.model.has_had_loss)?;
    world.model.unconfirmed.clear();
    world.attempt("recover --confirm --yes").await;
    Ok(())
}

/// Runs a copy of the cluster on the spare machine. The real nodes are frozen, so any request is the copy's.
pub(super) async fn drill(world: &mut World) -> Step {
    let backup = world.pick(world.backups.clone())?;
    let restored = world.pick(backup.running)?;
    let region = backup.regions[restored];
    let name = world.name(restored);
    let selection = if name == region { String::new() } else { format!("--member {name}") };
    let spare = world.testbed.spare();
    world.running().into_iter().for_each(|member| world.testbed.cluster.regions[member].process().pause());
    let command = format!("restore {} --drill --region {region} {selection} --key-file backup.key", backup.path);
    let output = world.testbed.node(spare, &command).await;
    must_succeed(world, output)?;
    world.settle().await;
    let earlier = world.testbed.remote.count(Match::any());
    boot(world, spare).await?;
    tokio::time::sleep(DRILL_DURATION).await;
    // Only the effect on the upstream matters.
    world.testbed.cluster.at(spare).manifest(CACHED, "uncached").await.ok();
    if let Some(request) = world.testbed.remote.requests(Match::any()).get(earlier) {
        world.violate(
            Rule::OtherRegistries,
            "a drill contacts nothing",
            format!("{} {}", request.method, request.path),
        );
    }
    world.running().into_iter().for_each(|member| world.testbed.cluster.regions[member].process().resume());
    world.await_quorum().await?;
    world.testbed.wipe(spare);
    Ok(())
}
