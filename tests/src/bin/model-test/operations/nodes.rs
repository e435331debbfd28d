//! Membership changes, failed nodes and disks, and the passing of time.

use std::time::Duration;

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tokio::time::{sleep, timeout};

use crate::checks::check_files;
use crate::checks::members::member_names;
use crate::swarm::Feature;
use crate::testbed::{Output, TEMPORARY};
use crate::world::NodeState::{Detached, Outside, Running, Stopped, Wiped};
use crate::world::{Rule, Scope, Step, Stop, World, poll, require};

/// An operator stops waiting for a command after this time.
pub(super) const OPERATOR_WAIT: Duration = Duration::from_secs(15);
/// Every process has read the new time after this long.
pub(super) const CLOCK_DELAY: Duration = Duration::from_millis(2500);

/// Ends the run if a step of a documented procedure fails.
pub(super) fn must_succeed(world: &mut World, output: Output) -> Step<Output> {
    if output.is_ok() {
        return Ok(output);
    }
    if output.code != TEMPORARY {
        world.violate(Rule::Runbooks, "each command of a runbook succeeds", output.text.clone());
    }
    Err(Stop::Inconclusive(output.text))
}

/// Injects a fault. The cluster is excused for the files that the fault itself destroys or makes unreachable.
pub(super) async fn inject(world: &mut World, fault: impl FnOnce(&mut World)) {
    world.settle().await;
    check_files(world);
    let before = world.stored();
    fault(world);
    // A deletion that was rightly decided before the fault may still be under way.
    if !world.running().is_empty() {
        world.settle().await;
    }
    world.model.suffer_fault(&before, world.stored());
}

/// Starts a node, and waits until it listens.
pub(super) async fn boot(world: &mut World, member: usize) -> Step {
    world.testbed.start(member);
    await_listening(world, member).await
}

pub(super) async fn await_listening(world: &World, member: usize) -> Step {
    let registry = world.testbed.cluster.at(member);
    let probe = async || {
        let response = registry.send(HttpRequest::new(Method::GET, "/readyz")).await;
        match response {
            Ok(response) if !response.text().contains("node_starting") => Ok(()),
            other => Err(format!("{} does not start: {other:?}", world.name(member))),
        }
    };
    poll(WAIT_TIMEOUT, probe).await.map_err(Stop::Inconclusive)
}

/// Archives a stopped node's metadata, if it has any.
pub(super) async fn reset(world: &mut World, member: usize) -> Step {
    if world.testbed.cluster.regions[member].data().join("identity").exists() {
        let output = world.testbed.node(member, "reset --yes").await;
        must_succeed(world, output)?;
    }
    Ok(())
}

fn identity_flags(world: &World, member: usize) -> String {
    let zone = world.identity(member).zone.map(|zone| format!(" --zone {zone}")).unwrap_or_default();
    format!("{}{zone}", world.member_flags(member))
}

pub(super) async fn init(world: &mut World) -> Step {
    boot(world, 0).await?;
    let command = format!("init --open {} --node {}", identity_flags(world, 0), world.testbed.cluster.regions[0].peer);
    let output = world.testbed.cli(0, &command).await;
    must_succeed(world, output)?;
    world.nodes[0] = Running;
    world.await_quorum().await
}

pub(super) async fn join(world: &mut World) -> Step {
    require(world.members_in(&[Stopped, Wiped]).is_empty())?;
    let member = world.pick(world.members_in(&[Outside]))?;
    admit(world, member, "").await
}

pub(super) async fn rejoin(world: &mut World) -> Step {
    let member = world.pick(world.members_in(&[Detached]))?;
    admit(world, member, "").await
}

pub(super) async fn replace(world: &mut World) -> Step {
    let member = world.pick(world.members_in(&[Stopped, Wiped]))?;
    let old = world.testbed.cluster.regions[member].node;
    admit(world, member, &format!("--replace {old} --yes")).await
}

