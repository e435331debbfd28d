//! Quotas and retention rules apply in every region, and `gc report` lists what retention deleted.

use std::process::Stdio;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::Value;
use tests::binaries;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::Image;
use tests::{scale, wait};

/// Runs `cluster-cli` and returns its standard output.
fn cli(arguments: &[&str]) -> String {
    let run = binaries::cli().args(arguments).stdin(Stdio::null()).output().expect("cluster-cli runs");
    assert!(run.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).expect("the output is UTF-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn quota_and_retention_apply_in_every_region() {
    let seed = scale::seed("keeping");
    let cluster = Cluster::start(3, Options::default()).await;
    let endpoint = cluster.regions[0].endpoint();
    let set = |extra: &[&str]| cli(&[&["policy", "set", "team", "--endpoint", &endpoint], extra].concat());
    let images: Vec<Image> = (0..5).map(|number| Image::new(seed + number, &[50_000])).collect();
    set(&["--quota", "120kB"]);
    cluster.at(1).push_image("team/app", "v1", &images[0]).await.expect("the image fits in the quota");

    // An upload finished through another region is checked too, and its data is deleted if it exceeds the quota.
    let large = Content::new(seed + 9, 100_000);
    let location = cluster.at(0).start_upload("team/other").await.expect("the session opens before the size is known");
    let path = tests::registry::with_digest(&location, large.digest());
    let close = HttpRequest::new(Method::PUT, path).payload(Payload::Literal(large.bytes()));
    let refused = cluster.at(2).expect(close, StatusCode::FORBIDDEN).await.expect("the blob exceeds the quota");
    let body: Value = serde_json::from_slice(&refused.body).expect("an error is JSON");
    assert_eq!(
        (&body["errors"][0]["code"], &body["errors"][0]["detail"]["prefix"]),
        (&"DENIED".into(), &"team".into())
    );
    let hex = large.digest().trim_start_matches("sha256:").to_owned();
    wait::until("the rejected blob to be deleted", WAIT_TIMEOUT, || async {
        let left = cluster.regions[0].files("blobs").into_iter().find(|file| file.to_string_lossy().contains(&hex));
        left.map_or(Ok(()), |file| Err(file.display().to_string()))
    })
    .await;
    let mounted = format!("/v2/team/other/blobs/uploads/?mount={}&from=team/app", images[0].blobs[1].digest());
    let mount = HttpRequest::new(Method::POST, mounted).payload(Payload::Literal(Bytes::new()));
    cluster.at(2).expect(mount, StatusCode::CREATED).await.expect("two 50 kB blobs fit in the quota");

    set(&["--quota", "none", "--retention", "last=2,matching=v*,untagged=1s", "--yes"]);
    let registry = cluster.round_robin();
    for (image, tag) in images[1..].iter().zip(["a", "b", "c"]) {
        registry.push_image("team/app", tag, image).await.expect("the quota is removed");
    }
    for index in 0..3 {
        wait::until("retention to delete the unprotected tag", WAIT_TIMEOUT, || async {
            let tags = cluster.at(index).tags("team/app").await.map_err(|error| format!("{error:?}"))?;
            if tags == ["b", "c", "v1"] { Ok(()) } else { Err(format!("{tags:?}")) }
        })
        .await;
    }
    // Followers forward both requests to the leader.
    for region in &cluster.regions {
        let gc = |command| cli(&["gc", command, "--json", "--endpoint", &region.endpoint()]);
        let run: Value = serde_json::from_str(&gc("run")).expect("JSON");
        assert_eq!(run["tags"], 0, "the remaining tags are protected: {run}");
        wait::until("the time of the next retention run", WAIT_TIMEOUT, || async {
            let preview: Value = serde_json::from_str(&gc("preview")).expect("JSON");
            preview["next_retention_ms"].as_u64().ok_or_else(|| preview.to_string())
        })
        .await;
    }
    let report = cli(&["gc", "report", "team", "--json", "--endpoint", &endpoint]);
    let deleted: Vec<Value> = report.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let tags: Vec<&Value> = deleted.iter().filter(|entry| entry["kind"] == "tag").map(|entry| &entry["tag"]).collect();
    assert_eq!(tags, ["a"]);
    registry.pull_image("team/app", "v1", &images[0]).await.expect("the retained image is intact");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}
