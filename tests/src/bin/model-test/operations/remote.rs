//! Caches, imports and mirrors, and the clients of the other registry.

use std::rc::Rc;

use super::images::pick_tag;
use super::nodes::attempt_briefly;
use super::policy::{compare_preview, preview};
use crate::artifact::{Artifact, LAYER_BYTES};
use crate::checks::check_tags;
use crate::model::{CACHED, IMPORTED, Job, JobKind, Name};
use crate::swarm::Feature;
use crate::world::{Rule, Step, World, require};

const TAGS: [&str; 3] = ["v1", "v2", "edge"];
/// Two cached images fill most of a quota.
const CACHED_LAYER_BYTES: u64 = 140_000;

pub(super) async fn fill(world: &mut World) {
    for (feature, repository, bytes) in
        [(Feature::Caches, CACHED, CACHED_LAYER_BYTES), (Feature::Imports, IMPORTED, LAYER_BYTES)]
    {
        if !world.swarm.has(feature) {
            continue;
        }
        for tag in TAGS {
            let artifact =
                world.generate(|id| if tag == "edge" { Artifact::index(id) } else { Artifact::image(id, bytes) });
            publish(world, Name::new(repository, tag), artifact).await;
        }
    }
}

async fn publish(world: &mut World, name: Name, artifact: Rc<Artifact>) {
    world.testbed.note(format!("crane push {} $remote/{name}", artifact.label));
    artifact.publish(&world.testbed.remote, name.repository, &name.tag).await;
    if name.repository == IMPORTED {
        world.model.uploads.insert((IMPORTED, artifact.digest().to_owned()));
    }
    world.model.remote_history.insert((name.clone(), Some(artifact.digest().to_owned())));
    world.model.foreign.insert(name, artifact);
}

fn has_working(world: &World, kind: JobKind) -> bool {
    world.model.metadata.jobs.get(&kind).is_some_and(|job| !job.is_secret_lost)
}

/// Adds a job, or replaces one that has lost its secret. Most jobs get the flags that let them delete.
async fn add_job(world: &mut World, kind: JobKind, command: &str, deleting_flags: &str) -> Step {
    require(!has_working(world, kind))?;
    let deletes = world.one_in(3) == (kind == JobKind::Upstream);
    let flags = if deletes { deleting_flags } else { "" };
    let replace = if world.model.metadata.jobs.contains_key(&kind) { "--replace" } else { "" };
    let login = "--username ci --password-file password --allow-http --allow-network 127.0.0.1";
    let via = draw_via(world)?;
    let via_flag = via.map(|region| format!("--via {region}")).unwrap_or_default();
    let mut cleared =
        Vec::from_iter(deleting_flags.split(' ').filter_map(|word| word.strip_prefix("--")).filter(|_| !deletes));
    cleared.extend(via.is_none().then_some("via"));
    let clear =
        if replace.is_empty() || cleared.is_empty() { String::new() } else { format!("--clear {}", cleared.join(",")) };
    if world.command(&format!("{command} {flags} {via_flag} {login} {replace} {clear}")).await?.is_ok() {
        world.model.metadata.jobs.insert(kind, Job { deletes, via, ..Job::default() });
    }
    Ok(())
}

/// Binds some jobs to a region, so that siblings take them over from each other.
///
/// The model does not know which work waits after a restore has detached that region, or when residency excludes it.
fn draw_via(world: &mut World) -> Step<Option<&'static str>> {
    let is_modelled = [Feature::Restores, Feature::Backups, Feature::Exports, Feature::Residency]
        .iter()
        .all(|feature| !world.swarm.has(*feature));
    if !is_modelled || !world.swarm.has(Feature::Siblings) || world.one_in(3) {
        return Ok(None);
    }
    let member = world.pick(world.running())?;
    Ok(Some(world.region(member)))
}

/// True unless the cache must download through a region that is down.
fn has_route(world: &World) -> bool {
    let via = world.model.metadata.jobs.get(&JobKind::Upstream).and_then(|job| job.via);
    via.is_none_or(|region| world.running().into_iter().any(|member| world.region(member) == region))
}

