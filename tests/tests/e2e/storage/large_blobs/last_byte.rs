//! The work that is left after the last byte of a body.

use tests::content::Content;
use tests::upload::Style;

use super::fixture::{Fixture, MIB, Stores};

/// With `majority`, the third region is beyond the durability, and must receive during the upload all the same.
async fn assert_little_work_is_left(stores: Stores) {
    let Some(fixture) = Fixture::start(3, stores).await else { return };
    fixture.run("policy set all --durability all").await;
    for (seed, repository, style) in [(1, "all", Style::SinglePut), (2, "majority", Style::StreamedPatch)] {
        let layer = Content::new(seed, 64 * MIB + 17);
        let start = fixture.counters();
        let mut at_last_byte = Vec::new();
        let hold = async {
            fixture.await_received(&start, layer.len()).await;
            at_last_byte = fixture.counters();
        };
        fixture.push(repository, &layer, style, hold).await;
        fixture.await_complete(repository).await;
        fixture.assert_bounded(&format!("after the last byte of a {style:?}"), &at_last_byte, 32 * MIB);
        fixture.pull(2, repository, &layer).await;
    }
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn three_regions_with_disks_store_a_layer_while_it_arrives() {
    assert_little_work_is_left(Stores::Disks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn three_regions_with_buckets_store_a_layer_while_it_arrives() {
    assert_little_work_is_left(Stores::Buckets).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn slow_bucket_of_a_required_region_slows_the_body() {
    let Some(fixture) = Fixture::start(2, Stores::Buckets).await else { return };
    fixture.bucket_links[1].throttle(4 * MIB);
    let layer = Content::new(1, 160 * MIB);
    let mut at_last_byte = Vec::new();
    fixture.push("app", &layer, Style::SinglePut, async { at_last_byte = fixture.counters() }).await;
    fixture.assert_bounded("after the last byte", &at_last_byte, 96 * MIB);
    fixture.finish().await;
}
