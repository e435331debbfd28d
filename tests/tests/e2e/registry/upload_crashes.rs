//! SIGKILL during and after an upload. Acknowledged chunks and blobs survive.

use bytes::Bytes;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::registry::{Registry, RegistryError, retry_until};
use tests::scale;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

fn deadline() -> Instant {
    Instant::now() + WAIT_TIMEOUT
}

/// The session's next offset, taken from its `Range` header.
async fn offset(registry: &Registry, location: &str) -> Result<u64, RegistryError> {
    let response = registry.expect(HttpRequest::new(Method::GET, location), StatusCode::NO_CONTENT).await?;
    let range = response.header("range").to_owned();
    let last = range.strip_prefix("0-").and_then(|last| last.parse::<u64>().ok());
    last.map(|last| last + 1).ok_or_else(|| RegistryError::Unexpected(format!("invalid session range {range:?}")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn upload_resumes_at_acknowledged_offset_after_sigkill() {
    let seed = scale::seed("upload crashes");
    let content = Content::new(seed, scale::scaled(6, 64) * PIECE_BYTES + 123);
    let mut cluster = Cluster::start(3, Options::default()).await;
    let owner = cluster.at(0);
    let location = owner.start_upload("team/app").await.expect("a healthy region opens an upload");
    let acknowledged = 2 * PIECE_BYTES + 77;
    let location = owner.patch(&location, 0, content.slice(0..acknowledged)).await.expect("the chunk is accepted");

    // The node dies while the second chunk is in flight and unacknowledged.
    let (pieces, stream) = mpsc::channel::<Bytes>(1);
    let request = HttpRequest::new(Method::PATCH, &location).header("content-type", "application/octet-stream");
    let client = tests::client::Client::new(cluster.regions[0].http.to_string());
    let sending = async {
        pieces.send(content.slice(acknowledged..acknowledged + PIECE_BYTES)).await.expect("the body is read");
        pieces
            .send(content.slice(acknowledged + PIECE_BYTES..acknowledged + PIECE_BYTES + 10))
            .await
            .expect("the body is read");
        cluster.kill(0);
        drop(pieces);
    };
    let (broken, ()) = tokio::join!(client.open_stream(request, ReceiverStream::new(stream)), sending);
    assert!(broken.is_err(), "a killed node responded to an incomplete chunk");

    cluster.restart(0);
    let owner = cluster.at(0);
    let resumed =
        retry_until(deadline(), || offset(&owner, &location)).await.expect("the session is known after the kill");
    assert!(resumed >= acknowledged, "{acknowledged} bytes were acknowledged, but the offset is {resumed}");
    assert!(resumed <= acknowledged + PIECE_BYTES + 10, "the session is at {resumed}, beyond what was sent");
    let rest = content.slice(resumed..content.len());
    let location = owner.patch(&location, resumed, rest).await.expect("the upload resumes");
    let finish = || owner.finish_upload(&location, content.digest(), Payload::Empty);
    retry_until(deadline(), finish).await.expect("the upload finishes");
    for region in 0..3 {
        let pulled = || async { cluster.at(region).pull_blob("team/app", content.digest(), content.len()).await };
        retry_until(deadline(), pulled).await.expect("the resumed blob has the right bytes");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn finished_upload_survives_sigkill_and_is_retryable_anywhere() {
    let seed = scale::seed("upload crashes after 201");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let content = Content::new(seed, PIECE_BYTES + 5);
    let owner = cluster.at(0);
    let location = owner.start_upload("team/app").await.expect("a healthy region opens an upload");
    let location = owner.patch(&location, 0, content.bytes()).await.expect("the chunk is accepted");
    owner.finish_upload(&location, content.digest(), Payload::Empty).await.expect("the upload finishes");

    let again = cluster.at(1).finish_upload(&location, content.digest(), Payload::Empty).await;
    again.expect("retry through another region while the owner is up");
    cluster.kill(0);
    for region in [1, 2] {
        let other = cluster.at(region);
        let again = retry_until(deadline(), || other.finish_upload(&location, content.digest(), Payload::Empty)).await;
        again.expect("retry through another region while the owner is down");
    }

    cluster.restart(0);
    let owner = cluster.at(0);
    let pulled = || owner.pull_blob("team/app", content.digest(), content.len());
    retry_until(deadline(), pulled).await.expect("the blob survives SIGKILL");
    let again = retry_until(deadline(), || owner.finish_upload(&location, content.digest(), Payload::Empty)).await;
    again.expect("retry at the owner");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn upload_continues_through_other_regions() {
    let seed = scale::seed("upload crashes across");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let content = Content::new(seed, 3 * PIECE_BYTES);
    let location = cluster.at(0).start_upload("team/app").await.expect("a healthy region opens an upload");
    let location =
        cluster.at(1).patch(&location, 0, content.slice(0..PIECE_BYTES)).await.expect("continued in the second");
    let location = cluster
        .at(2)
        .patch(&location, PIECE_BYTES, content.slice(PIECE_BYTES..2 * PIECE_BYTES))
        .await
        .expect("continued in the third");
    // While the owner is down, other regions must not report the session as unknown.
    cluster.kill(0);
    let other = cluster.at(1);
    let result = offset(&other, &location).await;
    assert!(
        matches!(result, Err(RegistryError::Unavailable(_))),
        "expected a retryable error while the owner is down: {result:?}"
    );
    cluster.restart(0);
    let resumed = retry_until(deadline(), || offset(&other, &location)).await.expect("the owner is back");
    assert_eq!(resumed, 2 * PIECE_BYTES);
    let last = content.slice(2 * PIECE_BYTES..3 * PIECE_BYTES);
    let finish = || other.finish_upload(&location, content.digest(), Payload::Literal(last.clone()));
    retry_until(deadline(), finish).await.expect("closed with its last chunk through another region");
    let third = cluster.at(2);
    let pulled = || third.pull_blob("team/app", content.digest(), content.len());
    retry_until(deadline(), pulled).await.expect("the blob is intact");
    cluster.finish().await;
}
