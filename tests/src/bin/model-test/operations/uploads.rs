//! A team that deletes, exceeds and abandons its pushes. It works outside the model's repositories, whose quotas are
//! too small for streams, and removes its prefix after each operation.

use serde_json::Value;
use tests::content::Content;
use tests::image::Image;
use tests::registry::{Registry, RegistryError};
use tests::upload::{Style, Upload};

use crate::swarm::Feature;
use crate::world::{Rule, Step, Stop, World, poll, require};

const REPOSITORY: &str = "scratch/app";
const QUOTA_BYTES: u64 = 5_000_000;
/// The quota fits one such layer.
const LAYER_BYTES: u64 = 4_000_000;
/// Other regions keep an interrupted copy from its first checkpoint, at 16 MiB.
const COPIED_BYTES: u64 = 24_000_000;
/// These lose or count files, and the model would not know the team's.
const CONFLICTS: [Feature; 7] = [
    Feature::Faults,
    Feature::Restores,
    Feature::Backups,
    Feature::Exports,
    Feature::Membership,
    Feature::Siblings,
    Feature::Accidents,
];

fn inconclusive(error: RegistryError) -> Stop {
    Stop::Inconclusive(format!("{error:?}"))
}

/// Sets the team's quota, and returns the member that it pushes to.
async fn begin(world: &mut World, quota_bytes: u64) -> Step<(usize, Registry)> {
    let metadata = &world.model.metadata;
    require(metadata.jobs.is_empty() && metadata.policies.named().iter().all(|(prefix, _)| !prefix.is_empty()))?;
    require(!CONFLICTS.iter().any(|feature| world.swarm.has(*feature)))?;
    world.command(&format!("policy set scratch --quota {}KB --trash off --yes", quota_bytes / 1000)).await?;
    world.await_quorum().await?;
    let member = world.pick(world.running())?;
    Ok((member, world.testbed.cluster.at(member)))
}

async fn end(world: &mut World) -> Step {
    world.command(&format!("repo delete {REPOSITORY} --yes")).await?;
    world.command("policy remove scratch --yes").await.map(drop)
}

pub(super) async fn push_and_delete(world: &mut World) -> Step {
    let (_, registry) = begin(world, QUOTA_BYTES).await?;
    let mut layers = Vec::new();
    for _ in 0..4 {
        let image = Image::new(world.random.next(), &[LAYER_BYTES]);
        world.testbed.note(format!("crane push {REPOSITORY}:v1"));
        match registry.push_image(REPOSITORY, "v1", &image).await {
            Err(RegistryError::Unexpected(text)) => world.violate(Rule::NoSurprise, "a deletion frees its quota", text),
            result => drop(result.map_err(inconclusive)?),
        }
        layers.push(image.blobs[1].digest());
        let target = world.pick(["image delete scratch/app:v1", "repo delete scratch/app"])?;
        world.command(&format!("{target} --yes")).await?;
    }
    let check = async |world: &World| {
        let stored = world.stored().anywhere;
        let bytes = layers.iter().filter(|layer| stored.contains(*layer)).count() as u64 * LAYER_BYTES;
        let shown = world.query("usage scratch --json").await;
        let deleted = shown.json()["summary"]["deleted_bytes"].as_u64();
        let is_bounded = deleted.is_some_and(|deleted| (bytes..=QUOTA_BYTES).contains(&deleted));
        if is_bounded { Ok(()) } else { Err(format!("{bytes} bytes are stored, and usage shows {}", shown.text)) }
    };
    world.expect(Rule::Ownership, "deleted layers appear in `usage`, and stay within the quota", check).await;
    end(world).await
}

