//! What clients and operators see when an upstream refuses a manifest or the login, and which image a name means.

use http::Method;
use proto::admin::{NodeStatusRequest, Problem, SetEventsRequest, WebhookEgress};
use serde_json::{Value, json};
use tests::api::tenants::{source_image, source_with_image};
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{Image, Manifest};
use tests::source_registry::{Auth, Fault, Match, SourceRegistry};
use tests::wait;

use crate::fixture::{Fixture, remote};

const TAG: &str = "hub/app/manifests/v1";

async fn get(fixture: &Fixture, path: &str) -> HttpResponse {
    fixture.operator.send(HttpRequest::new(Method::GET, format!("/v2/{path}"))).await
}

/// Every pull checks its tag. A busy machine must not look like a slow upstream.
fn cache(source: &SourceRegistry) -> Value {
    remote(source, json!({ "ttl_ms": 0, "timeout_ms": 10_000, "allow": ["*"] }))
}

fn with_login(mut body: Value, password: &str) -> Value {
    body["connection"]["username"] = "ci".into();
    body["connection"]["password"] = password.into();
    body
}

async fn allow_realm(fixture: &Fixture, source: &SourceRegistry) {
    let port = source.realm_origin().rsplit(':').next().unwrap().parse().unwrap();
    let egress = WebhookEgress { networks: vec!["127.0.0.0/8".to_owned()], ports: vec![port], plain: true };
    fixture.owner.client().set_events(SetEventsRequest { egress: Some(egress), ..Default::default() }).await.unwrap();
}

