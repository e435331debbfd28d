//! Clients do not notice a bucket that throttles, loses requests, answers slowly or refuses one object.

use std::fs;
use std::time::Duration;

use http::{Method, StatusCode};
use tests::bucket::proxy::{Fault, Proxy};
use tests::bucket::{MinioServer, unreliable};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::{scale, wait};

use crate::storage::bucket::{ALLOWED_LOG_CODES, LAYER_SIZES};

/// A cluster whose first region has a bucket, and an image that no client has pulled yet.
struct Fixture {
    cluster: Cluster,
    proxy: Proxy,
    image: Image,
    _server: MinioServer,
    _directory: tempfile::TempDir,
}

impl Fixture {
    async fn start(regions: usize) -> Option<Fixture> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let server = MinioServer::start_or_skip(directory.path(), &["only"])?;
        let proxy = unreliable::proxy(server.address(), scale::seed("unreliable requests"));
        let mut options = Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() };
        options.region_settings.insert(NAMES[0], server.settings_via(proxy.address(), "only", "blobs"));
        let cluster = Cluster::start(regions, options).await;
        let image = Image::new(1, &LAYER_SIZES[..1]);
        unreliable::push(&cluster.at(0), &image).await.expect("the push succeeds");
        Some(Fixture { cluster, proxy, image, _server: server, _directory: directory })
    }

    /// Applies `fault` to every request for some time.
    async fn fail_for(&self, fault: Fault, seconds: u64) {
        self.proxy.set_faults(&[(fault, 1000)]);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.proxy.heal();
    }

    async fn push_and_pull(&self) {
        let registry = self.cluster.at(0);
        let other = Image::new(2, &LAYER_SIZES[..1]);
        let results = tokio::join!(unreliable::push(&registry, &other), unreliable::pull(&registry, &self.image));
        assert!(matches!(results, (Ok(()), Ok(()))), "{results:?}");
    }

    /// Waits for the local record of a finished scrub that contains `line`.
    async fn await_scrub(&self, line: &str) -> String {
        wait::until("a scrub to finish", WAIT_TIMEOUT, || async {
            let file = self.cluster.regions[0].files("SCRUB").pop().unwrap_or_default();
            let record = fs::read_to_string(file).unwrap_or_default();
            if record.contains("after = \n") && record.contains(line) { Ok(record) } else { Err(record) }
        })
        .await
    }
}

async fn assert_absorbed(fault: Fault, seconds: u64) {
    let Some(fixture) = Fixture::start(1).await else { return };
    tokio::join!(fixture.fail_for(fault, seconds), fixture.push_and_pull());
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn throttling_fails_no_client() {
    assert_absorbed(Fault::SlowDown, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn unanswered_requests_fail_no_client() {
    assert_absorbed(Fault::Unanswered, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn slow_bucket_recovers_from_an_outage() {
    let Some(fixture) = Fixture::start(1).await else { return };
    let outage = async {
        fixture.fail_for(Fault::Unreachable, 12).await;
        fixture.proxy.set_faults(&[(Fault::Delayed, 1000)]);
    };
    tokio::join!(outage, fixture.push_and_pull());
    fixture.proxy.heal();
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn other_region_waits_for_the_bucket_of_the_only_holder() {
    let Some(fixture) = Fixture::start(2).await else { return };
    Operator(fixture.cluster.regions[0].endpoint()).run(&format!("pause {}", NAMES[1])).await;
    let blob = Image::new(3, &LAYER_SIZES[..1]).blobs.remove(1);
    fixture.cluster.at(0).push_blob("team/app", &blob).await.expect("the push succeeds");
    let other = fixture.cluster.at(1);
    let digest = blob.digest();
    let ((), pulled) =
        tokio::join!(fixture.fail_for(Fault::SlowDown, 5), other.pull_blob("team/app", &digest, blob.len()));
    pulled.expect("the pull succeeds");
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn archived_object_is_reported_and_affects_no_other() {
    let Some(fixture) = Fixture::start(1).await else { return };
    let registry = fixture.cluster.at(0);
    fixture.proxy.set_faults(&unreliable::FAULTS);
    unreliable::add_archived_blob(&registry).await;
    registry.expect(HttpRequest::new(Method::GET, "/readyz?for=push"), StatusCode::OK).await.expect("it is ready");
    fixture.push_and_pull().await;
    let operator = Operator(fixture.cluster.regions[0].endpoint());
    operator.start_scrub().await.expect("the scrub starts");
    fixture.await_scrub("copies = 5\ndamaged = 1").await;
    let status = operator.run("status --json").await;
    assert!(status.contains("objects_unreadable") && status.contains("InvalidObjectState"), "{status}");
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn scrub_record_outlives_the_local_disk() {
    let Some(mut fixture) = Fixture::start(1).await else { return };
    let record = fixture.await_scrub("damaged = 0").await;
    fixture.cluster.stop(0).await;
    fs::remove_file(&fixture.cluster.regions[0].files("SCRUB")[0]).expect("the record is deleted");
    fixture.cluster.restart(0);
    assert_eq!(fixture.await_scrub("damaged = 0").await, record);
    fixture.cluster.await_ready().await;
    fixture.cluster.finish().await;
}
