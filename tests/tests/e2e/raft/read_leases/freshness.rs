//! What a read under a lease waits for. A delayed link keeps acknowledged writes unapplied in one region for a moment.

use std::cell::Cell;
use std::time::Duration;

use http::Method;
use tests::client::{Client, HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::source_registry::SourceRegistry;
use tests::wait;

use super::{LEASED_READS, TAG, await_lease, count, move_tag, push_app, read, read_tag, repository_reads};

const LEADER: usize = 0;
const NEAR: usize = 1;
const FAR: usize = 2;

/// The leader and the near follower are a majority, so only its lease makes writes wait for the far one.
async fn start() -> (Cluster, Client, Image) {
    let cluster = Cluster::start(3, Options { meshed: true, ..Options::default() }).await;
    let image = push_app(&cluster).await;
    let mesh = cluster.mesh.as_ref().expect("a mesh");
    mesh.delay(LEADER, FAR, Duration::from_millis(80));
    mesh.delay(FAR, LEADER, Duration::from_millis(200));
    let far = Client::new(cluster.regions[FAR].registry());
    wait::until("a read under a lease", WAIT_TIMEOUT, || async {
        read(&far, Method::GET, TAG).await;
        if count(&cluster.regions[FAR], LEASED_READS).await > 0 { Ok(()) } else { Err("none yet".to_owned()) }
    })
    .await;
    (cluster, far, image)
}

fn revision(response: &HttpResponse) -> u64 {
    response.header("longshore-revision").parse().expect("a revision")
}

/// Makes each kind of write, and immediately reads it in the far region. Each round writes new values.
async fn assert_reads_reflect_writes(cluster: &Cluster, far: &Client, image: &Image, round: u64) {
    let writer = cluster.at(LEADER);
    let blob = &image.blobs[0];
    let get = async |path: &str| read(far, Method::GET, path).await;
    let delete = async |path: &str| {
        assert_eq!(writer.send(HttpRequest::new(Method::DELETE, path)).await.expect("a response").status, 202);
    };
    for (number, at) in [(2 * round, LEADER), (2 * round + 1, NEAR)] {
        assert_eq!(move_tag(cluster, at, number).await, read_tag(&cluster.regions[FAR]).await);
    }
    let [tag, first, second] = ["tag", "first", "second"].map(|name| format!("{name}{round}"));
    writer.put_manifest("app", &tag, &image.manifest).await.expect("a put");
    assert!(get("/v2/app/tags/list").await.text().contains(&tag));
    delete(TAG).await;
    assert_eq!(get(TAG).await.status, 404);
    writer.push_blob(&first, blob).await.expect("an upload");
    assert_eq!(get(&format!("/v2/{first}/manifests/v1")).await.code(), "MANIFEST_UNKNOWN");
    writer.push_blob(&second, blob).await.expect("an upload");
    assert!(get("/v2/_catalog").await.text().contains(&second));
    let path = format!("/v2/third/blobs/{}", blob.digest());
    for method in [Method::HEAD, Method::GET] {
        writer.push_blob("third", blob).await.expect("an upload");
        assert_eq!(read(far, method.clone(), &path).await.status, 200, "{method}");
        delete(&path).await;
        assert_eq!(read(far, method.clone(), &path).await.status, 404, "{method}");
    }
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn every_read_reflects_the_preceding_write() {
    let (cluster, far, image) = start().await;
    // A write through the far region reads there too, so it stays outside the counted rounds.
    assert_eq!(move_tag(&cluster, FAR, 1).await, read_tag(&cluster.regions[NEAR]).await);
    let region = &cluster.regions[FAR];
    let round = Cell::new(1);
    wait::until("a checked read to use the lease", WAIT_TIMEOUT, || async {
        await_lease(region).await;
        let before = count(region, LEASED_READS).await;
        assert_reads_reflect_writes(&cluster, &far, &image, round.replace(round.get() + 1)).await;
        if count(region, LEASED_READS).await > before { Ok(()) } else { Err("all used a read index".to_owned()) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn reads_wait_for_exactly_the_writes_that_affect_them() {
    let (cluster, far, image) = start().await;
    reads_skip_writes_to_other_repositories_unless_they_ask_for_the_revision(&cluster, &far, &image).await;
    write_seen_before_its_acknowledgement_is_visible_everywhere(&cluster, &far).await;
    reads_are_routed_by_the_latest_upstream_settings(&cluster, &far).await;
    cluster.finish().await;
}

/// A response with a revision below an acknowledged write has not waited for that write.
async fn reads_skip_writes_to_other_repositories_unless_they_ask_for_the_revision(
    cluster: &Cluster,
    far: &Client,
    image: &Image,
) {
    let (writer, number) = (cluster.at(LEADER), Cell::new(0));
    let write = async || {
        // The size differs from that of `move_tag`, whose digests a later check looks for in the event feed.
        let manifest = Manifest::padded_index(number.replace(number.get() + 1), 400);
        revision(&writer.put_manifest("other", "v1", &manifest).await.expect("a put"))
    };
    for (method, path, status) in repository_reads(image) {
        wait::until(&format!("{method} {path} to overtake a write"), WAIT_TIMEOUT, || async {
            let (written, response) = (write().await, read(far, method.clone(), &path).await);
            assert_eq!(response.status, status, "{method} {path}");
            if revision(&response) < written { Ok(()) } else { Err(format!("it reflects revision {written}")) }
        })
        .await;
    }
    let written = write().await;
    let request = HttpRequest::new(Method::GET, TAG).header("longshore-min-revision", written.to_string());
    assert!(revision(&far.send(request).await.expect("a response")) >= written);
}

async fn write_seen_before_its_acknowledgement_is_visible_everywhere(cluster: &Cluster, far: &Client) {
    let near = Client::new(cluster.regions[NEAR].registry());
    for (number, path, header) in [
        (1, TAG, "longshore-consistency"),
        (2, "/v2/_events", "longshore-consistency"),
        (3, TAG, "longshore-min-revision"),
    ] {
        let next = revision(&read(&near, Method::GET, "/v2/_events").await) + 1;
        let value = if header == "longshore-consistency" { "local".to_owned() } else { next.to_string() };
        let digest = Manifest::padded_index(number, 300).digest;
        // Poll without pauses, to see the write as early as any client could.
        let observe = async {
            loop {
                let seen = near.send(HttpRequest::new(Method::GET, path).header(header, &value)).await;
                let seen = seen.expect("a response");
                if seen.header("docker-content-digest") == digest || seen.text().contains(&digest) {
                    return read(far, Method::GET, TAG).await;
                }
            }
        };
        let (_, response) =
            tokio::join!(move_tag(cluster, LEADER, number), tokio::time::timeout(WAIT_TIMEOUT, observe));
        assert_eq!(response.expect("the write").header("docker-content-digest"), digest, "{path} with {header}");
    }
}

async fn reads_are_routed_by_the_latest_upstream_settings(cluster: &Cluster, far: &Client) {
    let source = SourceRegistry::start().await;
    let remote = Image::new(2, &[100]);
    source.push_image("app", "v1", &remote).await;
    // The far region learns of a commit later than the command takes to exit.
    cluster.mesh.as_ref().expect("a mesh").delay(LEADER, FAR, Duration::from_millis(250));
    let operator = Operator(cluster.regions[LEADER].endpoint());
    let add = format!("upstream create hub --replace --url {} {} --timeout 10s", source.url(), source.allow_flags());
    operator.run(&add).await;
    let mirrored = read(far, Method::GET, &format!("{TAG}?ns=hub")).await;
    assert_eq!(mirrored.header("docker-content-digest"), remote.manifest.digest, "the local `app` is another image");
    for path in ["/v2/hub/app/manifests/v1", "/v2/hub/app/tags/list"] {
        for (filter, status) in [(" --exclude app", 404), (" --clear exclude --yes", 200)] {
            operator.run(&format!("{add}{filter}")).await;
            assert_eq!(read(far, Method::GET, path).await.status, status, "{path} after `{filter}`");
        }
    }
}
