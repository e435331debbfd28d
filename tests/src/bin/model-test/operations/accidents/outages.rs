//! Nodes that run but cannot serve: failed volumes, partitions, new addresses, wrong clocks and cordons.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use tests::client::HttpRequest;
use tests::proxy::Proxy;
use tests::volume::ReadOnlyMount;
use tests::{config, faketime};

use super::{Canary, expect_recovery, restart};
use crate::operations::nodes::{await_listening, boot, must_succeed};
use crate::world::{Rule, Step, Stop, World, require};

/// `traffic` is `pull` or `push`.
async fn is_ready(world: &World, member: usize, traffic: &str) -> bool {
    let request = HttpRequest::new(Method::GET, format!("/readyz?for={traffic}"));
    world.testbed.cluster.at(member).send(request).await.is_ok_and(|response| response.status.is_success())
}

/// Expects the member's readiness and `status --check` to agree with what its clients see.
async fn expect_true_readiness(world: &mut World, member: usize, stored: &Canary) {
    let canary = Canary::new(world);
    let pushes = async |world: &World| {
        if !is_ready(world, member, "push").await {
            return Ok(());
        }
        canary.push(world, member).await.map_err(|error| format!("{error:?}"))
    };
    world.expect(Rule::Readiness, "a node that is ready for pushes accepts them", pushes).await;
    let pulls = async |world: &World| {
        for other in world.running().into_iter().filter(|other| *other != member) {
            if is_ready(world, member, "pull").await && stored.pull(world, other).await.is_ok() {
                return stored.pull(world, member).await;
            }
        }
        Ok(())
    };
    world.expect(Rule::Readiness, "a ready node serves what another node serves", pulls).await;
    let status = async |world: &World| {
        let output = world.query("status --check").await;
        let is_reported = !output.is_ok() && ["disk", "volume"].iter().any(|word| output.text.contains(word));
        if is_reported || canary.push(world, member).await.is_ok() { Ok(()) } else { Err(output.text) }
    };
    world.expect(Rule::Readiness, "`status --check` names a failed volume", status).await;
}

pub(super) async fn unmount(world: &mut World, member: usize) -> Step {
    let canary = Canary::new(world).store(world, member).await?;
    world.settle().await;
    world.testbed.cluster.regions[member].detach_blobs();
    expect_true_readiness(world, member, &canary).await;
    world.testbed.kill(member);
    world.testbed.cluster.regions[member].attach_blobs();
    world.testbed.start(member);
    expect_recovery(world, Rule::Advice, "a node serves again after its volume is mounted").await
}

pub(super) async fn remount_read_only(world: &mut World, member: usize) -> Step {
    let canary = Canary::new(world).store(world, member).await?;
    let Some(mount) = ReadOnlyMount::create_or_skip(&world.testbed.cluster.regions[member].blobs()) else {
        return Ok(());
    };
    expect_true_readiness(world, member, &canary).await;
    drop(mount);
    expect_recovery(world, Rule::Readiness, "a node serves again when its volume is writable").await
}

/// A follower misses the leader's move, and then moves too. Each still reaches a third node.
pub(super) async fn change_addresses(world: &mut World) -> Step {
    let leader = world.testbed.cluster.leader().await;
    let follower = world.pick(Vec::from_iter(world.running().into_iter().filter(|member| *member != leader)))?;
    world.testbed.change_address(follower);
    world.testbed.change_address(leader);
    boot(world, leader).await?;
    let claim = "nodes find each other at new addresses";
    world.expect(Rule::Readiness, claim, async |world| world.check_current(leader).await).await;
    world.testbed.start(follower);
    expect_recovery(world, Rule::Readiness, claim).await
}

pub(super) async fn set_clock_back(world: &mut World, member: usize) -> Step {
    let library = faketime::library_or_skip().ok_or(Stop::NotApplicable)?;
    world.testbed.kill(member);
    world.testbed.start_with_skew(member, &library, -20);
    await_listening(world, member).await?;
    let check = async |world: &World, is_wrong: bool| {
        let output = world.query("status --check").await;
        if output.text.contains("clock") == is_wrong { Ok(()) } else { Err(output.text) }
    };
    world.expect(Rule::Readiness, "`status` names a wrong clock", async |world| check(world, true).await).await;
    restart(world, &[member]).await?;
    world.expect(Rule::Readiness, "`status` forgets a corrected clock", async |world| check(world, false).await).await;
    Ok(())
}

