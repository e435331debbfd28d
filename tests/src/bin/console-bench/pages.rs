//! The time and compressed size of pages and searches, for an operator and for a tenant.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::Cluster;
use tests::operator::Operator;
use tests::registry::Registry;
use tokio::time::Instant;

use crate::seed::{self, LARGE};
use crate::{memory_mb, verdict};

const P95_MS_MAX: f64 = 50.0;
const KILOBYTES_MAX: f64 = 60.0;
const SAMPLES: usize = 60;

/// `LARGE` stands for the largest repository, and `LAYER` for the digest of a layer that every repository has.
const PATHS: &[&str] = &[
    "/console",
    "/console/repositories",
    "/console/repositories?prefix=team-0",
    "/console/repositories?q=service-99",
    "/console/repositories?q=e",
    "/console/repositories?q=LAYER",
    "/console/repository?name=LARGE",
    "/console/repository?name=LARGE&q=999",
    "/console/image?repository=LARGE&reference=latest",
    "/console/tag/history?repository=LARGE&tag=latest",
    "/console/trash",
    "/console/account",
    "/console/admin/policies",
    "/console/admin/people",
    "/console/admin/webhooks",
    "/console/admin/audit",
    "/console/admin/regions",
    "/api/v1/repositories",
    "/api/v1/repositories/LARGE/tags?sort=pushed",
    "/api/v1/repositories/LARGE/images",
    "/api/v1/search?q=no-such-name",
    "/api/v1/usage?sort=size",
    "/api/v1/usage/unused?window=1s",
    "/v1/search?q=service",
];

/// Returns milliseconds and kilobytes.
async fn fetch(client: &Registry, path: &str) -> (f64, f64) {
    let (request, started) = (HttpRequest::new(Method::GET, path).header("accept-encoding", "gzip"), Instant::now());
    let response = client.expect(request, StatusCode::OK).await.expect("a page");
    (started.elapsed().as_secs_f64() * 1e3, response.body.len() as f64 / 1e3)
}

pub(crate) async fn measure(cluster: &Cluster, scale: u64) -> bool {
    let (cli, operator) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let secret = cli.run("robot create tenant").await;
    cli.run("grant tenant pull team-0").await;
    let tenant = Registry::at(format!("tenant:{}@{}", secret.trim(), cluster.regions[0].http));
    let (idle_mb, (first_ms, _)) = (memory_mb(cluster), fetch(&operator, "/api/v1/repositories").await);
    println!("{scale} repositories, and {scale} tags in one of them");
    println!("The first listing builds the index: {first_ms:.0} ms, {idle_mb:.0} -> {:.0} MB\n", memory_mb(cluster));
    println!("{:<50} {:<8} {:>7} {:>7} {:>7}", "PAGE", "VIEWER", "P50 MS", "P95 MS", "GZIP KB");
    let (image, mut number, mut are_all_met) = (seed::image(0), scale, true);
    for (viewer, client) in [("operator", &operator), ("tenant", &tenant)] {
        for name in PATHS.iter().filter(|path| viewer == "operator" || !path.contains("/admin/")) {
            let path = name.replace("LARGE", LARGE).replace("LAYER", &image.blobs[1].digest());
            let (mut times, mut kilobytes) = (Vec::new(), 0.0_f64);
            for _ in 0..SAMPLES {
                // A push before each request defeats any cache of answers.
                number += 1;
                operator.put_manifest(LARGE, "latest", &seed::manifest(&image, number)).await.expect("a put");
                let (ms, size) = fetch(client, &path).await;
                times.push(ms);
                kilobytes = kilobytes.max(size);
            }
            times.sort_by(f64::total_cmp);
            let [p50, p95] = [50, 95].map(|percent| times[(SAMPLES * percent).div_ceil(100) - 1]);
            let is_met = p95 < P95_MS_MAX && kilobytes < KILOBYTES_MAX;
            println!("{name:<50} {viewer:<8} {p50:>7.1} {p95:>7.1} {kilobytes:>7.1}  {}", verdict(is_met));
            are_all_met &= is_met;
        }
    }
    are_all_met
}