fn mark_resumed(world: &mut World, kind: JobKind) {
    world.model.metadata.jobs.entry(kind).and_modify(|job| job.is_paused_by_restore = false);
}

pub(super) async fn add_upstream(world: &mut World) -> Step {
    let command = format!("upstream create vendor --include '*' --url {}/vendor", world.testbed.remote.url());
    add_job(world, JobKind::Upstream, &command, "--size 200KB").await
}

/// Pulls an image, or one platform of an index.
pub(super) async fn pull_through(world: &mut World) -> Step {
    require(has_working(world, JobKind::Upstream) && has_route(world))?;
    let (name, artifact) = world.pick(Vec::from_iter(world.model.foreign.clone()))?;
    require(name.repository == CACHED)?;
    let member = world.pick(world.serving(CACHED))?;
    world.testbed.note(format!("crane pull --platform linux/amd64 ${}/{name} /dev/null", world.name(member)));
    let pull = async |world: &World| pull_platform(world, member, &name, &artifact).await;
    world.expect(Rule::KeepBytes, "a cache serves what its upstream has", pull).await;
    world.settle().await;
    // A node that cannot store the image proxies it.
    let reachable = world.stored().reachable;
    if !world.model.metadata.jobs[&JobKind::Upstream].deletes
        && artifact.images[0].blobs.iter().all(|blob| reachable.contains(&blob.digest()))
        && world.query(&format!("image status {name}")).await.is_ok()
    {
        world.model.cached.insert(name, artifact);
    }
    Ok(())
}

async fn pull_platform(world: &World, member: usize, name: &Name, artifact: &Artifact) -> Result<(), String> {
    let registry = world.testbed.cluster.at(member);
    let image = &artifact.images[0];
    let describe = |error| format!("{name} in {}: {error:?}", world.name(member));
    registry.manifest(CACHED, &name.tag).await.map_err(describe)?;
    registry.pull_image(CACHED, &image.manifest.digest, image).await.map(drop).map_err(describe)
}

pub(super) async fn pull_during_outage(world: &mut World) -> Step {
    require(!world.model.cached.is_empty() && has_route(world))?;
    let member = world.pick(world.serving(CACHED))?;
    world.testbed.note(format!("# stop $remote, pull the cached images at {}, and start it", world.name(member)));
    world.testbed.remote.set_down(true);
    for (name, artifact) in world.model.cached.clone() {
        let pull = async |world: &World| pull_platform(world, member, &name, &artifact).await;
        world.expect(Rule::NoSurprise, "a cache without a limit keeps its images", pull).await;
    }
    world.testbed.remote.set_down(false);
    Ok(())
}

pub(super) async fn remove_upstream(world: &mut World) -> Step {
    require(world.model.metadata.jobs.contains_key(&JobKind::Upstream))?;
    if world.command("upstream remove vendor --yes").await?.is_ok() {
        world.model.metadata.jobs.remove(&JobKind::Upstream);
        world.model.cached.clear();
    }
    Ok(())
}

pub(super) async fn start_import(world: &mut World) -> Step {
    let command = format!("import start old --from {} --repository {IMPORTED}", world.testbed.remote.url());
    add_job(world, JobKind::Import, &command, "--every 1h --prune --prune-max 100").await?;
    attempt_briefly(world, "import status old --wait").await;
    Ok(())
}

pub(super) async fn change_source(world: &mut World) -> Step {
    let name = Name::new(IMPORTED, world.pick(TAGS)?);
    if world.one_in(2) && world.model.foreign.remove(&name).is_some() {
        world.testbed.note(format!("crane delete $remote/{name}"));
        world.testbed.remote.delete_tag(IMPORTED, &name.tag).await;
        world.model.remote_history.insert((name, None));
    } else {
        let artifact = world.generate(Artifact::on_base_layer);
        publish(world, name, artifact).await;
    }
    Ok(())
}

