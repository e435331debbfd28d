//! When a promotion or a rollback is refused.

use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, request};
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

const ROLLBACK: &str = "POST /repositories/app/tags/latest/rollback";

/// The request line that retags `REPOSITORY:REFERENCE`.
fn retag_line(image: &str) -> String {
    let (repository, reference) = image.split_once(':').expect("a reference");
    format!("POST /repositories/{repository}/images/{reference}/retag")
}

fn retag_body(target: &str) -> Value {
    let (repository, tag) = target.split_once(':').expect("a tag");
    json!({ "target_repository": repository, "tag": tag })
}

async fn retag(api: &Api, status: u16, image: &str, target: &str) -> Value {
    api.call(status, &retag_line(image), retag_body(target)).await
}

async fn push(api: &Api, repository: &str, reference: &str, image: &Image) {
    api.0.push_image(repository, reference, image).await.expect("the push succeeds");
}

async fn digest_of(api: &Api, repository: &str, reference: &str) -> Option<String> {
    Some(api.0.manifest(repository, reference).await.ok()?.header("docker-content-digest").to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_obeys_the_policies_of_a_push() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    api.create("/policies/eu", json!({ "placement": ["paris"], "strict_residency": true })).await;
    api.create("/policies/prod", json!({ "immutable_tags": ["v*"] })).await;
    api.create("/policies/small", json!({ "quota": { "bytes": 5000 } })).await;
    let released = Image::new(1, &[100]);
    let candidate = Image::new(2, &[3000, 3000]);
    push(api, "prod/api", "v1", &released).await;
    push(api, "staging/api", "rc", &candidate).await;
    push(api, "eu/api", "rc", &Image::new(3, &[100])).await;
    for (image, target, cause) in [
        ("staging/api:rc", "prod/api:v1", "immutable"),
        ("staging/api:rc", "small/api:v1", "quota"),
        ("eu/api:rc", "prod/api:next", "residency"),
    ] {
        let error = retag(api, 409, image, target).await;
        assert!(error["message"].as_str().unwrap().contains(cause), "{error}");
    }
    assert_eq!(digest_of(api, "prod/api", "v1").await.unwrap(), released.manifest.digest);
    assert_eq!(api.get("/repositories/prod/api").await["unreferenced_bytes"], 0, "a refused promotion mounted blobs");
    api.call(404, "GET /repositories/small/api", Value::Null).await;
    retag(api, 200, "eu/api:rc", "eu/released:v1").await;
    retag(api, 404, "staging/api:unknown", "prod/api:next").await;
    let if_absent = || request(&retag_line("staging/api:rc"), &retag_body("prod/api:rc")).header("if-none-match", "*");
    api.expect(200, if_absent()).await;
    api.expect(412, if_absent()).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_needs_grants_whatever_the_role() {
    let fixture = Fixture::start().await;
    let developer = fixture.add_robot("developer").await;
    let operator = fixture.add_robot("ops").await;
    fixture.set_role("ops", "operate").await;
    fixture.operator.create("/grants/prod/ops", json!({ "permissions": ["push"], "tags": ["v*"] })).await;
    fixture.grant("developer", "pull", "staging").await;
    // Without blobs there is no mount, so `apply` cannot notice a missing permission on the source.
    for repository in ["staging/api", "secret/api"] {
        fixture.operator.0.put_manifest(repository, "rc", &Manifest::padded_index(1, 100)).await.unwrap();
    }
    retag(&developer, 404, "secret/api:rc", "staging/api:v1").await;
    retag(&developer, 403, "staging/api:rc", "staging/api:v1").await;
    retag(&developer, 403, "staging/api:rc", "prod/api:v1").await;
    retag(&operator, 200, "secret/api:rc", "secret/api:stable").await;
    retag(&operator, 403, "secret/api:rc", "prod/api:v1").await;
    fixture.grant("ops", "pull", "staging").await;
    retag(&operator, 403, "staging/api:rc", "prod/api:latest").await;
    retag(&operator, 200, "staging/api:rc", "prod/api:v1").await;
    assert_eq!(fixture.operator.0.tags("prod/api").await.unwrap(), ["v1"]);
    fixture.stop().await;
}

/// A node on which app:latest has moved once.
async fn start_with_history() -> Fixture {
    let fixture = Fixture::start().await;
    for seed in [1, 2] {
        push(&fixture.operator, "app", "latest", &Image::new(seed, &[100])).await;
    }
    fixture
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_and_its_dry_run_are_refused_like_a_push() {
    let fixture = start_with_history().await;
    let reader = fixture.add_robot("reader").await;
    let releaser = fixture.add_robot("ci").await;
    let writer = fixture.add_robot("writer").await;
    fixture.grant("reader", "pull", "app").await;
    fixture.grant("writer", "push", "app").await;
    fixture.operator.create("/grants/app/ci", json!({ "permissions": ["pull", "push"], "tags": ["v*"] })).await;
    fixture.operator.create("/policies/app", json!({ "immutable_tags": ["latest"] })).await;

    for (client, status) in [(&reader, 403), (&releaser, 403), (&writer, 409)] {
        for query in ["?dry_run=true", ""] {
            client.call(status, &format!("{ROLLBACK}{query}"), Null).await;
        }
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_conditional_rollback_does_not_undo_itself() {
    let fixture = start_with_history().await;
    let tag = fixture.operator.send(request("GET /repositories/app/tags/latest", &Null)).await;
    for status in [200, 412] {
        fixture.operator.expect(status, request(ROLLBACK, &Null).header("if-match", tag.header("etag"))).await;
    }
    fixture.stop().await;
}
