//! Imports from CNCF Distribution: the speed beside `skopeo sync`, and how time and memory grow with the source.
//!
//! Each figure is one run into a new cluster of one region. The source keeps its storage in memory. Images share their
//! large layers, so the ratio reflects the cost per image. With large distinct layers, bandwidth limits both tools.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use test_support::ports::Ports;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::content::{Content, sha256};
use tests::environment::isolate;
use tests::image::{Blob, Image};
use tests::operator::Operator;
use tests::wait;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::options::Options;
use crate::report::{Row, number, print_rows};
use crate::tools::{self, announce};

const TAGS_PER_REPOSITORY: u64 = 100;
/// The large import has this many times the images of the small one.
const GROWTH: u64 = 10;
const MIB: u64 = 1 << 20;
const COPY_TIMEOUT: Duration = Duration::from_secs(1200);

pub(crate) struct Tools {
    distribution: PathBuf,
    skopeo: Option<PathBuf>,
}

pub(crate) async fn tools(options: &Options) -> Option<Tools> {
    let distribution = announce("Distribution as the source", tools::DISTRIBUTION.install(options).await)?;
    Some(Tools { distribution, skopeo: announce("skopeo for `sync`", tools::find("skopeo").await) })
}

/// A running Distribution, which is killed on drop.
struct Source {
    _process: Child,
    ports: Ports,
    access_log: PathBuf,
}

struct Measurement {
    seconds: f64,
    peak_mib: f64,
}

pub(crate) async fn measure(options: &Options, tools: &Tools) -> Result<(), String> {
    let (scratch, repositories) = (source_directory()?, if options.quick { 2 } else { 20 });
    let source = Source::start(&tools.distribution, scratch.path(), repositories).await;
    let source = source.map_err(|error| format!("cannot start the source registry: {error}"))?;
    let images = repositories * TAGS_PER_REPOSITORY;
    let [few, many] = [images, images * GROWTH].map(|count| number(count as f64));
    let seconds = |value| format!("{} s", number(value));
    // The clusters are deleted at the end, because ext4 is slow to create files soon after many were deleted.
    let start = || Cluster::start(1, cluster::Options::default());
    let clusters = [start().await, start().await, start().await];

    let small = import(&clusters[0], &source.command("group-0"), images).await?;
    let mut rows = vec![
        Row::new(format!("Import of {few} tags"), seconds(small.seconds), "–"),
        Row::new("Most downloads of one blob", source.most_downloads()?.to_string(), "1"),
    ];
    if let Some(skopeo) = &tools.skopeo {
        let taken = skopeo_sync(skopeo, &source, &clusters[1], repositories).await?;
        rows.push(Row::new("`skopeo sync` of the same tags to Longshore", seconds(taken), "–"));
        rows.push(Row::new("Speed beside `skopeo sync`", format!("{} ×", number(taken / small.seconds)), "2 ×"));
    }
    let large = import(&clusters[2], &source.command("*"), images * GROWTH).await?;
    let growth = format!("{} ({} ×)", seconds(large.seconds), number(large.seconds / small.seconds));
    rows.push(Row::new(format!("Import of {many} tags"), growth, format!("{GROWTH} ×")));
    let (before, after) = (small.peak_mib, large.peak_mib);
    let memory = format!("{:+.0} MiB ({before:.0} to {after:.0})", after - before);
    rows.push(Row::new(format!("Peak memory, from {few} to {many} tags"), memory, "under +64 MiB"));
    let planned = time(&clusters[1], &format!("{} --prefix plan --dry-run", source.command("*"))).await?;
    rows.push(Row::new(format!("Dry run of {many} tags"), seconds(planned), "–"));
    let verified = time(&clusters[2], "import verify old").await?;
    rows.push(Row::new(format!("Verification of {many} tags"), seconds(verified), "–"));
    print_rows("Import", &rows);
    Ok(())
}

/// Prefers shared memory, because deleting the source's 300,000 files and directories from a disk takes minutes.
fn source_directory() -> Result<tempfile::TempDir, String> {
    let has_space = rustix::fs::statvfs("/dev/shm").is_ok_and(|space| space.f_bavail * space.f_frsize > 3072 * MIB);
    let in_memory = has_space.then(|| tempfile::Builder::new().prefix("longshore-benchmark-").tempdir_in("/dev/shm"));
    in_memory.and_then(Result::ok).map_or_else(tools::scratch_directory, Ok)
}

/// The seconds that a `cluster-cli` command takes.
async fn time(cluster: &Cluster, command: &str) -> Result<f64, String> {
    let (started, cli) = (Instant::now(), Operator(cluster.regions[0].endpoint()));
    tokio::time::timeout(COPY_TIMEOUT, cli.try_run(command)).await.map_err(|_| format!("`{command}` timed out"))??;
    Ok(started.elapsed().as_secs_f64())
}

async fn import(cluster: &Cluster, command: &str, images: u64) -> Result<Measurement, String> {
    let region = &cluster.regions[0];
    region.process().reset_peak();
    let seconds = time(cluster, &format!("{command} --wait")).await?;
    let status = Operator(region.endpoint()).json("import status old").await?.remove(0);
    if status["progress"]["images_copied"] != images {
        return Err(format!("the import did not copy {images} images: {status}"));
    }
    Ok(Measurement { seconds, peak_mib: region.process().peak() as f64 / MIB as f64 })
}

