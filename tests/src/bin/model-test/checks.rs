//! Compares the cluster and the other registry with the model after each step.

mod dns;
pub(crate) mod members;
mod scans;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{INDEX, MANIFEST};
use tests::metrics::metric;
use tests::registry::Registry;
use tests::source_registry::Match;

use crate::model::{IMPORTED, JobKind, Name};
use crate::swarm::Feature;
use crate::world::{Rule, Step, Stop, World, poll};

/// Limits a request for a blob that should not be served.
const FUTILE_PULL_TIMEOUT: Duration = Duration::from_millis(500);
/// One of these gauges must report an image that cannot be pulled.
const LOSS_METRICS: [&str; 2] = ["longshore_lost_blobs", UNAVAILABLE_METRIC];
const UNAVAILABLE_METRIC: &str = "longshore_unavailable_images";

pub(crate) async fn check_all(world: &mut World) -> Step {
    check_remote(world).await;
    check_tags(world).await?;
    check_files(world);
    world.expect(Rule::KeepBytes, "every image that no fault took can be pulled", pull_all).await;
    check_health(world).await;
    world.expect(Rule::TrueHealth, "an intact image is not reported as unavailable", check_no_false_alarm).await;
    check_jobs(world).await;
    check_residency(world).await;
    if world.swarm.has(Feature::Scans) {
        scans::check(world).await;
    }
    dns::check(world).await;
    if world.swarm.has(Feature::Limits) {
        world.expect(Rule::NoSurprise, "rate limits change only by a command or a restore", compare_limits).await;
    }
    if world.swarm.has(Feature::Siblings) {
        let claim = "members and their cordons change only by a command or a restore";
        world.expect(Rule::NoSurprise, claim, members::compare).await;
    }
    Ok(())
}

async fn compare_limits(world: &World) -> Result<(), String> {
    let output = world.query("limit list --json").await;
    let rules = output.stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let bursts = rules.filter_map(|rule| Some((rule["subject"].as_str()?.to_owned(), rule["burst"].as_u64()?)));
    if BTreeMap::from_iter(bursts) == world.model.metadata.bursts { Ok(()) } else { Err(output.text) }
}

/// `None` for a 404.
async fn read(registry: &Registry, path: String) -> Result<Option<HttpResponse>, String> {
    let request = HttpRequest::new(Method::GET, &path).header("accept", format!("{MANIFEST}, {INDEX}"));
    match registry.send(request).await {
        Ok(response) if response.is_marked_stale() => Err(format!("GET {path} is stale")),
        Ok(response) if response.status == StatusCode::OK => Ok(Some(response)),
        Ok(response) if response.status == StatusCode::NOT_FOUND => Ok(None),
        other => Err(format!("GET {path}: {other:?}")),
    }
}

/// Fails unless every running member answers a GET of `path` with `status`.
pub(crate) async fn check_status_everywhere(world: &World, path: &str, status: StatusCode) -> Result<(), String> {
    for member in world.running() {
        let request = HttpRequest::new(Method::GET, path).header("accept", format!("{MANIFEST}, {INDEX}"));
        match world.testbed.cluster.at(member).send(request).await.map(|response| response.status) {
            Ok(found) if found == status => {}
            other => return Err(format!("GET {path} at {}: {other:?}", world.name(member))),
        }
    }
    Ok(())
}

async fn resolve(registry: &Registry, name: &Name) -> Result<Option<String>, String> {
    let response = read(registry, format!("/v2/{}/manifests/{}", name.repository, name.tag)).await?;
    Ok(response.map(|response| response.header("docker-content-digest").to_owned()))
}

/// Runs retention, and returns the digest of every tag.
async fn observe_tags(world: &World) -> Result<BTreeMap<Name, String>, String> {
    if world.model.metadata.policies.names("retention") {
        let output = world.query("gc run --json").await;
        let result = output.json();
        // One deletion can make another one due.
        if result["running"] != false || result["tags"] != 0 || result["manifests"] != 0 {
            world.testbed.note("cluster-cli gc run".to_owned());
            return Err(format!("gc run: {}", output.text));
        }
    }
    let registry = world.testbed.cluster.at(world.entry());
    let mut tags = BTreeMap::new();
    for repository in world.swarm.repositories.iter().copied().chain([IMPORTED]) {
        let Some(list) = read(&registry, format!("/v2/{repository}/tags/list")).await? else { continue };
        let list: Value = serde_json::from_slice(&list.body).map_err(|error| error.to_string())?;
        for tag in list["tags"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let name = Name::new(repository, tag);
            tags.extend(resolve(&registry, &name).await?.map(|digest| (name, digest)));
        }
    }
    Ok(tags)
}

