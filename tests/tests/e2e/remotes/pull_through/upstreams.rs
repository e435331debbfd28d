//! The operator's commands, platforms, filters and isolation.

use serde_json::json;
use tests::image::{INDEX, Manifest};
use tests::source_registry::{Fault, Match};

use super::{Fixture, TAG, assert_serves, image};

/// Pushes `app:multi`, with `image(2)` for amd64 and `image(3)` for arm64.
async fn push_platforms(fixture: &Fixture) -> Manifest {
    let mut entries = Vec::new();
    for (seed, architecture) in [(2, "amd64"), (3, "arm64")] {
        let Manifest { media_type, body, digest } = image(seed).manifest;
        fixture.source.push_image("app", &digest, &image(seed)).await;
        let platform = json!({ "os": "linux", "architecture": architecture });
        entries.push(json!({ "mediaType": media_type, "digest": digest, "size": body.len(), "platform": platform }));
    }
    let body = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries });
    let index = Manifest::new(INDEX, format!("{body:#}").into());
    fixture.source.put_manifest("app", "multi", &index).await;
    index
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pulling_one_platform_keeps_the_index_digest_and_fetches_no_other() {
    let fixture = Fixture::cache("").await;
    let index = push_platforms(&fixture).await;
    let response = fixture.get("hub/app/manifests/multi").await;
    assert_eq!((response.header("docker-content-digest"), &response.body), (index.digest.as_str(), &index.body));
    fixture.cluster.at(0).pull_image("hub/app", &image(2).manifest.digest, &image(2)).await.unwrap();
    assert_eq!((fixture.manifest_requests().1, fixture.source.count(Match::blobs().get())), (2, image(2).blobs.len()));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn warm_stores_only_the_selected_platform() {
    let fixture = Fixture::cache("").await;
    push_platforms(&fixture).await;
    fixture.assert_refused("upstream warm hub/app:multi --platform linux/s390x", "linux/amd64, linux/arm64").await;
    fixture.run("upstream warm hub/app:multi --platform linux/arm64").await;
    fixture.source.set_down(true);
    fixture.cluster.at(0).pull_image("hub/app", &image(3).manifest.digest, &image(3)).await.unwrap();
    assert_eq!(fixture.get(&format!("hub/app/manifests/{}", image(2).manifest.digest)).await.status, 503);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn warm_leaves_the_reserve_to_pulls() {
    let fixture = Fixture::cache("--reserve 20").await;
    fixture.source.set_rate_limit(100, 20);
    fixture.assert_refused("upstream warm hub/app:v1", "reserved for pulls").await;
    assert_eq!(fixture.manifest_requests().1, 0);
    assert_serves(&fixture.get(TAG).await, &image(1), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn excluded_names_are_neither_fetched_nor_served() {
    let fixture = Fixture::cache("--include a*").await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    fixture.configure("--include a* --exclude app").await;
    for path in [TAG, "hub/app/tags/list", "hub/other/manifests/v1"] {
        assert_eq!(fixture.get(path).await.code(), "NAME_UNKNOWN");
    }
    assert_eq!(fixture.source.count(Match::any()), 0);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn upstream_cannot_expose_a_private_manifest() {
    let (fixture, private) = (Fixture::cache("").await, image(9));
    fixture.cluster.at(0).push_image("private", "v1", &private).await.unwrap();
    let digest = &private.manifest.digest;
    let index = fixture.source.push_index("app", "index", &[&private]).await;
    fixture.source.delete_manifest("app", digest).await;
    assert_eq!(fixture.get("hub/app/manifests/index").await.body, index.body);
    assert_eq!(fixture.get(&format!("hub/app/manifests/{digest}")).await.status, 404);
    fixture.source.inject(Match::manifests().head(), Fault::Header("docker-content-digest", digest.clone()));
    assert_serves(&fixture.get(TAG).await, &image(1), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn manifest_beyond_the_quota_is_served_without_being_kept() {
    let fixture = Fixture::cache("--ttl 0s").await;
    fixture.cluster.regions[0].admin().await.unwrap().set_quota("hub", 1).await.unwrap();
    fixture.source.push_image("app", "v2", &image(2)).await;
    assert_serves(&fixture.get(TAG).await, &image(1), "");
    for _ in 0..2 {
        assert_serves(&fixture.get("hub/app/manifests/v2").await, &image(2), "");
    }
    assert_eq!(fixture.manifest_requests().1, 2);
    fixture.run("upstream remove hub --keep-images").await;
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn invalid_upstream_is_refused_before_it_is_contacted() {
    let fixture = Fixture::cache("").await;
    let connection = format!("--url {} {}", fixture.source.url(), fixture.source.allow_flags());
    for (arguments, reason) in [
        ("hub", "already exists"),
        ("other --prefix hub/team", "overlaps"),
        ("other --via atlantis", "use one of: paris"),
        ("hub --replace --prefix moved", "cannot be changed"),
    ] {
        fixture.assert_refused(&format!("upstream create {arguments} {connection}"), reason).await;
    }
    assert_eq!(fixture.source.count(Match::any()), 0);
}
