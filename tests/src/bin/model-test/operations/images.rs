//! Pushes, signatures, deletions and the trash.

use std::collections::BTreeMap;
use std::rc::Rc;

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::registry::RegistryError;

use crate::artifact::{Artifact, LARGE_LAYER_BYTES, LAYER_BYTES};
use crate::checks::check_tags;
use crate::checks::members::{check_durability, ready_members};
use crate::model::{IMPORTED, Name, Tagged};
use crate::swarm::Feature;
use crate::world::{Rule, Step, World, poll, require};

pub(super) const TAGS: [&str; 5] = ["v1", "v2", "v3", "prod", "stable"];

pub(super) fn pick_tag(world: &mut World) -> Step<(Name, Tagged)> {
    world.pick(Vec::from_iter(world.model.metadata.tags.clone()))
}

pub(super) async fn push(world: &mut World) -> Step {
    let name = Name::new(world.pick(world.swarm.repositories.clone())?, world.pick(TAGS)?);
    let member = world.pick(world.serving(name.repository))?;
    let known = world.model.artifacts.values().filter(|artifact| artifact.subject.is_none());
    let known = world.pick(Vec::from_iter(known.cloned()));
    let artifact = match (world.random.below(6), known) {
        (0, Ok(known)) => {
            world.model.confined.retain(|layer, _| known.blobs().all(|blob| blob != *layer));
            known
        }
        (1, _) => world.generate(Artifact::index),
        (2, _) => world.generate(Artifact::on_base_layer),
        _ => {
            let image = world.generate(|id| Artifact::image(id, LAYER_BYTES));
            world.model.confined.extend(image.blobs().last().map(|layer| (layer, name.repository)));
            image
        }
    };
    upload(world, member, name, artifact).await;
    Ok(())
}

/// The checks pull every image after each step, so a seed has at most two large ones.
pub(super) async fn push_large(world: &mut World) -> Step {
    require(world.model.artifacts.values().filter(|artifact| artifact.bytes() > LARGE_LAYER_BYTES).count() < 2)?;
    let name = Name::new(world.pick(world.swarm.repositories.clone())?, world.pick(TAGS)?);
    let member = world.pick(world.serving(name.repository))?;
    let image = world.generate(|id| Artifact::image(id, LARGE_LAYER_BYTES));
    world.model.confined.extend(image.blobs().last().map(|layer| (layer, name.repository)));
    world.testbed.note(format!("# {} has a large layer, whose upload is interrupted and resumed", image.label));
    upload(world, member, name, image).await;
    Ok(())
}

pub(super) async fn sign(world: &mut World) -> Step {
    let (image, Tagged { artifact, .. }) = pick_tag(world)?;
    let name = Name::new(image.repository, &format!("{}.sig", artifact.digest().replace(':', "-")));
    require(artifact.subject.is_none() && name.repository != IMPORTED)?;
    require(!world.model.metadata.tags.contains_key(&name))?;
    let member = world.pick(world.serving(name.repository))?;
    let is_referrer = world.one_in(3);
    let signature = world.generate(|id| Artifact::signature(id, &artifact, is_referrer));
    upload(world, member, name, signature).await;
    Ok(())
}

