//! Deployed images and blocks.

use http::{Method, StatusCode};
use tests::client::HttpRequest;

use super::images::pick_tag;
use crate::model::IMPORTED;
use crate::world::{Rule, Step, World, require};

/// Adds a tag to the list. The earlier ones leave it, but stay protected for longer than a run lasts.
pub(super) async fn report(world: &mut World) -> Step {
    let (name, tagged) = pick_tag(world)?;
    // An import can move its tags at any time.
    require(tagged.artifact.subject.is_none() && name.repository != IMPORTED)?;
    // The host does not matter, because pods may pull through a load balancer that the cluster does not know.
    let line = if world.model.step.is_multiple_of(2) { name.to_string() } else { format!("balancer.test/{name}") };
    std::fs::write(world.testbed.cluster.directory().join("report"), &line).expect("the directory is writable");
    world.testbed.note(format!("echo {line} > report"));
    let output = world.command("deployed report prod -f report --json").await?;
    if !output.is_ok() {
        // A rule may have deleted the tag since it was picked.
        if world.model.may_expire(&name) && output.text.contains("matches no image") {
            return Ok(());
        }
        world.violate(Rule::NoSurprise, "an operator can report an image", output.text);
    } else if output.json()["protected"]["count"] == 1 {
        world.model.metadata.deployed.insert(name);
    }
    Ok(())
}

pub(super) async fn remove_reporter(world: &mut World) -> Step {
    require(!world.model.metadata.deployed.is_empty())?;
    world.command("deployed remove prod --yes").await?;
    world.model.metadata.deployed.clear();
    Ok(())
}

/// The block lasts only for this step, whose checks then show that it has deleted nothing.
pub(super) async fn block(world: &mut World) -> Step {
    let (name, tagged) = pick_tag(world)?;
    require(name.repository != IMPORTED && world.model.metadata.jobs.is_empty() && !world.model.may_expire(&name))?;
    let digest = tagged.artifact.digest();
    let output = world.command(&format!("block create {digest} --reason incident")).await?;
    for member in world.running() {
        let request = HttpRequest::new(Method::GET, format!("/v2/{}/manifests/{}", name.repository, name.tag));
        let response = world.testbed.cluster.at(member).send(request).await;
        if !output.is_ok() || response.is_ok_and(|it| it.status == StatusCode::OK && !it.is_marked_stale()) {
            let detail = format!("{name} at {}: {}", world.name(member), output.text);
            world.violate(Rule::NoSurprise, "no region serves a blocked image", detail);
        }
    }
    world.command(&format!("block remove {digest} --yes")).await.map(drop)
}
