//! Imports, mirrors and caches do not wait for one item before they start the next, and repeat no request.
//!
//! The other registry holds back its responses, so the requests that it has seen are in flight together.

use http::Method;
use serde_json::{Value, json};
use tests::content::Content;
use tests::image::{Image, Manifest};
use tests::source_registry::{Fault, Gate, Match, SourceRegistry};

use crate::fixture::{Fixture, remote};

const COUNT: usize = 20;

fn images() -> Vec<Image> {
    (0..COUNT as u64).map(|seed| Image::new(seed, &[100])).collect()
}

fn manifest_puts() -> Match {
    Match::manifests().method(Method::PUT)
}

fn child_gets(image: &Image) -> Match {
    Match::manifests().get().reference(&image.manifest.digest)
}

/// A source with the index `app:multi`.
async fn source_with_index(children: &[Image]) -> SourceRegistry {
    let source = SourceRegistry::in_memory().await;
    source.push_index("app", "multi", &Vec::from_iter(children)).await;
    source
}

fn hold_children(source: &SourceRegistry, children: &[Image]) -> Vec<Gate> {
    children.iter().map(|child| source.hold(child_gets(child), 0)).collect()
}

/// Releases the children once all are requested, and then their blobs once one for each child is.
async fn release_when_in_flight(source: &SourceRegistry, children: Vec<Gate>, blobs: Gate) {
    for gate in &children {
        gate.reached().await;
    }
    drop(children);
    source.await_requests(Match::blobs().get(), COUNT).await;
    blobs.release();
}