pub(super) async fn sync_import(world: &mut World) -> Step {
    require(has_working(world, JobKind::Import))?;
    mark_resumed(world, JobKind::Import);
    world.attempt("import resume old --yes").await;
    if attempt_briefly(world, "import sync old --wait").await && world.model.metadata.jobs[&JobKind::Import].deletes {
        replace_nightly_image(world).await;
    }
    Ok(())
}

/// The digest under which the cluster serves a tag or manifest of the imported repository.
async fn served_digest(world: &World, reference: &str) -> Option<String> {
    let member = *world.serving(IMPORTED).first()?;
    let response = world.testbed.cluster.at(member).manifest(IMPORTED, reference).await.ok()?;
    Some(response.header("docker-content-digest").to_owned())
}

/// Moves a tag twice at the source. The import has then brought the first image, and nothing needs it any more.
async fn replace_nightly_image(world: &mut World) {
    let name = Name::new(IMPORTED, "nightly");
    let first = world.generate(Artifact::index);
    let second = world.generate(Artifact::on_base_layer);
    for artifact in [&first, &second] {
        publish(world, name.clone(), artifact.clone()).await;
        let is_synced = attempt_briefly(world, "import sync old --wait").await;
        if !is_synced || served_digest(world, &name.tag).await.as_deref() != Some(artifact.digest()) {
            return;
        }
    }
    let check = async |world: &World| {
        // A mirror may have sent the first image back to the source.
        let is_back = served_digest(world, &name.tag).await.as_deref() == Some(first.digest());
        for digest in [first.digest(), first.images[0].manifest.digest.as_str()] {
            if !is_back && served_digest(world, digest).await.is_some() {
                return Err(format!("{IMPORTED}@{digest} is still served"));
            }
        }
        Ok(())
    };
    world.expect(Rule::NoSurprise, "pruning deletes an image that has lost its last tag", check).await;
}

/// The end of an import brings its repositories under retention.
pub(super) async fn end_import(world: &mut World) -> Step {
    require(world.model.metadata.jobs.contains_key(&JobKind::Import))?;
    world.command("import pause old").await?;
    check_tags(world).await?;
    let is_finished = world.one_in(2);
    let preview = preview(world, if is_finished { "import finish old" } else { "import cancel old" }).await?;
    if is_finished {
        world.command("import finish old --force --yes").await?;
    }
    if world.command("import cancel old --yes").await?.is_ok() {
        world.model.metadata.jobs.remove(&JobKind::Import);
    }
    compare_preview(world, &preview).await
}

pub(super) async fn add_mirror(world: &mut World) -> Step {
    let prefix = world.pick(["/", "/", "team"])?;
    let command = format!("mirror create {prefix} {} --name copy", world.testbed.remote.url());
    add_job(world, JobKind::Mirror, &command, "--prune").await
}

pub(super) async fn control_mirror(world: &mut World) -> Step {
    require(world.model.metadata.jobs.contains_key(&JobKind::Mirror))?;
    let verb = world.pick(["pause", "resume", "resume", "sync", "sync", "remove"])?;
    let is_done = world.command(&format!("mirror {verb} copy")).await?.is_ok();
    match verb {
        "resume" if is_done => mark_resumed(world, JobKind::Mirror),
        "remove" if is_done => world.model.metadata.jobs.retain(|kind, _| *kind != JobKind::Mirror),
        _ => {}
    }
    Ok(())
}

/// A client of the other registry pushes an image that the cluster also has, under the same tag or its own.
pub(super) async fn push_to_target(world: &mut World) -> Step {
    let (mut name, tagged) = pick_tag(world)?;
    require(tagged.artifact.subject.is_none())?;
    if world.model.metadata.jobs.contains_key(&JobKind::Mirror) {
        name.tag = "theirs".to_owned();
    }
    require(world.testbed.remote.digest(name.repository, &name.tag).await.is_none())?;
    publish(world, name, tagged.artifact).await;
    Ok(())
}
