//! Scheduled backups into MinIO: the first copy of large layers, its effect on clients, and a backup of few new images.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tests::binaries::binaries;
use tests::bucket::MinioServer;
use tests::bucket::proxy::Proxy;
use tests::client::Client;
use tests::cluster::{Cluster, Region};
use tests::config::quoted;
use tests::content::Content;
use tests::environment::isolate;
use tests::image::Image;
use tests::metrics::metric;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until};

use crate::large_registry::fill::{self, Shape};
use crate::load::{self, Target, default_cluster};
use crate::options::Options;
use crate::report::{Row, number, print_rows, summary};
use crate::tools::{self, COMMAND_TIMEOUT, announce};

const BUCKET: &str = "bench";
const KEY_FILE: &str = "bench.key";
const LAYERS: u64 = 4;
const NEW_IMAGES: u64 = 10;
const LOADS: [(&str, &str); 2] = [
    ("Pushes of 1 MiB", "push --size 1MiB --count 600 --connections 4"),
    ("Pulls of 1 MiB", "pull --size 1MiB --count 10000000 --connections 4"),
];
const LOAD_TIME: Duration = Duration::from_secs(3);
const WARM_UP_TIME: Duration = Duration::from_secs(2);
const BACKUP_TIMEOUT: Duration = Duration::from_hours(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Long enough for one backup to be counted before the next begins.
const INTERVAL_MIN: Duration = Duration::from_secs(20);
/// For the pruning that follows a backup, whose listings count too.
const CLEANUP_TIME: Duration = Duration::from_secs(1);
const LAST_SUCCESS: &str = "longshore_backup_last_success_timestamp_seconds";

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    if announce("MinIO", tools::minio()).is_none() {
        return Ok(());
    }
    let mc = announce("mc", tools::find("mc").await);
    let mut rows = large_layers(options, mc.as_deref()).await?;
    rows.extend(many_images(options).await?);
    print_rows("Backups into MinIO", &rows);
    Ok(())
}

/// An empty MinIO server.
struct Store {
    server: MinioServer,
    directory: TempDir,
}

impl Store {
    async fn start() -> Result<Store, String> {
        let directory = tools::scratch_directory()?;
        let server = MinioServer::start_or_skip(directory.path(), &[BUCKET]).ok_or("MinIO is no longer installed")?;
        server.put(&format!("{BUCKET}/ready"), b"ready").await;
        rustix::fs::sync();
        Ok(Store { server, directory })
    }

    /// Starts the node again, with backups into this store through `address`.
    async fn attach(&self, cluster: &mut Cluster, address: SocketAddr, interval: Duration) {
        let keys = ["backup.bucket", "backup.bucket_endpoint", "backup.bucket_credentials"];
        let values = self.server.settings_via(address, BUCKET, "backups").into_iter().map(|(_, value)| value);
        let mut settings = Vec::from_iter(keys.into_iter().zip(values));
        settings.push(("backup.interval", quoted(format!("{}s", interval.as_secs()))));
        let key = cluster.directory().join(KEY_FILE);
        fs::write(&key, "0123456789abcdef".repeat(4)).expect("the temporary directory is writable");
        settings.push(("backup.key_file", quoted(key.display())));
        cluster.configure(0, &settings);
        cluster.restart(0);
        cluster.await_ready().await;
    }

    /// The node's first backup waits until the store is resumed.
    async fn start_paused(cluster: &mut Cluster) -> Result<Store, String> {
        let store = Store::start().await?;
        store.server.set_paused(true);
        store.attach(cluster, store.server.address(), BACKUP_TIMEOUT).await;
        Ok(store)
    }
}

