//! The recording of one release, and clusters of this build on its data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::{Map, Value};
use tempfile::TempDir;
use tests::binaries::repository;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::content::sha256;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::{config, wait};

use crate::fields::has_fields;

pub(crate) const FIRST: &str = "cc11a46";
pub(crate) const SECOND: &str = "6ee22d1";
pub(crate) const THIRD: &str = "36cb10a3";
pub(crate) const FOURTH: &str = "8b98c12d";
pub(crate) const FIFTH: &str = "988fad1d";
pub(crate) const SIXTH: &str = "8f3784d4";
pub(crate) const ALL: [&str; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH];

/// The contents of `interface.json`.
#[derive(Deserialize)]
pub(crate) struct Interface {
    /// Each command, alone and with each of its flags.
    pub(crate) usage: Vec<String>,
    /// `section.key = value`.
    pub(crate) config: Vec<String>,
    /// `FILE SCOPE: STATEMENT`.
    pub(crate) grpc: Vec<String>,
    /// Requests that read the stored data.
    pub(crate) reads: Vec<Exchange>,
    /// Commands that print stored data, and their output.
    pub(crate) listings: Map<String, Value>,
    /// Requests to the management API, in order.
    #[serde(default)]
    pub(crate) api: Vec<Exchange>,
    /// Commands, and `PATH TYPE` of each field that they print with `--json`.
    pub(crate) fields: Vec<(String, Vec<String>)>,
    /// Requests to the other routes, in order. They finish an upload that the release left open.
    pub(crate) routes: Vec<Exchange>,
    /// `NAME TYPE`.
    pub(crate) metrics: Vec<String>,
}

/// A request, and the release's response.
#[derive(Deserialize)]
pub(crate) struct Exchange {
    method: String,
    path: String,
    body: String,
    media_type: Option<String>,
    status: u16,
    headers: Vec<String>,
    digest: Option<String>,
    json: Option<Value>,
    /// `PATH TYPE` of each field of the body.
    #[serde(default)]
    fields: Vec<String>,
}

pub(crate) fn directory() -> PathBuf {
    repository().join("tests/tests/compatibility")
}

impl Interface {
    pub(crate) fn of(commit: &str) -> Interface {
        let text =
            fs::read(directory().join("releases").join(commit).join("interface.json")).expect("a recorded release");
        serde_json::from_slice(&text).expect("a valid recording")
    }
}

impl Exchange {
    pub(crate) async fn replay(&self, registry: &Registry) -> Result<(), String> {
        let mut request = HttpRequest::new(self.method.parse().expect("a method"), &self.path);
        if let Some(media_type) = &self.media_type {
            request = request.header("content-type", media_type);
        }
        let response = registry.send(request.payload(Payload::Literal(self.body.clone().into()))).await;
        let response = response.map_err(|failure| format!("{failure:?}"))?;
        let missing: Vec<_> = self.headers.iter().filter(|name| !response.headers.contains_key(*name)).collect();
        let has_same_body = self.digest.as_ref().is_none_or(|digest| *digest == sha256(&response.body))
            && (self.json.is_none() || self.json == serde_json::from_slice(&response.body).ok());
        let Exchange { method, path, status, .. } = self;
        if response.status == *status && missing.is_empty() && has_same_body {
            let body = serde_json::from_slice(&response.body).unwrap_or_default();
            return has_fields(&body, &self.fields).map_err(|missing| format!("{method} {path}: {missing}"));
        }
        Err(format!(
            "{method} {path}: was {status}, is {} without {missing:?}: {:.900}",
            response.status,
            response.text()
        ))
    }
}

/// Asserts that a region serves all that the release served. It may have to catch up first.
pub(crate) async fn assert_serves(commit: &str, registry: &Registry) {
    let reads = Interface::of(commit).reads;
    assert!(reads.len() > 20);
    for read in &reads {
        wait::until("the stored data", WAIT_TIMEOUT, || read.replay(registry)).await;
    }
}

/// Unpacks `dev/`, the directory of `cluster-cli dev`. Later releases also have `backup` and the operator's `home/`.
pub(crate) fn unpack(commit: &str) -> TempDir {
    let target = tempfile::tempdir().expect("a temporary directory");
    let archive = directory().join("releases").join(commit).join("data.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(target.path()).status().expect("tar runs").success()
    );
    target
}

/// `name:secret`, if the recorded registry requires a login.
pub(crate) fn login(unpacked: &Path) -> Option<String> {
    fs::read_to_string(unpacked.join("dev/login")).ok().map(|secret| format!("dev:{secret}"))
}

/// Three stopped regions with the data of a release. Further members of the layout have no data.
pub(crate) async fn stopped_cluster(commit: &str, options: Options) -> Cluster {
    let unpacked = unpack(commit);
    let mut cluster = Cluster::uninitialized(options.layout.len().max(3), options).await;
    let via = config::via(&(1..).zip(cluster.regions[..3].iter().map(|region| region.peer)).collect());
    for (index, name) in NAMES[..3].iter().enumerate() {
        let (from, data) = (unpacked.path().join("dev").join(name), cluster.regions[index].data());
        fs::rename(from.join("data"), &data).expect("a data directory");
        fs::rename(from.join("blobs"), data.join("blobs")).expect("a blob store");
        cluster.regions[index].login = login(unpacked.path());
        cluster.configure(index, &[("peer.via", via.clone())]);
    }
    cluster
}

/// Starts the three regions, and waits until they have caught up and replaced the recorded addresses by their own.
pub(crate) async fn start(cluster: &mut Cluster) {
    cluster.regions[..3].iter_mut().for_each(|region| region.start());
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let operator = Operator(cluster.regions[0].endpoint());
    wait::until("the new addresses", WAIT_TIMEOUT, || async {
        let status = operator.try_run("status --json").await?;
        if (901..=903).any(|port| status.contains(&format!("127.0.0.1:{port}\""))) { Err(status) } else { Ok(()) }
    })
    .await;
    cluster.await_newest_level().await;
}