async fn revision(fixture: &Fixture) -> u64 {
    fixture.operator.get("/mirrors/team").await["as_of"]["revision"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_fetches_the_children_of_an_index_together() {
    let fixture = Fixture::start().await;
    let children = images();
    let source = source_with_index(&children).await;
    let gates = hold_children(&source, &children);
    let blobs = source.hold(Match::blobs().get(), 0);

    fixture.operator.create("/imports/old", remote(&source, json!({}))).await;
    release_when_in_flight(&source, gates, blobs).await;
    assert_eq!(fixture.await_idle("/imports/old").await["problems"], json!([]));
    fixture.operator.0.manifest("app", "multi").await.unwrap();
    for child in &children {
        fixture.operator.0.pull_image("app", &child.manifest.digest, child).await.unwrap();
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_keeps_the_other_children_of_a_broken_one_but_not_their_index() {
    let fixture = Fixture::start().await;
    let children = images();
    let source = source_with_index(&children).await;
    source.delete_blob("app", &children[0].blobs[1].digest()).await;
    source.inject_times(child_gets(&children[1]), 1, Fault::Status(500));

    fixture.operator.create("/imports/old", remote(&source, json!({}))).await;
    assert_eq!(fixture.await_idle("/imports/old").await["problems"][0]["reference"], "multi");
    assert!(fixture.operator.0.manifest("app", "multi").await.is_err());
    for child in &children[1..] {
        fixture.operator.0.pull_image("app", &child.manifest.digest, child).await.unwrap();
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_fetches_the_children_of_an_index_together() {
    let fixture = Fixture::start().await;
    let children = images();
    let source = source_with_index(&children).await;
    fixture.operator.create("/upstreams/hub", remote(&source, json!({ "allow": ["*"] }))).await;
    let gates = hold_children(&source, &children);
    let blobs = source.hold(Match::blobs().get(), 0);

    let request = json!({ "repository": "app", "reference": "multi" });
    let warming = fixture.operator.call(200, "POST /upstreams/hub/warm", request);
    let (warmed, ()) = tokio::join!(warming, release_when_in_flight(&source, gates, blobs));
    assert!(warmed["result"]["manifests"] == COUNT + 1 && warmed["result"]["blobs"] == 2 * COUNT, "{warmed}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn promotion_from_a_cache_fetches_the_children_of_an_index_together() {
    let fixture = Fixture::start().await;
    let children = images();
    let source = source_with_index(&children).await;
    fixture.operator.create("/upstreams/hub", remote(&source, json!({ "prefix": "hub", "allow": ["*"] }))).await;
    fixture.operator.create("/gates/prod", json!({ "tags": ["release-*"], "deny": "high" })).await;
    let gates = hold_children(&source, &children);
    let blobs = source.hold(Match::blobs().get(), 0);

    let request = json!({ "target_repository": "prod/app", "tag": "v1" });
    let promoting = fixture.operator.call(200, "POST /repositories/hub%2Fapp/images/multi/retag", request);
    tokio::join!(promoting, release_when_in_flight(&source, gates, blobs));
    for child in &children {
        fixture.operator.0.pull_image("prod/app", &child.manifest.digest, child).await.unwrap();
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mirror_reads_the_remaining_indexes_together_and_keeps_their_children() {
    let fixture = Fixture::start().await;
    let target = SourceRegistry::in_memory().await;
    let images = images();
    for image in &images {
        fixture.operator.0.push_image("team/app", &image.manifest.digest, image).await.unwrap();
    }
    let settings = json!({ "prefix": "team", "deletes": true });
    fixture.operator.create("/mirrors/team", remote(&target, settings)).await;
    fixture.await_idle("/mirrors/team").await;
    let mut gates = Vec::new();
    for (number, image) in images.iter().enumerate().skip(1) {
        let index = Manifest::index(&[&image.manifest]);
        target.put_manifest("team/app", &format!("theirs{number}"), &index).await;
        gates.push(target.hold(Match::manifests().get().reference(&index.digest), 0));
    }

    for image in &images[..2] {
        let deletion = format!("DELETE /repositories/team%2Fapp/images/{}", image.manifest.digest);
        fixture.operator.call(200, &deletion, Value::Null).await;
    }
    for gate in &gates {
        gate.reached().await;
    }
    drop(gates);
    fixture.await_resource("/mirrors/team", |mirror| mirror["deleted"] == 1 && mirror["kept"] == 1).await;
    assert_eq!(target.digest("team/app", &images[0].manifest.digest).await, None);
    assert!(target.digest("team/app", &images[1].manifest.digest).await.is_some(), "an index needs it");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_sends_the_children_of_an_index_together_and_then_the_index() {
    let fixture = Fixture::start().await;
    let target = SourceRegistry::in_memory().await;
    let children = images();
    for child in &children {
        fixture.operator.0.push_image("team/app", &child.manifest.digest, child).await.unwrap();
    }
    let index = Manifest::index(&Vec::from_iter(children.iter().map(|child| &child.manifest)));
    fixture.operator.0.put_manifest("team/app", "multi", &index).await.unwrap();
    let puts = target.hold(manifest_puts(), 0);

    fixture.operator.create("/mirrors/team", remote(&target, json!({ "prefix": "team" }))).await;
    target.await_requests(manifest_puts(), COUNT).await;
    assert_eq!(target.count(manifest_puts().reference("multi")), 0);
    puts.release();
    fixture.await_idle("/mirrors/team").await;
    assert_eq!(target.digest("team/app", "multi").await, Some(index.digest));
    assert_eq!(target.count(manifest_puts()), COUNT + 1);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mirrored_tags_of_many_repositories_share_their_log_entries() {
    let fixture = Fixture::start().await;
    let target = SourceRegistry::in_memory().await;
    for (number, image) in images().iter().enumerate() {
        fixture.operator.0.push_image(&format!("team/app{number}"), "v1", image).await.unwrap();
    }
    let upload_puts = Match::uploads().method(Method::PUT);
    let uploads = target.hold(upload_puts.clone(), 0);
    let puts = target.hold(manifest_puts(), 0);

    fixture.operator.create("/mirrors/team", remote(&target, json!({ "prefix": "team" }))).await;
    target.await_requests(upload_puts, 2 * COUNT).await;
    let before = revision(&fixture).await;
    uploads.release();
    target.await_requests(manifest_puts(), COUNT).await;
    let entries = revision(&fixture).await - before;
    assert!(entries < COUNT as u64, "{entries} log entries for {} records", 2 * COUNT);
    puts.release();
    fixture.await_idle("/mirrors/team").await;
    assert_eq!(target.count(manifest_puts()), COUNT, "one request stores a tag and its manifest");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mirror_sync_asks_once_for_each_tag_and_blob_and_finds_a_lost_one() {
    let fixture = Fixture::start().await;
    let target = SourceRegistry::in_memory().await;
    let base = [Content::new(1, 100)];
    let images = Vec::from_iter((0..COUNT as u64).map(|seed| Image::from_layers(seed, &base)));
    for (number, image) in images.iter().enumerate() {
        fixture.operator.0.push_image("team/app", &format!("v{number}"), image).await.unwrap();
    }
    fixture.operator.create("/mirrors/team", remote(&target, json!({ "prefix": "team" }))).await;
    fixture.await_idle("/mirrors/team").await;
    let sync = async || {
        target.clear_log();
        fixture.operator.call(200, "POST /mirrors/team/sync", json!({})).await;
        fixture.await_idle("/mirrors/team").await;
    };

    sync().await;
    assert_eq!([target.count(Match::manifests()), target.count(Match::blobs())], [COUNT, COUNT + 1]);
    target.delete_blob("team/app", base[0].digest()).await;
    sync().await;
    assert_eq!(target.count(Match::uploads().method(Method::PUT)), 1);
    target.direct().pull_image("team/app", "v0", &images[0]).await.unwrap();
    fixture.stop().await;
}