/// Waits for a complete backup that is later than the Unix time `after`, and returns its time.
pub(crate) async fn await_backup(region: &Region, after: u64) -> Result<u64, String> {
    let deadline = Instant::now() + BACKUP_TIMEOUT;
    while Instant::now() < deadline {
        let time = metric(region, LAST_SUCCESS).await?;
        if time > after {
            return Ok(time);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("no backup was complete within {BACKUP_TIMEOUT:?}"))
}

async fn large_layers(options: &Options, mc: Option<&Path>) -> Result<Vec<Row>, String> {
    let layer_bytes = options.blob_sizes.first().copied().unwrap_or(if options.quick { 32 << 20 } else { 512 << 20 });
    let layers = Vec::from_iter((0..LAYERS).map(|seed| Content::new(seed, layer_bytes)));
    let mut cluster = Cluster::start(1, default_cluster()).await;
    let pushed = cluster.at(0).push_image("bench/large", "v1", &Image::from_layers(0, &layers)).await;
    pushed.map_err(|error| format!("the push of the layers failed: {error:?}"))?;
    cluster.stop(0).await;
    let files = tools::scratch_directory()?;
    write_files(&layers, files.path()).map_err(|error| format!("cannot write the layers for mc: {error}"))?;
    let mut rates = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..options.rounds() {
        let seconds = first_backup(&mut cluster).await?;
        rates.push((LAYERS * layer_bytes) as f64 / 1e6 / seconds);
        if let Some(mc) = mc {
            ratios.push(copy_with_mc(mc, files.path()).await? / seconds);
        }
    }
    drop(files);
    let compared = if ratios.is_empty() { String::new() } else { format!("; {} mc", summary(&ratios, "×")) };
    let name = format!("First backup of {LAYERS} layers of {} MiB", layer_bytes >> 20);
    let mut rows = vec![Row::new(name, summary(&rates, "MB/s") + &compared, "at least 0.8 ×")];
    for (name, arguments) in LOADS {
        let mut ratios = Vec::new();
        for _ in 0..options.rounds() {
            ratios.push(load_during_backup(options, &mut cluster, arguments).await?);
        }
        rows.push(Row::new(format!("{name} during it: rate"), summary(&ratios, "×"), "at least 0.9 ×"));
    }
    Ok(rows)
}

fn write_files(layers: &[Content], directory: &Path) -> std::io::Result<()> {
    for (number, layer) in layers.iter().enumerate() {
        let mut file = File::create(directory.join(number.to_string()))?;
        layer.pieces().try_for_each(|piece| file.write_all(&piece))?;
    }
    Ok(())
}

/// Returns the seconds, including those for the metadata.
async fn first_backup(cluster: &mut Cluster) -> Result<f64, String> {
    let store = Store::start_paused(cluster).await?;
    let started = Instant::now();
    store.server.set_paused(false);
    await_backup(&cluster.regions[0], 0).await?;
    let seconds = started.elapsed().as_secs_f64();
    cluster.stop(0).await;
    Ok(seconds)
}

/// Returns the seconds.
async fn copy_with_mc(mc: &Path, files: &Path) -> Result<f64, String> {
    let store = Store::start().await?;
    let home = store.directory.path().join("mc");
    fs::create_dir(&home).map_err(|error| format!("cannot create {}: {error}", home.display()))?;
    let mut command = Command::new(mc);
    isolate(command.as_std_mut()).env("MC_HOST_store", store.server.url_with_credentials()).env("MC_UPDATE", "off");
    command.arg("--config-dir").arg(home).args(["cp", "--quiet", "--recursive"]).arg(files);
    let started = Instant::now();
    tools::run(command.arg(format!("store/{BUCKET}/mc")), COMMAND_TIMEOUT).await?;
    Ok(started.elapsed().as_secs_f64())
}

/// The rate while a first backup runs, relative to the rates before and after, when its store is paused.
async fn load_during_backup(options: &Options, cluster: &mut Cluster, arguments: &str) -> Result<f64, String> {
    let store = Store::start_paused(cluster).await?;
    let target = Target::from(&cluster.regions[0]);
    let mut rates = Vec::new();
    for is_paused in [true, false, true] {
        store.server.set_paused(is_paused);
        // The parts that waited for the store go out in one burst.
        load::run_for(options.scaled(WARM_UP_TIME), &target, arguments).await?;
        let samples = load::run_for(options.scaled(LOAD_TIME), &target, arguments).await?;
        rates.push(samples.first().ok_or("`cluster-cli bench` printed no result")?.per_second);
    }
    if metric(&cluster.regions[0], LAST_SUCCESS).await? > 0 && !options.quick {
        return Err("the backup ended before the load; pass a larger size as --blob-sizes".to_owned());
    }
    cluster.kill(0);
    Ok(rates[1] / f64::midpoint(rates[0], rates[2]))
}

async fn many_images(options: &Options) -> Result<Vec<Row>, String> {
    let shape = Shape { images: options.images(), per_repository: options.images_per_repository };
    let mut cluster = Cluster::start(1, default_cluster()).await;
    fill::registry(&Client::new(cluster.regions[0].registry()), shape).await?;
    cluster.stop(0).await;
    let store = Store::start_paused(&mut cluster).await?;
    let started = Instant::now();
    store.server.set_paused(false);
    let first = await_backup(&cluster.regions[0], 0).await?;
    let images = number(shape.images as f64);
    let seconds = number(started.elapsed().as_secs_f64());
    let mut rows = vec![Row::new(format!("First backup of {images} images"), format!("{seconds} s"), "")];
    let after_first = Instant::now();

    let mut new_bytes = 0;
    for seed in 0..NEW_IMAGES {
        let image = Image::new(seed, &[2 << 20]);
        new_bytes += image.blobs.iter().map(tests::image::Blob::len).sum::<u64>();
        let pushed = cluster.at(0).push_image("bench/new", &format!("v{seed}"), &image).await;
        pushed.map_err(|error| format!("the push of a new image failed: {error:?}"))?;
    }
    cluster.stop(0).await;
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), store.server.address(), 1);
    let proxy = proxy.map_err(|error| format!("cannot start a proxy: {error}"))?;
    // With this interval, the next backup is due when the node starts.
    let interval = (after_first - started).max(INTERVAL_MIN);
    sleep_until(after_first + INTERVAL_MIN).await;
    store.server.set_paused(true);
    store.attach(&mut cluster, proxy.address(), interval).await;
    let started = Instant::now();
    store.server.set_paused(false);
    await_backup(&cluster.regions[0], first).await?;
    let cost = format!("{} s, {} requests", number(started.elapsed().as_secs_f64()), proxy.stats().requests);
    let sent_bytes = metric(&cluster.regions[0], "longshore_backup_sent_bytes_total").await?;
    sleep(CLEANUP_TIME).await;
    let listed = Vec::from_iter(proxy.listed_prefixes()).join(" ");
    let name = format!("The backup after {NEW_IMAGES} more");
    rows.push(Row::new(format!("{name}, with its share of checks"), cost, ""));
    rows.push(Row::new(format!("{name}: bytes of blobs sent"), sent_bytes.to_string(), new_bytes.to_string()));
    rows.push(Row::new(format!("{name}: prefixes listed"), listed, "none under backups/blobs/"));
    let seconds = number(first_pull_after_restore(&mut cluster, &store).await?);
    rows.push(Row::new("From the restore command to the first pull", format!("{seconds} s"), "at most 60 s"));
    Ok(rows)
}

