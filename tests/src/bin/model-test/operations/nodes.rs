//! Membership changes, failed nodes and disks, and the passing of time.

use std::time::Duration;

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{NAMES, WAIT_TIMEOUT};
use tokio::time::{sleep, timeout};

use crate::checks::check_files;
use crate::testbed::{Output, TEMPORARY};
use crate::world::NodeState::{Detached, Outside, Running, Stopped, Wiped};
use crate::world::{Rule, Step, Stop, World, poll, require};

/// An operator stops waiting for a command after this time.
pub(super) const OPERATOR_WAIT: Duration = Duration::from_secs(15);
/// Every process has read the new time after this long.
const CLOCK_DELAY: Duration = Duration::from_millis(2500);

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
pub(super) async fn boot(world: &mut World, region: usize) -> Step {
    world.testbed.start(region);
    let registry = world.testbed.cluster.at(region);
    let probe = async || {
        let response = registry.send(HttpRequest::new(Method::GET, "/readyz")).await;
        match response {
            Ok(response) if !response.text().contains("node_starting") => Ok(()),
            other => Err(format!("{} does not start: {other:?}", NAMES[region])),
        }
    };
    poll(WAIT_TIMEOUT, probe).await.map_err(Stop::Inconclusive)
}

/// Archives a stopped node's metadata, if it has any.
pub(super) async fn reset(world: &mut World, region: usize) -> Step {
    if world.testbed.cluster.regions[region].data().join("identity").exists() {
        let output = world.testbed.node(region, "reset --yes").await;
        must_succeed(world, output)?;
    }
    Ok(())
}

pub(super) async fn init(world: &mut World) -> Step {
    boot(world, 0).await?;
    let command = format!("init --open --region {} --node {}", NAMES[0], world.testbed.cluster.regions[0].peer);
    let output = world.testbed.cli(0, &command).await;
    must_succeed(world, output)?;
    world.nodes[0] = Running;
    world.await_quorum().await
}

pub(super) async fn join(world: &mut World) -> Step {
    require(world.regions(&[Stopped, Wiped]).is_empty())?;
    let region = world.pick(world.regions(&[Outside]))?;
    admit(world, region, "").await
}

pub(super) async fn rejoin(world: &mut World) -> Step {
    let region = world.pick(world.regions(&[Detached]))?;
    admit(world, region, "").await
}

pub(super) async fn replace(world: &mut World) -> Step {
    let region = world.pick(world.regions(&[Stopped, Wiped]))?;
    let old = world.testbed.cluster.regions[region].node;
    admit(world, region, &format!("--replace {old} --yes")).await
}

async fn admit(world: &mut World, region: usize, flags: &str) -> Step {
    let name = NAMES[region];
    reset(world, region).await?;
    boot(world, region).await?;
    let output = world.command(&format!("token create --join --region {name}")).await?;
    let token = must_succeed(world, output)?.stdout;
    std::fs::write(world.testbed.cluster.directory().join("token"), token).expect("the test directory is writable");
    let member = world.testbed.cluster.regions[world.entry()].peer;
    let node = world.testbed.cluster.regions[region].peer;
    // The checks measure the machine, which may be busy.
    let command = format!("join {member} --node {node} --region {name} --token-file token --no-wait --skip-checks");
    let output = world.command(&format!("{command} {flags}")).await?;
    must_succeed(world, output)?;
    world.nodes[region] = Running;
    world.await_quorum().await?;
    // A backfill cannot end while the only holder of a blob is down.
    if world.running() == world.members() {
        world.attempt(&format!("wait --for ready={name} --timeout {}s", OPERATOR_WAIT.as_secs())).await;
    }
    Ok(())
}

