//! The time and compressed size of pages and searches, for an operator and for a namespace's admin.
//!
//! Requests are sent one at a time, and each follows a push. The images share few blobs. More blobs make the inventory
//! index larger and slower to build.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::{HttpRequest, Payload};
use tests::cluster::Cluster;
use tests::operator::Operator;
use tests::registry::Registry;
use tokio::time::Instant;

use super::results::{Results, memory_mb};
use super::seed::{self, LARGE};
use crate::options::Options;
use crate::report::{Row, percentile};

const P95_MS_MAX: f64 = 50.0;
const KILOBYTES_MAX: f64 = 60.0;
/// Five samples are above the p95.
const SAMPLES: usize = 100;
const PASSWORD: &str = "password-of-the-tenant";

/// `LARGE` stands for the largest repository, and `LAYER` for the digest of a layer that every repository has.
const PATHS: &[&str] = &[
    "/console/regions",
    "/console/repositories",
    "/console/repositories?prefix=team-0",
    "/console/repositories?q=service-99",
    "/console/repositories?q=e",
    "/console/repositories?q=LAYER",
    "/console/repository?name=LARGE",
    "/console/repository?name=LARGE&q=999",
    "/console/repository?name=LARGE&view=name",
    "/console/image?repository=LARGE&reference=latest",
    "/console/tag/history?repository=LARGE&tag=latest",
    "/console/image/manifest?repository=LARGE&reference=latest",
    "/console/namespaces",
    "/console/namespace?name=team-0",
    "/console/namespace/members?name=team-0",
    "/console/namespace/robots?name=team-0",
    "/console/namespace/policy?name=team-0",
    "/console/namespace/webhooks?name=team-0",
    "/console/namespace/activity?name=team-0",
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

/// The pages that have a row of their own.
const HIGHLIGHTS: &[(&str, &str)] = &[
    ("Prefix tree (p95)", "/console/repositories"),
    ("Newest tags of the largest repository (p95)", "/console/repository?name=LARGE"),
    ("Image page (p95)", "/console/image?repository=LARGE&reference=latest"),
];

/// Returns milliseconds and kilobytes.
async fn fetch(client: &Registry, path: &str) -> (f64, f64) {
    let (request, started) = (HttpRequest::new(Method::GET, path).header("accept-encoding", "gzip"), Instant::now());
    let response = client.expect(request, StatusCode::OK).await.expect("a page");
    (started.elapsed().as_secs_f64() * 1e3, response.body.len() as f64 / 1e3)
}

pub(crate) async fn measure(options: &Options, cluster: &Cluster, results: &mut Results) {
    let (cli, operator) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let user = HttpRequest::new(Method::PUT, "/api/v1/users/tenant").header("content-type", "application/json");
    let password = Payload::Literal(json!({ "password": PASSWORD }).to_string().into());
    operator.expect(user.payload(password), StatusCode::CREATED).await.expect("a new user");
    cli.run("grant tenant admin team-0").await;
    let tenant = Registry::at(format!("tenant:{PASSWORD}@{}", cluster.regions[0].http));
    let (idle_mb, (first_ms, _)) = (memory_mb(cluster), fetch(&operator, "/api/v1/usage").await);
    let first = format!("{:.1} s and {:.0} MB", first_ms / 1e3, memory_mb(cluster) - idle_mb);
    results.rows.push(Row::new("First listing, which builds the inventory index", first, "–"));
    eprintln!("{:<50} {:<8} {:>7} {:>7} {:>7}", "PAGE", "VIEWER", "P50 MS", "P95 MS", "GZIP KB");
    let (image, mut number, mut pages) = (seed::image(0), options.repositories(), Vec::new());
    let samples = if options.quick { SAMPLES / 10 } else { SAMPLES };
    for (viewer, client) in [("operator", &operator), ("tenant", &tenant)] {
        for name in PATHS.iter().filter(|path| viewer == "operator" || !path.contains("/admin/")) {
            let path = name.replace("LARGE", LARGE).replace("LAYER", &image.blobs[1].digest());
            let (mut times, mut kilobytes) = (Vec::new(), 0.0_f64);
            for _ in 0..samples {
                // A push before each request defeats any cache of answers.
                number += 1;
                operator.put_manifest(LARGE, "latest", &seed::manifest(&image, number)).await.expect("a put");
                let (ms, size) = fetch(client, &path).await;
                times.push(ms);
                kilobytes = kilobytes.max(size);
            }
            let [p50, p95] = [50, 95].map(|percent| percentile(times.iter().copied(), percent));
            eprintln!("{name:<50} {viewer:<8} {p50:>7.1} {p95:>7.1} {kilobytes:>7.1}");
            pages.push((name, p95, kilobytes));
        }
    }
    let slowest = percentile(pages.iter().map(|(_, p95, _)| *p95), 100);
    results.add(&format!("The slowest of {} URLs (p95)", PATHS.len()), slowest, P95_MS_MAX, "ms");
    for (row, path) in HIGHLIGHTS {
        let viewers = pages.iter().filter(|(name, ..)| *name == path).map(|(_, p95, _)| *p95);
        results.add(row, percentile(viewers, 100), P95_MS_MAX, "ms");
    }
    let largest = percentile(pages.iter().map(|(.., kilobytes)| *kilobytes), 100);
    results.add("Largest page, compressed, without its assets", largest, KILOBYTES_MAX, "kB");
}
