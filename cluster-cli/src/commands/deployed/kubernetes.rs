//! Reads the images of every kind of object that a Kubernetes cluster has, and that the service account may list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::StatusCode;
use itertools::Itertools as _;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use workloads::Images;

use super::api_server::{ApiError, ApiServer, get};
use crate::Failure;

/// These are read even if the discovery of kinds fails, and a report is worth nothing if the server cannot list them.
const WORKLOADS: [(&str, &str); 7] = [
    ("v1", "pods"),
    ("apps/v1", "deployments"),
    ("apps/v1", "replicasets"),
    ("apps/v1", "statefulsets"),
    ("apps/v1", "daemonsets"),
    ("batch/v1", "cronjobs"),
    ("batch/v1", "jobs"),
];
/// These are never requested. Events and nodes name images that no longer run.
const IGNORED: [&str; 4] = ["secrets", "events", "events.events.k8s.io", "nodes"];
const PAGE_ITEMS: usize = 250;
const PAGES_MAX: usize = 20_000;
const KINDS_MAX: usize = 5_000;
/// For all other kinds together. The CronJob of config/kubernetes has 14 minutes.
const DISCOVERED_TIME_MAX: Duration = Duration::from_mins(6);
/// Kinds that a warning names.
const NAMED_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Workloads {
    /// The images of each kind that was listed.
    pub(super) listed: BTreeMap<String, Images>,
    /// The other kinds, `*.GROUP` if a group's kinds are unknown, or `*` if the groups are.
    pub(super) unlisted: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
}

struct Resource {
    /// `RESOURCE` or `RESOURCE.GROUP`.
    kind: String,
    path: String,
}

impl Resource {
    /// `version` is `[GROUP/]VERSION`.
    fn new(version: &str, name: &str) -> Resource {
        let kind = version.split_once('/').map_or(name.to_owned(), |(group, _)| format!("{name}.{group}"));
        Resource { kind, path: format!("{}/{name}", version_path(version)) }
    }

    /// False for the kinds of Kubernetes itself.
    fn is_custom(&self) -> bool {
        self.kind.split_once('.').is_some_and(|(_, group)| group.contains('.') && !group.ends_with(".k8s.io"))
    }
}

fn version_path(version: &str) -> String {
    format!("{}/{version}", if version.contains('/') { "apis" } else { "api" })
}

pub(super) async fn read_workloads(server: &dyn ApiServer) -> Result<Workloads, Failure> {
    let mut found = Workloads::default();
    let mut forbidden = Vec::new();
    for resource in WORKLOADS.map(|(version, name)| Resource::new(version, name)) {
        match read_all(server, &resource).await {
            Ok(images) => _ = found.listed.insert(resource.kind, images),
            Err(error) if matches!(error.status, Some(StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)) => {
                forbidden.push(resource.kind.clone());
                found.unlisted.insert(resource.kind);
            }
            Err(error) => return Err(describe_failure(&resource.kind, &error)),
        }
    }
    let deadline = Instant::now() + DISCOVERED_TIME_MAX;
    for resource in found.discover(server, deadline).await {
        if found.listed.contains_key(&resource.kind) || found.unlisted.contains(&resource.kind) {
            continue;
        }
        match before(deadline, read_all(server, &resource)).await {
            Ok(images) => _ = found.listed.insert(resource.kind, images),
            Err(error) => {
                forbidden.extend(
                    (error.status == Some(StatusCode::FORBIDDEN) && resource.is_custom())
                        .then(|| resource.kind.clone()),
                );
                found.add_unlisted(resource.kind, &error);
            }
        }
    }
    if !forbidden.is_empty() {
        let more = if forbidden.len() > NAMED_MAX { ", and other kinds" } else { "" };
        found.warnings.push(format!(
            "the service account may not list {}{more}; add those that name images to its ClusterRole",
            forbidden.iter().take(NAMED_MAX).join(", ")
        ));
    }
    Ok(found)
}

