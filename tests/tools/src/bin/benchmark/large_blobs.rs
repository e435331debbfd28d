//! Layers of gigabytes, with TLS and login. Every push has new servers, which bounds the disk space.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tests::bucket::MinioServer;
use tests::cluster::{self, Cluster, HttpTransport, NAMES};
use tests::content::Content;
use tests::image::Image;
use tests::registry::{Registry, RegistryError};
use tests::upload::{Style, Upload};
use tokio::time::{Instant, sleep};

use crate::load::{self, default_cluster};
use crate::options::{Case, Options};
use crate::report::{Row, median, number, print_rows, summary};
use crate::servers::{Product, Security, Server};
use crate::tools::{self, announce};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const REPOSITORY: &str = "bench/large";
const DISK_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A slow response is a result, not a failure. Distribution copies the whole object during the closing PUT.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The other programs that are available.
pub(crate) struct Tools {
    has_minio: bool,
    registries: Vec<(&'static str, Product)>,
}

pub(crate) async fn tools(options: &Options) -> Tools {
    let has = |case| options.cases.contains(&case);
    let has_minio = (has(Case::LastByteBuckets) || has(Case::Bucket)) && announce("MinIO", tools::minio()).is_some();
    let mut registries = Vec::new();
    if has(Case::Bucket) || has(Case::OneNode) {
        // Debian's name for Distribution.
        let packaged = tools::find("docker-registry").await;
        let distribution = tools::DISTRIBUTION.install(options).await.or_else(|error| packaged.or(Err(error)));
        let distribution = announce("Distribution", distribution);
        registries.extend(distribution.map(|program| ("Distribution", Product::Distribution(program))));
    }
    if has(Case::OneNode) {
        registries.extend(announce("zot", tools::find("zot").await).map(|program| ("zot", Product::Zot(program))));
    }
    Tools { has_minio, registries }
}

pub(crate) async fn measure(options: &Options, tools: &Tools) -> Result<(), String> {
    let mut rows = Vec::new();
    for case in &options.cases {
        let sizes: &[u64] = match case {
            Case::LastByteBuckets | Case::Bucket if !tools.has_minio => &[],
            _ if !options.blob_sizes.is_empty() => &options.blob_sizes,
            _ if options.quick => &[64 * MIB],
            Case::LastByteDisks | Case::LastByteBuckets => &[GIB, 10 * GIB],
            Case::OneNode => &[GIB],
            Case::Bucket => &[20 * GIB],
        };
        for size in sizes {
            let layer = Content::new(1, *size);
            match case {
                Case::LastByteDisks | Case::LastByteBuckets => rows.push(last_byte(options, *case, &layer).await?),
                Case::Bucket => rows.extend(bucket(options, tools, &layer).await?),
                Case::OneNode => rows.extend(one_node(options, tools, &layer).await?),
            }
        }
    }
    print_rows("Large blobs, with TLS and login", &rows);
    Ok(())
}

fn format_size(layer: &Content) -> String {
    let len = layer.len();
    if len.is_multiple_of(GIB) { format!("{} GiB", len / GIB) } else { format!("{} MiB", len / MIB) }
}

fn secure_cluster() -> cluster::Options {
    cluster::Options { transport: HttpTransport::Https, login: true, ..default_cluster() }
}

/// The server has a bucket for each region.
async fn start_minio(directory: &Path) -> Result<MinioServer, String> {
    let minio = MinioServer::start_or_skip(directory, &NAMES[..3]).ok_or("MinIO is no longer installed")?;
    minio.put(&format!("{}/ready", NAMES[0]), b"ready").await;
    Ok(minio)
}

/// The seconds until the manifest's 201.
struct PushTimes {
    from_start: f64,
    from_last_byte: f64,
}

/// Pushes the image `v1` as dockerd and podman do, without announcing the layer's length.
async fn push(registry: &Registry, layer: &Content) -> Result<PushTimes, String> {
    let failed = |error: RegistryError| format!("the push of {} failed: {error:?}", format_size(layer));
    let image = Image::from_layers(0, std::slice::from_ref(layer));
    registry.push_blob(REPOSITORY, &image.blobs[0]).await.map_err(failed)?;
    let started = Instant::now();
    let mut last_byte = started;
    let mut upload = Upload::open(registry, REPOSITORY, layer).await.map_err(failed)?;
    upload.response_timeout = RESPONSE_TIMEOUT;
    upload.finish(Style::StreamedPatch, 0, async { last_byte = Instant::now() }).await.map_err(failed)?;
    registry.put_manifest(REPOSITORY, "v1", &image.manifest).await.map_err(failed)?;
    Ok(PushTimes { from_start: started.elapsed().as_secs_f64(), from_last_byte: last_byte.elapsed().as_secs_f64() })
}

async fn last_byte(options: &Options, case: Case, layer: &Content) -> Result<Row, String> {
    let has_buckets = case == Case::LastByteBuckets;
    let mut pushes = Vec::new();
    for _ in 0..options.rounds() {
        let scratch = tools::scratch_directory()?;
        let minio = if has_buckets { Some(start_minio(scratch.path()).await?) } else { None };
        let mut setup = secure_cluster();
        if let Some(minio) = &minio {
            setup.region_settings.extend(NAMES[..3].iter().map(|name| (*name, minio.settings(name, "blobs"))));
        }
        let cluster = Cluster::start(3, setup).await;
        cluster.await_round_trips().await;
        pushes.push(push(&cluster.at(0).with_tokens(), layer).await?);
    }
    let stores = if has_buckets { "buckets" } else { "disks" };
    let waits = summary(&Vec::from_iter(pushes.iter().map(|push| push.from_last_byte)), "s");
    let total = number(median(pushes.iter().map(|push| push.from_start)));
    let name =
        format!("From the last byte of {} to the manifest's 201, three regions with {stores}", format_size(layer));
    Ok(Row::new(name, format!("{waits}, of {total} s in all"), "2 s"))
}

async fn bucket(options: &Options, tools: &Tools, layer: &Content) -> Result<Vec<Row>, String> {
    let mut seconds = Vec::new();
    let mut ratios = Vec::new();
    let mut peaks = Peaks::default();
    for _ in 0..options.rounds() {
        let own = push_to_longshore_bucket(layer, &mut peaks).await?;
        eprintln!("Longshore took {own:.1} s; {peaks:?}");
        seconds.push(own);
        if let Some((_, Product::Distribution(program))) = tools.registries.first() {
            ratios.push(own / push_to_distribution_bucket(program, layer).await?);
        }
    }
    let name = format!("{} into a bucket", format_size(layer));
    let compared = if ratios.is_empty() { String::new() } else { format!("; {} Distribution", summary(&ratios, "×")) };
    Ok(vec![
        Row::new(format!("{name}: time"), summary(&seconds, "s") + &compared, "1 ×"),
        Row::new(format!("{name}: peak of the local disk"), format!("{} MiB", peaks.disk_bytes / MIB), "1 GiB"),
        Row::new(format!("{name}: peak memory"), format!("{} MiB", peaks.memory_bytes / MIB), ""),
    ])
}

#[derive(Debug, Default)]
struct Peaks {
    disk_bytes: u64,
    memory_bytes: u64,
}

async fn push_to_longshore_bucket(layer: &Content, peaks: &mut Peaks) -> Result<f64, String> {
    let scratch = tools::scratch_directory()?;
    let minio = start_minio(scratch.path()).await?;
    let mut setup = secure_cluster();
    setup.settings.extend(minio.settings(NAMES[0], "blobs"));
    let cluster = Cluster::start(1, setup).await;
    let node = &cluster.regions[0];
    let registry = cluster.at(0).with_tokens();
    let mut pushing = std::pin::pin!(push(&registry, layer));
    loop {
        // The staging file is sparse, so its length says nothing.
        let files = node.files("").into_iter().filter_map(|file| fs::metadata(file).ok());
        peaks.disk_bytes = peaks.disk_bytes.max(files.map(|file| file.blocks() * 512).sum());
        peaks.memory_bytes = peaks.memory_bytes.max(node.process().peak());
        tokio::select! {
            times = &mut pushing => return Ok(times?.from_start),
            () = sleep(DISK_SAMPLE_INTERVAL) => {}
        }
    }
}

async fn push_to_distribution_bucket(program: &Path, layer: &Content) -> Result<f64, String> {
    let scratch = tools::scratch_directory()?;
    let minio = start_minio(scratch.path()).await?;
    let product = Product::DistributionWithS3(program.to_owned(), minio.distribution_driver(NAMES[0]));
    let server = Server::start_with(&product, Security::Tls, &scratch.path().join("distribution")).await;
    let server = server.map_err(|error| format!("cannot start Distribution: {error}"))?;
    let times = push(&Registry::at(server.target().url), layer).await;
    times.map(|times| times.from_start).map_err(|error| format!("Distribution: {error}"))
}

async fn one_node(options: &Options, tools: &Tools, layer: &Content) -> Result<Vec<Row>, String> {
    let longshore = Product::Longshore(default_cluster());
    let mut rows = Vec::new();
    for (operation, command) in [("Push", "push --count 1"), ("Pull", "pull --distinct 1 --count 3")] {
        let arguments = format!("{command} --connections 1 --size {}", layer.len());
        let mut seconds = Vec::new();
        let mut ratios = vec![Vec::new(); tools.registries.len()];
        for _ in 0..options.rounds() {
            let own = time_transfer(options, &longshore, &arguments).await?;
            seconds.push(own);
            for ((name, product), ratios) in tools.registries.iter().zip(&mut ratios) {
                let other = time_transfer(options, product, &arguments).await;
                ratios.push(own / other.map_err(|error| format!("{name}: {error}"))?);
            }
        }
        let others = tools.registries.iter().zip(&ratios);
        let mut results = vec![summary(&seconds, "s")];
        results.extend(others.map(|((name, _), ratios)| format!("{} {name}", summary(ratios, "×"))));
        let name = format!("{operation} of {} on one node: time", format_size(layer));
        rows.push(Row::new(name, results.join("; "), "1.1 ×"));
    }
    Ok(rows)
}

/// The seconds per operation of `cluster-cli bench`.
async fn time_transfer(options: &Options, product: &Product, arguments: &str) -> Result<f64, String> {
    let scratch = tools::scratch_directory()?;
    let server = Server::start_with(product, Security::Tls, &scratch.path().join("server")).await;
    let server = server.and_then(|server| server.sync().map(|()| server));
    let server = server.map_err(|error| format!("cannot start the server: {error}"))?;
    let samples = load::run(options, &server.target(), arguments).await?;
    Ok(samples.first().ok_or("`cluster-cli bench` printed no result")?.per_second.recip())
}
