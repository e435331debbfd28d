//! The immutable tags and trash periods of teams, set through the management API.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse, Payload, basic};
use tests::cluster::WAIT_TIMEOUT;

use crate::checks::check_tags;
use crate::policies::{TeamPolicy, prefixes};
use crate::world::{Rule, Step, Stop, World, poll};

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
