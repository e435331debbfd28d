//! Downloads over a bad link: what survives an interruption, and bandwidth limits.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::source_registry::{Fault, Match};
use tests::wait;

use super::{Migration, await_status, text};

const LAYER_BYTES: u64 = 300_000;

impl Migration {
    /// Pushes an image with one large layer. Returns it with the downloads of that layer.
    async fn seed_large(&self, tag: &str, seed: u64) -> (Image, Match) {
        let image = Image::new(seed, &[LAYER_BYTES]);
        self.source.push_image("app", tag, &image).await;
        let downloads = Match::blobs().get().reference(&image.blobs[1].digest());
        (image, downloads)
    }

    async fn await_partial_downloads(&self, expected: &[u64]) {
        wait::until("the partial downloads", WAIT_TIMEOUT, || async {
            let files = self.cluster.regions[0].files("/download-");
            let sizes = Vec::from_iter(files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()));
            if sizes == expected { Ok(()) } else { Err(format!("{sizes:?}")) }
        })
        .await;
    }

    async fn await_blob_status(&self, repository: &str, digest: &str, expected: StatusCode) {
        let registry = self.cluster.at(0);
        let path = format!("/v2/{repository}/blobs/{digest}");
        wait::until(&path, WAIT_TIMEOUT, || async {
            let response = registry.expect(HttpRequest::new(Method::HEAD, &path), expected).await;
            response.map(drop).map_err(|error| format!("{error:?}"))
        })
        .await;
    }

    fn ranges(&self, downloads: Match) -> Vec<String> {
        self.source.requests(downloads).iter().map(|request| request.header("range").to_owned()).collect()
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn partial_download_survives_a_crash_but_not_its_import() {
    let mut test = Migration::new().await;
    let (image, downloads) = test.seed_large("v1", 1).await;
    let _gate = test.source.hold_once(downloads.clone(), 200_000);
    test.cli.run(&test.start_command("")).await;
    test.await_partial_downloads(&[200_000]).await;
    test.cluster.kill(0);
    test.cluster.restart(0);
    assert_eq!(test.await_idle().await["problems"], json!([]));
    test.assert_pulls("app", "v1", &image).await;
    assert_eq!(test.ranges(downloads), ["", "bytes=200000-"]);

    let (_, downloads) = test.seed_large("v2", 2).await;
    let _gate = test.source.hold(downloads, 100_000);
    test.cli.run("import sync old").await;
    test.await_partial_downloads(&[100_000]).await;
    let listed = test.cli.try_run_with("--node", "uploads list --json").await.unwrap();
    assert!(listed.contains(r#""owner":"import old""#) && listed.contains(r#""bytes":100000"#), "{listed}");
    test.cli.run("import cancel old").await;
    test.await_partial_downloads(&[]).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn layer_beyond_the_quota_fails_before_its_bytes_arrive() {
    let test = Migration::new().await;
    test.cli.run("policy set app --quota 100kB").await;
    let image = Image::new(1, &[2_000_000]);
    test.source.push_image("app", "v1", &image).await;
    // The download never ends, so only a check before its end can finish the pass.
    let _gate = test.source.hold(Match::blobs().get().reference(&image.blobs[1].digest()), 200_000);
    let problems = test.import("").await["problems"].to_string();
    assert!(problems.contains("quota"), "{problems}");
    test.await_partial_downloads(&[]).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn attempts_that_make_progress_never_fail_an_image() {
    let test = Migration::new().await;
    let (image, downloads) = test.seed_large("v1", 1).await;
    // The long pause ends each attempt at its first cut.
    let down = Fault::Respond { status: 503, headers: vec![("retry-after", "600".to_owned())], body: "".into() };
    for _ in 0..8 {
        test.source.inject_times(downloads.clone(), 1, down.clone());
        test.source.inject_times(downloads.clone(), 1, Fault::Cut(30_000));
    }
    assert_eq!(test.import("").await["problems"], json!([]));
    test.assert_pulls("app", "v1", &image).await;
    assert_eq!(test.ranges(downloads).iter().filter(|range| range.is_empty()).count(), 1);

    let (image, downloads) = test.seed_large("v2", 2).await;
    for fault in [Fault::IgnoreRange, down, Fault::Cut(30_000)] {
        test.source.inject_times(downloads.clone(), 1, fault);
    }
    assert_eq!(test.import("").await["problems"], json!([]));
    test.assert_pulls("app", "v2", &image).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn finished_blobs_do_not_expire_during_a_slow_download() {
    let test = Migration::new().await;
    test.cli.run(&["policy", "set", "", "--gc-grace", "16s", "--yes"].join(" ")).await;
    let (image, downloads) = test.seed_large("v1", 1).await;
    let gate = test.source.hold(downloads, 200_000);
    test.cli.run(&test.start_command("")).await;
    let config = image.blobs[0].digest();
    test.await_blob_status("app", &config, StatusCode::OK).await;
    // A HEAD gets 404 after half the grace period, and this blob is younger than the config.
    let unused = Image::new(2, &[1000]);
    test.cluster.at(0).push_blob("other", &unused.blobs[0]).await.unwrap();
    test.await_blob_status("other", &unused.blobs[0].digest(), StatusCode::NOT_FOUND).await;
    test.await_blob_status("app", &config, StatusCode::OK).await;
    gate.release();
    assert_eq!(test.await_idle().await["problems"], json!([]));
    test.assert_pulls("app", "v1", &image).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn bandwidth_of_zero_holds_downloads_until_it_is_raised() {
    let test = Migration::new().await;
    let image = test.seed("app", "v1", 1).await;
    test.cli.run(&test.start_command("--bandwidth 0")).await;
    test.source.await_requests(Match::manifests().get(), 1).await;
    let requested_ms = await_status(&test.cli, |_| true).await["progress"]["updated_ms"].as_u64();
    let status = await_status(&test.cli, |status| status["progress"]["updated_ms"].as_u64() > requested_ms).await;
    assert!(text(&status["waiting"]).contains("bandwidth"), "{status}");
    assert_eq!(test.source.count(Match::blobs().get()), 0);
    test.import("--bandwidth 10MB/s --replace").await;
    test.assert_pulls("app", "v1", &image).await;
    test.cluster.finish().await;
}