async fn upload(world: &mut World, member: usize, name: Name, artifact: Rc<Artifact>) {
    let registry = world.testbed.cluster.at(member);
    let digest = artifact.digest().to_owned();
    let is_same = world.model.tags_of(name.repository, &digest).contains(&name);
    let is_forbidden = world.model.is_protected(&name) && !is_same;
    // The cluster may still count replicas of an older blob that a fault has taken.
    let is_new = artifact.subject.is_none()
        && world.model.uploads.iter().all(|(_, uploaded)| *uploaded != digest)
        && world.model.remote_history.iter().all(|(_, published)| published.as_ref() != Some(&digest));
    let ready = if is_new && world.swarm.has(Feature::Siblings) { ready_members(world).await } else { Vec::new() };
    world.model.uploads.insert((name.repository, digest.clone()));
    world.model.unconfirmed.retain(|unknown| artifact.blobs().all(|blob| blob != *unknown));
    let attempt = async || match artifact.push(&registry, name.repository, &name.tag).await {
        Err(error) if error.is_retryable() && world.query("status --check").await.is_ok() => Err(format!("{error:?}")),
        result => Ok(result),
    };
    let result = poll(world.timeout, attempt).await;
    let failure = if matches!(result, Ok(Ok(()))) { String::new() } else { format!(", {result:?}") };
    world.testbed.note(format!(
        "crane push {} ${}/{name}    # {digest:.19}{failure}",
        artifact.label,
        world.name(member)
    ));
    let step = world.model.step;
    match result {
        Ok(Ok(())) => {
            check_durability(world, &name, &artifact, &ready).await;
            if is_forbidden {
                world.violate(Rule::Inheritance, "an immutable tag cannot be moved", name.to_string());
            }
            return record_push(world, &name, &artifact);
        }
        Ok(Err(RegistryError::Unexpected(text))) if !is_forbidden && !world.model.may_exceed_quota(name.repository) => {
            world.violate(Rule::NoSurprise, "only its own policy refuses a push", text);
        }
        Ok(Err(_)) => {}
        Err(text) => world.violate(Rule::TrueHealth, "`status --check` fails while pushes do", text),
    }
    if is_same {
        world.model.set_tag(&name, &artifact, 0..=step);
    }
    world.model.permitted.insert((name, Some(digest)));
}

/// Holds the cluster to an acknowledged push.
pub(super) fn record_push(world: &mut World, name: &Name, artifact: &Rc<Artifact>) {
    let model = &mut world.model;
    model.set_tag(name, artifact, model.step..=model.step);
    model.owed.anywhere.extend(artifact.blobs());
    model.owed.reachable.extend(artifact.blobs());
}

pub(super) async fn delete(world: &mut World) -> Step {
    let (name, tagged) = pick_tag(world)?;
    delete_somehow(world, &name, &tagged.artifact).await.map(drop)
}

/// Deletes the tag, its manifest, its image or its repository. Returns the target of the restore that undoes it.
async fn delete_somehow(world: &mut World, name: &Name, artifact: &Artifact) -> Step<Option<String>> {
    let Name { repository, tag } = name;
    let mut target = name.to_string();
    let mut doomed = world.model.tags_of(repository, artifact.digest());
    let is_done = match world.random.below(6) {
        0 | 1 => {
            doomed = vec![name.clone()];
            world.command(&format!("tags delete {repository} {tag}")).await?.is_ok()
        }
        2 => delete_manifest(world, repository, artifact.digest()).await,
        3 | 4 => {
            let is_attached = |tagged: &Tagged| tagged.artifact.subject.as_deref() == Some(artifact.digest());
            let signatures = world.model.tags_in(repository).filter(|(_, tagged)| is_attached(tagged));
            doomed.extend(signatures.map(|(name, _)| name.clone()));
            world.command(&format!("image delete {name} --yes")).await?.is_ok()
        }
        _ => {
            doomed = world.model.tags_in(repository).map(|(name, _)| name.clone()).collect();
            target = (*repository).to_owned();
            world.command(&format!("repo delete {repository} --yes")).await?.is_ok()
        }
    };
    if !is_done {
        return Ok(None);
    }
    if let Some(protected) = doomed.iter().find(|name| world.model.is_protected(name)) {
        world.violate(
            Rule::Inheritance,
            "immutable tags and their signatures cannot be deleted",
            protected.to_string(),
        );
    }
    if let Some(deployed) = doomed.iter().find(|name| world.model.is_deployed(name)) {
        world.violate(Rule::NoSurprise, "deployed images and their signatures cannot be deleted", deployed.to_string());
    }
    doomed.iter().for_each(|name| world.model.delete_tag(name));
    Ok(Some(target))
}

