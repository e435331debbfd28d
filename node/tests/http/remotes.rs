//! What upstreams, imports, mirrors and sites may not do.

use http::{Method, StatusCode};
use proto::admin;
use serde_json::{Value, json};
use tests::api::tenants::{source_image, source_with_image};
use tests::client::{HttpRequest, Payload};
use tests::image::{Image, Manifest};
use tests::source_registry::{Auth, Fault, Match, SourceRegistry};

use crate::fixture::{Fixture, remote};

const PATHS: [&str; 3] = ["/upstreams/old", "/imports/old", "/mirrors/old"];

/// A body for each of [`PATHS`].
fn body(source: &SourceRegistry, path: &str) -> Value {
    remote(source, json!({ "prefix": path[1..] }))
}

fn get(path: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, format!("/v2/{path}"))
}

/// A node that caches the source under `hub`, with these further settings. A busy machine must not look like a slow
/// upstream.
async fn start_cache(source: &SourceRegistry, mut settings: Value) -> Fixture {
    let fixture = Fixture::start().await;
    settings["prefix"] = "hub".into();
    settings["timeout_ms"] = 10_000.into();
    fixture.operator.create("/upstreams/hub", remote(source, settings)).await;
    fixture
}

/// Imports one image at a time, and returns the names of those that failed.
async fn failed_imports(fixture: &Fixture, source: &SourceRegistry) -> Vec<String> {
    fixture.operator.create("/imports/old", remote(source, json!({ "concurrency": 1 }))).await;
    let import = fixture.await_idle("/imports/old").await;
    let describe = |problem: &Value| {
        assert_eq!(problem["kind"], "failed", "{problem}");
        ["repository", "reference"].map(|key| problem[key].as_str().unwrap()).join(":")
    };
    import["problems"].as_array().unwrap().iter().map(describe).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_owner_reaches_beyond_the_allowlist() {
    let (fixture, source) = (Fixture::start().await, source_with_image().await);
    let egress = admin::WebhookEgress { networks: vec!["127.0.0.1".to_owned()], ..Default::default() };
    let forbid = admin::SetEventsRequest { egress: Some(egress), forbid: true, ..Default::default() };
    fixture.owner.client().set_events(forbid).await.unwrap();
    for path in PATHS {
        fixture.operator.call(403, &format!("PUT {path}"), body(&source, path)).await;
    }
    fixture.operator.call(403, "POST /imports/old/plan", body(&source, "/old")).await;
    assert_eq!(source.count(Match::any()), 0);
    let mut upstream = body(&source, "/cache");
    upstream["name"] = "old".into();
    let upstream: admin::AddUpstreamRequest = serde_json::from_value(upstream).unwrap();
    fixture.owner.client().add_upstream(upstream).await.expect("an owner may");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_password_cannot_be_read_or_sent_elsewhere() {
    let (fixture, source, other) = (Fixture::start().await, source_with_image().await, source_with_image().await);
    let api = &fixture.operator;
    source.set_auth(Auth::basic("ci:hidden-secret"));
    for path in PATHS {
        let mut body = body(&source, path);
        if path.starts_with("/upstreams") {
            body["settings"]["allow"] = json!(["*"]);
        }
        body["connection"]["username"] = "ci".into();
        body["connection"]["password"] = "hidden-secret".into();
        let shown = json!([api.create(path, body).await, api.get(path).await, api.get("/audit").await]);
        assert!(!shown.to_string().contains("hidden-secret"), "{shown}");
    }
    api.call(403, "POST /imports/old/cutover", json!({ "source_url": other.url() })).await;
    api.call(403, "POST /imports/old/plan", json!({ "settings": { "gitlab_api": other.url() } })).await;
    assert_eq!(other.count(Match::any()), 0);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_warns_about_a_no_break_space_in_the_password_of_another_registry() {
    let fixture = Fixture::start().await;
    let source = source_with_image().await;
    for (name, password, is_doubtful) in [("pasted", "a\u{a0}b", true), ("typed", "a b", false)] {
        let connection = json!({
            "url": source.url(), "plain": true, "allow_networks": ["127.0.0.1"], "skip_check": true,
            "username": "ada", "password": password,
        });
        let body = json!({ "connection": connection, "settings": { "prefix": name, "allow": ["*"] } });
        let change = fixture.operator.create(&format!("/upstreams/{name}"), body).await;
        assert_eq!(change["warnings"].to_string().contains("no-break space"), is_doubtful, "{change}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_to_a_cache_is_refused_at_its_first_request() {
    let source = source_with_image().await;
    let fixture = start_cache(&source, json!({})).await;
    for query in [String::new(), format!("?mount={}&from=team/app", source_image().blobs[1].digest())] {
        let upload = HttpRequest::new(Method::POST, format!("/v2/hub/app/blobs/uploads/{query}"));
        let refused = fixture.operator.send(upload).await;
        assert_eq!((refused.status, refused.code().as_str()), (StatusCode::FORBIDDEN, "DENIED"));
        assert!(refused.text().contains("pull-through cache"), "{}", refused.text());
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_failure_of_an_upstream_is_not_retryable() {
    let source = source_with_image().await;
    let fixture = start_cache(&source, json!({ "ttl_ms": 0 })).await;
    let image = source_image();
    let fresh = fixture.operator.send(get("hub/app/manifests/v1")).await;
    assert!(fresh.body == image.manifest.body && fresh.header("warning").is_empty(), "{fresh:?}");

    let blob = format!("hub/app/blobs/{}", image.blobs[1].digest());
    for status in [401, 403, 410, 412, 451] {
        source.clear_faults();
        source.inject(Match::any().repository("app"), Fault::Status(status));
        // The other statuses refuse the manifest itself.
        if [401, 410].contains(&status) {
            let cached = fixture.operator.send(get("hub/app/manifests/v1")).await;
            assert!(cached.body == image.manifest.body && cached.is_marked_stale(), "{status}: {cached:?}");
        }
        for path in ["hub/app/manifests/uncached", blob.as_str()] {
            let response = fixture.operator.send(get(path)).await;
            assert!(response.status == 403 && response.header("retry-after").is_empty(), "{status}: {response:?}");
        }
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_repository_cannot_claim_the_blob_of_another() {
    let fixture = Fixture::start().await;
    let source = SourceRegistry::in_memory().await;
    let image = Image::new(1, &[1000]);
    for repository in ["private", "public"] {
        source.push_image(repository, "v1", &image).await;
    }
    let layer = image.blobs[1].digest();
    source.delete_blob("public", &layer).await;

    assert_eq!(failed_imports(&fixture, &source).await, ["public:v1"]);
    assert!(fixture.operator.0.pull_blob("public", &layer, 1000).await.is_err());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deeply_nested_index_is_not_imported() {
    let fixture = Fixture::start().await;
    let source = source_with_image().await;
    let mut manifest = source_image().manifest;
    for depth in 1..=9 {
        manifest = Manifest::index(&[&manifest]);
        source.put_manifest("app", &depth.to_string(), &manifest).await;
    }

    assert_eq!(failed_imports(&fixture, &source).await, ["app:9"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sparse_manifest_cannot_send_a_private_blob() {
    let fixture = Fixture::start().await;
    let target = SourceRegistry::in_memory().await;
    let private = Image::new(1, &[2000]);
    fixture.operator.0.push_image("private/app", "v1", &private).await.unwrap();
    fixture.owner.clone().set_sparse("team", true).await.unwrap();
    fixture.operator.0.put_manifest("team/app", "v1", &private.manifest).await.unwrap();

    fixture.operator.create("/mirrors/team", remote(&target, json!({ "prefix": "team" }))).await;
    target.await_requests(Match::manifests().method(Method::PUT), 1).await;
    assert_eq!(target.count(Match::uploads()), 0);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn site_reports_uses_only_where_it_may_pull() {
    let fixture = Fixture::start().await;
    let ship = fixture.add_robot("ship").await;
    fixture.grant("ship", "pull", "fleet").await;
    let image = Image::new(1, &[1000]);
    for (repository, is_used) in [("hidden", false), ("fleet", true)] {
        fixture.operator.0.push_image(repository, "v1", &image).await.unwrap();
        let body = json!({ "images": [format!("{repository}@{}", image.manifest.digest)] }).to_string();
        let report = HttpRequest::new(Method::POST, "/v2/_events").payload(Payload::Literal(body.into()));
        ship.0.expect(report, StatusCode::OK).await.unwrap();

        let shown = fixture.operator.get(&format!("/repositories/{repository}/images/v1")).await;
        assert_eq!(shown["image"]["pulls"]["last_used_at_ms"].as_u64() > Some(0), is_used, "{shown}");
    }
    fixture.stop().await;
}
