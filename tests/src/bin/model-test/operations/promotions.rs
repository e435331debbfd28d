//! Retagging, and promotion to another repository.

use std::rc::Rc;

use super::images::{TAGS, pick_tag};
use crate::artifact::Artifact;
use crate::model::{IMPORTED, Name, Tagged};
use crate::testbed::TEMPORARY;
use crate::world::{Rule, Step, World, require};

pub(super) async fn promote(world: &mut World) -> Step {
    let (source, Tagged { artifact, .. }) = pick_tag(world)?;
    // An import can move its tags at any time.
    require(artifact.subject.is_none() && source.repository != IMPORTED)?;
    let target = Name::new(world.pick(world.swarm.repositories.clone())?, world.pick(TAGS)?);
    let is_same = world.model.tags_of(target.repository, artifact.digest()).contains(&target);
    let is_immutable = world.model.is_protected(&target) && !is_same;
    let is_confined = would_leave_residency(world, &artifact, target.repository);
    if !is_confined {
        let is_copied = |layer: &String| artifact.blobs().any(|blob| blob == *layer);
        world.model.confined.retain(|layer, repository| *repository == target.repository || !is_copied(layer));
    }
    // Referrers are copied even if they have lost their tags.
    let is_part = |part: &&Rc<Artifact>| part.subject.as_deref().unwrap_or(part.digest()) == artifact.digest();
    let parts = world.model.artifacts.values().filter(is_part);
    world.model.uploads.extend(parts.map(|part| (target.repository, part.digest().to_owned())));
    let signatures = missing_signatures(world, source.repository, &artifact, target.repository);

    let output = world.attempt(&format!("tags copy {source} {target} --yes")).await;
    let step = world.model.step;
    if output.is_ok() {
        if is_immutable {
            world.violate(Rule::Inheritance, "an immutable tag cannot be moved", target.to_string());
        }
        if is_confined {
            world.violate(Rule::Residency, "a promotion takes no layer out of a strict placement", target.to_string());
        }
        for (name, artifact) in signatures.into_iter().chain([(target, artifact)]) {
            world.model.set_tag(&name, &artifact, step..=step);
        }
        return Ok(());
    }
    let copied = signatures.into_iter().map(|(name, signature)| (name, Some(signature.digest().to_owned())));
    world.model.permitted.extend(copied);
    if output.code == TEMPORARY {
        if is_same {
            world.model.set_tag(&target, &artifact, 0..=step);
        }
        world.model.permitted.insert((target, Some(artifact.digest().to_owned())));
    } else if !is_immutable && !may_be_refused(world, target.repository) {
        world.violate(Rule::NoSurprise, "only a policy or a lost layer refuses a promotion", output.text);
    }
    Ok(())
}

fn may_be_refused(world: &World, target: &str) -> bool {
    let model = &world.model;
    model.may_exceed_quota(target) || model.has_had_loss || model.metadata.policies.names("residency")
}

/// True if the target may store a confined layer of the image in a region that excludes it.
fn would_leave_residency(world: &World, artifact: &Artifact, target: &str) -> bool {
    let policies = &world.model.metadata.policies;
    artifact.blobs().filter_map(|blob| world.model.confined.get(&blob)).any(|owner| {
        let mut regions = world.members().into_iter().map(|member| world.region(member));
        regions.any(|region| policies.excludes(owner, region) && !policies.excludes(target, region))
    })
}

/// The signature tags that the target gains. One that it already has must not change.
fn missing_signatures(
    world: &World,
    source: &str,
    image: &Artifact,
    target: &'static str,
) -> Vec<(Name, Rc<Artifact>)> {
    let tags = world.model.tags_in(source);
    let signatures = tags.filter(|(_, tagged)| tagged.artifact.subject.as_deref() == Some(image.digest()));
    let copies = signatures.map(|(name, tagged)| (Name::new(target, &name.tag), Rc::clone(&tagged.artifact)));
    copies.filter(|(name, _)| !world.model.metadata.tags.contains_key(name)).collect()
}