async fn delete_manifest(world: &mut World, repository: &str, digest: &str) -> bool {
    let request = HttpRequest::new(Method::DELETE, format!("/v2/{repository}/manifests/{digest}"));
    let status = world.testbed.cluster.at(world.entry()).send(request).await.map(|response| response.status).ok();
    world.testbed.note(format!("crane delete ${}/{repository}@{digest}    # {status:?}", world.name(world.entry())));
    if status.is_none_or(|status| status.is_server_error()) {
        let tags = world.model.tags_of(repository, digest);
        world.model.permitted.extend(tags.into_iter().map(|name| (name, None)));
    }
    status == Some(StatusCode::ACCEPTED)
}

pub(super) async fn restore(world: &mut World) -> Step {
    let (name, tagged) = world.pick(Vec::from_iter(world.model.metadata.trash.clone()))?;
    let target = if world.one_in(3) { format!("{} --since 1", name.repository) } else { name.to_string() };
    if restore_target(world, name.repository, &target).await? {
        world.model.set_tag(&name, &tagged.artifact, *tagged.pushed.start()..=world.model.step);
    }
    world.model.metadata.trash.remove(&name);
    Ok(())
}

/// Returns true if the restore succeeded.
async fn restore_target(world: &mut World, repository: &str, target: &str) -> Step<bool> {
    let output = world.command(&format!("trash restore {target} --yes")).await?;
    let metadata = &world.model.metadata;
    // An image returns with all its tags and parts, but overwrites no tag.
    let returning = metadata.deleted.iter().filter(|(name, _)| name.repository == repository);
    let returning = returning.filter(|(name, _)| !metadata.tags.contains_key(name));
    world.model.permitted.extend(returning.map(|(name, digest)| (name.clone(), Some(digest.clone()))));
    if !output.is_ok() && !world.model.may_exceed_quota(repository) && repository != IMPORTED {
        world.violate(Rule::ExactUndo, "what is in the trash can be restored", output.text.clone());
    }
    Ok(output.is_ok())
}

pub(super) async fn delete_and_undo(world: &mut World) -> Step {
    let (name, tagged) = pick_tag(world)?;
    require(world.model.metadata.policies.has_trash(name.repository))?;
    let before: BTreeMap<Name, Tagged> =
        world.model.tags_in(name.repository).map(|(name, tagged)| (name.clone(), tagged.clone())).collect();
    let Some(target) = delete_somehow(world, &name, &tagged.artifact).await? else { return Ok(()) };
    if !restore_target(world, name.repository, &target).await? {
        return Ok(());
    }
    // The tags keep their age, which later steps check through retention.
    for (name, tagged) in &before {
        world.model.set_tag(name, &tagged.artifact, tagged.pushed.clone());
    }
    if let Some(lost) = check_tags(world).await?.first() {
        world.violate(Rule::ExactUndo, "deleting and restoring removes no tag", lost.to_string());
    }
    Ok(())
}

pub(super) async fn purge(world: &mut World) -> Step {
    let (name, _) = world.pick(Vec::from_iter(world.model.metadata.trash.clone()))?;
    let repository = name.repository;
    let is_whole = world.one_in(2);
    let target = if is_whole { repository.to_owned() } else { name.to_string() };
    let is_done = world.command(&format!("trash purge {target} --yes")).await?.is_ok();
    let model = &mut world.model;
    let digest = model.metadata.trash[&name].artifact.digest().to_owned();
    let is_part = |artifact: &Artifact| artifact.digest() == digest || artifact.subject.as_ref() == Some(&digest);
    model.metadata.trash.retain(|name, old| name.repository != repository || !(is_whole || is_part(&old.artifact)));
    if is_done && is_whole {
        model.metadata.deleted.retain(|(name, _)| name.repository != repository);
    }
    // A purge also takes the signatures that the deletion of their image left behind.
    let is_left_behind = |subject: &String| model.tags_of(repository, subject).is_empty();
    let left = model.tags_in(repository).filter(|(_, tagged)| tagged.artifact.subject.iter().any(is_left_behind));
    let left = Vec::from_iter(left.map(|(name, _)| name.clone()));
    model.permitted.extend(left.iter().map(|name| (name.clone(), None)));
    check_tags(world).await?;
    world.model.metadata.trash.retain(|name, _| !left.contains(name));
    Ok(())
}
