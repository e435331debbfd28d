//! Which regions receive a layer during its upload, and what they keep if it fails.

use tests::config::quoted;
use tests::content::Content;
use tests::registry::RegistryError;
use tests::upload::{Style, Upload};
use tokio::time::Instant;

use super::fixture::{Fixture, MIB, Stores};

const LAYER_BYTES: u64 = 32 * MIB;
/// Raft, heartbeats and small blobs.
const BACKGROUND_BYTES_MAX: u64 = MIB;

/// Pushes a layer, and returns the bytes that the third region has received by its last byte.
async fn bytes_into_tokyo(fixture: &Fixture, repository: &str, seed: u64) -> u64 {
    let start = fixture.counters();
    let mut received = None;
    let at_last_byte = async { received = Some(fixture.counters_since(&start)[2].from_peers) };
    fixture.push(repository, &Content::new(seed, LAYER_BYTES), Style::StreamedPatch, at_last_byte).await;
    received.expect("the last byte was sent")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn relay_obeys_placement_residency_pauses_and_bandwidth_limits() {
    let Some(mut fixture) = Fixture::start(3, Stores::Disks).await else { return };
    let cases = [
        (1, "placed", "policy set placed --placement paris,virginia"),
        (2, "resident", "policy set resident --placement paris,virginia --residency strict"),
        (3, "paused", "pause tokyo"),
    ];
    for (seed, repository, command) in cases {
        fixture.run(command).await;
        let received = bytes_into_tokyo(&fixture, repository, seed).await;
        assert!(received < BACKGROUND_BYTES_MAX, "tokyo received {received} bytes after `{command}`");
    }
    fixture.run("resume tokyo").await;
    fixture.await_complete("paused").await;

    fixture.cluster.stop(2).await;
    fixture.cluster.configure(2, &[("replication.bandwidth", quoted("128KiB/s"))]);
    fixture.cluster.restart(2);
    fixture.cluster.await_ready().await;
    fixture.cluster.await_round_trips().await;
    // A replica that durability needs is exempt from the limit, and tokyo could be chosen for it.
    fixture.run("policy set limited --durability local --yes").await;
    let started = Instant::now();
    let received = bytes_into_tokyo(&fixture, "limited", 4).await;
    // A limit allows a burst. A push that waited for tokyo would have sent it the whole layer.
    let allowed = (8 * MIB + started.elapsed().as_secs() * MIB / 8).min(LAYER_BYTES - MIB);
    assert!(received < allowed, "tokyo received {received} bytes in {:?}", started.elapsed());
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cancelled_and_mismatched_uploads_leave_nothing_in_any_region() {
    let Some(fixture) = Fixture::start(3, Stores::Buckets).await else { return };
    let minio = fixture.minio.as_ref().expect("the regions have buckets");
    let registry = fixture.cluster.at(0);
    let layer = Content::new(1, LAYER_BYTES + 1);
    for is_cancelled in [true, false] {
        let start = fixture.counters();
        let mut upload = Upload::open(&registry, "app", &layer).await.expect("an upload opens");
        upload.patch(0..LAYER_BYTES).await.expect("the chunk is accepted");
        fixture.await_received(&start, LAYER_BYTES).await;
        assert!(minio.uploads().len() >= 3, "a region has no multipart upload: {:?}", minio.uploads());
        if is_cancelled {
            upload.cancel().await.expect("the upload is cancelled");
        } else {
            let closed = upload.close().await;
            let is_refused = matches!(&closed, Err(RegistryError::Unexpected(text)) if text.contains("DIGEST_INVALID"));
            assert!(is_refused, "the last byte is missing, but the result is {closed:?}");
        }
        fixture.await_no_leftovers().await;
        assert!(minio.objects("/large/").is_empty());
    }
    fixture.finish().await;
}
