//! Clients that join the download of a cold cache long after it has begun share it, also with a bucket.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, StreamingResponse};
use tests::cluster::WAIT_TIMEOUT;
use tests::content::Content;
use tests::image::Blob;
use tests::metrics::metric;
use tests::registry::Registry;
use tests::source_registry::{Fault, Gate, Match, SourceRegistry};
use tests::wait;

use super::fixture::{Fixture, MIB, SMALL_DISK_BYTES, Stores};

const CLIENTS: u32 = 20;
/// The last clients arrive after a second download has begun.
const STAGGER: Duration = Duration::from_millis(800);

/// A download that is held shortly before its end.
struct ColdCache {
    fixture: Fixture,
    /// Owns the connections of all clients.
    registry: Registry,
    source: SourceRegistry,
    layer: Content,
    gate: Gate,
}

impl ColdCache {
    async fn start(stores: Stores, held_at: u64) -> Option<ColdCache> {
        let fixture = Fixture::start(1, stores).await?;
        let layer = Content::new(1, held_at + MIB);
        let source = SourceRegistry::in_memory().await;
        source.push_blob("app", &Blob::Generated(layer.clone())).await;
        fixture
            .run(&format!("upstream create hub --url {} {} --timeout 10s", source.url(), source.allow_flags()))
            .await;
        let gate = source.hold_once(Match::blobs().get(), held_at as usize);
        let cache = ColdCache { registry: fixture.cluster.at(0), fixture, source, layer, gate };
        // A client that kept reading could fall behind, and would then use up the second download.
        cache.read(1).await;
        wait::until("the download to be held", WAIT_TIMEOUT, || async {
            let name = r#"longshore_upstream_downloaded_bytes_total{upstream="hub"}"#;
            let bytes = metric(&cache.fixture.cluster.regions[0], name).await?;
            if bytes >= held_at - MIB { Ok(()) } else { Err(bytes.to_string()) }
        })
        .await;
        Some(cache)
    }

    async fn open(&self) -> StreamingResponse {
        let request = HttpRequest::new(Method::GET, format!("/v2/hub/app/blobs/{}", self.layer.digest()));
        let response = self.registry.open(request).await.expect("the node responds");
        assert_eq!(response.status, StatusCode::OK);
        response
    }

    /// Reads at least the first `bytes`, and disconnects.
    async fn read(&self, bytes: u64) {
        let mut response = self.open().await;
        let mut received = 0;
        while received < bytes {
            let piece = tokio::time::timeout(WAIT_TIMEOUT, response.next()).await.expect("the client gets data");
            received += piece.expect("the body continues").expect("the body is intact").len() as u64;
        }
    }

    async fn read_staggered(&self, bytes: u64) {
        let read = async |number| {
            tokio::time::sleep(STAGGER * number).await;
            self.read(bytes).await;
        };
        join_all((0..CLIENTS).map(read)).await;
    }

    /// Omits the request with which the node resumes a download that has been held for too long.
    fn downloads(&self) -> usize {
        let requests = self.source.requests(Match::blobs().get());
        let offset = |range: &str| range.trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap_or(0_u64);
        requests.iter().filter(|request| offset(request.header("range")) < self.layer.len() - 2 * MIB).count()
    }

    async fn release_and_verify(&self, response: StreamingResponse) {
        self.gate.release();
        let body = response.hash_body().await;
        assert_eq!(body.sha256, self.layer.digest(), "the client got {body:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn late_clients_need_no_second_download_if_the_disk_has_space() {
    let Some(cache) = ColdCache::start(Stores::Buckets, 300 * MIB).await else { return };
    cache.read_staggered(2 * MIB).await;
    assert_eq!(cache.downloads(), 1);
    cache.release_and_verify(cache.open().await).await;
    cache.fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn late_clients_share_a_second_download_if_the_disk_is_small() {
    let Some(cache) = ColdCache::start(Stores::BucketsWithSmallDisks, SMALL_DISK_BYTES).await else { return };
    tokio::join!(cache.read(20 * MIB), cache.read(20 * MIB), cache.read_staggered(1));
    let latest = cache.open().await;
    cache.release_and_verify(latest).await;
    assert_eq!(cache.downloads(), 2);
    cache.fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn refused_second_download_is_logged_and_its_clients_wait_for_the_first() {
    let Some(cache) = ColdCache::start(Stores::BucketsWithSmallDisks, SMALL_DISK_BYTES).await else { return };
    cache.source.inject_times(Match::blobs().get(), 1, Fault::Status(404));
    let (late, ()) = tokio::join!(cache.open(), cache.read(2));
    let log = fs::read_to_string(cache.fixture.cluster.regions[0].process().log()).expect("the node has a log");
    assert!(log.contains("upstream_blob_failed"), "{log}");
    cache.release_and_verify(late).await;
}
