//! Blobs that the pull-through cache does not hold yet.

mod faults;
mod isolation;
mod streaming;

use http::{Method, StatusCode};
use proto::admin::SurveyPolicyRequest;
use tests::client::{HttpRequest, HttpResponse, StreamingResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, Sha256};
use tests::image::Blob;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::{Gate, Match, SourceRegistry};
use tests::wait;

const LAYER_BYTES: u64 = 1_500_000;
/// Where a held download pauses.
const HELD_BYTES: usize = 200_000;

/// A cluster that caches `source` under `hub`. The source's repository `app` has one layer.
struct Fixture {
    cluster: Cluster,
    source: SourceRegistry,
    layer: Content,
}

impl Fixture {
    async fn start(regions: usize) -> Fixture {
        let (cluster, source) = tokio::join!(Cluster::start(regions, Options::default()), SourceRegistry::start());
        let fixture = Fixture { cluster, source, layer: Content::new(1, LAYER_BYTES) };
        fixture.source.push_blob("app", &fixture.blob()).await;
        fixture.add_upstream("hub", &fixture.source, "").await;
        fixture
    }

    fn blob(&self) -> Blob {
        Blob::Generated(self.layer.clone())
    }

    async fn run(&self, command: &str) -> String {
        Operator(self.cluster.regions[0].endpoint()).run(command.trim()).await
    }

    async fn add_upstream(&self, name: &str, source: &SourceRegistry, flags: &str) {
        let (url, allowed) = (source.url(), source.allow_flags());
        self.run(&format!("upstream create {name} --prefix {name} --url {url} {allowed} {flags}")).await;
    }

    fn request(&self, method: Method, repository: &str) -> HttpRequest {
        HttpRequest::new(method, format!("/v2/{repository}/blobs/{}", self.layer.digest()))
    }

    async fn send(&self, request: HttpRequest) -> HttpResponse {
        self.cluster.at(0).send(request).await.expect("the response is complete")
    }

    async fn status(&self, method: Method, repository: &str) -> StatusCode {
        self.send(self.request(method, repository)).await.status
    }

    /// Pauses downloads of the layer until the gate is dropped.
    fn hold(&self) -> Gate {
        self.source.hold(Match::blobs().get().reference(self.layer.digest()), HELD_BYTES)
    }

    fn downloads(&self) -> usize {
        self.source.downloads(self.layer.digest())
    }

    /// Returns once the layer's first bytes have arrived.
    async fn begin_pull(&self, region: usize, repository: &str) -> Pull {
        let client = self.cluster.at(region);
        let opened = client.open(self.request(Method::GET, repository)).await;
        let mut response = opened.expect("the region answers");
        assert!(response.status == StatusCode::OK, "{:?}", response.read_all().await);
        let mut hash = Sha256::default();
        hash.update(&response.next().await.expect("there is a body").expect("the first bytes arrive"));
        Pull { _client: client, response, hash, digest: self.layer.digest().to_owned() }
    }

    async fn pull(&self, region: usize, repository: &str) {
        self.begin_pull(region, repository).await.finish().await.expect("the body is complete");
    }

    /// Waits until a region has a recorded replica of this many blobs. A blob counts once per repository.
    async fn await_held(&self, region: usize, blobs: u64) {
        wait::until("the blob to be recorded", WAIT_TIMEOUT, || async {
            let held = self.held(region).await?;
            if held == blobs { Ok(()) } else { Err(format!("{held} blobs")) }
        })
        .await;
    }

    async fn held(&self, region: usize) -> Result<u64, String> {
        let region = &self.cluster.regions[region];
        let admin = region.admin().await.expect("the node runs");
        let request = SurveyPolicyRequest { prefix: "hub".to_owned(), below: true, ..Default::default() };
        let survey = admin.client().survey_policy(request).await.map_err(|error| error.to_string())?;
        Ok(survey.regions.iter().filter(|row| row.region == region.name).map(|row| row.held_blobs).sum())
    }
}

struct Pull {
    /// Owns the connection.
    _client: Registry,
    response: StreamingResponse,
    hash: Sha256,
    digest: String,
}

impl Pull {
    /// Fails if the body is cut short. Panics if it is complete but wrong.
    async fn finish(mut self) -> Result<(), String> {
        while let Some(piece) = self.response.next().await {
            self.hash.update(&piece?);
        }
        assert_eq!(self.hash.finish(), self.digest, "a complete body has the wrong bytes");
        Ok(())
    }
}
