//! The recording of one release, and clusters of this build on its data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tempfile::TempDir;
use tests::binaries::{self, repository};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, HttpTransport, NAMES, Options, WAIT_TIMEOUT};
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
pub(crate) const NEWEST: &str = "853f3a62";

/// The contents of `data.json`: what the release answered on its own data.
#[derive(Deserialize)]
pub(crate) struct StoredData {
    /// Requests to the registry.
    pub(crate) reads: Vec<Exchange>,
    /// Commands that print stored data, and their output.
    pub(crate) listings: Map<String, Value>,
    /// Requests that finish an upload that the release left open, in order.
    pub(crate) upload: Vec<Exchange>,
    /// Requests to the management API that show that an object exists, or that a list has an entry.
    pub(crate) objects: Vec<Exchange>,
}

/// A request, and the release's response.
#[derive(Deserialize)]
pub(crate) struct Exchange {
    pub(crate) method: String,
    pub(crate) path: String,
    body: String,
    media_type: Option<String>,
    pub(crate) status: u16,
    headers: Vec<String>,
    digest: Option<String>,
    json: Option<Value>,
    /// `PATH TYPE` of each field of the body.
    #[serde(default)]
    pub(crate) fields: Vec<String>,
}

pub(crate) fn directory() -> PathBuf {
    repository().join("tests/tests/compatibility")
}

pub(crate) fn read_json<T: DeserializeOwned>(commit: &str, name: &str) -> T {
    let text = fs::read(directory().join("releases").join(commit).join(name)).expect("a recorded release");
    serde_json::from_slice(&text).expect("a valid recording")
}

impl StoredData {
    pub(crate) fn of(commit: &str) -> StoredData {
        read_json(commit, "data.json")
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
    let reads = StoredData::of(commit).reads;
    assert!(reads.len() > 20);
    for mut read in reads {
        // The release served the config and the layer of its blocked image.
        if read.path.starts_with("/v2/poisoned/blobs/") {
            read = Exchange { status: 403, headers: Vec::new(), digest: None, json: None, fields: Vec::new(), ..read };
        }
        wait::until("the stored data", WAIT_TIMEOUT, || read.replay(registry)).await;
    }
}

/// Unpacks `dev/`, the directory of `cluster-cli dev`. Later releases also have `backup` and the operator's `home/`.
pub(crate) fn unpack(commit: &str) -> TempDir {
    extract(commit, "data.tar.gz")
}

/// Unpacks `settings.toml`, `full.tar` and `incremental.tar`, which the release exported from its recorded data.
pub(crate) fn unpack_exports(commit: &str) -> TempDir {
    extract(commit, "exports.tar.gz")
}

fn extract(commit: &str, name: &str) -> TempDir {
    let target = tempfile::tempdir().expect("a temporary directory");
    let archive = directory().join("releases").join(commit).join(name);
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(target.path()).status();
    assert!(status.expect("tar runs").success());
    target
}

/// Runs a command as the release's operator. `NODE` stands for the address of the first region.
pub(crate) fn cli(cluster: &Cluster, unpacked: &Path, command: &str) -> Output {
    let line = if command.contains("NODE") { command.to_owned() } else { format!("{command} --endpoint NODE") };
    let line = line.replace("NODE", &cluster.regions[0].peer.to_string());
    let mut cli = binaries::cli();
    cli.current_dir(unpacked).env("LONGSHORE_HOME", unpacked.join("home"));
    cli.args(line.split(' ')).output().expect("cluster-cli runs")
}

/// The JSON values that a command prints.
pub(crate) fn cli_json(cluster: &Cluster, unpacked: &Path, command: &str) -> Value {
    let output = cli(cluster, unpacked, &format!("{command} --json"));
    // The recorded cluster scans only some repositories, so a search prints its answer and then fails.
    let is_partial = command.starts_with("scan find") && !output.stdout.is_empty();
    assert!(output.status.success() || is_partial, "{command}: {output:?}");
    serde_json::Deserializer::from_slice(&output.stdout)
        .into_iter::<Value>()
        .map(|value| value.expect("JSON"))
        .collect()
}

/// The options that suit a release's data: only the first release had no certificates.
pub(crate) fn options(commit: &str) -> Options {
    if commit == FIRST {
        Options { allowed: vec!["peer_tls_disabled"], ..Options::default() }
    } else {
        Options { transport: HttpTransport::Https, ..Options::default() }
    }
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
