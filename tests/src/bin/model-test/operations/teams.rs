//! The immutable tags and trash periods of teams, and the removal of their namespaces.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse, Payload, basic};
use tests::cluster::WAIT_TIMEOUT;

use crate::checks::check_tags;
use crate::model::{IMPORTED, JobKind};
use crate::policies::{TeamPolicy, is_under, prefixes};
use crate::world::{Rule, Step, Stop, World, poll, require};

const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// The answers after which it is known whether the policy is stored.
const FINAL_STATUSES: [StatusCode; 3] = [StatusCode::OK, StatusCode::CREATED, StatusCode::CONFLICT];

pub(super) async fn set_policy(world: &mut World) -> Step {
    let repository = world.pick(world.swarm.repositories.clone())?;
    let namespace = world.pick(Vec::from_iter(prefixes(repository).filter(|prefix| !prefix.is_empty())))?;
    let policy = TeamPolicy {
        immutable_tags: world.pick([Some("v*"), Some("prod*"), None])?,
        trash_ms: world.pick([Some(WEEK_MS), Some(WEEK_MS), Some(0), None])?,
    };
    let body = json!({ "immutable_tags": policy.immutable_tags.as_slice(), "trash_ms": policy.trash_ms });
    let login = create_robot(world).await?;
    let response = put(world, &login, namespace, &body).await?;

    let policies = &mut world.model.metadata.policies;
    let stored_trash_ms = policies.teams.get(namespace).and_then(|stored| stored.trash_ms);
    let is_weaker = policy.trash_ms == Some(0) && stored_trash_ms != Some(0) && policies.has_operators_trash(namespace);
    if response.status.is_success() {
        policies.teams.insert(namespace.to_owned(), policy);
        // Without a trash, the manifest of a trashed tag can be deleted permanently.
        world.model.metadata.trash.retain(|name, _| policies.has_trash(name.repository));
    }
    if response.status.is_success() == is_weaker {
        world.violate(Rule::Inheritance, "a team's policy is refused exactly if it is weaker", response.text());
    }
    // Retention may delete the tags that are no longer immutable.
    check_tags(world).await.map(drop)
}

/// Moves a namespace to the trash, and then purges it. The checks after the step show that other images are intact.
pub(super) async fn remove_namespace(world: &mut World) -> Step {
    let (image, _) = super::images::pick_tag(world)?;
    let namespace = world.pick(Vec::from_iter(prefixes(image.repository).filter(|prefix| !prefix.is_empty())))?;
    // The model does not know the prefix of the mirror, and the import may add the repository again.
    let has_job = |kind| world.model.metadata.jobs.contains_key(&kind);
    require(!has_job(JobKind::Mirror) || namespace.contains('/'))?;
    require(!has_job(JobKind::Import) || !is_under(IMPORTED, namespace))?;
    let is_inside = |repository: &str| is_under(repository, namespace);
    let doomed = Vec::from_iter(world.model.metadata.tags.keys().filter(|name| is_inside(name.repository)).cloned());
    let command = format!("namespace remove {namespace} --yes");
    let preview = world.command(&format!("{command} --dry-run")).await?;
    if preview.is_ok() && doomed.iter().any(|name| world.model.is_protected(name)) {
        world.violate(Rule::Inheritance, "an immutable tag keeps its namespace", preview.text);
    }
    if !world.command(&format!("{command} --force")).await?.is_ok() {
        return Ok(());
    }
    let shown = world.query(&format!("namespace show {namespace} --json")).await.json();
    if shown["trash_bytes"] == 0 {
        world.violate(Rule::ExactUndo, "the images of a removed namespace go to the trash", shown.to_string());
    }
    if !world.command(&format!("{command} --purge")).await?.is_ok() {
        return Err(Stop::Inconclusive(format!("{namespace} may still be reserved")));
    }
    let metadata = &mut world.model.metadata;
    metadata.tags.retain(|name, _| !is_inside(name.repository));
    metadata.trash.retain(|name, _| !is_inside(name.repository));
    metadata.deleted.retain(|(name, _)| !is_inside(name.repository));
    metadata.policies.remove_under(namespace);
    world.model.confined.retain(|_, repository| !is_inside(repository));
    check_tags(world).await.map(drop)
}

/// Returns the login of a new robot with the role `operate`. A restore or the passing of time can end an earlier one.
async fn create_robot(world: &mut World) -> Step<String> {
    let name = format!("robot-{}", world.random.next());
    let created = world.command(&format!("robot create {name}")).await?;
    let assigned = world.command(&format!("role set {name} operate")).await?;
    let secret = created.stdout.trim();
    if secret.is_empty() || !assigned.is_ok() {
        return Err(Stop::Inconclusive(format!("{name} cannot log in: {}", assigned.text)));
    }
    Ok(format!("{name}:{secret}"))
}

async fn put(world: &World, login: &str, namespace: &str, body: &Value) -> Step<HttpResponse> {
    let path = format!("/api/v1/namespaces/{}/policy", namespace.replace('/', "%2F"));
    let request = HttpRequest::new(Method::PUT, &path)
        .header("authorization", basic(login))
        .header("content-type", "application/json")
        .payload(Payload::Literal(body.to_string().into()));
    let registry = world.testbed.cluster.at(world.entry());
    let attempt = async || match registry.send(request.clone()).await {
        Ok(response) if FINAL_STATUSES.contains(&response.status) => Ok(response),
        other => Err(format!("PUT {path}: {other:?}")),
    };
    let response = poll(WAIT_TIMEOUT, attempt).await.map_err(Stop::Inconclusive)?;
    let member = world.name(world.entry());
    world.testbed.note(format!("curl -X PUT ${member}{path} -d '{body}'    # {}", response.status));
    Ok(response)
}
