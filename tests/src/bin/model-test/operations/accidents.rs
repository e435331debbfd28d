//! Accidents of infrastructure. Each one strikes a healthy cluster, checks how it reacts, and ends with the repair.

mod content;
mod outages;
mod rollbacks;
mod sites;

use std::collections::BTreeSet;
use std::rc::Rc;

use tests::cluster::WAIT_TIMEOUT;
use tests::registry::RegistryError;

use super::nodes::{OPERATOR_WAIT, boot, pick_expendable};
use super::{disasters, images, promotions};
use crate::accident::{Accident, Topology};
use crate::artifact::{Artifact, LAYER_BYTES};
use crate::checks::members::{check_durability, ready_members};
use crate::checks::{check_all, check_tags};
use crate::model::Name;
use crate::swarm::Feature;
use crate::world::{Archive, Rule, Step, Stop, World, poll, require};

/// Runs the seed's first accident, before any policy can rule it out.
pub(super) async fn begin(world: &mut World) -> Step {
    let Some(&accident) = world.swarm.accidents.first() else { return Ok(()) };
    poll(WAIT_TIMEOUT, async || check_healthy(world).await).await.map_err(Stop::Inconclusive)?;
    match run(world, accident).await {
        Err(Stop::NotApplicable) => world.testbed.note(format!("# {accident:?} does not apply")),
        result => result?,
    }
    world.model.step += 1;
    check_all(world).await
}

pub(super) async fn draw(world: &mut World) -> Step {
    let accident = world.pick(world.swarm.accidents.clone())?;
    run(world, accident).await
}

/// A region is down, and every other still takes a durable push, however few regions the placement has.
pub(super) async fn push_with_stand_in(world: &mut World) -> Step {
    let regions = BTreeSet::from_iter(world.members().into_iter().map(|member| world.region(member)));
    require(regions.len() >= 3 && world.testbed.minio.is_none() && world.running() == world.members())?;
    require(world.model.metadata.cordoned.is_empty() && check_healthy(world).await.is_ok())?;
    let policy = world.query(&format!("policy show {} --json", repository(world))).await.json();
    let policies = &world.model.metadata.policies;
    require(["quota", "retention", "residency"].iter().all(|key| policies.value(repository(world), key).is_none()))?;
    let owner = pick_expendable(world).await?;
    require(policy["durability"] == "majority" && world.members_of(world.region(owner)).len() == 1)?;
    let ready = ready_members(world).await;
    world.testbed.note(format!("# {} is down during a push", world.name(owner)));
    world.testbed.kill(owner);
    let origin = world.pick(Vec::from_iter(world.members().into_iter().filter(|member| *member != owner)))?;
    let canary = Canary::new(world);
    match poll(WAIT_TIMEOUT, async || canary.push(world, origin).await.map_err(|error| format!("{error:?}"))).await {
        Ok(()) => {
            check_durability(world, &canary.name, &canary.artifact, &ready).await;
            images::record_push(world, &canary.name, &canary.artifact);
        }
        Err(detail) => world.violate(Rule::Durability, "another region stands in for one that is down", detail),
    }
    boot(world, owner).await?;
    world.await_quorum().await
}

async fn check_healthy(world: &World) -> Result<(), String> {
    let output = world.query("status --check").await;
    if output.is_ok() { Ok(()) } else { Err(output.text) }
}

/// Requires a cluster that has lost nothing, and in which a [`Canary`] is accepted, reaches every member, and stays.
pub(super) async fn require_calm(world: &World) -> Step {
    let metadata = &world.model.metadata;
    require(world.running() == world.members() && !world.model.has_had_loss && metadata.cordoned.is_empty())?;
    let rules = ["quota", "retention", "residency"];
    require(rules.iter().all(|key| metadata.policies.value(repository(world), key).is_none()))?;
    require(!world.query("status").await.text.contains("paused"))?;
    require(poll(OPERATOR_WAIT, async || check_healthy(world).await).await.is_ok())
}

