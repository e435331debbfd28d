//! Uploads continue when the node that opened them stops.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use http::{Method, StatusCode};
use tests::balancer::Balancer;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options};
use tests::config::quoted;
use tests::content::Content;
use tests::image::Blob;
use tests::registry::{Registry, RegistryError};
use tests::scale;

const CLIENTS: u64 = 4;

async fn stream(registry: &Registry, location: &str, content: &Content) -> Result<String, RegistryError> {
    let patch = HttpRequest::new(Method::PATCH, location).payload(Payload::Chunked(content.bytes()));
    Ok(registry.expect(patch, StatusCode::ACCEPTED).await?.header("location").to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn upload_without_bytes_continues_after_its_node_is_killed() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let owner = cluster.follower().await;
    let (owner_client, other_client) = (cluster.at(owner), cluster.at((owner + 1) % 3));
    let [monolithic, streamed, partial] = [1, 2, 3].map(|seed| Content::new(seed, 50_000));
    let mut locations = Vec::new();
    for _ in 0..3 {
        locations.push(owner_client.start_upload("app").await.expect("an upload opens"));
    }
    let with_bytes = owner_client.patch(&locations[2], 0, partial.slice(0..1_000)).await.expect("the first chunk");
    cluster.kill(owner);

    other_client
        .finish_upload(&locations[0], monolithic.digest(), Payload::Generated(monolithic.clone()))
        .await
        .expect("one PUT");
    let next = stream(&other_client, &locations[1], &streamed).await.expect("a streamed PATCH");
    other_client.finish_upload(&next, streamed.digest(), Payload::Empty).await.expect("its closing PUT");
    for content in [&monolithic, &streamed] {
        other_client.pull_blob("app", content.digest(), content.len()).await.expect("the blob is served");
    }
    let rest = Payload::Literal(partial.slice(1_000..50_000));
    for location in [&with_bytes, &locations[2]] {
        let refused = other_client.finish_upload(location, partial.digest(), rest.clone()).await;
        assert!(
            matches!(refused, Err(RegistryError::Unavailable(_))),
            "the first bytes are on the dead node: {refused:?}"
        );
    }
    assert!(matches!(stream(&other_client, &with_bytes, &partial).await, Err(RegistryError::Unavailable(_))));
    cluster.restart(owner);
    cluster.await_ready().await;
    owner_client.finish_upload(&with_bytes, partial.digest(), rest).await.expect("the upload resumes");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reopened_upload_never_falls_back_to_its_abandoned_session() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let first = cluster.follower().await;
    let second = (first + 1) % 3;
    let bystander = cluster.at((first + 2) % 3);
    let content = Content::new(5, 50_000);
    let status = async |location: &str| {
        let response = bystander.expect(HttpRequest::new(Method::GET, location), StatusCode::NO_CONTENT).await?;
        Ok::<_, RegistryError>(response.header("range").to_owned())
    };
    let opened = cluster.at(first).start_upload("app").await.expect("an upload opens");
    // The client acts as if this response were lost, and starts again at the second node.
    cluster.at(first).patch(&opened, 0, content.slice(0..100)).await.expect("a chunk");
    cluster.kill(first);
    let reopened = cluster.at(second).patch(&opened, 0, content.slice(0..1_000)).await.expect("the upload reopens");
    assert_eq!(status(&opened).await.expect("the first Location leads to the new session"), "0-999");
    cluster.restart(first);
    cluster.await_ready().await;

    cluster.kill(second);
    let refused = status(&reopened).await;
    assert!(matches!(refused, Err(RegistryError::Unavailable(_))), "the bytes are on the dead node: {refused:?}");

    cluster.restart(second);
    cluster.await_ready().await;
    let rest = Payload::Literal(content.slice(1_000..50_000));
    cluster.at(second).finish_upload(&reopened, content.digest(), rest).await.expect("the upload resumes");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn stopping_node_hands_over_uploads_with_their_bytes() {
    const CHUNK: u64 = 700_000;
    let mut cluster = Cluster::start(3, Options::default()).await;
    let content = Content::new(4, 4 * CHUNK);
    let location = cluster.at(0).start_upload("app").await.expect("an upload opens");
    // The client keeps its first Location, and every node that can have the upload stops in turn.
    for stopped in 0..3 {
        let offset = stopped as u64 * CHUNK;
        cluster.at(stopped).patch(&location, offset, content.slice(offset..offset + CHUNK)).await.expect("a chunk");
        cluster.stop(stopped).await;
        let status = cluster
            .at((stopped + 1) % 3)
            .expect(HttpRequest::new(Method::GET, &location), StatusCode::NO_CONTENT)
            .await;
        assert_eq!(status.expect("the upload is known").header("range"), format!("0-{}", offset + CHUNK - 1));
        cluster.restart(stopped);
        cluster.await_ready().await;
    }
    let rest = Payload::Literal(content.slice(3 * CHUNK..4 * CHUNK));
    cluster.at(0).finish_upload(&location, content.digest(), rest).await.expect("the closing PUT");
    cluster.at(1).pull_blob("app", content.digest(), content.len()).await.expect("the blob is served");
    cluster.finish().await;
}

/// Uploads without ever retrying a request. Returns the number of uploads, and the failures.
async fn upload_until(registry: Registry, client: u64, is_finished: &AtomicBool) -> (u64, Vec<RegistryError>) {
    let (mut uploads, mut failures) = (0, Vec::new());
    while !is_finished.load(Ordering::Relaxed) {
        let content = Content::new(client << 32 | uploads, 20_000);
        let pushed = match uploads % 3 {
            0 => registry.push_blob("app", &Blob::Generated(content)).await,
            1 => registry.push_chunks("app", &content, 4_000).await,
            _ => {
                let streamed = async { stream(&registry, &registry.start_upload("app").await?, &content).await }.await;
                async { registry.finish_upload(&streamed?, content.digest(), Payload::Empty).await }.await
            }
        };
        failures.extend(pushed.err());
        uploads += 1;
    }
    (uploads, failures)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn rolling_restarts_behind_a_balancer_fail_no_upload() {
    let restarts = scale::scaled(3, 100);
    let settings = vec![("shutdown.lame_duck", quoted("1500ms"))];
    let mut cluster = Cluster::start(3, Options { settings, ..Options::default() }).await;
    let balancer =
        Balancer::listen_with_health_checks(cluster.regions.iter().map(|region| region.http.to_string()).collect())
            .await;
    let is_finished = AtomicBool::new(false);
    let clients =
        join_all((0..CLIENTS).map(|client| upload_until(Registry::at(balancer.address()), client, &is_finished)));
    let (results, ()) = tokio::join!(clients, async {
        for (_, index) in (0..restarts).zip((0..3).cycle()) {
            cluster.stop(index).await;
            cluster.restart(index);
            cluster.await_ready().await;
        }
        is_finished.store(true, Ordering::Relaxed);
    });
    let uploads: u64 = results.iter().map(|(uploads, _)| uploads).sum();
    let failures: Vec<&RegistryError> = results.iter().flat_map(|(_, failures)| failures).collect();
    println!("{restarts} restarts, {uploads} uploads, {} failures", failures.len());
    assert!(uploads > CLIENTS && failures.is_empty(), "{failures:#?}");
    cluster.finish().await;
}
