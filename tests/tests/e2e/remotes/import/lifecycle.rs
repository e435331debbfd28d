//! Verifying, pausing, scheduling, changing and finishing an import.

use tests::faketime;
use tests::image::Image;
use tests::source_registry::{Fault, Match, SourceRegistry};

use super::{Migration, await_status, subjects, text};

#[tokio::test]
#[ignore = "runs by area"]
async fn verify_reports_each_difference_and_copies_nothing() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    let signed = test.seed("app", "signed", 1).await;
    test.seed("app", "moved", 2).await;
    test.seed("app", "deleted", 2).await;
    test.import("").await;
    test.cli.run("import verify old").await;

    test.seed("app", "moved", 3).await;
    test.seed("app", "new", 4).await;
    test.source.delete_tag("app", "deleted").await;
    let signature = test.source.push_referrer("app", &signed.manifest, 5).await.manifest.digest;
    assert!(test.cli.try_run("import verify old").await.unwrap_err().contains("3 differences"));
    assert_eq!(
        subjects(&test.await_idle().await["verification"]["differences"]),
        ["difference app moved", "difference app new", &format!("difference app {signature}"), "extra app deleted"]
    );
    assert_eq!(test.tags("app").await, ["deleted", "moved", "signed"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn finish_with_differences_needs_force() {
    let test = Migration::new().await;
    let image = test.seed("app", "v1", 1).await;
    test.source.delete_blob("app", &image.blobs[1].digest()).await;
    test.import("").await;
    assert!(test.cli.try_run("import finish old").await.unwrap_err().contains("--force"));
    assert_eq!(test.cli.json("import finish old --force").await.unwrap()[0]["state"], "finished");
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn finish_copies_the_rest_from_the_second_address_and_keeps_local_pushes() {
    let test = Migration::new().await;
    let old = test.seed("app", "v1", 1).await;
    test.import("").await;
    let (second, late, local) = (SourceRegistry::start().await, Image::new(2, &[1000]), Image::new(3, &[1000]));
    second.push_image("app", "v1", &old).await;
    second.push_image("app", "late", &late).await;
    test.cli.run(&format!("import cutover old --source-url {}", second.url())).await;
    test.source.set_down(true);
    test.cluster.at(0).push_image("app", "v1", &local).await.unwrap();
    test.cli.run("import finish old").await;
    second.set_down(true);
    test.assert_pulls("app", "v1", &local).await;
    test.assert_pulls("app", "late", &late).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn resumed_import_continues_from_its_checkpoint() {
    let test = Migration::new().await;
    for number in 1..=3 {
        test.seed("app", &format!("v{number}"), number).await;
    }
    let _gate = test.source.hold_once(Match::manifests().reference("v3"), 0);
    test.cli.run(&test.start_command("--concurrency 1")).await;
    await_status(&test.cli, |status| status["progress"]["images_done"] == 2).await;
    test.cli.run("import pause old").await;
    test.cli.run("import resume old").await;
    assert_eq!(test.await_idle().await["progress"]["images_done"], 3);
    assert_eq!(test.source.count(Match::manifests().reference("v1")), 1);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cancel_keeps_the_images_and_allows_pushes() {
    let test = Migration::new().await;
    let image = test.seed("app", "v1", 1).await;
    test.import("").await;
    assert!(test.cluster.at(0).push_image("app", "v2", &image).await.is_err());
    test.cli.run("import cancel old").await;
    test.cluster.at(0).push_image("app", "v2", &image).await.unwrap();
    assert_eq!(test.tags("app").await, ["v1", "v2"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn scheduled_mirror_follows_the_source() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    test.seed("app", "latest", 1).await;
    test.seed("app", "old", 1).await;
    test.import("--every 1s --prune").await;
    let moved = test.seed("app", "latest", 2).await;
    test.source.delete_tag("app", "old").await;
    let passes = test.await_idle().await["passes"].as_u64().unwrap();
    await_status(&test.cli, |status| status["passes"].as_u64() >= Some(passes + 2)).await;
    assert_eq!(test.tags("app").await, ["latest"]);
    test.assert_pulls("app", "latest", &moved).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn nothing_is_pruned_beyond_the_limit() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    for tag in ["a", "b", "c"] {
        test.seed("app", tag, 1).await;
    }
    test.import("--prune").await;
    test.source.delete_tag("app", "a").await;
    test.source.delete_tag("app", "b").await;
    assert!(text(&test.import("--prune").await["last_error"]).contains("--prune-max"));
    assert_eq!(test.tags("app").await, ["a", "b", "c"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn truncated_listing_prunes_nothing() {
    let test = Migration::new().await;
    test.seed("app", "a", 1).await;
    test.seed("app", "b", 1).await;
    test.import("--prune").await;
    test.source
        .inject(Match::tags(), Fault::Respond { status: 200, headers: vec![], body: r#"{"tags":["a"]}"#.into() });
    assert_eq!(test.import("--prune").await["passes"], 2);
    assert_eq!(test.tags("app").await, ["a", "b"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn stored_password_is_not_sent_to_a_new_gitlab_address() {
    let test = Migration::new().await;
    test.seed("app", "v1", 1).await;
    test.import(&super::login_flags(&test.cluster)).await;
    let command = format!("import start old --replace --gitlab-api {}", test.source.storage_url());
    assert!(test.cli.try_run(&command).await.unwrap_err().contains("login"));
    assert_eq!(test.source.count(Match::redirected()), 0);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn finish_completes_a_partial_image() {
    let test = Migration::new().await;
    let image = Image::new(1, &[1000]);
    test.source.push_index("app", "v1", &[&image]).await;
    test.cli.run("policy set app --sparse accept").await;
    test.source.inject(Match::blobs(), Fault::Status(404));
    test.import("").await;
    assert_eq!(test.tags("app").await, ["v1"]);
    test.source.clear_faults();
    test.cli.run("import finish old").await;
    test.assert_pulls("app", &image.manifest.digest, &image).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cutover_warns_until_an_imported_account_has_a_grant_for_the_images() {
    let test = Migration::new().await;
    test.seed("team/app", "v1", 1).await;
    let file = test.cluster.directory().join("htpasswd");
    std::fs::write(&file, "ci:$2y$04$abcdefghijklmnopqrstuuveB/Znz.STtZLfF6DgdZEaGheh0dHTu\n").unwrap();
    test.import(&format!("--htpasswd {}", file.display())).await;
    for (prefix, should_warn) in [("other", true), ("team", false)] {
        test.cli.run(&format!("grant ci push {prefix}")).await;
        let warnings = test.cli.json("import cutover old").await.unwrap()[0]["warnings"].to_string();
        assert_eq!(warnings.contains("cluster-cli grant"), should_warn, "{warnings}");
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn source_without_a_feed_is_followed_by_scheduled_passes() {
    let test = Migration::new().await;
    test.seed("app", "v1", 1).await;
    let status = test.import("--follow --every 1s").await;
    assert_eq!([&status["feed"]["state"], &status["last_error"]], ["absent", ""]);
    assert!(text(&status["notices"][0]).contains("every 1s"), "{status}");
    test.seed("app", "v2", 2).await;
    await_status(&test.cli, |status| status["progress"]["images_done"] == 2).await;
    assert_eq!(test.tags("app").await, ["v1", "v2"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn clock_that_was_ahead_delays_no_pass() {
    let Some(library) = faketime::library_or_skip() else { return };
    let mut test = Migration::with_source(SourceRegistry::in_memory().await).await;
    test.seed("app", "v1", 1).await;
    test.cluster.kill(0);
    test.cluster.regions[0].start_with(&faketime::variables(&library, "+30d"));
    test.cluster.await_pushable(&test.cluster.regions[0]).await;
    test.import("--every 1h").await;
    test.cluster.kill(0);
    test.cluster.restart(0);
    await_status(&test.cli, |status| status["passes"] == 2).await;
    test.cluster.finish().await;
}