pub(super) async fn admit(world: &mut World, member: usize, flags: &str) -> Step {
    let region = world.region(member);
    reset(world, member).await?;
    boot(world, member).await?;
    let output = world.command(&format!("token create --join --region {region}")).await?;
    let token = must_succeed(world, output)?.stdout;
    std::fs::write(world.testbed.cluster.directory().join("token"), token).expect("the test directory is writable");
    let contact = world.testbed.cluster.regions[world.entry()].peer;
    let node = world.testbed.cluster.regions[member].peer;
    let identity = identity_flags(world, member);
    // The checks measure the machine, which may be busy.
    let command = format!("join {contact} --node {node} {identity} --token-file token --no-wait --skip-checks");
    let output = world.command(&format!("{command} {flags}")).await?;
    must_succeed(world, output)?;
    if world.nodes[member] == Outside {
        let siblings = world.members_of(region);
        world.model.add_member(member, &siblings);
    }
    world.nodes[member] = Running;
    world.await_quorum().await?;
    // A backfill cannot end while the only holder of a blob is down.
    if world.running() == world.members() {
        await_ready(world, member).await;
    }
    Ok(())
}

/// Waits for a member's backfill, for as long as an operator would.
pub(super) async fn await_ready(world: &World, member: usize) {
    let selection =
        if world.swarm.has(Feature::Siblings) { format!(" --member {}", world.name(member)) } else { String::new() };
    let seconds = OPERATOR_WAIT.as_secs();
    world.attempt(&format!("wait --for ready={}{selection} --timeout {seconds}s", world.region(member))).await;
}

/// Removes a member, or a region with all its members.
pub(super) async fn leave(world: &mut World) -> Step {
    let member = world.pick(world.members())?;
    let region = world.region(member);
    let scope = world.draw_scope(member);
    let others = Vec::from_iter(world.running().into_iter().filter(|other| !scope.members.contains(other)));
    let is_down = scope.members.iter().all(|member| world.nodes[*member] != Running);
    require(is_down || world.members_in(&[Stopped, Wiped]).is_empty())?;
    require(scope.members != world.members_of(region) || !world.model.has_job_in(region))?;
    let entry = world.pick(others)?;
    let is_forced = is_down && world.one_in(2);
    let command = format!("leave {} --yes{}", scope.arguments, if is_forced { " --force" } else { "" });
    let output = timeout(OPERATOR_WAIT, world.testbed.cli(entry, &command)).await;
    if output.is_err() {
        world.testbed.note(format!("cluster-cli {command}    # interrupted"));
    }
    world.model.confined.clear();
    // Files that the cluster does not know leave with their member.
    world.model.unconfirmed.clear();
    let is_done = output.is_ok_and(|output| output.is_ok());
    let removed = if is_done { scope.members } else { cancel_leave(world, entry, region, &scope).await? };
    if removed.is_empty() {
        return Ok(());
    }
    removed.iter().for_each(|member| world.testbed.kill(*member));
    let forget = |world: &mut World| removed.iter().for_each(|member| world.nodes[*member] = Outside);
    if is_forced {
        inject(world, forget).await;
    } else {
        forget(world);
    }
    if world.members_of(region).is_empty() {
        world.model.metadata.policies.forget_region(region);
        world.model.metadata.move_mapping(region, None);
    }
    world.await_quorum().await
}

/// Returns the members that were removed before the cancellation. A region's members leave one at a time.
async fn cancel_leave(world: &World, entry: usize, region: &str, scope: &Scope) -> Step<Vec<usize>> {
    let cancel = async || {
        let output = world.testbed.cli(entry, &format!("leave {} --cancel", scope.arguments)).await;
        let status = world.testbed.query(entry, "status --json").await.json();
        let regions = status["regions"].as_array().filter(|_| output.code != TEMPORARY).ok_or(output.text)?;
        let Some(found) = regions.iter().find(|found| found["name"] == region) else {
            return Ok(scope.members.clone());
        };
        let nodes = Vec::from_iter(found["nodes"].as_array().into_iter().flatten());
        if found["state"] == "leaving" || nodes.iter().any(|node| node["state"] == "leaving") {
            return Err(format!("{} neither leaves nor stays", scope.arguments));
        }
        // Without siblings, a region that is listed still has its only member.
        let is_removed =
            |member: &usize| world.swarm.has(Feature::Siblings) && !member_names(found).contains(&world.name(*member));
        Ok(Vec::from_iter(scope.members.iter().copied().filter(is_removed)))
    };
    poll(WAIT_TIMEOUT, cancel).await.map_err(Stop::Inconclusive)
}