/// Returns the seconds. The command writes a configuration, as on an empty machine, but the node starts with its own.
async fn first_pull_after_restore(cluster: &mut Cluster, store: &Store) -> Result<f64, String> {
    cluster.destroy(0);
    let region = &cluster.regions[0];
    let mut command = Command::new(&binaries().node);
    isolate(command.as_std_mut()).args(["restore", "--region", region.name, "--from"]);
    command.arg(format!("s3://{BUCKET}/backups")).arg("--config").arg(cluster.directory().join("restored.toml"));
    command.arg("--key-file").arg(cluster.directory().join(KEY_FILE));
    let values = store.server.settings_via(store.server.address(), BUCKET, "backups").into_iter().skip(1);
    let access = ["backup.bucket_endpoint", "backup.bucket_credentials"].into_iter().zip(values.map(|(_, it)| it));
    let own = [("storage.data", quoted(region.data().display())), ("peer.listen", quoted(region.peer))];
    for (key, value) in access.chain(own) {
        command.arg("--set").arg(format!("{key}={value}"));
    }
    let started = Instant::now();
    tools::run(&mut command, BACKUP_TIMEOUT).await?;
    cluster.restart(0);
    let image = Image::new(0, &[2 << 20]);
    let pulled = cluster.at(0).pull_image_with_retries("bench/new", "v0", &image, COMMAND_TIMEOUT).await;
    pulled.map_err(|error| format!("the pull after the restore failed: {error:?}"))?;
    Ok(started.elapsed().as_secs_f64())
}
