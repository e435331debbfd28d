//! Imports from a source that is broken, down or rate limited.

use serde_json::json;
use tests::source_registry::{Catalog, Fault, Match, SourceRegistry};

use super::{Migration, await_status, subjects, text};

#[tokio::test]
#[ignore = "runs by area"]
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
#[ignore = "runs by area"]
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
#[ignore = "runs by area"]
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
#[ignore = "runs by area"]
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
    let pulls = test.source.count(Match::manifests().get());
    assert!(test.cli.run("import verify old").await.contains("not checked: whether a GET of each tag"));
    assert_eq!(test.source.count(Match::manifests().get()), pulls);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn empty_catalog_is_an_error() {
    let test = Migration::new().await;
    test.source.set_catalog(Catalog::Empty);
    for flags in ["", "--dry-run", "--skip-checks --wait"] {
        let error = test.cli.try_run(&test.start_command(flags)).await.unwrap_err();
        assert!(error.contains("is empty"), "{error}");
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failed_page_does_not_restart_a_listing() {
    let test = Migration::new().await;
    for tag in ["a", "b", "c"] {
        test.seed("app", tag, 1).await;
    }
    test.source.set_page_size(1);
    let first_page = test.source.hold_once(Match::tags(), 0);
    test.cli.run(&test.start_command("")).await;
    first_page.reached().await;
    test.source.inject_times(Match::tags(), 1, Fault::Status(503));
    first_page.release();
    test.await_idle().await;
    assert_eq!(test.tags("app").await, ["a", "b", "c"]);
    let requests = test.source.requests(Match::tags());
    assert_eq!(requests.iter().filter(|request| request.parameter("last").is_none()).count(), 1);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn only_a_tag_that_does_not_exist_lets_the_import_finish() {
    let test = Migration::new().await;
    test.seed("app", "gone", 1).await;
    test.seed("app", "v1", 2).await;
    test.source.inject(Match::manifests(), Fault::Status(404));
    assert!(text(&test.import("").await["last_error"]).contains("serves none"));

    test.source.clear_faults();
    test.source.inject(Match::manifests().reference("gone"), Fault::Status(404));
    assert_eq!(subjects(&test.import("").await["problems"]), ["unavailable app gone"]);
    for status in [403, 500] {
        test.source.inject(Match::manifests().reference("v1"), Fault::Status(status));
        assert!(test.cli.try_run("import verify old").await.unwrap_err().contains("could not check"));
        let result = &test.await_idle().await["verification"];
        assert_eq!(subjects(&result["unchecked"]), ["unchecked app v1"]);
        assert_eq!((&result["images"], &result["difference_count"]), (&json!(0), &json!(0)));
    }

    test.source.clear_faults();
    test.source.inject(Match::manifests().reference("gone"), Fault::Status(404));
    let status = test.cli.json("import finish old").await.unwrap().remove(0);
    assert_eq!(subjects(&status["verification"]["unavailable"]), ["unavailable app gone"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn repository_that_cannot_be_listed_keeps_its_tags_and_stops_no_other() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    for (repository, tag) in [("denied", "a"), ("open", "a"), ("open", "b")] {
        test.seed(repository, tag, 1).await;
    }
    test.import("--prune").await;
    test.source.delete_tag("open", "a").await;
    test.source.inject(Match::tags().repository("denied"), Fault::Status(403));
    assert_eq!(subjects(&test.import("--prune").await["problems"]), ["failed denied "]);
    assert_eq!(test.tags("denied").await, ["a"]);
    assert_eq!(test.tags("open").await, ["b"]);
    assert!(test.cli.try_run("import verify old").await.is_err());
    let result = &test.await_idle().await["verification"];
    assert_eq!(subjects(&result["unchecked"]), ["unchecked denied "]);
    assert_eq!(result["repositories"], 1);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn finish_waives_only_the_named_items() {
    let test = Migration::new().await;
    let intact = test.seed("app", "intact", 1).await;
    let layer = test.seed("app", "broken", 2).await.blobs[1].digest();
    test.seed("app", "withheld", 3).await;
    test.source.inject(Match::blobs().reference(&layer), Fault::Status(404));
    test.source.inject(Match::manifests().reference("withheld"), Fault::Status(403));
    test.import("").await;
    for (waived, remaining) in [("app:broken,app", "app:withheld"), ("app:withheld", "app:broken")] {
        let error = test.cli.try_run(&format!("import finish old --waive {waived}")).await.unwrap_err();
        assert!(error.contains(&format!("--waive {remaining}")), "{error}");
    }
    let status = test.cli.json("import finish old --waive app:broken --waive app:withheld").await.unwrap().remove(0);
    assert_eq!(status["state"], "finished");
    assert_eq!(status["verification"]["waived_count"], 2);
    test.assert_pulls("app", "intact", &intact).await;
    test.cluster.finish().await;
}