/// Restarts all nodes with a proxy on each link of `member`.
async fn intercept_links(world: &mut World, member: usize, others: &[usize]) -> Step<Vec<Proxy>> {
    let mut proxies = Vec::new();
    for from in world.running() {
        let mut via = BTreeMap::new();
        for to in world.running().into_iter().filter(|to| {
            (from == member) != (*to == member) && others.contains(if from == member { to } else { &from })
        }) {
            let target = &world.testbed.cluster.regions[to];
            let proxy = Proxy::listen().await.expect("a loopback port is free");
            proxy.set_target(target.peer.to_string());
            via.insert(target.status().await.map_err(Stop::Inconclusive)?.node, proxy.address());
            proxies.push(proxy);
        }
        world.testbed.configure(from, from, &[("peer.via", config::via(&via))]);
    }
    restart(world, &world.running()).await?;
    Ok(proxies)
}

pub(super) async fn partition(world: &mut World, member: usize) -> Step {
    let links = intercept_links(world, member, &world.running()).await?;
    let Canary { name, .. } = Canary::new(world).store(world, member).await?;
    let has_siblings = world.members_of(world.region(member)).len() > 1;
    links.iter().for_each(Proxy::partition);
    let readiness = async |world: &World| {
        let pushes = is_ready(world, member, "push").await;
        let pulls = is_ready(world, member, "pull").await;
        let mut has_current = false;
        for other in world.running().into_iter().filter(|other| *other != member) {
            has_current |= is_ready(world, other, "pull").await && world.check_current(other).await.is_ok();
        }
        if !pushes && pulls != has_current { Ok(()) } else { Err(format!("pushes: {pushes}, pulls: {pulls}")) }
    };
    let claim = "a cut-off node is ready only for pulls, and only while no other node is current";
    world.expect(Rule::Readiness, claim, readiness).await;
    if !has_siblings {
        let registry = world.testbed.cluster.at(member);
        let read = async |_: &World| {
            registry.manifest(name.repository, &name.tag).await.map(drop).map_err(|error| format!("{error:?}"))
        };
        world.expect(Rule::Readiness, "a cut-off region serves stale pulls", read).await;
    }
    expect_failing_check(world, "`status --check` fails during a partition").await;
    links.iter().for_each(Proxy::heal);
    expect_recovery(world, Rule::Readiness, "a node serves again after a partition").await?;
    world.running().into_iter().for_each(|member| world.testbed.configure(member, member, &[]));
    restart(world, &world.running()).await
}

pub(super) async fn break_link(world: &mut World, member: usize) -> Step {
    // With siblings, the only node that reaches both may be a learner.
    let is_plain = world.members().into_iter().all(|member| world.members_of(world.region(member)).len() == 1);
    require(is_plain && world.members().len() >= 3)?;
    let other = world.pick(Vec::from_iter(world.running().into_iter().filter(|other| *other != member)))?;
    let links = intercept_links(world, member, &[other]).await?;
    links.iter().for_each(Proxy::partition);
    let status = async |world: &World| {
        let text = world.query("status --check").await.text;
        if text.contains("is broken in both directions") { Ok(()) } else { Err(text) }
    };
    world.expect(Rule::Readiness, "`status --check` names a broken link", status).await;
    expect_recovery(world, Rule::Readiness, "every node takes pushes while one link is broken").await?;
    let canary = Canary::new(world).store(world, member).await?;
    let pull = async |world: &World| canary.pull(world, other).await;
    world.expect(Rule::Readiness, "an image goes around a broken link", pull).await;
    world.running().into_iter().for_each(|member| world.testbed.configure(member, member, &[]));
    restart(world, &world.running()).await
}

async fn expect_failing_check(world: &mut World, claim: &'static str) {
    let check = async |world: &World| {
        let output = world.query("status --check").await;
        if output.is_ok() { Err(output.text) } else { Ok(()) }
    };
    world.expect(Rule::Readiness, claim, check).await;
}

pub(super) async fn cordon_all(world: &mut World) -> Step {
    let regions = BTreeSet::from_iter(world.members().into_iter().map(|member| world.region(member)));
    let mut is_accepted = true;
    for region in &regions {
        is_accepted &= world.command(&format!("cordon {region}")).await?.is_ok();
    }
    if is_accepted {
        expect_failing_check(world, "`status --check` fails while no node is ready").await;
    }
    for region in &regions {
        let output = world.command(&format!("uncordon {region}")).await?;
        must_succeed(world, output)?;
    }
    world.await_quorum().await
}
