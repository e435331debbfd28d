//! Imports from a source that is broken, down or rate limited.

use serde_json::json;
use tests::image::Manifest;
use tests::source_registry::{Catalog, Fault, Match};

use super::{Migration, await_status, subjects, text};

#[tokio::test]
async fn broken_image_is_reported_and_retried_in_the_next_pass() {
    let test = Migration::new().await;
    let broken = test.seed("app", "broken", 1).await;
    test.seed("app", "intact", 2).await;
    let layer = broken.blobs[1].digest();
    test.source.inject(Match::blobs().get().reference(&layer), Fault::Flip(7));
    let problems = &test.import("").await["problems"];
    assert_eq!(subjects(problems), ["failed app broken"]);
    assert!(text(&problems[0]["reason"]).contains(&layer), "{problems}");
    assert_eq!(test.tags("app").await, ["intact"]);

    test.source.clear_faults();
    assert_eq!(test.cli.json("import sync old --wait").await.unwrap()[0]["problems"], json!([]));
    test.assert_pulls("app", "broken", &broken).await;
    test.cluster.finish().await;
}

#[tokio::test]
async fn deeply_nested_index_is_refused() {
    let test = Migration::new().await;
    let mut manifest = test.seed("app", "0", 1).await.manifest;
    for depth in 1..=9 {
        manifest = Manifest::index(&[&manifest]);
        test.source.put_manifest("app", &depth.to_string(), &manifest).await;
    }
    assert_eq!(subjects(&test.import("").await["problems"]), ["failed app 9"]);
    test.cluster.finish().await;
}

#[tokio::test]
async fn transient_errors_are_retried_within_the_pass() {
    let test = Migration::new().await;
    let image = test.seed("app", "v1", 1).await;
    for requests in [Match::tags(), Match::manifests(), Match::blobs()] {
        test.source.inject_times(requests, 1, Fault::Status(503));
    }
    assert_eq!(test.import("").await["problems"], json!([]));
    test.assert_pulls("app", "v1", &image).await;
    assert_eq!(test.source.count(Match::manifests().get()), 2, "the blob's retry costs no further pull");
    test.cluster.finish().await;
}

#[tokio::test]
async fn pass_resumes_after_an_outage_of_the_source() {
    let test = Migration::new().await;
    test.seed("app", "v1", 1).await;
    let gate = test.source.hold_once(Match::manifests(), 0);
    test.cli.run(&test.start_command("")).await;
    gate.reached().await;
    test.source.set_down(true);
    let status = await_status(&test.cli, |status| status["state"] == "failing" || status["busy"] == false).await;
    assert_eq!(status["problems"], json!([]));
    test.source.set_down(false);
    assert_eq!(test.await_idle().await["last_error"], "");
    assert_eq!(test.tags("app").await, ["v1"]);
    test.cluster.finish().await;
}

#[tokio::test]
async fn import_waits_while_the_rate_limit_is_nearly_used() {
    let test = Migration::new().await;
    test.seed("app", "v1", 1).await;
    test.seed("app", "v2", 2).await;
    test.source.set_rate_limit(100, 3);
    test.cli.run(&test.start_command("--concurrency 1")).await;
    await_status(&test.cli, |status| text(&status["waiting"]).contains("rate limit") || status["busy"] == false).await;
    assert_eq!(test.source.count(Match::manifests().get()), 1);
    test.source.set_rate_limit(100, 100);
    test.await_idle().await;
    assert_eq!(test.tags("app").await, ["v1", "v2"]);
    test.cluster.finish().await;
}

#[tokio::test]
async fn empty_catalog_is_an_error() {
    let test = Migration::new().await;
    test.source.set_catalog(Catalog::Empty);
    for flags in ["", "--dry-run", "--skip-check --wait"] {
        let error = test.cli.try_run(&test.start_command(flags)).await.unwrap_err();
        assert!(error.contains("is empty"), "{error}");
    }
    test.cluster.finish().await;
}
