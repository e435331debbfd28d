//! Content that disappears: lost blobs with their printed remedy, and images that expire in the trash.

use tests::cluster::WAIT_TIMEOUT;

use super::{Canary, repository, restart};
use crate::artifact::Artifact;
use crate::operations::nodes::{attempt_briefly, inject, must_succeed};
use crate::operations::policy;
use crate::world::{Rule, Step, Stop, World, poll, require};

pub(super) async fn lose_blobs(world: &mut World, member: usize) -> Step {
    let canary = Canary::new(world).store(world, member).await?;
    let fault = |world: &mut World| {
        world.running().into_iter().for_each(|member| world.testbed.kill(member));
        world.running().into_iter().for_each(|member| world.testbed.delete_blob_files(member, 'f'));
    };
    inject(world, fault).await;
    restart(world, &world.running()).await?;
    let follow_advice = async |world: &World| {
        let advice = world.query("status").await.text;
        let commands = advice.split('`').filter_map(|quoted| quoted.strip_prefix("cluster-cli "));
        for command in commands.filter(|command| command.starts_with("sync") || command.starts_with("verify")) {
            attempt_briefly(world, command).await;
        }
        let registry = world.testbed.cluster.at(member);
        let result = canary.artifact.push_missing(&registry, canary.name.repository, &canary.name.tag).await;
        canary.pull(world, member).await.map_err(|error| format!("push: {result:?}, pull: {error}\n{advice}"))
    };
    world.expect(Rule::Advice, "pushing an image again repairs its lost blobs", follow_advice).await;
    Ok(())
}

async fn set_trash(world: &mut World, period: &str) -> Step {
    let prefix = repository(world);
    let command = format!("policy set {prefix} --trash {period}");
    policy::change(world, &command, |policies| policies.set(prefix, "trash", period)).await?;
    let is_set = world.model.metadata.policies.value(prefix, "trash") == Some(period);
    if is_set { Ok(()) } else { Err(Stop::Inconclusive(format!("`{command}` was refused"))) }
}

async fn push_and_delete(world: &mut World, member: usize, period: &str) -> Step<Canary> {
    set_trash(world, period).await?;
    let canary = Canary::build(world, Artifact::on_base_layer).store(world, member).await?;
    let output = world.command(&format!("image delete {} --yes", canary.name)).await?;
    must_succeed(world, output)?;
    world.model.delete_tag(&canary.name);
    Ok(canary)
}

pub(super) async fn expire_trash(world: &mut World, member: usize) -> Step {
    // A team can lengthen the period.
    require(world.model.metadata.policies.teams.is_empty())?;
    let expiring = push_and_delete(world, member, "2s").await?;
    world.model.metadata.trash.remove(&expiring.name);
    let kept = push_and_delete(world, member, "7d").await?;
    let has_expired = async || {
        world.query("gc run").await;
        let output = world.query(&format!("trash restore {} --dry-run", expiring.name)).await;
        if output.code == 1 { Ok(()) } else { Err(output.text) }
    };
    // Cluster time advances only once a minute in an idle cluster.
    if let Err(detail) = poll(2 * WAIT_TIMEOUT, has_expired).await {
        world.violate(Rule::NoSurprise, "an image leaves the trash after its period", detail);
    }
    let output = world.command(&format!("trash restore {} --yes", kept.name)).await?;
    must_succeed(world, output)?;
    world.model.set_tag(&kept.name, &kept.artifact, world.model.step..=world.model.step);
    Ok(())
}