async fn await_status(fixture: &Fixture, status: u16) {
    wait::until("the answer changes", WAIT_TIMEOUT, || async {
        let response = get(fixture, TAG).await;
        if response.status == status { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}

async fn rejections(fixture: &Fixture) -> Vec<String> {
    let problems = fixture.owner.client().node_status(NodeStatusRequest {}).await.unwrap().problems;
    problems.into_iter().filter(|it| it.code == "login_rejected").map(|Problem { message, .. }| message).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_manifest_is_not_served_until_the_upstream_serves_it_again() {
    let fixture = Fixture::start().await;
    let source = source_with_image().await;
    fixture.operator.create("/upstreams/hub", cache(&source)).await;
    for status in [403, 412, 451] {
        await_status(&fixture, 200).await;
        source.inject(Match::manifests().reference("v1"), Fault::Status(status));
        let refused = get(&fixture, TAG).await;
        assert!(refused.status == 403 && refused.code() == "DENIED", "{status}: {refused:?}");
        source.clear_faults();
    }

    source.inject(Match::manifests(), Fault::Status(500));
    source.clear_log();
    wait::until("the upstream is asked during its outage", WAIT_TIMEOUT, || async {
        assert_eq!(get(&fixture, TAG).await.status, 403, "an outage must not end the refusal");
        if source.count(Match::manifests()) > 0 { Ok(()) } else { Err("not asked yet".to_owned()) }
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_images_stay_if_the_upstream_refuses_everything() {
    let fixture = Fixture::start().await;
    let source = source_with_image().await;
    fixture.operator.create("/upstreams/hub", cache(&source)).await;
    assert_eq!(get(&fixture, TAG).await.status, 200);
    source.inject(Match::any(), Fault::Status(403));
    let cached = get(&fixture, TAG).await;
    assert!(cached.body == source_image().manifest.body && cached.is_marked_stale(), "{cached:?}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_login_is_a_problem_until_it_is_replaced() {
    let fixture = Fixture::start().await;
    let logins: [fn(&str) -> Auth; 2] = [Auth::basic, Auth::bearer];
    for (auth, is_forbidden) in [(logins[0], false), (logins[1], false), (logins[0], true)] {
        let source = source_with_image().await;
        allow_realm(&fixture, &source).await;
        source.set_auth(auth("ci:old"));
        fixture.operator.create("/upstreams/hub", with_login(cache(&source), "old")).await;
        assert_eq!(get(&fixture, TAG).await.status, 200);

        source.set_auth(auth("ci:new"));
        source.expire_tokens();
        if is_forbidden {
            source.inject(Match::any(), Fault::Status(403));
        }
        let cached = get(&fixture, TAG).await;
        assert!(cached.body == source_image().manifest.body && cached.is_marked_stale(), "{cached:?}");
        fixture.operator.call(200, "PUT /upstreams/hub", json!({ "settings": { "allow": ["app"] } })).await;
        assert_eq!(rejections(&fixture).await.len(), 1, "a change of another setting repairs nothing");
        assert_eq!(fixture.operator.get("/upstreams/hub").await["state"], "failing");

        source.clear_faults();
        fixture.operator.call(200, "PUT /upstreams/hub", with_login(cache(&source), "new")).await;
        assert_eq!(rejections(&fixture).await, [""; 0]);
        fixture.operator.call(200, "DELETE /upstreams/hub", Value::Null).await;
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_login_of_a_mirror_or_an_import_is_a_problem() {
    let fixture = Fixture::start().await;
    let other = source_with_image().await;
    other.set_auth(Auth::basic("ci:old"));
    for (path, prefix) in [("/mirrors/copy", "out"), ("/imports/old", "in")] {
        fixture.operator.create(path, with_login(remote(&other, json!({ "prefix": prefix })), "old")).await;
        fixture.await_idle(path).await;
    }
    other.set_auth(Auth::basic("ci:new"));
    fixture.operator.0.push_image("out/app", "v1", &Image::new(2, &[100])).await.unwrap();
    fixture.operator.call(200, "POST /imports/old/sync", Value::Null).await;
    wait::until("both are reported", WAIT_TIMEOUT, || async {
        let found = rejections(&fixture).await.concat();
        if found.contains("mirror copy") && found.contains("import old") { Ok(()) } else { Err(found) }
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_needs_a_list_of_names() {
    let fixture = Fixture::start().await;
    let source = source_with_image().await;
    let anonymous = remote(&source, json!({}));
    let unlimited = with_login(anonymous.clone(), "s3cret");
    fixture.operator.call(409, "PUT /upstreams/hub", unlimited.clone()).await;
    assert_eq!(source.count(Match::any()), 0);
    fixture.operator.create("/upstreams/hub", anonymous).await;
    fixture.operator.call(409, "PUT /upstreams/hub", unlimited).await;
    fixture.operator.call(200, "PUT /upstreams/hub", with_login(cache(&source), "s3cret")).await;
    fixture.operator.call(409, "PUT /upstreams/hub", json!({})).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_fetches_the_foreign_layers_that_the_upstream_holds() {
    let fixture = Fixture::start().await;
    let source = SourceRegistry::in_memory().await;
    let image = Image::new(1, &[1000, 2000]);
    source.push_image("app", "v1", &image).await;
    let mut body: Value = serde_json::from_slice(&image.manifest.body).unwrap();
    for layer in body["layers"].as_array_mut().unwrap() {
        layer["mediaType"] = json!("application/vnd.oci.image.layer.nondistributable.v1.tar");
        layer["urls"] = json!([format!("{}/layer", source.storage_url())]);
    }
    source.put_manifest("app", "v1", &Manifest::new(image.manifest.media_type, body.to_string().into())).await;
    source.delete_blob("app", &image.blobs[2].digest()).await;
    fixture.operator.create("/upstreams/hub", cache(&source)).await;

    let request = json!({ "repository": "app", "reference": "v1" });
    let warmed = fixture.operator.call(200, "POST /upstreams/hub/warm", request).await;
    assert!(warmed["result"]["blobs"] == 2 && warmed["result"]["absent_foreign_layers"] == 1, "{warmed}");
    assert_eq!(source.count(Match::redirected()), 0);
    source.set_down(true);
    fixture.operator.0.pull_blob("hub/app", &image.blobs[1].digest(), 1000).await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn organization_with_the_name_of_the_upstream_stays_in_the_name() {
    let fixture = Fixture::start().await;
    let source = SourceRegistry::in_memory().await;
    let [named, other] = [1, 2].map(|seed| Image::new(seed, &[100]));
    source.push_image("acme/tools/app", "v1", &named).await;
    source.push_image("tools/app", "v1", &other).await;
    source.push_image("tools/app", "v2", &other).await;
    fixture.operator.create("/upstreams/acme", cache(&source)).await;
    let ns = source.address();
    assert_eq!(get(&fixture, &format!("tools/app/manifests/v1?ns={ns}")).await.body, other.manifest.body);
    assert_eq!(get(&fixture, &format!("acme/tools/app/manifests/v2?ns={ns}")).await.status, 404);
    assert_eq!(get(&fixture, &format!("acme/tools/app/manifests/v1?ns={ns}")).await.body, named.manifest.body);
    fixture.stop().await;
}
