//! Pushes and pulls with containerd's retry rules, while the bucket throttles and loses requests.

use futures_util::{StreamExt as _, stream};
use tests::bucket::{MinioServer, unreliable};
use tests::cluster::Cluster;
use tests::image::Image;
use tests::registry::RegistryError;
use tokio::time::Instant;

use crate::load::default_cluster;
use crate::options::Options;
use crate::report::{Row, number, percentile, print_rows};
use crate::tools::{self, announce};

const CLIENTS: usize = 8;
/// Only every fifth image has the last layer, which needs a multipart upload.
const LAYER_SIZES: [u64; 3] = [50_000, 3_000_000, 20_000_000];

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    if announce("MinIO", tools::minio()).is_none() {
        return Ok(());
    }
    let count: u64 = if options.quick { 20 } else { 200 };
    let image = |seed: u64| Image::new(seed, &LAYER_SIZES[..if seed.is_multiple_of(5) { 3 } else { 2 }]);
    let images = Vec::from_iter((0..count).map(image));
    let mut rows = Vec::new();
    for (name, faults) in [("no faults", &[][..]), ("10% SlowDown and 1% unanswered", &unreliable::FAULTS[..])] {
        let scratch = tools::scratch_directory()?;
        let minio = MinioServer::start_or_skip(scratch.path(), &["bench"]).ok_or("MinIO is no longer installed")?;
        let proxy = unreliable::proxy(minio.address(), 1);
        let mut setup = default_cluster();
        setup.settings.extend(minio.settings_via(proxy.address(), "bench", "blobs"));
        let cluster = Cluster::start(1, setup).await;
        let registry = cluster.at(0);
        proxy.set_faults(faults);
        unreliable::add_archived_blob(&registry).await;
        let pushes = run(images.iter().map(|image| unreliable::push(&registry, image))).await;
        rows.push(Row::new(format!("Pushes with {name}"), pushes, "0 failed"));
        let pulls = run(images.iter().map(|image| unreliable::pull(&registry, image))).await;
        rows.push(Row::new(format!("Pulls with {name}"), pulls, "0 failed"));
        eprintln!("{name}: {:?}", proxy.stats());
    }
    print_rows("Unreliable bucket", &rows);
    Ok(())
}

async fn run<F: Future<Output = Result<(), RegistryError>>>(clients: impl Iterator<Item = F>) -> String {
    let timed = stream::iter(clients).map(|client| async move {
        let started = Instant::now();
        let result = client.await.inspect_err(|error| eprintln!("a client failed: {error:?}"));
        (result.is_err(), started.elapsed().as_secs_f64())
    });
    let results: Vec<(bool, f64)> = timed.buffer_unordered(CLIENTS).collect().await;
    let failed = results.iter().filter(|(has_failed, _)| *has_failed).count();
    let [p50, p99] = [50, 99].map(|percent| number(percentile(results.iter().map(|(_, seconds)| *seconds), percent)));
    format!("{failed} of {} failed; median {p50} s, p99 {p99} s", results.len())
}
