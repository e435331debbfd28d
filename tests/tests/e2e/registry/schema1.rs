//! Docker schema 1 manifests are accepted per prefix, and keep the digest of their payload.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domain::media_type::DOCKER_SCHEMA_1_SIGNED;
use serde_json::json;
use tests::cluster::{Cluster, Options};
use tests::content::sha256;
use tests::image::{Image, Manifest};
use tests::operator::Operator;

/// The same payload for every `signature`.
pub(crate) fn signed(signature: &str) -> Image {
    let blobs = Image::new(1, &[300]).blobs;
    let layers = [0, 1, 0].map(|index| json!({"blobSum": blobs[index].digest()}));
    let payload = json!({"schemaVersion": 1, "fsLayers": layers, "history": [{}, {}, {}]}).to_string();
    let head = &payload[..payload.len() - 1];
    let protected = URL_SAFE_NO_PAD.encode(json!({"formatLength": head.len(), "formatTail": "fQ"}).to_string());
    let body = format!("{head},\"signatures\":{}}}", json!([{"protected": protected, "signature": signature}])).into();
    Image { blobs, manifest: Manifest { media_type: DOCKER_SCHEMA_1_SIGNED, body, digest: sha256(payload.as_bytes()) } }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn policy_of_the_nearest_prefix_decides() {
    let cluster = Cluster::start(1, Options::default()).await;
    let (operator, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    operator.run("policy set old --schema1 accept").await;
    operator.run("policy set old/new --schema1 refuse").await;
    registry.push_image("old/app", "v1", &signed("AA")).await.expect("accepted");
    for repository in ["older/app", "old/new/app"] {
        let error = format!("{:?}", registry.push_image(repository, "v1", &signed("AA")).await.expect_err("refused"));
        assert!(error.contains("400") && error.contains("--schema1 accept"), "{error}");
    }
    operator.run("policy set old/new --inherit schema1").await;
    registry.push_image("old/new/app", "v1", &signed("AA")).await.expect("accepted");
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_region_serves_the_first_body_under_the_payload_digest() {
    let cluster = Cluster::start(2, Options::default()).await;
    let (operator, first) = (Operator(cluster.regions[0].endpoint()), signed("AA"));
    operator.run("policy set old --schema1 accept").await;
    cluster.at(0).push_image("old/app", &first.manifest.digest, &first).await.expect("accepted");
    cluster.at(1).push_image("old/app", "v1", &signed("longer")).await.expect("accepted");
    operator.run("policy set old --schema1 refuse").await;
    for (region, reference) in [(0, "v1"), (1, &first.manifest.digest)] {
        let served = cluster.at(region).manifest("old/app", reference).await.expect("served");
        assert_eq!(served.body, first.manifest.body);
        assert_eq!(served.header("docker-content-digest"), first.manifest.digest);
        assert_eq!(served.header("content-type"), DOCKER_SCHEMA_1_SIGNED);
    }
    assert!(operator.run("image show old/app:v1 --json").await.contains(&first.blobs[1].digest()));
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn each_repository_serves_its_own_signatures() {
    let cluster = Cluster::start(1, Options::default()).await;
    Operator(cluster.regions[0].endpoint()).run("policy set old --schema1 accept").await;
    for (repository, image) in [("old/one", signed("AA")), ("old/two", signed("longer"))] {
        cluster.at(0).push_image(repository, "v1", &image).await.expect("accepted");
        assert_eq!(cluster.at(0).manifest(repository, "v1").await.expect("served").body, image.manifest.body);
    }
    cluster.finish().await;
}
