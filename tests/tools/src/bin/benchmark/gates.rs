//! What gates add to a tag PUT and to a tag GET.
//!
//! Requests alternate between a repository under a gate and one without, so noise affects both equally.
//!
//! Each image is signed with a key in the leader's region, and tagged at a follower. The CPU time is the follower's.

use std::time::Duration;

use futures_util::future::try_join_all;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::process::cpu_seconds;
use tests::registry::Registry;
use tests::signing::{Form, SigningKey};
use tokio::time::Instant;

use crate::load::default_cluster;
use crate::options::Options;
use crate::report::{Row, median, number, print_rows, summary};

/// The second is under the gate.
const REPOSITORIES: [&str; 2] = ["plain/app", "gated/app"];
const ROUND_TRIP: Duration = Duration::from_millis(100);
const TAG: &str = "prod";
const CONNECTIONS: usize = 8;
const SLICE: Duration = Duration::from_secs(2);
const SLICES_PER_ROUND: usize = 3;
const CPU_TICK_S: f64 = 0.01;

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    eprintln!("starting three regions with a gate");
    let layout = cluster::Options { meshed: true, round_trip: ROUND_TRIP, ..default_cluster() };
    let cluster = Cluster::start(3, layout).await;
    cluster.make_leader(0).await;
    let key = SigningKey::generate();
    let key_file = cluster.directory().join("release.pub");
    std::fs::write(&key_file, key.public_pem()).map_err(|error| format!("cannot write the key: {error}"))?;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.try_run(&format!("signer create release --key-file {}", key_file.display())).await?;
    operator.try_run(&format!("gate set gated --tags {TAG} --signed-by release --pulls")).await?;
    let rows = [tag_puts(options, &cluster, &key).await?, tag_gets(options, &cluster).await?];
    print_rows("Gates", &rows);
    Ok(())
}

/// Signs each new image in the leader's region, and tags it in a follower's.
async fn tag_puts(options: &Options, cluster: &Cluster, key: &SigningKey) -> Result<Row, String> {
    let builder = cluster.at(0);
    let follower = cluster.at(1);
    let mut times_ms = [Vec::new(), Vec::new()];
    for seed in 0..if options.quick { 2 } else { 6 * options.rounds() as u64 } {
        let image = Image::new(seed, &[4096]);
        let signature = key.sign(&image.manifest, Form::Bundle);
        for repository in REPOSITORIES {
            for (reference, content) in [(&image.manifest.digest, &image), (&signature.reference, &signature.image)] {
                let pushed = builder.push_image_with_retries(repository, reference, content, WAIT_TIMEOUT).await;
                pushed.map_err(|error| format!("cannot push to {repository}: {error:?}"))?;
            }
        }
        cluster.await_empty_backlog(WAIT_TIMEOUT).await;
        for (repository, times_ms) in REPOSITORIES.into_iter().zip(&mut times_ms) {
            times_ms.push(time_put(&follower, repository, &image.manifest).await?);
        }
    }
    let [plain, gated] = times_ms.map(median);
    let result = format!("{:+.1} ms; {} ms against {} ms", gated - plain, number(gated), number(plain));
    Ok(Row::new("Gated tag PUT at a follower, against an ungated one", result, "under 10 ms more"))
}

async fn time_put(client: &Registry, repository: &str, manifest: &Manifest) -> Result<f64, String> {
    let started = Instant::now();
    client.put_manifest(repository, TAG, manifest).await.map_err(|error| format!("a tag PUT failed: {error:?}"))?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Compares requests per second of the node's CPU time, because the client can be the bottleneck.
async fn tag_gets(options: &Options, cluster: &Cluster) -> Result<Row, String> {
    let clients = Vec::from_iter((0..CONNECTIONS).map(|_| cluster.at(1)));
    let node = cluster.regions[1].process().id();
    let mut ratios = Vec::new();
    for _ in 0..SLICES_PER_ROUND * options.rounds() {
        let mut rates = [0.0; 2];
        for (repository, rate) in REPOSITORIES.into_iter().zip(&mut rates) {
            let cpu_before = cpu_seconds(node);
            let end = Instant::now() + options.scaled(SLICE);
            let served = try_join_all(clients.iter().map(|client| get_until(client, repository, end))).await?;
            *rate = served.into_iter().sum::<u64>() as f64 / (cpu_seconds(node) - cpu_before).max(CPU_TICK_S);
        }
        ratios.push(rates[1] / rates[0]);
    }
    Ok(Row::new("Tag GETs per CPU second under the pull gate, against ungated ones", summary(&ratios, "×"), "0.97 ×"))
}

async fn get_until(client: &Registry, repository: &str, end: Instant) -> Result<u64, String> {
    let mut requests = 0;
    while Instant::now() < end {
        client.manifest(repository, TAG).await.map_err(|error| format!("a tag GET failed: {error:?}"))?;
        requests += 1;
    }
    Ok(requests)
}
