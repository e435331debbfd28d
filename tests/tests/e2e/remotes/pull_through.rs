//! Manifests, tag lists and referrers from another registry: through the cache, and during a cut-over.

mod cutover;
mod freshness;
mod lists;
mod regions;
mod routes;
mod upstreams;

use http::Method;
use serde_json::Value;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::source_registry::{Match, SourceRegistry};
use tests::wait;

const TAG: &str = "hub/app/manifests/v1";

fn image(seed: u64) -> Image {
    Image::new(seed, &[500])
}

/// A cluster, and a source whose `app:v1` is `image(1)`.
struct Fixture {
    cluster: Cluster,
    source: SourceRegistry,
}

impl Fixture {
    async fn start(regions: usize, options: Options) -> Fixture {
        let (cluster, source) = tokio::join!(Cluster::start(regions, options), SourceRegistry::start());
        source.push_image("app", "v1", &image(1)).await;
        Fixture { cluster, source }
    }

    /// One region that caches the source under `hub`.
    async fn cache(flags: &str) -> Fixture {
        let fixture = Fixture::start(1, Options::default()).await;
        fixture.configure(flags).await;
        fixture
    }

    /// Adds or replaces the upstream, which also makes the nodes forget its answers and failures.
    async fn configure(&self, flags: &str) {
        let (url, allowed) = (self.source.url(), self.source.allow_flags());
        // A busy test machine must not look like a slow upstream.
        let timeout = if flags.contains("--timeout") { "" } else { " --timeout 10s" };
        self.run(&format!("upstream create hub --replace --url {url} {allowed}{timeout} {flags}")).await;
        self.source.clear_log();
    }

    fn operator(&self) -> Operator {
        Operator(self.cluster.regions[0].endpoint())
    }

    async fn run(&self, command: &str) -> String {
        self.operator().run(command.trim()).await
    }

    async fn assert_refused(&self, command: &str, reason: &str) {
        let error = self.operator().try_run(command).await.expect_err(command);
        assert!(error.contains(reason), "{error}");
    }

    async fn send(&self, region: usize, method: Method, path: &str) -> HttpResponse {
        self.cluster.at(region).send(HttpRequest::new(method, format!("/v2/{path}"))).await.expect("the region answers")
    }

    async fn get(&self, path: &str) -> HttpResponse {
        self.send(0, Method::GET, path).await
    }

    /// Waits until `path` is served as `image` without a warning.
    async fn await_current(&self, path: &str, image: &Image) {
        wait::until("a current manifest", WAIT_TIMEOUT, || async {
            let response = self.get(path).await;
            let is_current = response.body == image.manifest.body && response.header("warning").is_empty();
            if is_current { Ok(()) } else { Err(format!("{response:?}")) }
        })
        .await;
    }

    /// The HEAD and GET requests for manifests that the source has received.
    fn manifest_requests(&self) -> (usize, usize) {
        (self.source.count(Match::manifests().head()), self.source.count(Match::manifests().get()))
    }

    /// The tags, or the digests of the referrers, on all pages.
    async fn list(&self, path: &str) -> Vec<String> {
        let (mut path, mut names) = (path.to_owned(), Vec::new());
        for _ in 0..20 {
            let response = self.get(&path).await;
            let page = json(&response);
            let entries = page["tags"].as_array().or(page["manifests"].as_array()).expect("a list");
            names.extend(entries.iter().filter_map(|it| it.as_str().or(it["digest"].as_str())).map(str::to_owned));
            let Some((next, _)) = response.header("link").split_once('>') else { return names };
            path = next.trim_start_matches("</v2/").to_owned();
        }
        panic!("the list does not end: {names:?}");
    }
}

fn json(response: &HttpResponse) -> Value {
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_slice(&response.body).expect("JSON")
}

/// `warning` is the first word of the warning's text, or empty.
#[track_caller]
fn assert_serves(response: &HttpResponse, image: &Image, warning: &str) {
    assert!(response.body == image.manifest.body, "{response:?}");
    let text = response.header("warning").trim_start_matches("299 - \"");
    assert_eq!(text.split(':').next(), Some(warning), "{response:?}");
}

fn sorted_digests(images: &[&Image]) -> Vec<String> {
    let mut digests: Vec<String> = images.iter().map(|image| image.manifest.digest.clone()).collect();
    digests.sort();
    digests
}
