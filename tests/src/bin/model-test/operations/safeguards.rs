//! What the defaults promise: consent, expiry, the removal of a secret, and honest answers while a node is down.

use http::StatusCode;

use super::accidents::{Canary, require_calm};
use super::images::pick_tag;
use super::nodes::{must_succeed, pick_expendable, resume};
use crate::checks::{check_status_everywhere, check_tags};
use crate::world::NodeState::Stopped;
use crate::world::{Rule, Step, Stop, World, require};

/// The checks after the step show that the tag is still there.
pub(super) async fn delete_without_consent(world: &mut World) -> Step {
    let (name, _) = pick_tag(world)?;
    let command = world.pick([format!("image delete {name}"), format!("repo delete {}", name.repository)])?;
    let output = world.attempt(&command).await;
    if output.is_ok() {
        world.violate(Rule::NoSurprise, "a script deletes no image without --yes", output.text);
    }
    Ok(())
}

/// Lets one new tag expire. Every other tag must stay.
pub(super) async fn expire(world: &mut World) -> Step {
    require_calm(world).await?;
    let member = world.pick(world.running())?;
    let Canary { name, .. } = Canary::new(world).store(world, member).await?;
    let repository = name.repository;
    let output = world.command(&format!("policy set {repository} --expire ?{}=2s --yes", &name.tag[1..])).await?;
    must_succeed(world, output)?;
    let is_gone = async |world: &World| {
        world.query("gc run").await;
        // A pull would count as a use.
        let tags = world.query(&format!("tags list {repository} --json")).await;
        if tags.is_ok() && !tags.stdout.contains(&format!("\"{}\"", name.tag)) { Ok(()) } else { Err(tags.text) }
    };
    world.expect(Rule::NoSurprise, "an unused tag expires", is_gone).await;
    let output = world.command(&format!("policy set {repository} --inherit expire --yes")).await?;
    must_succeed(world, output)?;
    world.model.metadata.policies.inherit(repository, "expire");
    world.model.permitted.insert((name, None));
    check_tags(world).await.map(drop)
}

/// The same two commands must work under every policy.
pub(super) async fn remove_secret(world: &mut World) -> Step {
    require_calm(world).await?;
    let member = world.pick(world.running())?;
    let Canary { name, artifact } = Canary::new(world).store(world, member).await?;
    let layer = artifact.blobs().last().expect("an image has a layer");
    world.settle().await;
    let output = world.command(&format!("image delete {name} --yes")).await?;
    must_succeed(world, output)?;
    world.model.metadata.tags.remove(&name);
    let path = format!("/v2/{}/blobs/{layer}", name.repository);
    let is_hidden = async |world: &World| check_status_everywhere(world, &path, StatusCode::NOT_FOUND).await;
    world.expect(Rule::Advice, "no client can read the layer of a deleted image", is_hidden).await;
    let output = world.command(&format!("trash purge {name} --yes")).await?;
    must_succeed(world, output)?;
    let is_erased =
        async |world: &World| if world.stored().anywhere.contains(&layer) { Err(layer.clone()) } else { Ok(()) };
    world.expect(Rule::Advice, "a purge deletes the files of a layer", is_erased).await;
    Ok(())
}

/// The stopped node must not become a second registry, and a revocation must say that the node has missed it.
pub(super) async fn work_while_node_is_down(world: &mut World) -> Step {
    require(world.running() == world.members())?;
    let member = pick_expendable(world).await?;
    world.testbed.kill(member);
    world.nodes[member] = Stopped;
    world.await_quorum().await?;
    let recovered = world.testbed.node(member, "recover --yes").await;
    if recovered.is_ok() {
        world.violate(Rule::OldState, "`recover` refuses while the cluster is alive", recovered.text);
        return Err(Stop::Inconclusive("there are two clusters".to_owned()));
    }
    let robot = format!("robot-{}", world.random.next());
    world.command(&format!("robot create {robot}")).await?;
    let disabled = world.command(&format!("robot disable {robot}")).await?;
    if disabled.is_ok() && !disabled.text.contains("wait --for applied=") {
        world.violate(Rule::TrueHealth, "a revocation says that a stopped node has not applied it", disabled.text);
    }
    resume(world, member).await
}
