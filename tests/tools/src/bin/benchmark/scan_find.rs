//! Measures `scan find` on a large registry. The findings are invented, so it needs no scanner.
//!
//! No two images of a repository have the same packages. The first search builds the index, and the later rows are the
//! p95 of repeated requests.

use domain::Severity;
use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use scans::Finding;
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::{Image, MANIFEST, Manifest};
use tests::operator::Operator;
use tests::registry::{Registry, retry_until};
use tests::scanning::{Scanner, finding};
use tests::wait;
use tokio::time::Instant;

use crate::options::Options;
use crate::report::{Row, number, percentile, print_rows};

const TARGET_MS: f64 = 200.0;
/// Five samples are above the p95.
const SAMPLES: usize = 100;
const CONNECTIONS: usize = 32;
/// No two images of a repository have the same packages, which is the worst case for a search.
const IMAGES_PER_REPOSITORY: usize = 200;
/// This many repositories have the same images, which keeps the number of scans low.
const COPIES: usize = 50;
const FINDINGS_PER_IMAGE: usize = 100;
/// One image in this many has been used.
const USED_EVERY: usize = 10;

/// The row, the query, and one in how many images it finds.
const SEARCHES: [(&str, &str, usize); 4] = [
    ("An advisory in 1 % of the images (p95)", "advisory=CVE-2098-0", FINDINGS_PER_IMAGE),
    ("An advisory in every image (p95)", "advisory=CVE-2099-1", 1),
    ("The same, used in the last week (p95)", "advisory=CVE-2099-1&used=7d", USED_EVERY),
    ("A package in every image (p95)", "package=library-1", 1),
];

fn manifest(base: &Image, image: usize) -> Manifest {
    let mut body: Value = serde_json::from_slice(&base.manifest.body).expect("a manifest is JSON");
    body["annotations"] = json!({ "org.opencontainers.image.version": image.to_string() });
    Manifest::new(MANIFEST, body.to_string().into())
}

/// One finding of 1 % of the images, one of this image alone, and the rest of all images.
fn findings(image: usize) -> Vec<Finding> {
    let rare = [format!("CVE-2098-{}", image % FINDINGS_PER_IMAGE), format!("CVE-2097-{image}")];
    let common = (1..FINDINGS_PER_IMAGE - 1).map(|advisory| format!("CVE-2099-{advisory}"));
    let advisories = rare.into_iter().chain(common).enumerate();
    advisories.map(|(library, advisory)| finding(&advisory, &format!("library-{library}"), Severity::High)).collect()
}

async fn fill_repository(registry: &Registry, name: &str, base: &Image, manifests: &[Manifest]) {
    for blob in &base.blobs {
        retry_until(Instant::now() + WAIT_TIMEOUT, || registry.push_blob(name, blob)).await.expect("an upload");
    }
    let push = |(position, manifest): (usize, Manifest)| async move {
        let tag = format!("build-{position}");
        retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest(name, &tag, &manifest))
            .await
            .expect("a put");
        if position.is_multiple_of(USED_EVERY) {
            registry.manifest(name, &tag).await.expect("a pull");
        }
    };
    stream::iter(manifests.iter().cloned().enumerate()).for_each_concurrent(CONNECTIONS, push).await;
}

/// Scans each group of images in its first repository. The other repositories reuse the results.
async fn fill(cluster: &Cluster, repositories: usize) {
    let mut scanner = Scanner::start(cluster).await;
    Operator(cluster.regions[0].endpoint()).run("policy set team --scan on").await;
    let registry = cluster.at(0);
    let base = Image::new(1, &[1024]);
    for first in (0..repositories).step_by(COPIES) {
        eprintln!("filled {first} of {repositories} repositories");
        let start = first / COPIES * IMAGES_PER_REPOSITORY;
        let manifests = Vec::from_iter((start..start + IMAGES_PER_REPOSITORY).map(|image| manifest(&base, image)));
        fill_repository(&registry, &format!("team/app-{first}"), &base, &manifests).await;
        for (image, manifest) in (start..).zip(&manifests) {
            scanner.report(&manifest.digest, &findings(image)).await;
        }
        for repository in first + 1..repositories.min(first + COPIES) {
            fill_repository(&registry, &format!("team/app-{repository}"), &base, &manifests).await;
        }
    }
}

/// Returns the milliseconds of a search that finds `total` images.
async fn search(registry: &Registry, query: &str, total: usize) -> Result<f64, String> {
    let request = HttpRequest::new(Method::GET, format!("/api/v1/scan/findings?{query}"));
    let started = Instant::now();
    let response = registry.expect(request, StatusCode::OK).await.map_err(|error| format!("{error:?}"))?;
    let elapsed_ms = started.elapsed().as_secs_f64() * 1e3;
    let found: Value = serde_json::from_slice(&response.body).map_err(|error| error.to_string())?;
    if found["total"] != total {
        return Err(format!("{query} found {} images instead of {total}: {}", found["total"], found["summary"]));
    }
    Ok(elapsed_ms)
}

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let settings = vec![("reads.pull_count_interval", quoted("1s"))];
    let cluster = Cluster::start(1, cluster::Options { login: true, settings, ..Default::default() }).await;
    let repositories = if options.quick { 5 } else { 500 };
    let images = repositories * IMAGES_PER_REPOSITORY;
    fill(&cluster, repositories).await;
    let registry = cluster.at(0);
    let started = Instant::now();
    wait::try_until(WAIT_TIMEOUT, || search(&registry, "advisory=CVE-2099-1", images)).await?;
    let first = format!("{} s", number(started.elapsed().as_secs_f64()));
    let mut rows = vec![Row::new("First search, which builds the index", first, "–")];
    let base = Image::new(1, &[1024]);
    let mut pushed = images;
    for (name, query, one_in) in SEARCHES {
        wait::try_until(WAIT_TIMEOUT, || search(&registry, query, images / one_in)).await?;
        let mut samples = Vec::new();
        for _ in 0..SAMPLES {
            // A push before each search defeats any cache of answers.
            pushed += 1;
            registry.put_manifest("team/app-0", "latest", &manifest(&base, pushed)).await.expect("a put");
            samples.push(search(&registry, query, images / one_in).await?);
        }
        rows.push(Row::new(name, format!("{} ms", number(percentile(samples, 95))), format!("{TARGET_MS} ms")));
    }
    print_rows(&format!("Search of {} scanned images", number(images as f64)), &rows);
    Ok(())
}
