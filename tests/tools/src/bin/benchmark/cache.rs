//! Pulls through the cache, compared with pulls from the upstream and pulls of a pushed image.
//!
//! crane pulls from one region, whose upstream is Distribution. The two pulls of each pair alternate in order. A cold
//! pull is slower than a direct one on plain loopback, where the node hashes, stores and serves every byte on the cores
//! that the client and the upstream also need.

use std::path::{Path, PathBuf};

use tests::cluster::Cluster;
use tests::environment::isolate;
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::Registry;
use tokio::process::Command;
use tokio::time::Instant;

use crate::load::default_cluster;
use crate::options::Options;
use crate::report::{Row, median, number, print_rows, summary};
use crate::servers::{Product, Server};
use crate::tools::{self, COMMAND_TIMEOUT, announce};

const LAYER_BYTES: [u64; 5] = [48 << 20, 24 << 20, 7 << 20, 1 << 20, 4096];
const PULLS_PER_ROUND: usize = 3;

pub(crate) struct Tools {
    distribution: PathBuf,
    crane: PathBuf,
}

/// None if the section must be skipped.
pub(crate) async fn tools(options: &Options) -> Option<Tools> {
    let distribution = announce("The cache's upstream, Distribution", tools::DISTRIBUTION.install(options).await);
    let crane = announce("The cache's client, crane", tools::CRANE.install(options).await);
    Some(Tools { distribution: distribution?, crane: crane? })
}

pub(crate) async fn measure(options: &Options, tools: &Tools) -> Result<(), String> {
    let scratch = tools::scratch_directory()?;
    let product = Product::Distribution(tools.distribution.clone());
    let upstream = Server::start(&product, &scratch.path().join("upstream")).await;
    let upstream = upstream.map_err(|error| format!("cannot start Distribution: {error}"))?;
    let direct = upstream.target().url.replace("http://", "");
    let cluster = Cluster::start(1, default_cluster()).await;
    let (node, operator) = (cluster.regions[0].http.to_string(), Operator(cluster.regions[0].endpoint()));
    let (samples, mut seed, mut rows) = (options.rounds() * PULLS_PER_ROUND, 0, Vec::new());
    let mut push = async |address: &str, tag: &str| {
        seed += 100;
        let image = Image::new(seed, &LAYER_BYTES.map(|bytes| if options.quick { bytes / 8 } else { bytes }));
        Registry::at(address).push_image("app", tag, &image).await.map_err(|error| format!("cannot push: {error:?}"))
    };
    let allowed = "--allow-http --allow-network 127.0.0.0/8";
    operator.try_run(&format!("upstream create near --prefix near --url http://{direct} {allowed}")).await?;
    let mut times = Vec::new();
    for sample in 0..samples {
        push(&direct, &format!("v{sample}")).await?;
        let images = [format!("{node}/near/app:v{sample}"), format!("{direct}/app:v{sample}")];
        times.push(pull_both(&tools.crane, &images, sample).await?);
    }
    rows.push(row("Cold pull against a direct pull, loopback".to_owned(), &times, "1.1 ×"));
    push(&node, "v0").await?;
    let (images, mut times) = ([format!("{node}/near/app:v{}", samples - 1), format!("{node}/app:v0")], Vec::new());
    for sample in 0..=samples {
        times.push(pull_both(&tools.crane, &images, sample).await?);
    }
    // The first pulls fill the page cache.
    rows.push(row("Warm pull against a pushed image".to_owned(), &times[1..], "1.0 ×"));
    print_rows("Pull-through cache", &rows);
    Ok(())
}

/// Returns the milliseconds of each pull. Their order alternates with `sample`.
async fn pull_both(crane: &Path, images: &[String; 2], sample: usize) -> Result<[f64; 2], String> {
    let mut times = [0.0; 2];
    for index in [sample % 2, (sample + 1) % 2] {
        let directory = tools::scratch_directory()?;
        // A pull must not pay for earlier writes.
        let synced = std::fs::File::open(&directory).and_then(|file| Ok(rustix::fs::syncfs(file)?));
        synced.map_err(|error| format!("cannot sync the file system: {error}"))?;
        let mut command = Command::new(crane);
        isolate(command.as_std_mut()).env("HOME", directory.path()).env("DOCKER_CONFIG", directory.path());
        command.args(["pull", "--insecure", "--format=oci", &images[index]]).arg(directory.path().join("image"));
        let started = Instant::now();
        tools::run(&mut command, COMMAND_TIMEOUT).await?;
        times[index] = started.elapsed().as_secs_f64() * 1000.0;
    }
    Ok(times)
}

fn row(name: String, times: &[[f64; 2]], target: &str) -> Row {
    let ratios: Vec<f64> = times.iter().map(|[cached, reference]| cached / reference).collect();
    let [cached, reference] = [0, 1].map(|index| number(median(times.iter().map(|pair| pair[index]))));
    Row::new(name, format!("{}; {cached} ms against {reference} ms", summary(&ratios, "×")), target)
}
