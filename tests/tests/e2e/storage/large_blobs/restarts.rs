//! A node that is killed late in an upload repeats a bounded amount of work, and so do its peers.

use tests::content::Content;
use tests::upload::{Style, Upload};

use super::fixture::{Fixture, MIB, Stores};

/// The offsets at which nodes are killed.
const MID_REQUEST: u64 = 104 * MIB;
const BETWEEN_REQUESTS: u64 = 112 * MIB;
const LAYER_BYTES: u64 = 121 * MIB;
/// Below the last checkpoint before the first kill. It covers the unsent parts, and the new bytes up to the next kill.
const WORK_BYTES_MAX: u64 = 88 * MIB;

async fn assert_progress_survives(stores: Stores) {
    let Some(mut fixture) = Fixture::start(3, stores).await else { return };
    let layer = Content::new(1, LAYER_BYTES);
    let registry = fixture.cluster.at(0);
    let start = fixture.counters();
    let mut upload = Upload::open(&registry, "app", &layer).await.expect("an upload opens");

    let mut at_kill = Vec::new();
    let kill_receiver = async {
        fixture.await_received(&start, MID_REQUEST).await;
        at_kill = fixture.counters();
        fixture.cluster.kill(0);
    };
    upload.interrupt(0..MID_REQUEST, kill_receiver).await;
    assert!(!at_kill.is_empty(), "the request ended before every region had received its bytes");
    fixture.cluster.restart(0);
    fixture.cluster.await_ready().await;
    let offset = upload.offset().await.expect("the node responds").expect("the session survives");
    assert!((MID_REQUEST - 32 * MIB..MID_REQUEST).contains(&offset), "the upload resumes at {offset}");
    upload.patch(offset..BETWEEN_REQUESTS).await.expect("the upload resumes");
    fixture.await_received(&start, BETWEEN_REQUESTS).await;
    fixture.assert_bounded("after a kill during a request", &at_kill, WORK_BYTES_MAX);

    at_kill = fixture.counters();
    kill_and_restart(&mut fixture, &[0]).await;
    assert_eq!(upload.offset().await.expect("the node responds"), Some(BETWEEN_REQUESTS));
    let kill_others = async {
        fixture.await_received(&start, LAYER_BYTES).await;
        fixture.assert_bounded("after a kill between requests", &at_kill, WORK_BYTES_MAX);
        at_kill = fixture.counters();
        kill_and_restart(&mut fixture, &[1, 2]).await;
    };
    upload.finish(Style::StreamedPatch, BETWEEN_REQUESTS, kill_others).await.expect("the layer is accepted");
    fixture.tag("app", &layer).await;
    fixture.await_complete("app").await;
    fixture.assert_bounded("after a kill of the other regions", &at_kill, WORK_BYTES_MAX);

    tokio::join!(fixture.pull(0, "app", &layer), fixture.pull(1, "app", &layer), fixture.pull(2, "app", &layer));
    fixture.finish().await;
}

async fn kill_and_restart(fixture: &mut Fixture, regions: &[usize]) {
    for region in regions {
        fixture.cluster.kill(*region);
        fixture.cluster.restart(*region);
    }
    fixture.cluster.await_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn progress_on_disks_survives_the_restart_of_any_node() {
    assert_progress_survives(Stores::Disks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn progress_in_buckets_survives_the_restart_of_any_node() {
    assert_progress_survives(Stores::Buckets).await;
}
