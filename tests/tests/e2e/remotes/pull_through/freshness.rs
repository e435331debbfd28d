//! The rows of the manual's freshness table.

use http::Method;
use tests::cluster::WAIT_TIMEOUT;
use tests::source_registry::{Fault, Match};
use tests::wait;

use super::{Fixture, TAG, assert_serves, image, json};

#[tokio::test]
#[ignore = "runs by area"]
async fn recent_tag_and_cached_digest_need_no_upstream() {
    let fixture = Fixture::cache("").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.push_image("app", "v1", &image(2)).await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    assert_serves(&fixture.get(&format!("hub/app/manifests/{}", image(1).manifest.digest)).await, &image(1), "");
    assert_eq!(fixture.manifest_requests(), (1, 1));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn unchanged_tag_costs_one_head_and_no_log_entry() {
    let fixture = Fixture::cache("--ttl 0s").await;
    // Ticks and pull reports also advance the revision, but not between every two requests.
    wait::until("two checks at one revision", WAIT_TIMEOUT, || async {
        let first = fixture.get(TAG).await;
        fixture.source.clear_log();
        let second = fixture.get(TAG).await;
        assert_eq!(fixture.manifest_requests(), (1, 0));
        let third = fixture.get(TAG).await;
        let revisions = [first, second, third].map(|it| it.header("longshore-revision").parse::<u64>().unwrap());
        if revisions[0] == revisions[2] { Ok(()) } else { Err(format!("{revisions:?}")) }
    })
    .await;
}

#[tokio::test]
async fn moved_tag_is_fetched_by_digest_after_its_ttl() {
    let fixture = Fixture::cache("--ttl 200ms").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.push_image("app", "v1", &image(2)).await;
    fixture.await_current(TAG, &image(2)).await;
    assert_eq!(fixture.source.count(Match::manifests().get().reference(&image(2).manifest.digest)), 1);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn slow_check_does_not_move_a_tag_back() {
    let fixture = Fixture::cache("").await;
    let gate = fixture.source.hold_once(Match::manifests().head(), 0);
    tokio::join!(fixture.get(TAG), async {
        gate.reached().await;
        fixture.source.push_image("app", "v1", &image(2)).await;
        fixture.run("upstream warm hub/app:v1").await;
        gate.release();
    });
    assert_serves(&fixture.get(TAG).await, &image(2), "");
}

#[tokio::test]
async fn failing_upstream_gives_the_cached_copy_and_never_404() {
    let fixture = Fixture::cache("").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    let limit = Fault::Respond { status: 429, headers: vec![("retry-after", "600".to_owned())], body: "".into() };
    for (fault, status) in [(Fault::Status(500), 503), (Fault::Reset, 503), (limit, 429)] {
        fixture.configure("").await;
        fixture.source.inject(Match::manifests(), fault);
        assert_serves(&fixture.get(TAG).await, &image(1), "stale");
        for method in [Method::GET, Method::HEAD] {
            let response = fixture.send(0, method, "hub/app/manifests/uncached").await;
            assert!(response.status == status && !response.header("retry-after").is_empty(), "{response:?}");
        }
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn check_that_times_out_still_updates_the_cache() {
    let fixture = Fixture::cache("").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.configure("--timeout 100ms").await;
    fixture.source.push_image("app", "v1", &image(2)).await;
    let gate = fixture.source.hold(Match::manifests().head(), 0);
    assert_serves(&fixture.get(TAG).await, &image(1), "stale");
    gate.release();
    fixture.await_current(TAG, &image(2)).await;
    assert_eq!(fixture.manifest_requests(), (1, 1));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failure_suspends_the_checks_of_other_tags() {
    let fixture = Fixture::cache("--ttl 0s").await;
    let tags = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for tag in tags {
        fixture.source.put_manifest("app", tag, &image(1).manifest).await;
        assert_serves(&fixture.get(&format!("hub/app/manifests/{tag}")).await, &image(1), "");
    }
    fixture.source.clear_log();
    fixture.source.inject(Match::manifests(), Fault::Status(503));
    for tag in tags {
        assert_serves(&fixture.get(&format!("hub/app/manifests/{tag}")).await, &image(1), "stale");
    }
    assert!(fixture.manifest_requests().0 < tags.len());
    fixture.source.clear_faults();
    fixture.await_current("hub/app/manifests/a", &image(1)).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deleted_tag_is_served_with_a_warning_and_one_event() {
    let fixture = Fixture::cache("--ttl 0s").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.delete_tag("app", "v1").await;
    for _ in 0..3 {
        assert_serves(&fixture.get(TAG).await, &image(1), "gone");
    }
    let events = json(&fixture.get("_events?kind=upstream-tag-gone").await);
    assert_eq!(events["events"].as_array().map(Vec::len), Some(1), "{events}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn gone_follow_deletes_the_tag() {
    let fixture = Fixture::cache("--ttl 0s --gone follow").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.delete_tag("app", "v1").await;
    assert_eq!(fixture.get(TAG).await.status, 404);
    fixture.configure("--gone keep").await;
    assert_eq!(fixture.get(TAG).await.status, 404);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn upstream_404_is_remembered() {
    let fixture = Fixture::cache("").await;
    for _ in 0..3 {
        assert_eq!(fixture.get("hub/app/manifests/v2").await.code(), "MANIFEST_UNKNOWN");
    }
    assert_eq!(fixture.manifest_requests(), (1, 1));
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn corrupt_manifest_is_neither_served_nor_stored() {
    let fixture = Fixture::cache("").await;
    fixture.source.inject_times(Match::manifests().get(), 1, Fault::Flip(40));
    assert_eq!(fixture.get(TAG).await.status, 503);
    assert_serves(&fixture.get(TAG).await, &image(1), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deleting_a_cached_manifest_makes_the_next_pull_fetch_it() {
    let fixture = Fixture::cache("").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    let path = format!("hub/app/manifests/{}", image(1).manifest.digest);
    assert_eq!(fixture.send(0, Method::DELETE, &path).await.status, 202);
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    assert_eq!(fixture.manifest_requests(), (2, 2));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failure_of_one_repository_or_list_reaches_no_other_request() {
    let fixture = Fixture::cache("--ttl 0s").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.inject(Match::referrers(), Fault::Status(500));
    for status in [400, 401, 403, 500, 502, 429] {
        let repository = format!("broken-{status}");
        let fault = Fault::Respond { status, headers: vec![("retry-after", "600".to_owned())], body: "".into() };
        fixture.source.inject(Match::any().repository(&repository), fault);
        let response = fixture.get(&format!("hub/{repository}/manifests/v1")).await;
        assert_eq!(response.status, if status == 429 { 429 } else { 503 });
        assert_eq!(fixture.get(&format!("hub/app/referrers/{}", image(1).manifest.digest)).await.status, 503);
        if status != 429 {
            assert_eq!(fixture.operator().json("upstream status hub").await.unwrap()[0]["state"], "ok");
        }
        assert_serves(&fixture.get(TAG).await, &image(1), "");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn broken_head_and_short_limit_cost_no_freshness() {
    let fixture = Fixture::cache("--ttl 0s").await;
    for (seed, status) in [(2, 404), (3, 401), (4, 500)] {
        fixture.source.push_image("app", "v1", &image(seed)).await;
        fixture.source.inject(Match::manifests().head(), Fault::Status(status));
        assert_serves(&fixture.get(TAG).await, &image(seed), "");
    }
    assert_eq!(fixture.manifest_requests(), (3, 3));
    fixture.source.clear_faults();
    fixture.source.push_image("app", "v1", &image(5)).await;
    fixture.source.inject_times(Match::manifests().get(), 2, Fault::Status(429));
    assert_serves(&fixture.get(TAG).await, &image(5), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn immutable_tag_does_not_follow_the_upstream() {
    let fixture = Fixture::cache("--ttl 0s").await;
    fixture.run("policy set hub --immutable-tags v*").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.source.push_image("app", "v1", &image(2)).await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn schema1_is_refused_with_the_setting_that_accepts_it() {
    let fixture = Fixture::cache("").await;
    let old = crate::registry::schema1::signed("AA");
    let headers = vec![("content-type", old.manifest.media_type.to_owned())];
    fixture.source.inject(Match::manifests(), Fault::Respond { status: 200, headers, body: old.manifest.body.clone() });
    let response = fixture.get(TAG).await;
    assert!(response.status == 403 && response.text().contains("--schema1 accept"), "{response:?}");
    fixture.run("policy set hub/app --schema1 accept").await;
    fixture.await_current(TAG, &old).await;
}
