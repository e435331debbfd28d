//! An upstream gets no access to blobs that it did not deliver itself.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::image::Image;
use tests::source_registry::{Fault, Match, SourceRegistry};

use super::Fixture;

/// Adds the upstream `other`, whose `app:v1` names the layer. It confirms every HEAD, but lacks the bytes.
async fn add_upstream_without_the_layer(fixture: &Fixture) -> SourceRegistry {
    let source = SourceRegistry::in_memory().await;
    source.push_image("app", "v1", &Image::from_layers(1, std::slice::from_ref(&fixture.layer))).await;
    source.inject(Match::blobs().get(), Fault::Status(404));
    fixture.add_upstream("other", &source, "").await;
    fixture.cluster.at(0).manifest("other/app", "v1").await.expect("the manifest is served");
    assert_eq!(fixture.status(Method::HEAD, "other/app").await, StatusCode::OK);
    source
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn upstream_manifest_cannot_expose_a_private_blob() {
    let fixture = Fixture::start(1).await;
    fixture.cluster.at(0).push_blob("other-team/private", &fixture.blob()).await.unwrap();
    let _source = add_upstream_without_the_layer(&fixture).await;
    assert_eq!(fixture.status(Method::GET, "other/app").await, StatusCode::NOT_FOUND);
    let mount = format!("/v2/team/app/blobs/uploads/?mount={}&from=other/app", fixture.layer.digest());
    assert_eq!(fixture.send(HttpRequest::new(Method::POST, mount)).await.status, StatusCode::ACCEPTED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn download_is_not_shared_with_another_upstream_or_an_unconfirmed_repository() {
    let fixture = Fixture::start(2).await;
    let _source = add_upstream_without_the_layer(&fixture).await;
    let assert_hidden = async || {
        for (region, repository) in [(0, "other/app"), (1, "other/app"), (0, "hub/public"), (1, "hub/public")] {
            let response = fixture.cluster.at(region).open(fixture.request(Method::GET, repository)).await.unwrap();
            assert_eq!(response.status, StatusCode::NOT_FOUND, "{repository} in region {region}");
        }
    };
    let gate = fixture.hold();
    drop(fixture.begin_pull(0, "hub/app").await);
    assert_hidden().await;
    drop(gate);
    fixture.await_held(1, 1).await;
    assert_hidden().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn repositories_of_one_upstream_share_a_layer_during_and_after_its_download() {
    let fixture = Fixture::start(1).await;
    for repository in ["during", "after"] {
        fixture.source.push_blob(repository, &fixture.blob()).await;
    }
    let gate = fixture.hold();
    drop(fixture.begin_pull(0, "hub/app").await);
    let during = fixture.begin_pull(0, "hub/during").await;
    drop(gate);
    during.finish().await.unwrap();
    fixture.await_held(0, 2).await;
    fixture.pull(0, "hub/after").await;
    fixture.source.set_down(true);
    for repository in ["hub/during", "hub/after"] {
        fixture.pull(0, repository).await;
    }
    assert_eq!(fixture.downloads(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cut_over_serves_only_blobs_that_the_source_delivers() {
    let fixture = Fixture::start(1).await;
    fixture.source.push_image("app", "v1", &Image::new(7, &[100])).await;
    fixture.cluster.at(0).push_blob("private", &fixture.blob()).await.unwrap();
    let (url, allowed) = (fixture.source.url(), fixture.source.allow_flags());
    fixture.run(&format!("import start old --from {url} {allowed} --wait")).await;
    fixture.run("import cutover old").await;
    fixture.source.inject_times(Match::blobs().get(), 1, Fault::Status(404));
    assert_eq!(fixture.status(Method::GET, "app").await, StatusCode::NOT_FOUND);
    fixture.pull(0, "app").await;
}
