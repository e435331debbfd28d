//! The registry does not guess: it refuses a repeated key, and ranks imported tags only by their dates.

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use tests::client::{HttpRequest, Payload};
use tests::content::sha256;
use tests::image::{Blob, Image, MANIFEST, Manifest};
use tests::source_registry::SourceRegistry;

use crate::fixture::{Fixture, remote};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_key_is_refused_in_bodies_and_queries() {
    let fixture = Fixture::start().await;
    fixture.operator.0.push_image("app", "v1", &Image::new(1, &[10])).await.unwrap();
    let body = Payload::Literal(r#"{"retention": {"pushed_ms": 7776000000, "pushed_ms": 1000}}"#.into());
    let put = HttpRequest::new(Method::PUT, "/api/v1/policies/app").header("content-type", "application/json");
    let [first, second] = [b"a", b"b"].map(|content| sha256(content));
    for request in [
        put.payload(body),
        HttpRequest::new(Method::GET, "/v2/app/tags/list?n=1&n=2"),
        HttpRequest::new(Method::GET, "/v2/_events?prefix=app&prefix=other"),
        HttpRequest::new(Method::POST, format!("/v2/app/blobs/uploads/?mount={first}&mount={second}")),
    ] {
        fixture.operator.expect(400, request).await;
    }
    fixture.stop().await;
}

fn image(version: u32, created: &str) -> Image {
    let config = json!({ "os": "linux", "architecture": "amd64", "author": version.to_string(), "created": created });
    let config = Bytes::from(config.to_string());
    let media_type = "application/vnd.oci.image.config.v1+json";
    let descriptor = json!({ "mediaType": media_type, "digest": sha256(&config), "size": config.len() });
    let body = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor, "layers": [] });
    Image { blobs: vec![Blob::Literal(config)], manifest: Manifest::new(MANIFEST, body.to_string().into()) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_keeps_the_imported_tags_that_were_built_last() {
    let fixture = Fixture::start().await;
    let source = SourceRegistry::in_memory().await;
    for version in 1..=11 {
        let built = image(version, &format!("2024-{version:02}-01T00:00:00Z"));
        source.push_image("app", &format!("v{version}"), &built).await;
    }
    source.push_index("app", "v12", &[&image(12, "2024-12-01T00:00:00Z")]).await;
    source.push_image("app", "reproducible", &image(0, "1980-01-01T00:00:01Z")).await;
    fixture.operator.create("/policies/app", json!({ "retention": { "last": 3 } })).await;
    fixture.operator.create("/imports/old", remote(&source, json!({}))).await;
    fixture.await_idle("/imports/old").await;
    fixture.operator.call(200, "POST /imports/old/finish", json!({})).await;
    fixture.await_resource("/imports/old", |import| import["state"] == "finished").await;

    let listed = fixture.operator.get("/repositories/app/tags").await;
    let is_kept = |tag: &&Value| tag["expiry"] != "due";
    let kept = listed["items"].as_array().unwrap().iter().filter(is_kept);
    let mut names = Vec::from_iter(kept.map(|tag| tag["name"].as_str().unwrap()));
    names.sort_unstable();
    assert_eq!(names, ["reproducible", "v10", "v11", "v12"], "{listed}");
    fixture.stop().await;
}