pub(super) async fn leave(world: &mut World) -> Step {
    let region = world.pick(world.members())?;
    let others = Vec::from_iter(world.running().into_iter().filter(|other| *other != region));
    require(world.nodes[region] != Running || world.regions(&[Stopped, Wiped]).is_empty())?;
    let entry = world.pick(others)?;
    let name = NAMES[region];
    let is_forced = world.nodes[region] != Running && world.one_in(2);
    let command = format!("leave {name} --yes{}", if is_forced { " --force" } else { "" });
    let output = timeout(OPERATOR_WAIT, world.testbed.cli(entry, &command)).await;
    if output.is_err() {
        world.testbed.note(format!("cluster-cli {command}    # interrupted"));
    }
    world.model.confined.clear();
    // Files that the cluster does not know leave with their region.
    world.model.unconfirmed.clear();
    if !output.is_ok_and(|output| output.is_ok()) && cancel_leave(world, entry, name).await? {
        return Ok(());
    }
    world.testbed.kill(region);
    if is_forced {
        inject(world, |world| world.nodes[region] = Outside).await;
    }
    world.nodes[region] = Outside;
    world.await_quorum().await
}

/// Returns true if the region is still a member.
async fn cancel_leave(world: &World, entry: usize, name: &str) -> Step<bool> {
    let cancel = async || {
        let output = world.testbed.cli(entry, &format!("leave {name} --cancel")).await;
        let status = world.testbed.query(entry, "status --json").await.json();
        let regions = status["regions"].as_array().filter(|_| output.code != TEMPORARY).ok_or(output.text)?;
        match regions.iter().find(|region| region["name"] == name) {
            Some(region) if region["state"] == "leaving" => Err(format!("{name} neither leaves nor stays")),
            found => Ok(found.is_some()),
        }
    };
    poll(WAIT_TIMEOUT, cancel).await.map_err(Stop::Inconclusive)
}

/// Picks a node that the quorum can spare, and remembers its id for a replacement.
async fn pick_expendable(world: &mut World) -> Step<usize> {
    require(world.running().len() >= 3)?;
    let region = world.pick(world.running())?;
    let cluster = &mut world.testbed.cluster;
    require(cluster.cluster_status().await.is_ok_and(|status| status.voters.len() >= 3))?;
    cluster.regions[region].node = cluster.regions[region].status().await.map_err(Stop::Inconclusive)?.node;
    Ok(region)
}

pub(super) async fn stop(world: &mut World) -> Step {
    let region = pick_expendable(world).await?;
    let fault = |world: &mut World| {
        world.testbed.kill(region);
        world.nodes[region] = Stopped;
    };
    inject(world, fault).await;
    world.await_quorum().await
}

pub(super) async fn wipe(world: &mut World) -> Step {
    let region = pick_expendable(world).await?;
    let fault = |world: &mut World| {
        world.testbed.wipe(region);
        world.nodes[region] = Wiped;
    };
    inject(world, fault).await;
    world.await_quorum().await
}

pub(super) async fn start(world: &mut World) -> Step {
    let region = world.pick(world.regions(&[Stopped]))?;
    resume(world, region).await
}

pub(super) async fn resume(world: &mut World, region: usize) -> Step {
    boot(world, region).await?;
    world.nodes[region] = Running;
    world.await_quorum().await
}

/// Restarts a node without a quarter of its blob files, or without any.
pub(super) async fn lose_files(world: &mut World) -> Step {
    let region = world.pick(world.running())?;
    let last = world.pick(['3', 'f', 'f'])?;
    let fault = |world: &mut World| {
        world.testbed.kill(region);
        world.testbed.delete_blob_files(region, last);
    };
    inject(world, fault).await;
    resume(world, region).await
}

/// A paused region falls behind, so that it lacks replicas that it should have.
pub(super) async fn pause_or_resume(world: &mut World) -> Step {
    let verb = world.pick(["pause", "resume"])?;
    let name = NAMES[world.pick(world.members())?];
    world.attempt(&format!("{verb} {name}")).await;
    Ok(())
}

pub(super) async fn repair(world: &mut World) -> Step {
    let node = world.testbed.cluster.regions[world.entry()].endpoint();
    let command = world.pick([format!("sync --confirm-loss --node {node}"), "verify --repair".to_owned()])?;
    attempt_briefly(world, &command).await;
    Ok(())
}

/// Runs a command that may wait for a region that is down. Returns true if it succeeded in time.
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