async fn run(world: &mut World, accident: Accident) -> Step {
    require(world.running() == world.members() && world.serving(repository(world)) == world.members())?;
    require(!accident.needs_disks() || world.testbed.minio.is_none())?;
    require(accident.topology() != Topology::OneNode || world.members().len() == 1)?;
    require(world.model.metadata.cordoned.is_empty() && check_healthy(world).await.is_ok())?;
    // The images of an accident must be accepted, and must stay.
    let policies = &world.model.metadata.policies;
    require(["quota", "retention"].iter().all(|key| policies.value(repository(world), key).is_none()))?;
    let member = match accident.topology() {
        Topology::Quorum => pick_expendable(world).await?,
        _ => world.pick(world.running())?,
    };
    world.testbed.note(format!("# {accident:?} at {}", world.name(member)));
    let result = match accident {
        Accident::RevertedData => rollbacks::revert_data(world, member).await,
        Accident::RevertedBlobs => rollbacks::revert_blobs(world, member).await,
        Accident::RevertedFollower => rollbacks::revert_follower(world).await,
        Accident::RevertedMajority => rollbacks::revert_majority(world).await,
        Accident::UnknownFiles => rollbacks::forget_files(world, member).await,
        Accident::Clone => rollbacks::boot_clone(world, member).await,
        Accident::ReturningMachine => rollbacks::boot_lost_machine(world, member).await,
        Accident::MissingVolume => outages::unmount(world, member).await,
        Accident::ReadOnlyVolume => outages::remount_read_only(world, member).await,
        Accident::ChangedAddresses => outages::change_addresses(world).await,
        Accident::WrongClock => outages::set_clock_back(world, member).await,
        Accident::FutureClock => sites::correct_clock(world, member).await,
        Accident::Partition => outages::partition(world, member).await,
        Accident::BrokenLink => outages::break_link(world, member).await,
        Accident::CordonedCluster => outages::cordon_all(world).await,
        Accident::LostBlobs => content::lose_blobs(world, member).await,
        Accident::TrashExpiry => content::expire_trash(world, member).await,
        Accident::RestoredCentre => sites::restore_centre(world, member).await,
        Accident::RevertedCentre => sites::revert_centre(world, member).await,
        Accident::DrainedCentre => sites::drain_centre(world, member).await,
        Accident::RoutineRelease => sites::release_together(world, member).await,
    };
    if !matches!(result, Err(Stop::NotApplicable)) {
        world.accidents.push(accident);
    }
    result
}

/// The repository that accidents push to.
fn repository(world: &World) -> &'static str {
    world.swarm.repositories[0]
}

/// A new image with a tag of its own, which shows what a node accepts and serves.
pub(super) struct Canary {
    pub(super) name: Name,
    pub(super) artifact: Rc<Artifact>,
}

impl Canary {
    pub(super) fn new(world: &mut World) -> Canary {
        Canary::build(world, |id| Artifact::image(id, LAYER_BYTES))
    }

    pub(super) fn build(world: &mut World, build: fn(u64) -> Rc<Artifact>) -> Canary {
        let artifact = world.generate(build);
        let name = Name::new(repository(world), &format!("step{}-{}", world.model.step, artifact.label));
        world.model.uploads.insert((name.repository, artifact.digest().to_owned()));
        world.model.permitted.insert((name.clone(), Some(artifact.digest().to_owned())));
        Canary { name, artifact }
    }

    /// Pushes the image, which the cluster then owes.
    pub(super) async fn store(self, world: &mut World, member: usize) -> Step<Canary> {
        let Canary { name, artifact } = &self;
        let push = async || self.push(world, member).await.map_err(|error| format!("{name}: {error:?}"));
        poll(WAIT_TIMEOUT, push).await.map_err(Stop::Inconclusive)?;
        world.testbed.note(format!("crane push {} ${}/{name}", artifact.label, world.name(member)));
        images::record_push(world, name, artifact);
        Ok(self)
    }

    async fn push(&self, world: &World, machine: usize) -> Result<(), RegistryError> {
        self.artifact.push(&world.testbed.cluster.at(machine), self.name.repository, &self.name.tag).await
    }

    async fn pull(&self, world: &World, machine: usize) -> Result<(), String> {
        let registry = world.testbed.cluster.at(machine);
        let result = registry.pull_image(self.name.repository, &self.name.tag, &self.artifact.images[0]).await;
        result.map(drop).map_err(|error| format!("{} at {}: {error:?}", self.name, world.name(machine)))
    }
}

async fn push_canaries(world: &mut World, member: usize, count: usize) -> Step<Vec<Canary>> {
    let mut canaries = Vec::new();
    for _ in 0..count {
        canaries.push(Canary::new(world).store(world, member).await?);
    }
    Ok(canaries)
}

/// Makes an earlier snapshot old: pushes images, and promotes one if the seed has promotions.
async fn advance(world: &mut World, member: usize) -> Step {
    push_canaries(world, member, 3).await?;
    if world.swarm.has(Feature::Promotions)
        && let Err(stop @ Stop::Inconclusive(_)) = promotions::promote(world).await
    {
        return Err(stop);
    }
    check_tags(world).await.map(drop)
}

async fn back_up(world: &mut World) -> Step<Archive> {
    let earlier = world.backups.len();
    disasters::back_up(world).await?;
    world.backups.get(earlier).cloned().ok_or_else(|| Stop::Inconclusive("tags changed during a backup".to_owned()))
}

async fn restart(world: &mut World, members: &[usize]) -> Step {
    for member in members {
        world.testbed.kill(*member);
        boot(world, *member).await?;
    }
    world.await_quorum().await
}

/// Expects every node to become current and to accept a push without any help. Otherwise the seed ends.
async fn expect_recovery(world: &mut World, rule: Rule, claim: &'static str) -> Step {
    let canary = Canary::new(world);
    let check = async || {
        for member in world.running() {
            world.check_current(member).await?;
            canary.push(world, member).await.map_err(|error| format!("{}: {error:?}", world.name(member)))?;
        }
        Ok(())
    };
    if let Err(detail) = poll(world.timeout, check).await {
        world.violate(rule, claim, detail);
        return Err(Stop::Inconclusive("the cluster did not recover".to_owned()));
    }
    images::record_push(world, &canary.name, &canary.artifact);
    Ok(())
}
