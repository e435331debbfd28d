//! Upstreams, imports, mirrors and exports in the API, in `status` and in the metrics.

use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::request;
use tests::api::tenants::{source_image, source_with_image};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::metrics::metric;
use tests::source_registry::{Fault, Match, SourceRegistry};
use tests::wait;

use super::fixture::Fixture;

const PATHS: [&str; 3] = ["/upstreams/old", "/imports/old", "/mirrors/old"];
const WARNINGS: [&str; 3] = ["upstream_failing", "import_failing", "mirror_failing"];

/// A body for each of [`PATHS`].
fn body(source: &SourceRegistry, path: &str) -> Value {
    let connection = json!({ "url": source.url(), "plain": true, "allow_networks": ["127.0.0.1"] });
    json!({ "connection": connection, "settings": { "prefix": path[1..] } })
}

async fn start_with_remotes(regions: usize) -> (Fixture, SourceRegistry) {
    let fixture = Fixture::start(regions).await;
    let source = fixture.add_remotes("old").await;
    (fixture, source)
}

#[tokio::test]
#[ignore = "runs by area"]
async fn repeated_put_of_a_remote_changes_nothing() {
    let (fixture, source) = (Fixture::start(1).await, source_with_image().await);
    let api = &fixture.operator;
    for path in PATHS {
        api.create(path, body(&source, path)).await;
        for body in [body(&source, path), api.get(path).await] {
            let repeated = api.call(200, &format!("PUT {path}"), body).await;
            assert_eq!(repeated["changed"], false, "{repeated}");
        }
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn etag_follows_settings_but_not_progress() {
    let (fixture, source) = (Fixture::start(1).await, source_with_image().await);
    for (path, wait) in PATHS.into_iter().zip(["upstream list", "import status old --wait", "mirror status old --wait"])
    {
        let mut body = body(&source, path);
        let etag = fixture.operator.create(path, body.clone()).await["etag"].to_string();
        fixture.cli.run(wait).await;
        body["settings"]["via"] = "paris".into();
        let edit = request(&format!("PUT {path}"), &body).header("if-match", &etag);
        assert_eq!(fixture.operator.expect(200, edit.clone()).await["details"], json!(["via: not set -> paris"]));
        fixture.operator.expect(412, edit).await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failing_registry_is_a_warning_and_a_metric() {
    let (fixture, source) = start_with_remotes(1).await;
    source.inject(Match::any(), Fault::Status(503));
    assert!(fixture.operator.0.pull_image("cache/app", "v1", &source_image()).await.is_err());
    fixture.operator.0.push_image("mirrored/app", "v1", &Image::new(1, &[10])).await.unwrap();
    fixture.cli.run("import sync old").await;
    wait::until("three warnings", WAIT_TIMEOUT, async || {
        let status = fixture.cli.json("status --check").await?.remove(0);
        let is_listed = |code: &&str| status["warnings"].to_string().contains(code);
        WARNINGS.iter().all(is_listed).then_some(()).ok_or(status["remotes"].to_string())
    })
    .await;
    for kind in ["upstream", "import", "mirror"] {
        let series = format!("longshore_{kind}_failing{{{kind}=\"old\"}}");
        assert_eq!(metric(&fixture.cluster.regions[0], &series).await, Ok(1), "{series}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn activity_of_other_regions_is_included() {
    let (fixture, _source) = start_with_remotes(2).await;
    let other = fixture.cluster.at(1);
    for _ in 0..2 {
        other.pull_image("cache/app", "v1", &source_image()).await.unwrap();
    }
    assert_eq!(other.send(request("GET /export?prefix=imported", &Null)).await.unwrap().status, 200);
    let hits = fixture.cli.json("upstream status old").await.unwrap()[0]["activity"]["hits"].take();
    assert!(hits.as_u64() > Some(0), "{hits}");
    wait::until("the other region's report", WAIT_TIMEOUT, async || {
        let (upstream, exports) =
            (fixture.operator.get("/upstreams/old").await, fixture.operator.get("/exports").await);
        let is_reported = upstream["activity"]["hits"] == hits && exports["items"][0]["state"] == "completed";
        is_reported.then_some(()).ok_or(format!("{upstream} {exports}"))
    })
    .await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn waiting_for_a_paused_mirror_fails_with_the_command_that_resumes_it() {
    let (fixture, _source) = start_with_remotes(1).await;
    fixture.operator.call(200, "POST /mirrors/old/pause", Null).await;
    let error = fixture.cli.try_run("mirror status old --wait").await.unwrap_err();
    assert!(error.contains("`cluster-cli mirror resume old`"), "{error}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn operator_deletes_a_tag_that_only_the_source_of_a_cutover_has() {
    let (fixture, source) = start_with_remotes(1).await;
    fixture.cli.run("import cutover old").await;
    fixture.cli.run("import status old --wait").await;
    source.push_image("app", "late", &source_image()).await;
    fixture.cli.run("tags delete imported/app late").await;
    fixture.cli.run("import finish old").await;
    fixture.operator.call(404, "GET /repositories/imported%2Fapp/images/late", Null).await;
}
