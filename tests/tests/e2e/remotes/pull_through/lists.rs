//! Tag lists and referrers through the cache.

use std::time::Duration;

use http::Method;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::source_registry::{Fault, Match};
use tests::wait;

use super::{Fixture, TAG, assert_serves, image, sorted_digests};

#[tokio::test]
#[ignore = "runs by area"]
async fn tag_list_has_upstream_and_cached_tags_in_pages() {
    let fixture = Fixture::cache("").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.delete_tag("app", "v1").await;
    for tag in ["z", "B", "a", "v2"] {
        fixture.source.push_image("app", tag, &image(2)).await;
    }
    assert_eq!(fixture.list("hub/app/tags/list?n=2").await, ["B", "a", "v1", "v2", "z"]);
    assert_eq!(fixture.source.count(Match::tags()), 1);
    assert_eq!(fixture.get("hub/unknown/tags/list").await.code(), "NAME_UNKNOWN");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn outage_gives_the_last_list_and_never_an_empty_one() {
    let fixture = Fixture::cache("--ttl 0s").await;
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1"]);
    fixture.source.inject(Match::any(), Fault::Status(502));
    assert!(fixture.get("hub/app/tags/list").await.is_marked_stale());
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1"]);
    assert_eq!(fixture.get("hub/other/tags/list").await.status, 503);
    assert_eq!(fixture.get(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await.status, 503);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn last_tag_list_survives_a_restart_and_goes_with_its_upstream() {
    let mut fixture = Fixture::cache("--ttl 0s").await;
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1"]);
    fixture.source.push_image("app", "v2", &image(2)).await;
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1", "v2"]);
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.set_down(true);
    fixture.cluster.kill(0);
    fixture.cluster.restart(0);
    fixture.cluster.await_ready().await;
    assert!(fixture.get("hub/app/tags/list").await.is_marked_stale());
    assert_eq!(fixture.list("hub/app/tags/list?n=1").await, ["v1", "v2"]);

    fixture.run("upstream remove hub --keep-images").await;
    let directory = fixture.cluster.regions[0].data().join("tag-lists");
    wait::until("the list to leave the disk", WAIT_TIMEOUT, || async {
        let files = std::fs::read_dir(&directory).unwrap().count();
        if files == 0 { Ok(()) } else { Err(format!("{files} files")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_region_has_the_last_tag_list_after_a_restart() {
    let mut fixture = Fixture::start(3, Options::default()).await;
    fixture.configure("").await;
    let leader = fixture.cluster.leader().await;
    assert_eq!(fixture.send(leader, Method::GET, "hub/app/tags/list").await.status, 200);
    fixture.source.set_down(true);
    (0..3).for_each(|region| fixture.cluster.kill(region));
    (0..3).for_each(|region| fixture.cluster.restart(region));
    fixture.cluster.await_ready().await;
    for region in [1, 2, 0].map(|offset| (leader + offset) % 3) {
        let response = fixture.send(region, Method::GET, "hub/app/tags/list").await;
        assert!(response.is_marked_stale() && response.text().contains("v1"), "{response:?}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn referrers_come_from_the_api_or_the_referrers_tag() {
    let fixture = Fixture::cache("").await;
    for (repository, has_api) in [("api", true), ("tag", false)] {
        fixture.source.set_referrers_api(has_api);
        fixture.source.push_image(repository, "v1", &image(1)).await;
        let first = fixture.source.push_referrer(repository, &image(1).manifest, 2).await;
        let second = fixture.source.push_referrer(repository, &image(1).manifest, 3).await;
        assert_serves(&fixture.get(&format!("hub/{repository}/manifests/{}", first.manifest.digest)).await, &first, "");
        let path = format!("hub/{repository}/referrers/{}", image(1).manifest.digest);
        assert_eq!(fixture.list(&format!("{path}?n=1")).await, sorted_digests(&[&first, &second]));
        assert!(fixture.list(&format!("{path}?artifactType=other")).await.is_empty());
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pulled_signature_is_found_with_the_upstream_stopped() {
    let fixture = Fixture::cache("").await;
    let signature = fixture.source.push_referrer("app", &image(1).manifest, 2).await;
    fixture.run(&format!("upstream warm hub/app@{}", signature.manifest.digest)).await;
    fixture.source.set_down(true);
    let response = fixture.get(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await;
    assert!(response.header("warning").contains("stale: partial list"), "{response:?}");
    let listed = fixture.list(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await;
    assert_eq!(listed, sorted_digests(&[&signature]));
    fixture.cluster.at(0).pull_image("hub/app", &listed[0], &signature).await.unwrap();
}

#[tokio::test]
#[ignore = "runs by area"]
async fn first_tag_list_is_complete_or_an_error() {
    let fixture = Fixture::cache("--timeout 100ms").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.push_image("app", "v2", &image(2)).await;
    fixture.source.inject(Match::tags(), Fault::Status(502));
    assert_eq!(fixture.get("hub/app/tags/list").await.status, 503);
    fixture.source.clear_faults();
    fixture.source.inject(Match::tags(), Fault::Delay(Duration::from_secs(1)));
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1", "v2"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn first_referrers_list_waits_for_a_slow_upstream() {
    let fixture = Fixture::cache("--timeout 3s").await;
    let pulled = fixture.source.push_referrer("app", &image(1).manifest, 2).await;
    let other = fixture.source.push_referrer("app", &image(1).manifest, 3).await;
    assert_serves(&fixture.get(&format!("hub/app/manifests/{}", pulled.manifest.digest)).await, &pulled, "");
    fixture.source.inject(Match::referrers(), Fault::Delay(Duration::from_millis(3500)));
    let listed = fixture.list(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await;
    assert_eq!(listed, sorted_digests(&[&pulled, &other]));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn referrers_tag_that_replaces_a_failing_api_has_a_warning() {
    let fixture = Fixture::cache("").await;
    fixture.source.set_referrers_api(false);
    let signature = fixture.source.push_referrer("app", &image(1).manifest, 2).await;
    fixture.source.inject(Match::referrers(), Fault::Status(500));
    let response = fixture.get(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await;
    assert!(response.is_marked_stale() && response.text().contains(&signature.manifest.digest), "{response:?}");
}
