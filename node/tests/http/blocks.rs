//! A block holds on every route, lets the fix through, and can cover the images that were built on a base.

use bytes::Bytes;
use domain::site::{SiteBlock, UseReply, fingerprint};
use http::Method;
use proto::admin::{ListDerivedImagesRequest, ListDerivedImagesResponse, SetBlockRequest, SetBlockResponse};
use serde_json::{Value, json};
use tests::api::{Api, request};
use tests::client::{HttpRequest, Payload};
use tests::content::{Content, sha256};
use tests::image::{Blob, Image, MANIFEST, Manifest};
use tests::source_registry::SourceRegistry;
use tonic::{Code, Status};

use crate::fixture::{Fixture, remote};

const REASON: &str = "incident-42";
/// What containerd accepts when it pushes an image, and when it pulls one.
const PUSHING: &str = "application/vnd.oci.image.manifest.v1+json, */*";
const PULLING: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, */*";

fn layer(number: u64) -> Blob {
    Blob::Generated(Content::new(number, 500))
}

/// A tar file without entries, whose digest is not a well-known one.
fn empty_layer() -> Blob {
    Blob::Literal(vec![0; 2_048].into())
}

fn image_of(seed: u64, layers: &[Blob]) -> Image {
    let describe =
        |blob: &Blob, media_type: &str| json!({ "mediaType": media_type, "digest": blob.digest(), "size": blob.len() });
    let config =
        Blob::Literal(json!({ "os": "linux", "architecture": "amd64", "author": seed.to_string() }).to_string().into());
    let body = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": describe(&config, "application/vnd.oci.image.config.v1+json"),
        "layers": Vec::from_iter(layers.iter().map(|blob| describe(blob, "application/vnd.oci.image.layer.v1.tar"))),
    });
    Image { blobs: [&[config], layers].concat(), manifest: Manifest::new(MANIFEST, Bytes::from(body.to_string())) }
}

fn image(seed: u64, layers: &[u64]) -> Image {
    image_of(seed, &Vec::from_iter(layers.iter().copied().map(layer)))
}

async fn push(fixture: &Fixture, name: &str, image: &Image) {
    let (repository, reference) = name.split_once(':').unwrap_or((name, &image.manifest.digest));
    fixture.operator.0.push_image(repository, reference, image).await.unwrap();
}

async fn push_index(fixture: &Fixture, repository: &str, tag: &str, platforms: &[&Image]) -> Manifest {
    for platform in platforms {
        push(fixture, repository, platform).await;
    }
    let index = Manifest::index(&Vec::from_iter(platforms.iter().map(|platform| &platform.manifest)));
    fixture.operator.0.put_manifest(repository, tag, &index).await.unwrap();
    index
}

fn creation(image: &str, derived: bool) -> SetBlockRequest {
    SetBlockRequest { image: image.to_owned(), reason: REASON.to_owned(), derived, ..Default::default() }
}

async fn try_block(fixture: &Fixture, image: &str, derived: bool) -> Result<SetBlockResponse, Status> {
    fixture.owner.client().set_block(creation(image, derived)).await
}

async fn block(fixture: &Fixture, image: &str) -> SetBlockResponse {
    try_block(fixture, image, false).await.unwrap()
}

async fn unblock(fixture: &Fixture, image: &str) {
    let request = SetBlockRequest { image: image.to_owned(), remove: true, ..Default::default() };
    fixture.owner.client().set_block(request).await.unwrap();
}

/// A refusal must give the reason.
async fn get(client: &Api, path: &str) -> u16 {
    let response = client.send(HttpRequest::new(Method::GET, path)).await;
    assert!(response.status != 403 || response.text().contains(REASON), "{path}: {}", response.text());
    response.status.as_u16()
}

async fn get_manifest(fixture: &Fixture, repository: &str, reference: &str) -> u16 {
    get(&fixture.operator, &format!("/v2/{repository}/manifests/{reference}")).await
}

async fn get_blobs(fixture: &Fixture, repository: &str, image: &Image) -> Vec<u16> {
    let mut statuses = Vec::new();
    for blob in &image.blobs {
        statuses.push(get(&fixture.operator, &format!("/v2/{repository}/blobs/{}", blob.digest())).await);
    }
    statuses
}

async fn head(client: &Api, path: &str, (name, value): (&str, &str)) -> u16 {
    client.send(HttpRequest::new(Method::HEAD, format!("/v2/{path}")).header(name, value)).await.status.as_u16()
}

async fn based_on(
    fixture: &Fixture,
    repository: &str,
    tag: &str,
    after: &str,
    limit: u32,
) -> ListDerivedImagesResponse {
    let request = ListDerivedImagesRequest {
        repository: repository.to_owned(),
        reference: tag.to_owned(),
        after: after.to_owned(),
        limit,
    };
    fixture.owner.client().list_derived_images(request).await.unwrap()
}

fn names(response: &ListDerivedImagesResponse) -> Vec<String> {
    response.items.iter().map(|image| format!("{}:{}", image.repository, image.tags.join(","))).collect()
}

async fn cache_of(fixture: &Fixture) -> SourceRegistry {
    let source = SourceRegistry::in_memory().await;
    fixture.operator.create("/upstreams/hub", remote(&source, json!({ "timeout_ms": 10_000 }))).await;
    source
}

async fn publish(source: &SourceRegistry, repository: &str, platforms: &[&Image]) -> Manifest {
    for platform in platforms {
        source.push_image(repository, &platform.manifest.digest, platform).await;
    }
    let index = Manifest::index(&Vec::from_iter(platforms.iter().map(|platform| &platform.manifest)));
    source.direct().put_manifest(repository, "v1", &index).await.unwrap();
    index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_push_finds_no_image_under_a_blocked_tag() {
    let fixture = Fixture::start().await;
    push(&fixture, "team/app:v1", &image(1, &[1, 2])).await;
    let reader = fixture.add_user("reader", "pull", "team").await;
    let digest = block(&fixture, "team/app:v1").await.digest;
    let tag = "team/app/manifests/v1";
    let base = format!("team/app/blobs/{}", layer(1).digest());
    let pusher = &fixture.operator;
    for (client, path, header, expected) in [
        (pusher, tag, ("accept", PUSHING), 404),
        (pusher, tag, ("accept", PULLING), 403),
        (pusher, tag, ("accept", "*/*"), 403),
        (pusher, tag, ("longshore-copy", "1"), 403),
        (pusher, &format!("team/app/manifests/{digest}"), ("accept", PUSHING), 403),
        (pusher, &base, ("accept", PUSHING), 200),
        (&reader, tag, ("accept", PUSHING), 403),
        (&reader, &base, ("accept", PUSHING), 403),
    ] {
        assert_eq!(head(client, path, header).await, expected, "{path} {header:?}");
    }
    let fixed = image(2, &[1, 3]);
    push(&fixture, "team/app:v1", &fixed).await;
    reader.0.pull_image("team/app", "v1", &fixed).await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_serves_what_only_a_blocked_image_has() {
    let fixture = Fixture::start().await;
    let bad = image(1, &[1, 2]);
    push(&fixture, "team/app:v1", &bad).await;
    push(&fixture, "team/app:v0", &image(2, &[1])).await;
    let api = "/api/v1/repositories/team%2Fapp/images/v1";
    let contents = async || fixture.operator.expect(200, HttpRequest::new(Method::GET, api)).await["contents"].clone();
    assert_eq!(get_blobs(&fixture, "team/app", &bad).await, [200; 3]);
    block(&fixture, "team/app:v1").await;
    assert_eq!(get_blobs(&fixture, "team/app", &bad).await, [403, 200, 403]);
    assert_eq!(get(&fixture.operator, &format!("{api}/manifest")).await, 403);
    let shown = contents().await;
    assert!(shown["config"].is_null() && shown["reason"].as_str().unwrap().contains(REASON), "{shown}");

    let mount = format!("/v2/other/blobs/uploads/?mount={}&from=team/app", layer(2).digest());
    assert_eq!(fixture.operator.send(HttpRequest::new(Method::POST, mount)).await.status, 201);
    assert_eq!(get_blobs(&fixture, "other", &bad).await, [404, 404, 403]);

    unblock(&fixture, "team/app:v1").await;
    assert_eq!(get_blobs(&fixture, "team/app", &bad).await, [200; 3]);
    assert_eq!(get(&fixture.operator, &format!("{api}/manifest")).await, 200);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_in_the_trash_or_in_a_refused_push_takes_its_platforms_along() {
    let fixture = Fixture::start().await;
    let platform = image(1, &[1]);
    push(&fixture, "copy:v1", &platform).await;
    let index = push_index(&fixture, "team/app", "v1", &[&platform]).await;
    let deleted = fixture.operator.send(request("DELETE /repositories/team%2Fapp/images/v1", &Value::Null)).await;
    assert!(deleted.status.is_success(), "{deleted:?}");
    for name in ["team/app:v1", &index.digest] {
        block(&fixture, name).await;
        assert_eq!(get_manifest(&fixture, "copy", "v1").await, 403);
        unblock(&fixture, name).await;
    }

    let other = image(2, &[2]);
    let unseen = Manifest::index(&[&other.manifest]);
    block(&fixture, &unseen.digest).await;
    push(&fixture, "new", &other).await;
    assert!(format!("{:?}", fixture.operator.0.put_manifest("new", "v1", &unseen).await).contains(REASON));
    assert_eq!(get_manifest(&fixture, "new", &other.manifest.digest).await, 403);
    assert_eq!(get_blobs(&fixture, "new", &other).await, [403; 2]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_refuses_the_parts_of_an_index_that_it_has_refused() {
    let fixture = Fixture::start().await;
    let source = cache_of(&fixture).await;
    let platform = image(1, &[1, 2]);
    let index = publish(&source, "app", &[&platform]).await;
    block(&fixture, &index.digest).await;
    assert_eq!(head(&fixture.operator, "hub/app/manifests/v1", ("accept", PULLING)).await, 403);
    assert_eq!(get_manifest(&fixture, "hub/app", &platform.manifest.digest).await, 403);
    assert_eq!(get_blobs(&fixture, "hub/app", &platform).await, [403; 3]);
    assert_eq!(get(&fixture.operator, &format!("/v2/hub/app/blobs/{}", index.digest)).await, 403);
    assert_eq!(source.downloads(&layer(2).digest()), 0);

    let fixed = image(2, &[1, 3]);
    source.push_image("app", "v2", &fixed).await;
    fixture.operator.0.pull_image("hub/app", "v2", &fixed).await.unwrap();

    source.push_image("app", "v3", &image(3, &[1, 4])).await;
    block(&fixture, &layer(4).digest()).await;
    assert_eq!(head(&fixture.operator, "hub/app/manifests/v3", ("accept", PULLING)).await, 403);
    assert_eq!(get_manifest(&fixture, "hub/app", "v3").await, 403);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn block_of_a_layer_lists_its_images_and_needs_consent() {
    let fixture = Fixture::start().await;
    push(&fixture, "web/app:v1", &image(1, &[1, 2])).await;
    push(&fixture, "shop/api:v2", &image_of(2, &[layer(3), layer(2), empty_layer()])).await;
    push(&fixture, "shop/api:clean", &image(3, &[1])).await;
    let client = fixture.owner.client().clone().with_accepted_risks(Some(Vec::new()));
    client.set_block(creation(&layer(2).digest(), false)).await.unwrap();
    let plan = client.change().unwrap().clone();
    let shown = format!("{plan:?}");
    assert!(
        plan.needs_consent && shown.contains("web/app@") && shown.contains("(v2)") && !shown.contains("clean"),
        "{shown}"
    );
    assert_eq!(get_manifest(&fixture, "web/app", "v1").await, 200);

    assert_eq!(block(&fixture, &layer(2).digest()).await.stored_count, 2);
    for (repository, tag, expected) in [("web/app", "v1", 403), ("shop/api", "v2", 403), ("shop/api", "clean", 200)] {
        assert_eq!(get_manifest(&fixture, repository, tag).await, expected, "{repository}:{tag}");
    }
    let later = fixture.operator.0.push_image("new", "v1", &image(4, &[2, 5])).await;
    assert!(format!("{later:?}").contains(REASON), "{later:?}");
    for empty in [empty_layer().digest(), sha256(&[0; 1_024]), sha256(b"{}")] {
        assert_eq!(try_block(&fixture, &empty, false).await.unwrap_err().code(), Code::FailedPrecondition);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn derived_images_are_listed_and_blocked_for_every_platform() {
    let fixture = Fixture::start().await;
    let source = cache_of(&fixture).await;
    let amd64 = image(1, &[1, 2]);
    let arm64 = image(2, &[3, 4]);
    publish(&source, "base", &[&amd64, &arm64]).await;
    assert_eq!(get_manifest(&fixture, "hub/base", "v1").await, 200);
    fixture.operator.0.pull_image("hub/base", &amd64.manifest.digest, &amd64).await.unwrap();
    push_index(&fixture, "shop/api", "v1", &[&image(3, &[1, 2, 5])]).await;
    push(&fixture, "web/app:arm", &image(4, &[3, 4, 6])).await;
    push(&fixture, "web/app:sibling", &image(5, &[1, 7])).await;

    source.set_down(true);
    let partial = based_on(&fixture, "hub/base", "v1", "", 0).await;
    assert!(partial.partial && partial.warnings[0].contains("linux/arm64"), "{partial:?}");
    assert!(try_block(&fixture, "hub/base:v1", true).await.unwrap().partial);
    assert_eq!(get_manifest(&fixture, "shop/api", "v1").await, 403);
    assert_eq!(get_manifest(&fixture, "web/app", "arm").await, 200);
    source.set_down(false);
    tests::wait::until("the upstream is asked again", tests::cluster::WAIT_TIMEOUT, || async {
        let response = based_on(&fixture, "hub/base", "v1", "", 0).await;
        if response.partial { Err(format!("{response:?}")) } else { Ok(()) }
    })
    .await;
    let first = based_on(&fixture, "hub/base", "v1", "", 2).await;
    let second = based_on(&fixture, "hub/base", "v1", first.next.as_ref().unwrap(), 2).await;
    assert_eq!([names(&first), names(&second)].concat(), ["hub/base:v1", "shop/api:v1", "web/app:arm"]);
    assert_eq!(second.next, None);

    let done = try_block(&fixture, "hub/base:v1", true).await.unwrap();
    assert_eq!((done.layers.len(), done.stored_count, done.partial), (2, 3, false));
    block(&fixture, "hub/base:v1").await;
    let images =
        [("hub/base", "v1", 403), ("shop/api", "v1", 403), ("web/app", "arm", 403), ("web/app", "sibling", 200)];
    for (repository, tag, expected) in images {
        assert_eq!(get_manifest(&fixture, repository, tag).await, expected, "{repository}:{tag}");
    }
    unblock(&fixture, "hub/base:v1").await;
    assert_eq!(get_manifest(&fixture, "shop/api", "v1").await, 200);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn derived_block_skips_empty_layers_and_spares_other_bases() {
    let fixture = Fixture::start().await;
    push(&fixture, "base:3", &image_of(1, &[layer(1), layer(2), empty_layer()])).await;
    push(&fixture, "unrelated:v1", &image_of(2, &[layer(3), empty_layer()])).await;
    assert_eq!(try_block(&fixture, "base:3", true).await.unwrap().layers, [layer(2).digest()]);
    assert_eq!(get_manifest(&fixture, "unrelated", "v1").await, 200);
    unblock(&fixture, &layer(2).digest()).await;

    // The first has the layer on another base. The second was built on the image from which `base:3` differs by an
    // empty layer.
    for (seed, layers) in [(3, &[4, 2][..]), (4, &[1, 2, 5])] {
        let other = image(seed, layers);
        push(&fixture, "other:v1", &other).await;
        let refused = try_block(&fixture, "base:3", true).await.unwrap_err();
        assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("other:v1"), "{refused:?}");
        assert_eq!(names(&based_on(&fixture, "base", "3", "", 0).await), ["base:3"]);
    }
    assert_eq!(get_manifest(&fixture, "base", "3").await, 200);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn site_at_level_20_confirms_only_the_blocks_that_it_can_enforce() {
    let fixture = Fixture::start().await;
    push(&fixture, "team/app:v1", &image(1, &[1, 2])).await;
    let exchange = async |blocks: &[SiteBlock]| {
        let report = json!({ "images": [], "complete": true, "blocks": fingerprint(blocks) });
        let request = HttpRequest::new(Method::POST, "/v2/_events?site=old");
        let reply = fixture.operator.expect(200, request.payload(Payload::Literal(report.to_string().into()))).await;
        serde_json::from_value::<UseReply>(reply).unwrap().blocks
    };
    block(&fixture, "team/app:v1").await;
    let copied = exchange(&[]).await.unwrap();
    assert_eq!(exchange(&copied).await, None);
    try_block(&fixture, "team/app:v1", true).await.unwrap();
    assert_eq!(exchange(&copied).await.unwrap()[0].layers, [layer(2).digest()]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn derived_images_of_other_teams_are_hidden() {
    let fixture = Fixture::start().await;
    push(&fixture, "web/base:3", &image(1, &[1])).await;
    push(&fixture, "web/app:v1", &image(2, &[1, 2])).await;
    push(&fixture, "payments/api:v1", &image(3, &[1, 3])).await;
    let reader = fixture.add_user("reader", "pull", "web").await;
    for (client, expected) in [(&fixture.operator, 3), (&reader, 2)] {
        let listed = client.get("/repositories/web%2Fbase/images/3/derived").await;
        assert_eq!(listed["items"].as_array().unwrap().len(), expected, "{listed}");
    }
    fixture.stop().await;
}
