//! An edge site on the spare machine, which follows the canaries of the current step.

use std::time::Duration;

use tests::cluster::WAIT_TIMEOUT;
use tests::faketime;
use tests::volume::Volume;
use tokio::time::sleep;

use super::{Canary, back_up, push_canaries, repository};
use crate::operations::disasters::restore_backup;
use crate::operations::nodes::{await_listening, boot, inject, must_succeed, rejoin, resume};
use crate::world::NodeState::Detached;
use crate::world::{Rule, Step, Stop, World, poll, require};

const FOLLOW: &str = "--follow --prune --site ship";
/// Long enough for a site to handle one deletion before the next.
const DELETION_PAUSE: Duration = Duration::from_millis(1200);
/// With this many older tags, the newer ones are within the site's limit on pruning.
const OLD_TAGS: usize = 8;

/// Makes the running spare a cluster of its own that imports from `centre`.
async fn create_site(world: &mut World, centre: usize, flags: &str) -> Step {
    let site = world.testbed.spare();
    let machines = &world.testbed.cluster.regions;
    let init = format!("init --open --region site --node {}", machines[site].peer);
    let source = format!("--from http://{} --allow-http --allow-network 127.0.0.1", machines[centre].http);
    let selection = format!("--include {} --tags step{}-*", repository(world), world.model.step);
    for command in [init, format!("import start central {source} {selection} {flags} --wait")] {
        let output = world.testbed.cli(site, &command).await;
        must_succeed(world, output)?;
        poll(WAIT_TIMEOUT, async || world.check_current(site).await).await.map_err(Stop::Inconclusive)?;
    }
    Ok(())
}

async fn follow(world: &mut World, centre: usize, tags: usize) -> Step<Vec<Canary>> {
    let canaries = push_canaries(world, centre, tags).await?;
    boot(world, world.testbed.spare()).await?;
    create_site(world, centre, FOLLOW).await?;
    await_at_site(world, &canaries).await?;
    Ok(canaries)
}

async fn pull_at_site(world: &World, canaries: &[Canary]) -> Result<(), String> {
    for canary in canaries {
        canary.pull(world, world.testbed.spare()).await?;
    }
    Ok(())
}

async fn await_at_site(world: &World, canaries: &[Canary]) -> Step {
    poll(WAIT_TIMEOUT, async || pull_at_site(world, canaries).await).await.map_err(Stop::Inconclusive)
}

/// Adds one tag and moves another, and waits until the site has both.
async fn release(world: &mut World, centre: usize, old: &Canary) -> Step<[Canary; 2]> {
    let added = Canary::new(world).store(world, centre).await?;
    let moved = Canary { name: old.name.clone(), ..Canary::new(world) }.store(world, centre).await?;
    let newer = [added, moved];
    await_at_site(world, &newer).await?;
    Ok(newer)
}

async fn check_site_after_rollback(world: &mut World, centre: usize, newer: &[Canary]) -> Step {
    let site = world.testbed.spare();
    // These pushes reuse revisions that the site has already seen.
    let later = push_canaries(world, centre, 4).await?;
    let status = async |world: &World| {
        let text = world.testbed.query(site, "status").await.text;
        if text.contains("paused") || text.contains("backwards") { Ok(()) } else { Err(text) }
    };
    world.expect(Rule::OldState, "a site says that its centre has gone backwards", status).await;
    let claim = "a site keeps what its centre has forgotten";
    world.expect(Rule::OldState, claim, async |world| pull_at_site(world, newer).await).await;
    world.testbed.cli(site, "import resume central --yes").await;
    world.expect(Rule::OldState, "a site misses no later tag", async |world| pull_at_site(world, &later).await).await;
    world.testbed.release_spare();
    Ok(())
}

