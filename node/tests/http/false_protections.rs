//! A setting that looks like a protection either protects, or is refused.

use http::Method;
use serde_json::json;
use tests::client::HttpRequest;
use tests::source_registry::SourceRegistry;

use crate::fixture::{Fixture, remote};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_is_refused_if_its_tags_would_limit_nothing() {
    let fixture = Fixture::start().await;
    for permission in ["pull", "bypass", "report"] {
        fixture.operator.call(409, "PUT /grants/app/bob", json!({ "permissions": [permission], "tags": ["v*"] })).await;
    }
    fixture.operator.create("/grants/app/bob", json!({ "permissions": ["push"], "tags": ["v*"] })).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gate_on_a_cache_must_check_pulls() {
    let fixture = Fixture::start().await;
    let source = SourceRegistry::start().await;
    fixture.operator.create("/upstreams/hub", remote(&source, json!({ "prefix": "hub" }))).await;
    for path in ["/gates/hub", "/gates/hub%2Flibrary"] {
        let refusal =
            fixture.operator.call(409, &format!("PUT {path}"), json!({ "tags": ["*"], "deny": "high" })).await;
        assert_eq!(refusal["hint"], "add --pulls");
        fixture.operator.create(path, json!({ "tags": ["*"], "deny": "high", "pulls": true })).await;
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn robot_of_a_public_issuer_needs_a_claim_of_one_customer() {
    let fixture = Fixture::start().await;
    let robot = |claims| json!({ "federation": { "issuer": "https://gitlab.com", "audience": "r", "claims": claims } });
    let refusal = fixture.operator.call(409, "PUT /robots/ci?dry_run=true", robot(json!({ "ref": "main" }))).await;
    assert!(refusal["hint"].as_str().unwrap().contains("project_path"), "{refusal}");
    let claims = json!({ "ref": "main", "project_path": "example/app" });
    fixture.operator.call(200, "PUT /robots/ci?dry_run=true", robot(claims)).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observed_rate_limit_leaves_the_default_in_force() {
    let fixture = Fixture::start().await;
    let bob = fixture.add_user("bob", "pull", "app").await;
    fixture.operator.create("/limits/*", json!({ "requests_per_hour": 1, "burst": 1 })).await;
    fixture.operator.create("/limits/bob", json!({ "requests_per_hour": 100_000, "observe": true })).await;
    let mut statuses = Vec::new();
    for _ in 0..2 {
        statuses.push(bob.send(HttpRequest::new(Method::GET, "/v2/app/tags/list")).await.status.as_u16());
    }
    assert_eq!(statuses, [404, 429]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_webhook_skips_backfills_unless_it_asks_for_them() {
    let fixture = Fixture::start().await;
    for (name, mut body, expected) in [("deploy", json!({}), true), ("all", json!({ "skip_backfill": false }), false)] {
        body["url"] = fixture.receiver.url.clone().into();
        fixture.operator.create(&format!("/webhooks/{name}"), body).await;
        assert_eq!(fixture.operator.get(&format!("/webhooks/{name}")).await["skip_backfill"], expected);
    }
    fixture.stop().await;
}
