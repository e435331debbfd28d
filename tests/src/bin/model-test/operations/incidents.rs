//! A poisoned base image: who pulled it, what was built on it, and the block of all those images.

use http::StatusCode;

use super::accidents::{Canary, require_calm};
use super::nodes::must_succeed;
use crate::artifact::Artifact;
use crate::checks::check_status_everywhere;
use crate::world::{Rule, Step, World, require};

/// The block lasts only for this step, whose checks then show that both images can be pulled again.
pub(super) async fn trace_and_block(world: &mut World) -> Step {
    // A mirror would report the blocked images as failures.
    require(world.model.metadata.jobs.is_empty())?;
    require_calm(world).await?;
    let member = world.pick(world.running())?;
    let base = Canary::build(world, Artifact::base).store(world, member).await?;
    let derived = Canary::build(world, Artifact::derived).store(world, member).await?;
    let manifest = |image: &Canary| format!("/v2/{}/manifests/{}", image.name.repository, image.name.tag);
    let is_served = async |world: &World| check_status_everywhere(world, &manifest(&base), StatusCode::OK).await;
    world.expect(Rule::KeepBytes, "every member serves a new image", is_served).await;

    let is_recorded = async |world: &World| {
        // The command also fails for a member whose record is shorter than the period, after it has printed the list.
        let output = world.query(&format!("pulls {} --since 1h --json", base.name)).await;
        let listed = output.json();
        let pulls = || listed["items"].as_array().into_iter().flatten();
        let has_pull = |member: usize| pulls().any(|pull| pull["region"] == world.region(member));
        if world.running().into_iter().all(has_pull) { Ok(()) } else { Err(output.text) }
    };
    world.expect(Rule::NoSurprise, "`pulls` lists the pulls of every region", is_recorded).await;
    let is_found = async |world: &World| {
        let output = world.query(&format!("image list --based-on {} --json", base.name)).await;
        if output.stdout.contains(derived.artifact.digest()) { Ok(()) } else { Err(output.text) }
    };
    world.expect(Rule::NoSurprise, "`--based-on` lists a derived image", is_found).await;

    let output = world.command(&format!("block create {} --derived --reason incident --yes", base.name)).await?;
    must_succeed(world, output)?;
    let layer = derived.artifact.blobs().last().expect("an image has a layer");
    for path in [manifest(&base), manifest(&derived), format!("/v2/{}/blobs/{layer}", derived.name.repository)] {
        let is_refused = async |world: &World| check_status_everywhere(world, &path, StatusCode::FORBIDDEN).await;
        world.expect(Rule::NoSurprise, "no region serves an image with a blocked layer", is_refused).await;
    }
    let output = world.command(&format!("block remove {} --yes", base.artifact.digest())).await?;
    must_succeed(world, output).map(drop)
}