/// Judges every difference from the model, and then adopts it. Returns the tags that an automatic rule deleted.
pub(crate) async fn check_tags(world: &mut World) -> Step<BTreeSet<Name>> {
    let observed = poll(WAIT_TIMEOUT, async || observe_tags(world).await).await.map_err(Stop::Inconclusive)?;
    let permitted = std::mem::take(&mut world.model.permitted);
    for (name, digest) in &observed {
        if world.model.metadata.tags.get(name).is_some_and(|tagged| tagged.artifact.digest() == digest) {
            continue;
        }
        let artifact = world.model.artifacts.get(digest).cloned();
        let artifact =
            artifact.ok_or_else(|| Stop::Inconclusive(format!("{name} is {digest}, which nobody pushed")))?;
        if !permitted.contains(&(name.clone(), Some(digest.clone()))) && !world.model.may_import(name, Some(digest)) {
            world.violate(
                Rule::NoSurprise,
                "no tag moves or returns by itself",
                format!("{name} is {}", artifact.label),
            );
        }
        world.model.set_tag(name, &artifact, 0..=world.model.step);
    }
    let gone = Vec::from_iter(world.model.metadata.tags.keys().filter(|name| !observed.contains_key(name)).cloned());
    let mut expired = BTreeSet::new();
    for name in &gone {
        world.testbed.note(format!("# {name} is gone"));
        if world.model.is_protected(name) {
            world.violate(Rule::Inheritance, "no rule deletes a protected tag", name.to_string());
        } else if permitted.contains(&(name.clone(), None)) {
            continue;
        } else if world.model.may_expire(name) || world.model.may_import(name, None) {
            expired.insert(name.clone());
        } else {
            world.violate(Rule::NoSurprise, "a tag stays until a command or rule deletes it", name.to_string());
        }
    }
    gone.iter().for_each(|name| world.model.delete_tag(name));
    for name in &expired {
        check_in_trash(world, name).await?;
    }
    Ok(expired)
}

async fn check_in_trash(world: &mut World, name: &Name) -> Step {
    if world.model.metadata.trash.contains_key(name) && !world.model.may_exceed_quota(name.repository) {
        let output = world.command(&format!("trash restore {name} --dry-run")).await?;
        if output.code == 1 {
            world.model.metadata.trash.remove(name);
            world.violate(Rule::NoSurprise, "automatic deletions go to the trash", output.text);
        }
    }
    Ok(())
}

pub(crate) fn check_files(world: &mut World) {
    // One listing can miss a file that moves between two stores.
    let mut stored = world.stored();
    let again = world.stored();
    stored.anywhere.extend(again.anywhere);
    stored.reachable.extend(again.reachable);
    world.model.owe(stored.clone());
    let owed = &world.model.owed;
    let (claim, missing) = if owed.anywhere.is_subset(&stored.anywhere) {
        ("the last reachable file of a blob is kept", &owed.reachable - &stored.reachable)
    } else {
        ("the last file of a blob is kept", &owed.anywhere - &stored.anywhere)
    };
    if !missing.is_empty() {
        let images = world.model.metadata.tags.iter().chain(&world.model.metadata.trash);
        let broken = images.filter(|(_, tagged)| tagged.artifact.blobs().any(|blob| missing.contains(&blob)));
        let names = Vec::from_iter(broken.map(|(name, _)| name.to_string()));
        let claim = if names.is_empty() { "unknown files are kept until a restore is confirmed" } else { claim };
        world.violate(Rule::KeepBytes, claim, format!("{names:?} lost {missing:?}"));
        world.model.suffer_fault(&world.model.owed.clone(), stored);
    }
}

/// Pulls each image from one member. The members take turns from step to step.
async fn pull_all(world: &World) -> Result<(), String> {
    let registries = Vec::from_iter((0..world.nodes.len()).map(|member| world.testbed.cluster.at(member)));
    for (name, tagged) in &world.model.metadata.tags {
        let serving = world.serving(name.repository);
        if serving.is_empty() || !world.model.must_be_pullable(&tagged.artifact) {
            continue;
        }
        let member = serving[world.model.step as usize % serving.len()];
        // If the tag has just been deleted, the next step judges that.
        if let Err(error) = tagged.artifact.pull(&registries[member], name.repository).await
            && resolve(&registries[member], name).await?.is_some()
        {
            return Err(format!("{name} in {}: {error:?}", world.name(member)));
        }
    }
    Ok(())
}

async fn is_served(world: &World, member: usize, repository: &str, blob: &str) -> bool {
    let request = HttpRequest::new(Method::GET, format!("/v2/{repository}/blobs/{blob}"));
    let response = world.testbed.cluster.at(member).send(request.with_timeout(FUTILE_PULL_TIMEOUT)).await;
    response.is_ok_and(|response| response.status == StatusCode::OK)
}

/// The tags with a blob of which no running member has any copy.
fn broken_images(world: &World) -> Vec<Name> {
    let mut present = world.stored().reachable;
    present.extend(world.running().into_iter().flat_map(|member| world.testbed.blobs_on_disk(member)));
    let tags = world.model.metadata.tags.iter();
    let broken = tags.filter(|(_, tagged)| tagged.artifact.blobs().any(|blob| !present.contains(&blob)));
    broken.map(|(name, _)| name.clone()).collect()
}