fn describe_failure(kind: &str, error: &ApiError) -> Failure {
    let message = format!("cannot list {kind}: {error}; nothing was changed");
    match error.status {
        Some(StatusCode::UNAUTHORIZED) => Failure::failed(message, "check the pod's service account and its token"),
        Some(_) => Failure::failed(message, "check the load and the health of the API server, and try again"),
        None => Failure::failed(message, "check that the network policies let the pod reach the API server"),
    }
}

async fn before<T>(deadline: Instant, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let late = || ApiError::other("the time for the report has run out");
    if Instant::now() >= deadline { Err(late()) } else { timeout_at(deadline, work).await.map_err(|_| late())? }
}

impl Workloads {
    /// Most kinds are forbidden on purpose, so only other errors get a warning of their own.
    fn add_unlisted(&mut self, kind: String, error: &ApiError) {
        if error.status != Some(StatusCode::FORBIDDEN) && self.warnings.len() < NAMED_MAX {
            self.warnings.push(format!("cannot list {kind}: {error}"));
        }
        self.unlisted.insert(kind);
    }

    /// The kinds that can be listed. A kind that several versions serve comes first in the preferred one.
    async fn discover(&mut self, server: &dyn ApiServer, deadline: Instant) -> Vec<Resource> {
        let groups = before(deadline, get(server, "apis")).await.unwrap_or_else(|error| {
            self.add_unlisted("*".to_owned(), &error);
            Value::Null
        });
        let versions = elements(&groups["groups"])
            .iter()
            .flat_map(|group| [&group["preferredVersion"]].into_iter().chain(elements(&group["versions"])));
        let versions = versions.filter_map(|version| version["groupVersion"].as_str());
        let versions = Vec::from_iter(["v1"].into_iter().chain(versions).unique().take(KINDS_MAX));
        let mut resources = Vec::new();
        for version in versions {
            match before(deadline, get(server, &version_path(version))).await {
                Ok(list) => {
                    let names = elements(&list["resources"]).iter().filter_map(listable_name);
                    resources.extend(names.map(|name| Resource::new(version, name)));
                }
                Err(error) => self.add_unlisted(Resource::new(version, "*").kind, &error),
            }
        }
        resources.retain(|resource| !IGNORED.contains(&resource.kind.as_str()));
        resources
    }
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// `None` also for a subresource.
fn listable_name(resource: &Value) -> Option<&str> {
    let is_listable = elements(&resource["verbs"]).iter().any(|verb| verb == "list");
    resource["name"].as_str().filter(|name| is_listable && !name.contains('/'))
}

/// Fails if any page does, because a part of a kind would release images that are running.
async fn read_all(server: &dyn ApiServer, resource: &Resource) -> Result<Images, ApiError> {
    let mut images = Images::new();
    let mut cursor = String::new();
    for _ in 0..PAGES_MAX {
        let path = format!("{}?limit={PAGE_ITEMS}&continue={}", resource.path, domain::query::escape(&cursor));
        let page = get(server, &path).await?;
        let items = page.get("items").ok_or_else(|| ApiError::other("the response is not a list"))?;
        workloads::add_object(items, &mut images);
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(images),
            Some(next) => next.clone_into(&mut cursor),
        }
    }
    Err(ApiError::other(format!("there are more than {PAGES_MAX} pages")))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures_util::future::BoxFuture;
    use serde_json::json;

    use super::*;

    /// Every kind has two pages, each with an image that is named after its path.
    struct FakeServer {
        /// The end of a path, the status that it gets, and how often.
        failures: Mutex<Vec<(&'static str, u16, u32)>>,
        requests: Mutex<Vec<String>>,
    }