async fn skopeo_sync(skopeo: &Path, source: &Source, target: &Cluster, repositories: u64) -> Result<f64, String> {
    let names: HashMap<_, _> = (0..repositories).map(|index| (repository_name(0, index), json!([]))).collect();
    let list = json!({source.ports.address(0).to_string(): {"tls-verify": false, "images": names}});
    let (mut command, file) = (Command::new(skopeo), target.directory().join("sync.yaml"));
    fs::write(&file, list.to_string()).map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    isolate(command.as_std_mut()).env_remove("REGISTRY_AUTH_FILE");
    let homes = ["HOME", "DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR"];
    // Under root, skopeo would otherwise share its blob cache with earlier runs.
    command.envs(homes.map(|name| (name, target.directory()))).env("_CONTAINERS_ROOTLESS_UID", "1");
    command.args("--insecure-policy sync --all --preserve-digests --src yaml --dest docker".split(' '));
    command.arg("--dest-tls-verify=false").arg(file).arg(format!("{}/group-0", target.regions[0].http));
    let started = Instant::now();
    tools::run(&mut command, COPY_TIMEOUT).await?;
    Ok(started.elapsed().as_secs_f64())
}

fn repository_name(group: u64, index: u64) -> String {
    format!("group-{group}/app-{index}")
}

impl Source {
    async fn start(program: &Path, directory: &Path, repositories: u64) -> io::Result<Source> {
        eprintln!("writing the source registry's storage");
        for number in 0..repositories * GROWTH {
            let name = repository_name(number / repositories, number % repositories);
            write_repository(&directory.join("docker/registry/v2"), &name, number)?;
            tokio::task::yield_now().await;
        }
        rustix::fs::syncfs(File::open(directory)?)?;
        let (ports, file, access_log) =
            (Ports::reserve(1), directory.join("config.json"), directory.join("access.log"));
        let (address, mut command) = (ports.address(0), Command::new(program));
        let storage = json!({"filesystem": {"rootdirectory": directory}, "cache": {"blobdescriptor": "inmemory"}});
        let config =
            json!({"version": "0.1", "log": {"level": "error"}, "storage": storage, "http": {"addr": address}});
        fs::write(&file, config.to_string())?;
        isolate(command.as_std_mut()).env("OTEL_TRACES_EXPORTER", "none");
        let process = command.arg("serve").arg(file).stdout(File::create(&access_log)?).kill_on_drop(true).spawn()?;
        let connect = || async move { TcpStream::connect(address).await.map_err(|error| error.to_string()) };
        wait::try_until(WAIT_TIMEOUT, connect).await.map_err(io::Error::other)?;
        Ok(Source { _process: process, ports, access_log })
    }

    fn command(&self, include: &str) -> String {
        let address = self.ports.address(0);
        format!("import start old --from http://{address} --allow-http --allow-network 127.0.0.0/8 --include {include}")
    }

    fn most_downloads(&self) -> Result<u32, String> {
        let log = fs::read_to_string(&self.access_log).map_err(|error| format!("cannot read the log: {error}"))?;
        let paths = log.lines().filter_map(|line| line.split_once("\"GET ")?.1.split(' ').next());
        let mut downloads = HashMap::new();
        for (_, digest) in paths.filter_map(|path| path.split_once("/blobs/")) {
            *downloads.entry(digest).or_insert(0) += 1;
        }
        downloads.into_values().max().ok_or_else(|| "the source logged no downloads".to_owned())
    }
}

/// Writes Distribution's files directly, which is much faster than pushing. Each image has a 4 MiB layer that all
/// share, a 1 MiB layer that its repository shares, and a 4 KiB layer and a config of its own.
fn write_repository(root: &Path, name: &str, number: u64) -> io::Result<()> {
    let write = |directory: String, file: &str, bytes: &[u8]| {
        let directory = root.join(directory.replace(':', "/"));
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(file), bytes)
    };
    let store = |links: &str, bytes: &[u8]| {
        let digest = sha256(bytes);
        let hex = digest.trim_start_matches("sha256:");
        write(format!("blobs/sha256/{}/{hex}", &hex[..2]), "data", bytes)?;
        write(format!("repositories/{name}/{links}/{digest}"), "link", digest.as_bytes())
    };
    let mut layers = vec![Content::new(u64::MAX, 4 * MIB), Content::new(u64::MAX - 1 - number, MIB)];
    layers.iter().try_for_each(|layer| store("_layers", &layer.bytes()))?;
    for seed in number * TAGS_PER_REPOSITORY..(number + 1) * TAGS_PER_REPOSITORY {
        layers.truncate(2);
        layers.push(Content::new(seed, 4096));
        let Image { blobs, manifest } = Image::from_layers(seed, &layers);
        if let Blob::Literal(config) = &blobs[0] {
            store("_layers", config)?;
        }
        store("_layers", &layers[2].bytes())?;
        store("_manifests/revisions", &manifest.body)?;
        write(format!("repositories/{name}/_manifests/tags/v{seed}/current"), "link", manifest.digest.as_bytes())?;
    }
    Ok(())
}