/// A restarted node checks only its own part of a shared bucket. Only a read finds a loss in the other parts.
async fn request_blobs(world: &World, name: &Name) {
    for member in world.serving(name.repository) {
        for blob in world.model.metadata.tags[name].artifact.blobs() {
            is_served(world, member, name.repository, &blob).await;
        }
    }
}

async fn check_health(world: &mut World) {
    let broken = broken_images(world);
    let Ok(name) = world.pick(broken.clone()) else { return };
    if world.swarm.has_shared_prefix() {
        request_blobs(world, &name).await;
    }
    // An import may repair the image meanwhile.
    let verdict = |world: &World, is_reported: bool, text: &str| {
        if is_reported || !broken_images(world).contains(&name) { Ok(()) } else { Err(format!("{name}\n{text}")) }
    };
    let status = async |world: &World| {
        let output = world.query("status --check").await;
        verdict(world, !output.is_ok(), &output.text)
    };
    world.expect(Rule::TrueHealth, "`status --check` fails for a broken image", status).await;
    let names = async |world: &World| {
        let text = world.query("status --check").await.text;
        verdict(world, broken.iter().any(|name| text.contains(&name.to_string())), &text)
    };
    world.expect(Rule::TrueHealth, "`status` names a broken image", names).await;
    let image = async |world: &World| {
        let text = world.query(&format!("image status {name}")).await.text;
        verdict(world, !text.contains("  complete"), &text)
    };
    world.expect(Rule::TrueHealth, "a broken image is complete nowhere", image).await;
    let metrics = async |world: &World| {
        let mut sum = 0;
        for member in world.running() {
            for gauge in LOSS_METRICS {
                sum += metric(&world.testbed.cluster.regions[member], gauge).await.unwrap_or(0);
            }
        }
        verdict(world, sum > 0, "all gauges are 0")
    };
    world.expect(Rule::TrueHealth, "a metric counts a broken image", metrics).await;
}

async fn check_no_false_alarm(world: &World) -> Result<(), String> {
    let is_intact = world.model.metadata.tags.iter().all(|(name, tagged)| {
        world.model.must_be_pullable(&tagged.artifact) && !world.serving(name.repository).is_empty()
    });
    let member = &world.testbed.cluster.regions[world.entry()];
    if is_intact && metric(member, UNAVAILABLE_METRIC).await.is_ok_and(|count| count > 0) {
        return Err(world.query("status").await.text);
    }
    Ok(())
}

async fn check_jobs(world: &mut World) {
    if world.model.metadata.jobs.values().any(|job| job.is_secret_lost) {
        let status = async |world: &World| {
            let output = world.query("status --check").await;
            let is_named = ["secret", "password"].iter().any(|word| output.text.contains(word));
            if is_named && !output.is_ok() { Ok(()) } else { Err(output.text) }
        };
        world.expect(Rule::TrueHealth, "`status --check` reports a lost secret", status).await;
    }
    if world.model.metadata.jobs.values().any(|job| job.is_paused_by_restore) {
        let status = async |world: &World| {
            let text = world.query("status").await.text;
            if text.contains("paused") { Ok(()) } else { Err(text) }
        };
        world.expect(Rule::OtherRegistries, "`status` says what a restore has paused", status).await;
    }
}

async fn check_remote(world: &mut World) {
    for (name, artifact) in world.model.foreign.clone() {
        let digest = world.testbed.remote.digest(name.repository, &name.tag).await;
        if digest.as_deref() == Some(artifact.digest()) {
            continue;
        }
        world.model.foreign.remove(&name);
        // A mirror may overwrite a tag, which is then its own.
        let sent = Match::manifests().method(Method::PUT).repository(name.repository).reference(&name.tag);
        if world.testbed.remote.count(sent) == 0 {
            world.violate(Rule::OtherRegistries, "a mirror deletes only what it sent", name.to_string());
        }
        world.model.remote_history.insert((name, digest));
    }
    // A restore clears the log.
    if world.model.metadata.jobs.get(&JobKind::Mirror).is_some_and(|job| job.is_paused_by_restore) {
        let requests = world.testbed.remote.requests(Match::manifests());
        if let Some(write) = requests.iter().find(|request| !request.method.is_safe()) {
            let detail = format!("{} {}", write.method, write.path);
            world.violate(Rule::OtherRegistries, "a restored mirror changes nothing until it is resumed", detail);
        }
    }
}

async fn check_residency(world: &mut World) {
    for member in world.running() {
        let on_disk = world.testbed.blobs_on_disk(member);
        for (layer, repository) in world.model.confined.clone() {
            if world.model.metadata.policies.excludes(repository, world.region(member))
                && (on_disk.contains(&layer) || is_served(world, member, repository, &layer).await)
            {
                let detail = format!("{} stores or serves {repository}@{layer}", world.name(member));
                world.violate(Rule::Residency, "no layer leaves a strict placement", detail);
            }
        }
    }
}