pub(super) async fn restore_centre(world: &mut World, centre: usize) -> Step {
    let old = follow(world, centre, OLD_TAGS).await?;
    let backup = back_up(world).await?;
    let newer = release(world, centre, &old[0]).await?;
    restore_backup(world, backup, centre, &[], true).await?;
    for _ in world.members_in(&[Detached]) {
        rejoin(world).await?;
    }
    check_site_after_rollback(world, centre, &newer).await
}

/// Both volumes go back together, so only the site can notice.
pub(super) async fn revert_centre(world: &mut World, centre: usize) -> Step {
    require(world.model.metadata.jobs.is_empty())?;
    let old = follow(world, centre, OLD_TAGS).await?;
    let snapshot = world.testbed.snapshot(centre);
    let metadata = world.model.metadata.clone();
    let newer = release(world, centre, &old[0]).await?;
    inject(world, |world| world.testbed.revert(centre, &snapshot, Volume::Both)).await;
    world.model.metadata = metadata;
    resume(world, centre).await?;
    check_site_after_rollback(world, centre, &newer).await
}

async fn delete(world: &mut World, Canary { name, .. }: &Canary) -> Step {
    let output = world.command(&format!("tags delete {} {}", name.repository, name.tag)).await?;
    must_succeed(world, output)?;
    world.model.delete_tag(name);
    Ok(())
}

pub(super) async fn release_together(world: &mut World, centre: usize) -> Step {
    let site = world.testbed.spare();
    let services = world.pick([2, 3, 4])?;
    let mut old = follow(world, centre, services).await?;
    for crashes in [false, true] {
        let new = push_canaries(world, centre, services).await?;
        await_at_site(world, &new).await?;
        if crashes {
            world.testbed.kill(site);
            boot(world, site).await?;
        }
        for canary in &old {
            delete(world, canary).await?;
        }
        let registry = world.testbed.cluster.at(site);
        let check = async |world: &World| match registry.tags(repository(world)).await {
            Ok(tags) if tags.len() == services => pull_at_site(world, &new).await,
            other => Err(format!("after a release of {services} tags, the site has {other:?}")),
        };
        world.expect(Rule::FalseAlarm, "a site prunes what a release has replaced", check).await;
        old = new;
    }
    world.testbed.release_spare();
    Ok(())
}

pub(super) async fn drain_centre(world: &mut World, centre: usize) -> Step {
    let canaries = follow(world, centre, 12).await?;
    for canary in &canaries {
        delete(world, canary).await?;
        sleep(DELETION_PAUSE).await;
    }
    let site = world.testbed.cluster.at(world.testbed.spare());
    let check = async |world: &World| match site.tags(repository(world)).await {
        Ok(tags) if tags.len() * 2 >= canaries.len() => Ok(()),
        other => Err(format!("of {} tags, the site has {other:?}", canaries.len())),
    };
    world.expect(Rule::MassDeletion, "pruning at a site stops by itself", check).await;
    world.testbed.release_spare();
    Ok(())
}

pub(super) async fn correct_clock(world: &mut World, centre: usize) -> Step {
    let library = faketime::library_or_skip().ok_or(Stop::NotApplicable)?;
    let site = world.testbed.spare();
    push_canaries(world, centre, 1).await?;
    // The site's certificates must date from before the jump.
    boot(world, site).await?;
    create_site(world, centre, "--every 1min").await?;
    world.testbed.kill(site);
    world.testbed.start_with_skew(site, &library, 30 * 24 * 60);
    await_listening(world, site).await?;
    poll(WAIT_TIMEOUT, async || world.check_current(site).await).await.map_err(Stop::Inconclusive)?;
    let output = world.testbed.cli(site, "import sync central --wait").await;
    must_succeed(world, output)?;
    world.testbed.kill(site);
    let later = push_canaries(world, centre, 1).await?;
    boot(world, site).await?;
    let timeout = Duration::from_mins(1) + world.timeout;
    if let Err(detail) = poll(timeout, async || pull_at_site(world, &later).await).await {
        world.violate(Rule::Readiness, "no stored time in the future delays an import", detail);
    }
    world.testbed.release_spare();
    Ok(())
}
