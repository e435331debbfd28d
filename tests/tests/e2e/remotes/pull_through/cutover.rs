//! Reads and writes while the source of an import is still in use.

use std::cell::Cell;

use http::Method;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::source_registry::{Fault, Match, is_full_size, referrer};
use tests::wait;

use super::{Fixture, assert_serves, image, sorted_digests};

async fn imported(regions: usize) -> Fixture {
    let fixture = Fixture::start(regions, Options::default()).await;
    let (url, allowed) = (fixture.source.url(), fixture.source.allow_flags());
    fixture.run(&format!("import start old --from {url} {allowed} --wait")).await;
    fixture
}

/// No pass runs afterwards, so only client requests fetch from the source.
pub(super) async fn cut_over() -> Fixture {
    let fixture = imported(1).await;
    fixture.run("import cutover old").await;
    fixture.run("import pause old").await;
    fixture
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pushes_to_the_source_are_visible_until_a_local_push_wins() {
    let fixture = cut_over().await;
    let registry = fixture.cluster.at(0);
    for repository in ["app", "new"] {
        fixture.source.push_image(repository, "v1", &image(2)).await;
        registry.pull_image(repository, "v1", &image(2)).await.unwrap();
    }
    registry.push_image("app", "v1", &image(3)).await.unwrap();
    fixture.source.push_image("app", "v1", &image(4)).await;
    registry.pull_image("app", "v1", &image(3)).await.unwrap();
}

#[tokio::test]
#[ignore = "runs by area"]
async fn fetched_blob_has_the_revision_of_a_push_that_overtook_it() {
    let fixture = cut_over().await;
    let blob = &image(2).blobs[0];
    let path = format!("app/blobs/{}", blob.digest());
    fixture.source.push_blob("app", blob).await;
    let gate = fixture.source.hold(Match::blobs().get(), 0);
    let push = async {
        gate.reached().await;
        fixture.cluster.at(0).push_blob("app", blob).await.unwrap();
        let pushed = fixture.send(0, Method::HEAD, &path).await;
        gate.release();
        pushed
    };
    let (fetched, pushed) = tokio::join!(fixture.get(&path), push);
    assert_eq!(fetched.status, 200);
    let [fetched, pushed] =
        [fetched, pushed].map(|response| response.header("longshore-revision").parse::<u64>().unwrap());
    assert!(fetched >= pushed, "revision {fetched} is before the push at {pushed}");
}

#[tokio::test]
async fn lists_merge_both_registries() {
    let (fixture, subject) = (cut_over().await, image(1).manifest);
    let (local, remote) = (referrer(&subject, 2), fixture.source.push_referrer("app", &subject, 3).await);
    fixture.cluster.at(0).push_image("app", "here", &local).await.unwrap();
    fixture.source.push_image("app", "there", &image(4)).await;
    assert_eq!(fixture.list("app/tags/list?n=1").await, ["here", "there", "v1"]);
    assert_eq!(fixture.list(&format!("app/referrers/{}", subject.digest)).await, sorted_digests(&[&local, &remote]));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pushed_manifest_fetches_what_reached_only_the_source() {
    let (fixture, child) = (cut_over().await, image(3));
    let registry = fixture.cluster.at(0);
    for blob in &image(2).blobs {
        fixture.source.push_blob("app", blob).await;
    }
    fixture.source.push_image("app", &child.manifest.digest, &child).await;
    registry.put_manifest("app", "v2", &image(2).manifest).await.unwrap();
    registry.put_manifest("app", "index", &Manifest::index(&[&child.manifest])).await.unwrap();
    let refusal = registry.put_manifest("app", "nowhere", &image(4).manifest).await.unwrap_err();
    assert!(format!("{refusal:?}").contains("MANIFEST_BLOB_UNKNOWN"), "{refusal:?}");
    fixture.source.set_down(true);
    registry.pull_image("app", "v2", &image(2)).await.unwrap();
    registry.pull_image("app", &child.manifest.digest, &child).await.unwrap();
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deletion_of_what_only_the_source_has_sticks() {
    let fixture = cut_over().await;
    fixture.source.push_image("app", "v2", &image(2)).await;
    let signature = fixture.source.push_referrer("app", &image(1).manifest, 3).await;
    // A deletion must not depend on copying the image.
    fixture.source.inject(Match::blobs(), Fault::Status(404));
    for reference in ["v2", &signature.manifest.digest] {
        let path = format!("app/manifests/{reference}");
        assert_eq!(fixture.send(0, Method::DELETE, &path).await.status, 202);
        assert_eq!(fixture.get(&path).await.status, 404);
    }
    fixture.source.clear_faults();
    for command in ["import resume old", "import finish old"] {
        fixture.run(command).await;
        assert_eq!(fixture.list("app/tags/list").await, ["v1"]);
        assert!(fixture.list(&format!("app/referrers/{}", image(1).manifest.digest)).await.is_empty());
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn source_that_dies_during_a_copy_leaves_the_imported_image() {
    let fixture = cut_over().await;
    fixture.source.push_image("app", "v1", &image(2)).await;
    fixture.source.inject(Match::blobs(), Fault::Status(503));
    assert_serves(&fixture.get("app/manifests/v1").await, &image(2), "");
    fixture.source.set_down(true);
    assert!(fixture.cluster.at(0).pull_image("app", "v1", &image(1)).await.unwrap().is_stale);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn dead_source_does_not_fail_pushes() {
    let fixture = cut_over().await;
    fixture.source.set_down(true);
    for path in ["new/manifests/v2".to_owned(), format!("new/blobs/{}", image(2).blobs[0].digest())] {
        assert_eq!(fixture.send(0, Method::HEAD, &path).await.status, 404);
    }
    assert_eq!(fixture.get("new/manifests/v2").await.status, 503);
    fixture.cluster.at(0).push_image("new", "v2", &image(2)).await.unwrap();
    assert_serves(&fixture.get("new/manifests/v2").await, &image(2), "");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn source_that_leads_to_this_cluster_does_not_loop() {
    let fixture = imported(1).await;
    let (url, own) = (fixture.source.url(), fixture.cluster.regions[0].http);
    let allowed = format!("{} --allow-network {} --allow-port {}", fixture.source.allow_flags(), own.ip(), own.port());
    fixture.run(&format!("import start old --from {url} {allowed} --replace --wait")).await;
    fixture.run("import cutover old").await;
    fixture.source.inject(Match::manifests(), Fault::RedirectTo(format!("http://{own}/v2/app/manifests/v2")));
    let response = fixture.get("app/manifests/v2").await;
    assert!(response.status == 503 && response.text().contains("this cluster"), "{response:?}");
    assert_serves(&fixture.get("app/manifests/v1").await, &image(1), "stale");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cutover_under_load_loses_no_push_and_restores_no_deleted_tag() {
    let fixture = imported(if is_full_size() { 3 } else { 1 }).await;
    let (registry, is_done) = (fixture.cluster.round_robin(), Cell::new(false));
    let rounds = if is_full_size() { 60 } else { 6 };
    let write = async |side: &str, seeds: std::ops::Range<u64>| {
        let mut kept = Vec::new();
        for seed in seeds {
            let tag = format!("{side}-{seed}");
            match side {
                "new" => drop(registry.push_image("app", &tag, &image(seed)).await.unwrap()),
                _ => fixture.source.push_image("app", &tag, &image(seed)).await,
            }
            if side != "early" && seed % 3 == 0 {
                assert_eq!(fixture.send(0, Method::DELETE, &format!("app/manifests/{tag}")).await.status, 202);
            } else {
                kept.push((tag, seed));
            }
        }
        kept
    };
    let migrate = async {
        let (early, _) = tokio::join!(write("early", 100..100 + rounds), fixture.run("import cutover old"));
        let pass = fixture.run("import sync old --wait");
        let (old, new, _) = tokio::join!(write("old", 200..200 + rounds), write("new", 300..300 + rounds), pass);
        fixture.source.set_read_only(true);
        let (late, _) = tokio::join!(write("new", 400..400 + rounds), fixture.run("import finish old"));
        is_done.set(true);
        [early, old, new, late, vec![("v1".to_owned(), 1)]].concat()
    };
    let pull = wait::until("the migration to end", WAIT_TIMEOUT * 3, || async {
        registry.pull_image("app", "v1", &image(1)).await.unwrap();
        if is_done.get() { Ok(()) } else { Err("it is running".to_owned()) }
    });
    let (mut kept, ()) = tokio::join!(migrate, pull);
    fixture.source.set_down(true);
    kept.sort();
    assert_eq!(fixture.list("app/tags/list").await, kept.iter().map(|(tag, _)| tag.clone()).collect::<Vec<_>>());
    for (tag, seed) in kept {
        registry.pull_image("app", &tag, &image(seed)).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn fallback_observes_the_filters_of_the_import() {
    let fixture = Fixture::start(1, Options::default()).await;
    let (url, allowed) = (fixture.source.url(), fixture.source.allow_flags());
    fixture
        .run(&format!("import start old --from {url} {allowed} --prefix old --repository app --tags v* --wait"))
        .await;
    fixture.run("import cutover old").await;
    for (repository, tag, status) in [("app", "v2", 200), ("app", "nightly", 404), ("other", "v2", 404)] {
        fixture.source.push_image(repository, tag, &image(2)).await;
        assert_eq!(
            fixture.get(&format!("old/{repository}/manifests/{tag}")).await.status,
            status,
            "{repository}:{tag}"
        );
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_without_quorum_does_not_report_an_empty_list() {
    let mut fixture = imported(3).await;
    fixture.run("import cutover old").await;
    fixture.cluster.kill(1);
    fixture.cluster.kill(2);
    let path = format!("app/referrers/{}", image(1).manifest.digest);
    wait::until("the quorum to be lost", WAIT_TIMEOUT, || async {
        let response = fixture.get(&path).await;
        assert!(!response.header("warning").contains("quorum"), "{response:?}");
        if response.status == 503 { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}