/// Picks a node that the quorum can spare, and remembers its id for a replacement.
pub(super) async fn pick_expendable(world: &mut World) -> Step<usize> {
    require(world.running().len() >= 3)?;
    let member = world.pick(world.running())?;
    let mut down = world.members_in(&[Stopped, Wiped]);
    down.push(member);
    let cluster = &mut world.testbed.cluster;
    let status = cluster.cluster_status().await.map_err(|_| Stop::NotApplicable)?;
    cluster.regions[member].node = cluster.regions[member].status().await.map_err(Stop::Inconclusive)?.node;
    let lost_votes = down.iter().filter(|index| status.voters.contains(&cluster.regions[**index].node)).count();
    require(!status.is_vote_pending && lost_votes * 2 < status.voters.len())?;
    Ok(member)
}

pub(super) async fn stop(world: &mut World) -> Step {
    let member = pick_expendable(world).await?;
    let fault = |world: &mut World| {
        world.testbed.kill(member);
        world.nodes[member] = Stopped;
    };
    inject(world, fault).await;
    world.await_quorum().await
}

pub(super) async fn wipe(world: &mut World) -> Step {
    let member = pick_expendable(world).await?;
    let fault = |world: &mut World| {
        world.testbed.wipe(member);
        world.nodes[member] = Wiped;
    };
    inject(world, fault).await;
    world.await_quorum().await
}

pub(super) async fn start(world: &mut World) -> Step {
    let member = world.pick(world.members_in(&[Stopped]))?;
    resume(world, member).await
}

pub(super) async fn resume(world: &mut World, member: usize) -> Step {
    boot(world, member).await?;
    world.nodes[member] = Running;
    world.await_quorum().await
}

/// Restarts a node without a quarter of its blob files, or without any.
pub(super) async fn lose_files(world: &mut World) -> Step {
    let member = world.pick(world.running())?;
    let last = world.pick(['3', 'f', 'f'])?;
    let fault = |world: &mut World| {
        world.testbed.kill(member);
        world.testbed.delete_blob_files(member, last);
    };
    inject(world, fault).await;
    resume(world, member).await
}

/// A paused member falls behind, so that it lacks replicas that it should have.
pub(super) async fn pause_or_resume(world: &mut World) -> Step {
    let verb = world.pick(["pause", "resume"])?;
    let member = world.pick(world.members())?;
    let scope = world.draw_scope(member);
    world.attempt(&format!("{verb} {}", scope.arguments)).await;
    Ok(())
}

pub(super) async fn repair(world: &mut World) -> Step {
    let node = world.testbed.cluster.regions[world.entry()].endpoint();
    let command = world.pick([format!("sync --confirm-loss --node {node}"), "verify --repair".to_owned()])?;
    attempt_briefly(world, &command).await;
    Ok(())
}

/// Runs a command that may wait for a member that is down. Returns true if it succeeded in time.
pub(super) async fn attempt_briefly(world: &World, command: &str) -> bool {
    let output = timeout(OPERATOR_WAIT, world.attempt(command)).await;
    if output.is_err() {
        world.testbed.note(format!("cluster-cli {command}    # interrupted"));
    }
    output.is_ok_and(|output| output.is_ok())
}

/// Runs the hourly tasks. Cluster time advances by one tick at most, so nothing in the trash expires.
pub(super) async fn pass_hours(world: &mut World) -> Step {
    let minutes = world.pick([65, 190])?;
    world.testbed.clock.as_mut().ok_or(Stop::NotApplicable)?.advance(minutes);
    world.testbed.note(format!("sleep {minutes}m"));
    sleep(CLOCK_DELAY).await;
    world.await_quorum().await?;
    // A task that met no quorum during the jump retries within a minute.
    world.testbed.clock.iter_mut().for_each(|clock| clock.advance(1));
    sleep(CLOCK_DELAY).await;
    world.await_quorum().await?;
    world.settle().await;
    Ok(())
}
