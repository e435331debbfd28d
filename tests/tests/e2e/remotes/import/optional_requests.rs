//! Requests that an import can do without, and what a verification says when they fail.

use serde_json::{Value, json};
use tests::source_registry::{Fault, Match, SourceRegistry};

use super::{Migration, subjects};

fn respond(body: &Value) -> Fault {
    Fault::Respond { status: 200, headers: vec![], body: body.to_string().into() }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn wrong_head_neither_fails_an_image_nor_moves_or_prunes_a_tag() {
    let test = Migration::new().await;
    let old = test.seed("app", "a", 1).await;
    let new = test.seed("app", "b", 2).await;
    test.import("--prune").await;
    test.source.inject(Match::manifests().head(), Fault::Header("docker-content-digest", old.manifest.digest));
    assert_eq!(test.import("--prune").await["problems"], json!([]));
    test.assert_pulls("app", "b", &new).await;
    test.cli.run("import verify old").await;

    test.source.inject(Match::manifests().head(), Fault::Status(404));
    test.source.inject(Match::tags(), respond(&json!({ "tags": ["a"] })));
    assert_eq!(test.import("--prune").await["problems"], json!([]));
    assert_eq!(test.tags("app").await, ["a", "b"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn outdated_head_is_found_by_verify_and_repaired_by_sync_and_finish() {
    let test = Migration::new().await;
    let old = test.seed("app", "v1", 1).await;
    test.import("").await;
    let outdate = |digest: &str| {
        test.source.clear_faults();
        test.source.inject(Match::manifests().head(), Fault::Header("docker-content-digest", digest.to_owned()));
    };
    let new = test.seed("app", "v1", 2).await;
    outdate(&old.manifest.digest);
    assert!(test.cli.try_run("import verify old").await.unwrap_err().contains("1 difference"));
    test.cli.run("import sync old --wait").await;
    test.assert_pulls("app", "v1", &new).await;
    assert!(!test.cli.run("import verify old").await.contains("its HEAD"));

    let last = test.seed("app", "v1", 3).await;
    outdate(&new.manifest.digest);
    test.cli.run("import finish old").await;
    test.assert_pulls("app", "v1", &last).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn source_that_does_not_list_its_deployed_images_is_not_verified() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    test.seed("app", "v1", 1).await;
    test.source.inject(Match::tags(), Fault::Header("longshore-revision", "1".to_owned()));
    test.import("").await;
    assert!(test.cli.try_run("import verify old").await.unwrap_err().contains("could not check 1"));
    assert!(test.cli.try_run("import finish old").await.unwrap_err().contains("--waive deployed-images"));
    let printed = test.cli.run("import finish old --waive deployed-images").await;
    assert!(printed.contains("incomplete, 1 not checked, 1 waived"), "{printed}");
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failing_referrers_api_fails_no_image_and_is_never_verified() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    let image = test.seed("app", "v1", 1).await;
    test.source.inject(Match::referrers(), Fault::Respond { status: 500, headers: Vec::new(), body: "".into() });
    let status = test.import("").await;
    assert_eq!((&status["problems"], status["notices"].as_array().unwrap().len()), (&json!([]), 1));
    test.assert_pulls("app", "v1", &image).await;
    assert!(test.cli.run("import verify old").await.contains("not checked: referrers"));

    // Once the API has answered, its failure could hide signatures.
    test.source.clear_faults();
    test.cli.run("import verify old").await;
    let limited = Fault::Respond { status: 429, headers: vec![("retry-after", "600".to_owned())], body: "".into() };
    test.source.inject(Match::referrers(), limited);
    assert!(test.cli.try_run("import finish old").await.unwrap_err().contains("could not be checked"));
    let verification = &test.await_idle().await["verification"];
    assert_eq!(subjects(&verification["unchecked"]), [format!("unchecked app {}", image.manifest.digest)]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn listed_referrer_is_copied_only_if_it_names_its_subject() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    test.seed("app", "v1", 1).await;
    let unrelated = test.seed("app", "other", 2).await.manifest;
    let absent = format!("sha256:{}", "0".repeat(64));
    let entries = [&unrelated.digest, &absent]
        .map(|digest| json!({ "mediaType": unrelated.media_type, "digest": digest, "size": unrelated.body.len() }));
    let list = json!({ "schemaVersion": 2, "mediaType": tests::image::INDEX, "manifests": entries });
    test.source.inject(Match::referrers(), respond(&list));
    assert_eq!(subjects(&test.import("--tags v1").await["problems"]), [format!("unavailable app {absent}")]);
    assert!(test.cluster.at(0).manifest("app", &unrelated.digest).await.is_err());
    test.cli.run("import finish old").await;
    test.cluster.finish().await;
}
