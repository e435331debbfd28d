//! Cordons of members and regions, and merges of regions.

use super::nodes::await_ready;
use crate::world::{Step, World, require};

pub(super) async fn cordon(world: &mut World) -> Step {
    let member = world.pick(world.members())?;
    let scope = world.draw_scope(member);
    if world.command(&format!("cordon {}", scope.arguments)).await?.is_ok() {
        world.model.metadata.cordoned.extend(scope.members);
    }
    // A cordoned leader hands over.
    world.await_quorum().await
}

pub(super) async fn uncordon(world: &mut World) -> Step {
    let cordoned = world.members().into_iter().filter(|member| world.model.metadata.cordoned.contains(member));
    let cordoned = Vec::from_iter(cordoned);
    let member = world.pick(cordoned)?;
    let scope = world.draw_scope(member);
    if world.command(&format!("uncordon {}", scope.arguments)).await?.is_ok() {
        world.model.metadata.cordoned.retain(|member| !scope.members.contains(member));
    }
    Ok(())
}

/// Makes the members of one region siblings of another's. No layout has more members than a region may have.
pub(super) async fn merge(world: &mut World) -> Step {
    // Each region has its own bucket prefix, and the votes must be free to move.
    require(world.testbed.minio.is_none() && world.running() == world.members())?;
    let moving = world.pick(world.members())?;
    let staying = world.pick(world.members())?;
    let source = world.region(moving);
    let target = world.region(staying);
    require(source != target && !world.model.metadata.policies.places_in(source) && !world.model.has_job_in(source))?;
    let moved = world.members_of(source);
    if !world.command(&format!("merge-region {source} --into {target} --yes")).await?.is_ok() {
        return Ok(());
    }
    world.model.metadata.move_mapping(source, Some(target));
    // The source's name may now be that of a member, so its absent members also join the target.
    for member in world.testbed.cluster.members_of(source) {
        world.set_region(member, target);
    }
    for member in moved {
        await_ready(world, member).await;
    }
    world.await_quorum().await
}