pub(super) async fn exceed_quota(world: &mut World) -> Step {
    let (_, registry) = begin(world, QUOTA_BYTES).await?;
    let layer = Content::new(world.random.next(), 3 * QUOTA_BYTES);
    let mut upload = Upload::open(&registry, REPOSITORY, &layer).await.map_err(inconclusive)?;
    world.testbed.note("# a PATCH of unknown length exceeds the quota, and never ends".to_owned());
    let sending = upload.finish(Style::StreamedPatch, 0, std::future::pending::<()>());
    match tokio::time::timeout(world.timeout, sending).await {
        Ok(Err(RegistryError::Unexpected(text))) if text.contains("DENIED") => {}
        Ok(Err(error)) if error.is_retryable() => return Err(inconclusive(error)),
        other => world.violate(Rule::EarlyLimits, "a quota applies while the bytes arrive", format!("{other:?}")),
    }
    end(world).await
}

/// Leaves a session with most of the layer.
async fn break_off<'a>(world: &World, registry: &'a Registry, layer: &Content) -> Step<Upload<'a>> {
    let upload = Upload::open(registry, REPOSITORY, layer).await.map_err(inconclusive)?;
    world.testbed.note(format!("# a PATCH of {} bytes breaks near its end", layer.len()));
    upload.break_after(layer.len() - 1).await;
    let is_kept = async || match upload.offset().await {
        Ok(Some(1..)) => Ok(()),
        other => Err(format!("the broken upload has the offset {other:?}")),
    };
    poll(world.timeout, is_kept).await.map_err(Stop::Inconclusive)?;
    Ok(upload)
}

pub(super) async fn retry_broken_layer(world: &mut World) -> Step {
    let (_, registry) = begin(world, QUOTA_BYTES).await?;
    let layer = Content::new(world.random.next(), LAYER_BYTES);
    let broken = break_off(world, &registry, &layer).await?;
    let style = world.pick([Style::StreamedPatch, Style::SinglePut])?;
    let mut retry = Upload::open(&registry, REPOSITORY, &layer).await.map_err(inconclusive)?;
    match retry.finish(style, 0, async {}).await {
        Err(RegistryError::Unexpected(text)) => {
            world.violate(Rule::HarmlessEvents, "a quota accepts the retry of a broken layer", text);
        }
        result => result.map_err(inconclusive)?,
    }
    broken.cancel().await.ok();
    end(world).await
}

/// The upload ids in the names of a member's copies.
fn copies(world: &World, member: usize) -> Vec<String> {
    let files = world.testbed.cluster.regions[member].files("staging/stream-");
    let names = files.iter().filter_map(|file| file.file_stem()?.to_str()?.strip_prefix("stream-"));
    names.filter(|id| !id.starts_with("cache-")).map(str::to_owned).collect()
}

async fn check_copies_are_listed(world: &World) -> Result<(), String> {
    for member in world.running() {
        let node = world.testbed.cluster.regions[member].endpoint();
        let output = world.query(&format!("uploads list --node {node} --json")).await;
        let listed = Vec::from_iter(output.stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
        let is_listed = |id: &String| listed.iter().any(|row| row["uuid"] == **id && row["repository"] == REPOSITORY);
        if let Some(id) = copies(world, member).iter().find(|id| !is_listed(id)) {
            return Err(format!("{} has {id}, but lists {}", world.name(member), output.text));
        }
    }
    Ok(())
}

pub(super) async fn abandon(world: &mut World) -> Step {
    require(world.running().len() > 1)?;
    let (origin, registry) = begin(world, 2 * COPIED_BYTES).await?;
    let layer = Content::new(world.random.next(), COPIED_BYTES);
    let broken = break_off(world, &registry, &layer).await?;
    world.expect(Rule::Ownership, "every copy of an upload appears in `uploads list`", check_copies_are_listed).await;
    if world.one_in(2) {
        world
            .command(&format!("policy set scratch --placement {} --residency strict --yes", world.region(origin)))
            .await?;
    } else {
        broken.cancel().await.map_err(inconclusive)?;
    }
    let check = async |world: &World| {
        let left = Vec::from_iter(world.running().into_iter().flat_map(|member| copies(world, member)));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    };
    world.expect(Rule::Ownership, "copies end with their upload, and obey residency", check).await;
    broken.cancel().await.ok();
    end(world).await
}
