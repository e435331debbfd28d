//! The event feed is the same in every region and is filtered by the reader's permissions. A region emits
//! `region-ready` only for images that it can serve locally.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::{self, HttpRequest, StreamingResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::sha256;
use tests::image::{Image, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::receiver::Reaction;
use tests::registry::{Registry, retry_until};
use tests::{binaries, scale, wait};
use tokio::io::{AsyncBufReadExt as _, BufReader};

async fn get(registry: &Registry, path: &str) -> Value {
    let response = registry.expect(HttpRequest::new(Method::GET, path), StatusCode::OK).await.expect("a response");
    serde_json::from_slice(&response.body).expect("JSON")
}

fn tags(page: &Value) -> Vec<&str> {
    page["events"].as_array().expect("a list").iter().map(|event| event["tag"].as_str().unwrap_or("-")).collect()
}

/// Reads until the stream contains `needle` or closes, and returns the text read.
async fn read_until(stream: &mut StreamingResponse, needle: &str) -> String {
    let (mut output, deadline) = (String::new(), tokio::time::Instant::now() + WAIT_TIMEOUT);
    while !output.contains(needle)
        && let Some(piece) =
            tokio::time::timeout_at(deadline, stream.next()).await.expect("the stream sends data in time")
    {
        output.push_str(&String::from_utf8_lossy(&piece.expect("the stream has no error")));
    }
    output
}

/// `events --follow` prints past events and then new ones.
async fn check_follow(operator: &Operator, put_v5: impl Future<Output = ()>) {
    let mut cli = tokio::process::Command::from(binaries::cli());
    cli.args("events --follow --since 1 --kind tag-moved --prefix team --json --endpoint".split(' ')).arg(&operator.0);
    let mut cli = cli.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("the process runs");
    let mut lines = BufReader::new(cli.stdout.take().expect("a pipe")).lines();
    let mut expect_tag = async |tag: &str| {
        let line = tokio::time::timeout(WAIT_TIMEOUT, lines.next_line()).await.expect("in time").expect("read");
        assert_eq!(serde_json::from_str::<Value>(&line.expect("a line")).expect("JSON")["tag"], tag);
    };
    for tag in ["v1", "v2", "v3", "v4"] {
        expect_tag(tag).await;
    }
    put_v5.await;
    expect_tag("v5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn feed_resumes_in_any_region_and_respects_permissions() {
    const MOVES: &str = "/v2/_events?kind=tag-moved";
    let cluster = Cluster::start(2, Options { login: true, ..Options::default() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let secret = operator.run("robot create reader").await;
    operator.run("grant reader pull team").await;
    let at = |index: usize| Registry::at(cluster.regions[index].http.to_string());
    let readers = [0, 1].map(|index| at(index).with_authorization(client::basic(&format!("reader:{}", secret.trim()))));
    let put = async |repository, tag| {
        drop(cluster.at(0).put_manifest(repository, tag, &Manifest::padded_index(1, 100)).await.expect("put"))
    };
    put("hidden/app", "hidden-1").await;
    put("team/app", "v1").await;
    at(0)
        .expect(HttpRequest::new(Method::GET, MOVES), StatusCode::UNAUTHORIZED)
        .await
        .expect("authentication is required");
    operator.run("events --record tag-moved,blob-mounted").await;
    let blob = &Image::new(1, &[]).blobs[0];
    cluster.at(0).push_blob("hidden/app", blob).await.expect("pushed");
    let mount =
        HttpRequest::new(Method::POST, format!("/v2/team/app/blobs/uploads/?mount={}&from=hidden/app", blob.digest()));
    cluster.at(0).expect(mount, StatusCode::CREATED).await.expect("mounted");
    let all = get(&readers[1], "/v2/_events").await;
    assert!(all["events"].as_array().expect("a list").iter().all(|event| event["repository"] == "team/app"), "{all}");
    assert!(all.to_string().contains("blob-mounted") && !all.to_string().contains("hidden"), "{all}");
    let token = get(&readers[0], "/token?scope=registry:catalog:*").await;
    let narrow = at(0).with_authorization(format!("Bearer {}", token["token"].as_str().expect("a token")));
    assert!(tags(&get(&narrow, "/v2/_events").await).is_empty(), "the token's scope limits the visible events");
    for wrong in ["after=1/1", "from=x", "wait=30", "kind=push"] {
        readers[0]
            .expect(HttpRequest::new(Method::GET, format!("{MOVES}&{wrong}")), StatusCode::BAD_REQUEST)
            .await
            .expect(wrong);
    }

    let first = get(&readers[0], MOVES).await;
    let waiting = format!("{MOVES}&wait=1m&after={}", first["next"].as_str().expect("an id"));
    let (second, ()) = tokio::join!(get(&readers[1], &waiting), async {
        put("hidden/app", "hidden-2").await;
        put("team/app", "v2").await;
    });
    assert_eq!([tags(&first), tags(&second)], [["v1"], ["v2"]]);
    assert_eq!(tags(&get(&readers[0], &format!("{MOVES}&from={}", second["events"][0]["revision"])).await), ["v2"]);

    let stream = HttpRequest::new(Method::GET, MOVES).header("accept", "text/event-stream");
    let resumed = stream.clone().header("last-event-id", second["events"][0]["id"].as_str().expect("an id"));
    let mut resumed = readers[1].open(resumed).await.expect("a stream");
    put("team/app", "v3").await;
    let output = read_until(&mut resumed, "\"v3\"").await;
    assert!(output.contains("\"v3\"") && output.matches("data: ").count() == 1, "{output}");
    operator.run_until_applied("robot remove reader").await;
    put("team/app", "v4").await;
    assert!(
        !read_until(&mut resumed, "\"v4\"").await.contains("data: "),
        "the stream must close when the reader loses access"
    );
    check_follow(&operator, put("team/app", "v5")).await;
    // An open stream must not block shutdown.
    let _open = cluster.at(0).open(stream).await.expect("a stream");
    cluster.finish().await;
}

async fn await_status_text(operator: &Operator, needle: &str) {
    let poll = || async {
        operator.try_run("status").await.and_then(|output| if output.contains(needle) { Ok(()) } else { Err(output) })
    };
    wait::until(needle, WAIT_TIMEOUT, poll).await;
}

/// True if the blob store has a file whose content matches `digest`.
fn has_blob_file(store: &Path, digest: &str) -> bool {
    let mut files = std::fs::read_dir(store.join(&digest["sha256:".len()..][..3])).into_iter().flatten().flatten();
    files.any(|file| std::fs::read(file.path()).is_ok_and(|bytes| sha256(&bytes) == digest))
}

/// Pushes an image with `number` as its tag. Even-numbered images are wrapped in an index.
async fn push_numbered(registry: &Registry, number: usize, image: &Image) {
    registry.push_image_with_retries("app", &image.manifest.digest, image, WAIT_TIMEOUT).await.expect("pushed");
    let (tag, index) = (number.to_string(), Manifest::index(&[&image.manifest]));
    let tagged = if number.is_multiple_of(2) { &index } else { &image.manifest };
    retry_until(tokio::time::Instant::now() + WAIT_TIMEOUT, || registry.put_manifest("app", &tag, tagged))
        .await
        .expect("put");
}

/// Waits until the log is compacted so far that the partitioned tokyo needs a snapshot.
async fn await_purge(cluster: &Cluster) {
    let applied = cluster.regions[2].status().await.expect("a response").applied;
    for region in &cluster.regions[..2] {
        let is_purged = || async {
            (metric(region, "longshore_log_purged_revision").await? > applied + 10)
                .then_some(())
                .ok_or_else(String::new)
        };
        wait::until("the log to be compacted past tokyo's position", WAIT_TIMEOUT, is_purged).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_ready_is_accurate_after_partition_snapshot_and_wipe() {
    let (seed, count) =
        (scale::seed("region-ready"), usize::try_from(scale::scaled(30, 1_000)).expect("fits in usize"));
    let settings = ["raft.snapshot_every", "raft.log_entries_kept"].map(|key| (key, "10".to_owned())).to_vec();
    let (mut cluster, operator, receiver) =
        crate::observability::webhooks::start(3, Options { settings, ..Options::meshed() }).await;
    let images: Arc<Vec<_>> =
        Arc::new((0..count as u64).map(|number| Image::new(seed + number, &[3_000, 40_000])).collect());
    // Check the disk when the event arrives. A pull would hide missing blobs by fetching them.
    let (ready, early) = (Arc::new(Mutex::new(BTreeSet::new())), Arc::new(Mutex::new(Vec::new())));
    let (store, shared) =
        (cluster.regions[2].data().join("blobs/data/sha256"), (images.clone(), ready.clone(), early.clone()));
    receiver.set_behaviour(move |request| {
        let ((images, ready, early), event) = (&shared, request.json()["data"].take());
        let number: usize = event["tag"].as_str().and_then(|tag| tag.parse().ok()).expect("a number");
        if event["region"] != "tokyo" || !images[number].blobs.iter().all(|blob| has_blob_file(&store, &blob.digest()))
        {
            early.lock().expect("not poisoned").push(event.clone());
        }
        ready.lock().expect("not poisoned").insert(number);
        Reaction::Respond(200)
    });
    let filters = "--region tokyo --kind region-ready --skip-backfill false";
    operator.run(&format!("webhook create deploy {}/ {filters}", receiver.url)).await;
    let all_ready = async |expected: usize| {
        let poll = || async {
            let ready_count = ready.lock().expect("not poisoned").len();
            if ready_count == expected {
                operator.check_delivered().await
            } else {
                Err(format!("{ready_count} images are ready"))
            }
        };
        wait::until("tokyo to be ready with all images", WAIT_TIMEOUT, poll).await;
        assert_eq!(*early.lock().expect("not poisoned"), Vec::<Value>::new());
    };
    let push = async |cluster: &Cluster, numbers: std::ops::Range<usize>| {
        for number in numbers {
            push_numbered(&cluster.at(0), number, &images[number]).await;
        }
    };
    // With replication paused, tokyo learns the tags long before it has the blobs.
    operator.run("pause tokyo").await;
    push(&cluster, 0..count / 3).await;
    operator.run("resume tokyo").await;
    all_ready(count / 3).await;
    let installed = metric(&cluster.regions[2], "longshore_snapshots_installed_total").await.expect("a metric");
    cluster.partition(2);
    push(&cluster, count / 3..count).await;
    await_purge(&cluster).await;
    await_status_text(&operator, "webhook deploy is stalled").await;
    cluster.heal(2);
    all_ready(count).await;
    assert!(metric(&cluster.regions[2], "longshore_snapshots_installed_total").await.expect("a metric") > installed);
    let moves = async |index: usize| {
        Operator(cluster.regions[index].endpoint()).json("events --kind tag-moved").await.expect("events")
    };
    assert_eq!((moves(2).await.len(), moves(2).await), (count, moves(0).await));
    cluster.destroy(2);
    ready.lock().expect("not poisoned").clear();
    cluster.rejoin(2, 0).await;
    all_ready(count).await;
    cluster.partition(2);
    for (number, image) in images.iter().enumerate() {
        cluster.at(2).manifest("app", &number.to_string()).await.expect("tokyo has the tag");
        cluster
            .at(2)
            .pull_image("app", &image.manifest.digest, image)
            .await
            .expect("tokyo serves the image while partitioned");
    }
    cluster.heal(2);
    cluster.finish().await;
}

/// Without fair queueing, the late image would replicate last, being both the newest and the largest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn backlog_of_one_repository_does_not_delay_another() {
    const BULK: u64 = 16;
    let last = vec![("replication.fetches_max", "1".to_owned()), ("replication.bandwidth", "\"1MiB/s\"".to_owned())];
    let cluster =
        Cluster::start(2, Options { durability: "local", last_region_settings: last, ..Options::default() }).await;
    let (seed, operator) = (scale::seed("turns"), Operator(cluster.regions[1].endpoint()));
    operator.run("pause virginia").await;
    for number in 0..BULK {
        cluster
            .at(0)
            .push_image("bulk", &format!("v{number}"), &Image::new(seed + number, &[400_000]))
            .await
            .expect("pushed");
    }
    cluster.at(0).push_image("late", "v1", &Image::new(seed + BULK, &[500_000])).await.expect("pushed");
    operator.run("resume virginia").await;
    let position = wait::until("the late image to arrive", WAIT_TIMEOUT, || async {
        let mut ready = operator
            .json("events --kind region-ready")
            .await?
            .into_iter()
            .filter(|event| event["region"] == "virginia");
        ready.position(|event| event["repository"] == "late").ok_or_else(String::new)
    });
    let position = position.await as u64;
    assert!(position < BULK * 3 / 4, "{position} images of the other repository came first");
    cluster.finish().await;
}