    impl FakeServer {
        fn failing(failures: &[(&'static str, u16, u32)]) -> FakeServer {
            FakeServer { failures: Mutex::new(failures.to_vec()), requests: Mutex::default() }
        }

        fn respond(&self, request: &str) -> Result<Value, ApiError> {
            self.requests.lock().unwrap().push(request.to_owned());
            let path = request.trim_end_matches("?limit=250&continue=");
            let mut failures = self.failures.lock().unwrap();
            if let Some((_, status, left)) = failures.iter_mut().find(|it| path.ends_with(it.0) && it.2 > 0) {
                *left -= 1;
                let status = Some(StatusCode::from_u16(*status).unwrap());
                return Err(ApiError { status, retry_after: Some(Duration::from_secs(7)), message: "no".to_owned() });
            }
            let resource = |name: &&str| json!({ "name": name, "verbs": ["list"] });
            let resources = |names: &[&str]| json!({ "resources": Vec::from_iter(names.iter().map(resource)) });
            let [new, old] = ["argo.io/v2", "argo.io/v1"].map(|version| json!({ "groupVersion": version }));
            Ok(match (path, path.split_once('?')) {
                ("apis", _) => json!({ "groups": [{ "preferredVersion": new, "versions": [old, new] }] }),
                ("api/v1", _) => resources(&["pods", "pods/log", "secrets", "replicationcontrollers"]),
                ("apis/argo.io/v2", _) => resources(&["rollouts"]),
                ("apis/argo.io/v1", _) => resources(&["rollouts", "workflows"]),
                (_, Some((path, _))) => json!({ "items": [{ "image": format!("r.example/{path}:2") }] }),
                _ => json!({ "items": [{ "image": format!("r.example/{path}:1") }], "metadata": { "continue": "x" } }),
            })
        }
    }

    impl ApiServer for FakeServer {
        fn get_once<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Value, ApiError>> {
            Box::pin(std::future::ready(self.respond(path)))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_discovered_kind_is_read_once_except_secrets() {
        let server = FakeServer::failing(&[]);
        let found = read_workloads(&server).await.unwrap();
        let expected = ["r.example/apis/argo.io/v2/rollouts:1", "r.example/apis/argo.io/v2/rollouts:2"];
        assert_eq!(Vec::from_iter(&found.listed["rollouts.argo.io"]), expected);
        for kind in ["workflows.argo.io", "replicasets.apps", "replicationcontrollers"] {
            assert_eq!(found.listed[kind].len(), 2, "{kind}");
        }
        assert!(found.listed.len() == 10 && found.unlisted.is_empty() && found.warnings.is_empty(), "{found:?}");
        assert!(!server.requests.lock().unwrap().iter().any(|path| path.contains("secrets")));
    }

    #[tokio::test(start_paused = true)]
    async fn kind_that_cannot_be_listed_leaves_the_others() {
        for (path, status, kind) in [
            ("cronjobs", 403, "cronjobs.batch"),
            ("rollouts", 403, "rollouts.argo.io"),
            ("rollouts?limit=250&continue=x", 500, "rollouts.argo.io"),
            ("apis/argo.io/v1", 503, "*.argo.io"),
            ("apis", 503, "*"),
        ] {
            let found = read_workloads(&FakeServer::failing(&[(path, status, 100)])).await.unwrap();
            assert_eq!(Vec::from_iter(&found.unlisted), [kind]);
            assert!(found.listed.contains_key("pods") && !found.listed.contains_key(kind), "{found:?}");
            assert!(found.warnings[0].contains(kind), "{found:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_server_is_asked_again_after_its_delay() {
        let started = Instant::now();
        let found = read_workloads(&FakeServer::failing(&[("pods?limit=250&continue=x", 429, 5)])).await.unwrap();
        assert_eq!((found.listed["pods"].len(), started.elapsed().as_secs()), (2, 35));
        let failure = read_workloads(&FakeServer::failing(&[("pods", 429, 100)])).await.unwrap_err();
        assert!(failure.message.contains("nothing was changed") && !failure.hint.contains("ClusterRole"));
    }
}
