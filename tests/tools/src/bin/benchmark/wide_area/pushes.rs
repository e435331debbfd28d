//! The round trips that skopeo and crane need to push a new image of five small layers.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tests::content::{Content, sha256};
use tests::environment::isolate;
use tokio::process::Command;
use tokio::time::Instant;

use super::regions::{FOLLOWER, LEADER, ROUND_TRIP_MS, Regions};
use crate::options::Options;
use crate::report::{Row, median, number, summary};
use crate::tools::{self, COMMAND_TIMEOUT, announce};

const LAYERS: u64 = 5;
const LAYER_BYTES: u64 = 16 * 1024;

pub(crate) enum PushClient {
    Skopeo(PathBuf),
    Crane(PathBuf),
}

/// The clients that are available.
pub(crate) async fn push_clients(options: &Options) -> Vec<PushClient> {
    let skopeo = announce("skopeo", tools::find("skopeo").await).map(PushClient::Skopeo);
    let crane = announce("crane", tools::CRANE.install(options).await).map(PushClient::Crane);
    skopeo.into_iter().chain(crane).collect()
}

impl PushClient {
    fn command(&self, layout: &Path, reference: &str) -> Command {
        let (PushClient::Skopeo(program) | PushClient::Crane(program)) = self;
        let mut command = Command::new(program);
        // Keep the client away from the user's credentials and caches.
        isolate(command.as_std_mut()).env_remove("REGISTRY_AUTH_FILE");
        let homes = ["HOME", "DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR"];
        command.envs(homes.map(|name| (name, layout)));
        match self {
            PushClient::Skopeo(_) => command
                .args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"])
                .args([format!("oci:{}", layout.display()), format!("docker://{reference}")]),
            PushClient::Crane(_) => command.args(["push", "--insecure"]).arg(layout).arg(reference),
        };
        command
    }

    /// The name and target of a table row.
    fn label(&self, region: usize) -> (&'static str, &'static str) {
        match (self, region) {
            (PushClient::Skopeo(_), FOLLOWER) => ("skopeo push at a follower", "14 RTT"),
            (PushClient::Skopeo(_), _) => ("skopeo push in the leader's region", "8 RTT"),
            (PushClient::Crane(_), FOLLOWER) => ("crane push at a follower", "7 RTT"),
            (PushClient::Crane(_), _) => ("crane push in the leader's region", "–"),
        }
    }
}

/// The pushes of one client in one region.
pub(super) struct Series {
    label: (&'static str, &'static str),
    milliseconds: Vec<f64>,
}

pub(super) async fn time(options: &Options, regions: &Regions, clients: &[PushClient]) -> Result<Vec<Series>, String> {
    let mut all = Vec::new();
    for client in clients {
        for region in [FOLLOWER, LEADER] {
            let mut milliseconds = Vec::new();
            for _ in 0..2 * options.rounds() {
                milliseconds.push(push(regions, client, region).await?);
            }
            all.push(Series { label: client.label(region), milliseconds });
        }
    }
    regions.check_leader().await?;
    Ok(all)
}

/// Subtracting the time without delay removes the client's start and the servers' work.
pub(super) fn rows(delayed: &[Series], undelayed: &[Series]) -> Vec<Row> {
    let row = |(delayed, undelayed): (&Series, &Series)| {
        let [total, base] = [delayed, undelayed].map(|series| median(series.milliseconds.iter().copied()));
        let trips: Vec<f64> = delayed.milliseconds.iter().map(|ms| (ms - base) / ROUND_TRIP_MS as f64).collect();
        let result = format!("{}; {} ms, {} ms without delay", summary(&trips, "RTT"), number(total), number(base));
        Row::new(delayed.label.0, result, delayed.label.1)
    };
    delayed.iter().zip(undelayed).map(row).collect()
}

/// Pushes a new image, checks that the third region has its tag, and returns the push's milliseconds.
async fn push(regions: &Regions, client: &PushClient, region: usize) -> Result<f64, String> {
    let (layout, seed) = (tools::scratch_directory()?, regions.next_seed());
    let manifest = write_layout(layout.path(), seed).map_err(|error| format!("cannot write an image: {error}"))?;
    let repository = format!("bench/image-{seed}");
    let reference = format!("{}/{repository}:latest", regions.cluster.regions[region].http);
    let started = Instant::now();
    tools::run(&mut client.command(layout.path(), &reference), COMMAND_TIMEOUT).await?;
    let elapsed = started.elapsed();
    match regions.cluster.at(2).manifest(&repository, "latest").await {
        Ok(response) if response.body == manifest => Ok(elapsed.as_secs_f64() * 1e3),
        other => Err(format!("another region does not return the manifest of {reference}: {other:?}")),
    }
}

/// Writes an OCI image layout and returns its manifest. The layers are compressed, so clients send them unchanged.
fn write_layout(directory: &Path, seed: u64) -> io::Result<String> {
    fs::create_dir_all(directory.join("blobs/sha256"))?;
    let store = |kind: &str, bytes: &[u8]| -> io::Result<Value> {
        let digest = sha256(bytes);
        fs::write(directory.join("blobs").join(digest.replace(':', "/")), bytes)?;
        Ok(json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": bytes.len() }))
    };
    let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
    for layer in 0..LAYERS {
        // Under root, skopeo remembers the blobs of earlier runs and would try to mount them.
        let unique = directory.as_os_str().as_encoded_bytes();
        let content = [unique, &Content::new(seed * LAYERS + layer, LAYER_BYTES).bytes()].concat();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&content)?;
        layers.push(store("layer.v1.tar+gzip", &gzip.finish()?)?);
        diff_ids.push(sha256(&content));
    }
    let config =
        json!({ "architecture": "amd64", "os": "linux", "rootfs": { "type": "layers", "diff_ids": diff_ids } });
    let config = store("config.v1+json", config.to_string().as_bytes())?;
    let media_type = tests::image::MANIFEST;
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers }).to_string();
    let index = json!({ "schemaVersion": 2, "manifests": [store("manifest.v1+json", manifest.as_bytes())?] });
    fs::write(directory.join("index.json"), index.to_string())?;
    fs::write(directory.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    Ok(manifest)
}
