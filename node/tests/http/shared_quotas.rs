//! A quota that tenants share tells none of them what the others store.

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::Api;
use tests::client::{HttpRequest, Payload};
use tests::image::Image;

use crate::fixture::Fixture;

const POLICY: &str = "/namespaces/org%2Fshop/policy";

/// A node on which `lead` is the admin of `org/shop`.
async fn start() -> (Fixture, Api) {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "org/shop").await;
    (fixture, lead)
}

async fn push(api: &Api, repository: &str, tags: &[(u64, &str)]) {
    for (seed, tag) in tags {
        api.0.push_image(repository, tag, &Image::new(*seed, &[10_000])).await.expect("a push");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_quota_shows_no_figures_to_a_tenant() {
    let (fixture, lead) = start().await;
    let operator = &fixture.operator;
    push(&lead, "org/shop/app", &[(1, "v1")]).await;
    push(operator, "org/secret/app", &[(2, "old"), (3, "new")]).await;
    operator.create("/policies/org", json!({ "quota": { "tags": 3 } })).await;
    let refusal = async |api: &Api| {
        let manifest = Image::new(1, &[10_000]).manifest;
        let put = HttpRequest::new(Method::PUT, "/v2/org/shop/app/manifests/v2")
            .header("content-type", manifest.media_type)
            .payload(Payload::Literal(manifest.body));
        api.expect(403, put).await["errors"][0].clone()
    };
    let hidden = refusal(&lead).await;
    assert_eq!(hidden["detail"], json!({ "prefix": "org", "bounds": "tags", "asked": 1 }));
    assert!(!hidden["message"].to_string().contains('3'), "{hidden}");
    assert_eq!(refusal(operator).await["detail"]["used"], 3);
    let shared = json!([{ "prefix": "org", "limits": null, "usage": null }]);
    assert_eq!(lead.get(POLICY).await["storage"]["quotas"], shared);
    assert_eq!(operator.get(POLICY).await["storage"]["quotas"][0]["usage"]["tags"], 3);

    operator.call(200, "PUT /policies/org", json!({ "quota": { "tags": 0 } })).await;
    assert_eq!(refusal(&lead).await["message"], hidden["message"], "the advice reveals the limit");
    assert!(refusal(operator).await.to_string().contains("alone exceeds"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_and_restore_name_the_cause_to_those_who_see_the_quota() {
    let (fixture, lead) = start().await;
    fixture.operator.create("/policies/org", json!({ "trash_ms": 86_400_000 })).await;
    push(&lead, "org/shop/app", &[(1, "v1")]).await;
    push(&lead, "org/shop/old", &[(2, "v1")]).await;
    lead.call(200, "DELETE /repositories/org%2Fshop%2Fold", Null).await;
    fixture.operator.call(200, "PUT /policies/org", json!({ "trash_ms": 86_400_000, "quota": { "tags": 0 } })).await;
    let promotion = json!({ "tag": "v1", "target_repository": "org/shop/prod" });
    for (line, body) in [
        ("POST /repositories/org%2Fshop%2Fapp/images/v1/retag", promotion),
        ("POST /trash/org%2Fshop%2Fold/restore", json!({})),
    ] {
        let hidden = lead.call(409, line, body.clone()).await.to_string();
        assert!(hidden.contains("delete tags"), "{hidden}");
        let shown = fixture.operator.call(409, line, body).await.to_string();
        assert!(shown.contains("alone exceeds"), "{shown}");
    }
    fixture.stop().await;
}
