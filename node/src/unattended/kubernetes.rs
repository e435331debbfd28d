//! The two Kubernetes objects that a node uses: the cluster record, and the scale of its StatefulSet.
//!
//! The record is a ConfigMap, because it must outlive every volume. A member serves without either object.

use std::time::Duration;

use admin::Services;
use consensus::ReadConsistency;
use domain::MemberName;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use itertools::Itertools as _;
use runtime::clock;
use serde_json::{Value, json};

use super::{Obstacle, blocked};
use crate::config::{Config, describe_io_error};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 2 << 20;
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a record that was emptied or created again is refilled.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
const SCALE_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because a node that is stopping waits for it.
const SHUTDOWN_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Reads the credentials each time, because the kubelet rotates the token. Never uses a proxy.
async fn send(config: &Config, url: &str, patch: Option<Value>) -> Result<(StatusCode, Value), BoxError> {
    let pem = read_credential(config, "ca.crt").await?;
    let token = read_credential(config, "token").await?;
    let request = Request::builder()
        .method(if patch.is_some() { Method::PATCH } else { Method::GET })
        .uri(url)
        .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
        .header(CONTENT_TYPE, "application/merge-patch+json")
        .body(patch.map(|patch| patch.to_string()).unwrap_or_default())?;
    let trust = tls::Client::trusting(pem.as_bytes(), tls::Protocol::Http1)?;
    let client = tls::WebClient::<String>::direct(Some(trust));
    let (head, body) = client.send(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
    Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
}

async fn read_credential(config: &Config, name: &str) -> Result<String, String> {
    let file = config.bootstrap.kubernetes_credentials.clone().unwrap_or_default().join(name);
    let text = tokio::fs::read_to_string(&file).await;
    text.map_err(|error| format!("cannot read {}: {}", file.display(), describe_io_error(&error)))
}

/// Gets or patches an object.
async fn request(config: &Config, url: &str, patch: Option<Value>) -> Result<Value, Obstacle> {
    let cause = match tls::resolver::timeout(REQUEST_TIMEOUT, send(config, url, patch)).await {
        Ok(Ok((StatusCode::OK, object))) if object["metadata"]["resourceVersion"].is_string() => return Ok(object),
        Ok(Ok((StatusCode::CONFLICT, _))) => return Err(Obstacle::Waiting(format!("another node has changed {url}"))),
        Ok(Ok((status, body))) => format!("{status}: {:.300}", body["message"].as_str().unwrap_or("unexpected body")),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    Err(blocked(format!("cannot use {url}: {cause}; check the object, the pod's Role and the network policies")))
}

/// The cluster record as it was read.
pub(super) struct Record {
    url: String,
    object: Value,
}

impl Record {
    /// `None` if no record is configured.
    pub(super) async fn read(config: &Config) -> Result<Option<Record>, Obstacle> {
        let Some(url) = &config.bootstrap.record_url else { return Ok(None) };
        let object = request(config, &url.0, None).await?;
        Ok(Some(Record { url: url.0.clone(), object }))
    }

    /// A creator may try again, even with a new volume: until the record has the cluster's id, that cluster has no
    /// account and admits no node.
    pub(super) fn check_vacant(&self, member: &MemberName) -> Result<(), Obstacle> {
        let [namespace, name] = ["namespace", "name"].map(|key| self.object["metadata"][key].as_str().unwrap_or("?"));
        let clear = format!(r#"kubectl -n {namespace} patch configmap {name} -p '{{"data":null}}'"#);
        if let Some(cluster) = self.object["data"]["cluster"].as_str() {
            return Err(blocked(format!(
                "this installation has already created cluster {cluster}, and none of its members answers. Start \
                 them, mount this node's volume, or restore a backup. To create an empty registry instead, run: {clear}"
            )));
        }
        match self.object["data"]["creator"].as_str().filter(|creator| *creator != member.as_str()) {
            Some(creator) => {
                Err(Obstacle::Waiting(format!("{creator} is creating the cluster. If its pod is gone, run: {clear}")))
            }
            None => Ok(()),
        }
    }

    /// Sets the keys of `data`. Fails if the record has changed since it was read.
    pub(super) async fn update(&self, config: &Config, data: Value) -> Result<(), Obstacle> {
        let version = &self.object["metadata"]["resourceVersion"];
        let patch = json!({ "metadata": { "resourceVersion": version }, "data": data });
        request(config, &self.url, Some(patch)).await.map(drop)
    }
}

/// The sorted names of this region's members that have a node. A removed node counts while Raft may need its vote.
fn region_members(services: &Services) -> Result<Vec<String>, state::view::Error> {
    let view = services.metadata.local_view()?;
    let mut nodes = view.nodes()?;
    nodes.retain(|node| !node.removed || services.metadata.has_any_raft_member(&[node.id].into()));
    let region = services.metadata.region();
    let mut members = view.members()?;
    members.retain(|row| row.region == region && nodes.iter().any(|node| node.member == row.id));
    Ok(members.iter().map(|row| row.name.to_string()).sorted().collect())
}

/// Records the cluster's id in any case, but its members only with a quorum.
pub(super) async fn publish(config: &Config, services: &Services) -> Result<(), Obstacle> {
    let Some(record) = Record::read(config).await? else { return Ok(()) };
    // The state is read after the record, so an older list never overwrites a newer one.
    let is_current = services.metadata.quorum().has_quorum
        && services.metadata.view(ReadConsistency::Linearizable, None).await.is_ok();
    let mut data = record.object["data"].as_object().cloned().unwrap_or_default();
    data.insert("cluster".to_owned(), services.metadata.identity().cluster.to_string().into());
    if is_current {
        data.insert("members".to_owned(), region_members(services).map_err(blocked)?.join(",").into());
    }
    if record.object["data"].as_object() != Some(&data) {
        record.update(config, Value::Object(data)).await?;
    }
    if is_current { Ok(()) } else { Err(Obstacle::Waiting("the cluster has no quorum".to_owned())) }
}

/// Keeps the record current until the node is removed.
pub(super) async fn maintain_record(config: &Config, services: &Services) {
    let mut backoff = runtime::Backoff::new(MEMBERS_INTERVAL, RECORD_INTERVAL);
    while config.bootstrap.record_url.is_some() && services.metadata.removal().is_none() {
        let members = region_members(services).ok();
        let pause = match publish(config, services).await {
            Ok(()) => RECORD_INTERVAL,
            Err(Obstacle::Waiting(_)) => 2 * MEMBERS_INTERVAL,
            Err(Obstacle::Blocked(reason)) => {
                tracing::warn!(code = "record_not_updated", reason, "failed to update the cluster record; will retry");
                backoff.next_delay()
            }
        };
        let deadline = clock::now() + pause;
        while clock::now() < deadline && region_members(services).ok() == members {
            tokio::time::sleep(MEMBERS_INTERVAL).await;
        }
    }
}

/// True if the StatefulSet has several pods, and will replace those that are stopping.
/// In maintenance it has no replicas, and after an uninstall it is gone.
pub(crate) async fn is_pod_restarting(config: &Config) -> bool {
    let Some(url) = &config.bootstrap.scale_url else { return false };
    let scale = tokio::time::timeout(SHUTDOWN_REQUEST_TIMEOUT, request(config, &url.0, None)).await;
    matches!(scale, Ok(Ok(scale)) if scale["spec"]["replicas"].as_u64().is_some_and(|replicas| replicas > 1))
}

/// Reports when the region has fewer pods than members. Unlike a failure, that does not end by itself.
pub(super) async fn watch_scale(config: &Config, services: &Services) {
    let Some(url) = &config.bootstrap.scale_url else { return };
    let mut replicas = 0;
    let mut has_warned = false;
    loop {
        match request(config, &url.0, None).await {
            Ok(scale) => replicas = scale["spec"]["replicas"].as_u64().unwrap_or(0),
            Err(obstacle) if !has_warned => {
                has_warned = true;
                tracing::warn!(code = "scale_unknown", reason = %obstacle, "failed to read the replicas; will retry");
            }
            Err(_) => {}
        }
        let members = region_members(services).map_or(0, |members| members.len() as u64);
        // No replicas at all is a planned stop.
        let problem = (1..members).contains(&replicas).then(|| {
            format!(
                "replicas is {replicas}, but the region has {members} members; set it back to {members} with \
                 `kubectl scale`, and run `cluster-cli leave {} --member NAME` for each pod before you remove it",
                services.metadata.own_member().region_name
            )
        });
        let previous = std::mem::replace(&mut *services.checks.scaled_below_members.lock(), problem.clone());
        if let Some(reason) = problem.filter(|_| previous.is_none()) {
            tracing::warn!(code = "scaled_below_members", reason, "the region has fewer pods than members");
        }
        tokio::time::sleep(SCALE_INTERVAL).await;
    }
}
