//! A client that exercises one repository with a retention policy and one with a manifest quota.

use std::time::Duration;

use http::{Method, StatusCode};
use tests::admin::Admin;
use tests::client::{HttpRequest, Payload};
use tests::content::{Random, sha256};
use tests::history::Name;
use tests::image::Manifest;
use tokio::time::Instant;

use super::MemberEndpoints;
use super::connection::{Connection, Reply};
use crate::checker::count_policies;
use crate::observations::{
    MANIFEST_QUOTA, PolicyAction, PolicyCounts, PolicyStep, RETAINED_TAGS, RETENTION_REPOSITORY, TagValue,
};

const QUOTA_REPOSITORY: &str = "keeping/counted";
const TAGS: u64 = 9;
/// How long untagged manifests are kept. A shorter time also makes the leader run retention more often.
const UNTAGGED_TTL: Duration = Duration::from_secs(4);
/// Pause between steps.
const PAUSE: Duration = Duration::from_millis(20);
/// How long retention may take to finish at the end of a run.
const RETENTION_TIMEOUT: Duration = Duration::from_secs(60);

fn manifest(random: &mut Random) -> Manifest {
    Manifest::padded_index(random.next(), 100)
}

fn put(repository: &str, reference: &str, manifest: &Manifest) -> HttpRequest {
    HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/{reference}"))
        .header("content-type", manifest.media_type)
        .payload(Payload::Literal(manifest.body.clone()))
}

/// Sets the policies, then updates tags and fills the quota until stopped.
pub(super) async fn run(
    members: Vec<MemberEndpoints>,
    connections: Vec<Connection>,
    mut random: Random,
) -> Vec<PolicyStep> {
    let mut steps = Vec::new();
    for member in members.iter().cycle() {
        if connections[0].is_stopped() {
            return steps;
        }
        if let Ok(mut admin) = Admin::connect(&member.admin).await
            && admin.set_retention(RETENTION_REPOSITORY, RETAINED_TAGS, UNTAGGED_TTL).await.is_ok()
            && admin.set_quota(QUOTA_REPOSITORY, MANIFEST_QUOTA).await.is_ok()
        {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let (mut newest, mut counted) = (Vec::<Name>::new(), Vec::new());
    while !connections[0].is_stopped() {
        let connection = &connections[usize::try_from(random.below(connections.len() as u64)).unwrap_or(0)];
        // Half of the updates race with retention for the tag that expired last.
        let expired = newest.get(RETAINED_TAGS as usize).filter(|_| random.below(2) == 0).cloned();
        let tag = expired.unwrap_or_else(|| Name::from(format!("t{}", random.below(TAGS))));
        let moved = manifest(&mut random);
        let reply = connection.send(put(RETENTION_REPOSITORY, &tag, &moved)).await;
        steps.push(PolicyStep { attempt: reply.attempt, step: PolicyAction::Moved(tag.clone()) });
        newest.retain(|other| *other != tag);
        newest.insert(0, tag);
        let retained = newest.len().min(RETAINED_TAGS as usize);
        let tag = newest[usize::try_from(random.below(retained as u64)).unwrap_or(0)].clone();
        steps.push(read_tag(connection, tag).await);
        exercise_quota(connection, &mut random, &mut counted, &mut steps).await;
        count_policies(&connection.progress, &steps);
        tokio::time::sleep(PAUSE).await;
    }
    steps
}

async fn read_tag(connection: &Connection, tag: Name) -> PolicyStep {
    let reply =
        connection.send(HttpRequest::new(Method::GET, format!("/v2/{RETENTION_REPOSITORY}/manifests/{tag}"))).await;
    let value = match &reply.response {
        Some(response) if response.status == StatusCode::OK => TagValue::Digest(Name::from(sha256(&response.body))),
        Some(response) if response.status == StatusCode::NOT_FOUND => TagValue::Nothing,
        _ => TagValue::NoResponse,
    };
    PolicyStep { attempt: reply.attempt, step: PolicyAction::Seen(tag, value) }
}

fn is_refused(reply: &Reply) -> bool {
    reply.has_status(StatusCode::FORBIDDEN)
}

/// Adds a manifest. If the quota is full, deletes a random one.
async fn exercise_quota(
    connection: &Connection,
    random: &mut Random,
    counted: &mut Vec<Name>,
    steps: &mut Vec<PolicyStep>,
) {
    let added = manifest(random);
    let reply = connection.send(put(QUOTA_REPOSITORY, &added.digest, &added)).await;
    let digest = Name::from(added.digest.as_str());
    let is_full = is_refused(&reply);
    steps.push(PolicyStep { attempt: reply.attempt, step: PolicyAction::Added(digest.clone(), is_full) });
    if !is_full {
        counted.push(digest);
    } else if !counted.is_empty() {
        let chosen = usize::try_from(random.below(counted.len() as u64)).unwrap_or(0);
        let digest = counted[chosen].clone();
        let reply = connection
            .send(HttpRequest::new(Method::DELETE, format!("/v2/{QUOTA_REPOSITORY}/manifests/{digest}")))
            .await;
        if reply.response.as_ref().is_some_and(|response| response.status.is_success() || response.status == 404) {
            counted.swap_remove(chosen);
        }
        steps.push(PolicyStep { attempt: reply.attempt, step: PolicyAction::Removed(digest) });
    }
}

/// After healing, counts the tags once retention has run, and the manifests once the quota is full. Returns `None` if
/// the policies were never set or the member does not respond.
pub(super) async fn final_counts(
    connection: &Connection,
    steps: &[PolicyStep],
    mut random: Random,
) -> Option<PolicyCounts> {
    let until = Instant::now() + RETENTION_TIMEOUT;
    let mut tags = usize::MAX;
    while !steps.is_empty() && tags > RETAINED_TAGS as usize && Instant::now() < until {
        let reply =
            connection.send(HttpRequest::new(Method::GET, format!("/v2/{RETENTION_REPOSITORY}/tags/list"))).await;
        let listed = reply.response.filter(|response| response.status == StatusCode::OK);
        let listed = listed.and_then(|response| serde_json::from_slice::<serde_json::Value>(&response.body).ok());
        tags = listed.and_then(|listed| listed["tags"].as_array().map(Vec::len)).unwrap_or(tags);
        tokio::time::sleep(PAUSE).await;
    }
    if tags == usize::MAX {
        return None;
    }
    let mut digests: Vec<Name> = steps.iter().filter_map(|step| step.added().cloned()).collect();
    loop {
        let added = manifest(&mut random);
        let reply = connection.send_with_retries(put(QUOTA_REPOSITORY, &added.digest, &added)).await;
        // Even after a refusal the manifest may exist, if an earlier attempt timed out.
        digests.push(Name::from(added.digest.as_str()));
        if is_refused(&reply) {
            break;
        }
        // Other checks report a broken quota or a failing registry.
        if !reply.has_status(StatusCode::CREATED) || digests.len() > steps.len() + 2 * MANIFEST_QUOTA as usize {
            return None;
        }
    }
    let mut manifests = 0;
    for digest in digests {
        let reply = connection
            .send_with_retries(HttpRequest::new(Method::GET, format!("/v2/{QUOTA_REPOSITORY}/manifests/{digest}")))
            .await;
        if reply.is_retryable() {
            return None;
        }
        manifests += usize::from(reply.has_status(StatusCode::OK));
    }
    Some(PolicyCounts { tags, manifests })
}
