//! Forwarding of upload requests to the region that owns the session.
//!
//! If the connection breaks mid-body, the client gets a 503 and can repeat the request unchanged. Requests that wait
//! for a busy session do not block other uploads on the connection.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use tests::client::{Client, HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::registry::{Registry, RegistryError, retry_until, with_digest};
use tests::{scale, wait};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

/// The request that is in flight when the connection breaks.
#[derive(Clone, Copy, Debug)]
enum Step {
    ChunkWithRange,
    Chunk,
    ClosingPut,
}

const OWNER: usize = 0;
const OTHER: usize = 1;
/// Exceeds the flow-control window of a whole connection, which is at most 64 MiB.
const WAITING_BODY_BYTES: u64 = 72 << 20;

impl Step {
    fn request(self, location: &str, content: &Content) -> HttpRequest {
        match self {
            Step::ChunkWithRange => HttpRequest::new(Method::PATCH, location)
                .header("content-range", format!("{PIECE_BYTES}-{}", content.len() - 1)),
            Step::Chunk => HttpRequest::new(Method::PATCH, location),
            Step::ClosingPut => HttpRequest::new(Method::PUT, with_digest(location, content.digest())),
        }
    }

    fn success_status(self) -> StatusCode {
        match self {
            Step::ChunkWithRange | Step::Chunk => StatusCode::ACCEPTED,
            Step::ClosingPut => StatusCode::CREATED,
        }
    }
}

/// Sends most of a body through another region and breaks the link once the owner has written some of it.
async fn interrupt_forward(cluster: &Cluster, request: HttpRequest, body: Bytes) {
    let client = Client::new(cluster.regions[OTHER].http.to_string());
    let (pieces, stream) = mpsc::channel::<Bytes>(1);
    let sending = async {
        pieces.send(body.slice(0..body.len() - 1000)).await.expect("the body is read");
        wait::until("the owner to write forwarded bytes", WAIT_TIMEOUT, || async {
            let staged = cluster.regions[OWNER].files("staging").into_iter().filter_map(|path| path.metadata().ok());
            let largest = staged.map(|metadata| metadata.len()).max().unwrap_or(0);
            if largest > 2 * PIECE_BYTES { Ok(()) } else { Err(format!("{largest} bytes are staged")) }
        })
        .await;
        cluster.reset(OWNER);
        // Keep the body open, like a client that has more to send.
        pieces
    };
    let (response, _pieces) = tokio::join!(client.open_stream(request, ReceiverStream::new(stream)), sending);
    let response = response.expect("the forwarding region responds");
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "an interrupted forward must have no effect");
    assert!(!response.header("retry-after").is_empty(), "no Retry-After");
}

async fn retry_step(other: &Registry, step: Step, location: &str, content: &Content, body: &Bytes) {
    let again = || async {
        let response = other
            .expect(step.request(location, content).payload(Payload::Chunked(body.clone())), step.success_status())
            .await?;
        let expected_range = format!("0-{}", content.len() - 1);
        if step.success_status() == StatusCode::ACCEPTED && response.header("range") != expected_range {
            return Err(RegistryError::Unexpected(format!(
                "the session holds {:?} instead of {expected_range:?}",
                response.header("range")
            )));
        }
        Ok(())
    };
    let result = retry_until(Instant::now() + WAIT_TIMEOUT, again).await;
    result.unwrap_or_else(|error| panic!("retry of {step:?} failed: {error:?}"));
}

/// Queues large requests for the `busy` session. Succeeds if other uploads pass while all of those still wait.
async fn overtake_waiters(cluster: &Cluster, busy: &str, seed: u64) -> Result<(), String> {
    let (owner, other) = (cluster.at(OWNER), cluster.at(OTHER));
    let mut waiters = JoinSet::new();
    let body = Content::new(seed, WAITING_BODY_BYTES);
    for _ in 0..4 {
        let client = Client::new(cluster.regions[OTHER].http.to_string());
        let request = HttpRequest::new(Method::PATCH, busy).payload(Payload::Generated(body.clone()));
        waiters.spawn(async move { client.send(request).await.map(|response| response.status) });
    }
    for number in 0..10 {
        let content = Content::new(seed + number, PIECE_BYTES);
        let location = owner.start_upload("team/app").await.expect("an upload is opened");
        let location = other.patch(&location, 0, content.slice(0..PIECE_BYTES)).await.expect("the chunk is accepted");
        other
            .expect(HttpRequest::new(Method::GET, location), StatusCode::NO_CONTENT)
            .await
            .expect("the session's owner responds");
    }
    waiters.try_join_next().map_or(Ok(()), |result| Err(format!("a waiting request finished first: {result:?}")))
}

/// One client trickles bytes into a session while others queue for it with bodies larger than the flow-control window.
/// Unrelated uploads must still get through.
async fn check_no_head_of_line_blocking(cluster: &Cluster, seed: u64) {
    let (owner, other) = (cluster.at(OWNER), cluster.at(OTHER));
    let busy = retry_until(Instant::now() + WAIT_TIMEOUT, || owner.start_upload("team/busy"))
        .await
        .expect("an upload is opened");
    let mut requests = JoinSet::new();
    let (pieces, stream) = mpsc::channel::<Bytes>(1);
    let (client, request) =
        (Client::new(cluster.regions[OWNER].http.to_string()), HttpRequest::new(Method::PATCH, &busy));
    // This request must outlast both waits below.
    let request = request.with_timeout(3 * WAIT_TIMEOUT);
    requests.spawn(async move { drop(client.open_stream(request, ReceiverStream::new(stream)).await) });
    requests.spawn(async move {
        // Send often enough that the request is never preempted as idle.
        while pieces.send(Bytes::from_static(b"x")).await.is_ok() {
            wait::retry_pause().await;
        }
    });
    wait::until("the session to be busy", WAIT_TIMEOUT, || async {
        let request = HttpRequest::new(Method::PATCH, &busy).payload(Payload::Literal(Bytes::from_static(b"x")));
        match other.send(request.with_timeout(Duration::from_millis(500))).await {
            Err(_) => Ok(()),
            Ok(response) => Err(response.text()),
        }
    })
    .await;
    // The waiting requests time out after a few seconds, so retry if a busy machine delays the attempt.
    wait::until("other uploads to overtake the waiting requests", WAIT_TIMEOUT, || {
        overtake_waiters(cluster, &busy, seed)
    })
    .await;
    requests.shutdown().await;
    // Cancel the session, or `interrupt_forward` would confuse its staged bytes with those of later uploads.
    wait::until("the busy upload to be cancelled", WAIT_TIMEOUT, || async {
        let result =
            owner.send(HttpRequest::new(Method::DELETE, &busy)).await.map_err(|failure| format!("{failure:?}"))?;
        if result.status == StatusCode::NOT_FOUND { Ok(()) } else { Err(result.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn interrupted_forward_can_be_retried() {
    let seed = scale::seed("upload forwarding");
    let cluster = Cluster::start(2, Options::meshed()).await;
    let (owner, other) = (cluster.at(OWNER), cluster.at(OTHER));
    check_no_head_of_line_blocking(&cluster, seed + 100).await;
    for (number, step) in [Step::ChunkWithRange, Step::Chunk, Step::ClosingPut].into_iter().enumerate() {
        let content = Content::new(seed + number as u64, 6 * PIECE_BYTES + 5);
        let location = retry_until(Instant::now() + WAIT_TIMEOUT, || owner.start_upload("team/app")).await;
        let location = location.expect("an upload is opened");
        let head = || other.patch(&location, 0, content.slice(0..PIECE_BYTES));
        retry_until(Instant::now() + WAIT_TIMEOUT, head).await.expect("the first chunk is forwarded");
        let rest = content.slice(PIECE_BYTES..content.len());
        interrupt_forward(&cluster, step.request(&location, &content), rest.clone()).await;
        retry_step(&other, step, &location, &content, &rest).await;
        if step.success_status() == StatusCode::ACCEPTED {
            let close = || other.finish_upload(&location, content.digest(), Payload::Empty);
            retry_until(Instant::now() + WAIT_TIMEOUT, close).await.expect("the upload finishes");
        }
        for registry in [&owner, &other] {
            let pull = || registry.pull_blob("team/app", content.digest(), content.len());
            retry_until(Instant::now() + WAIT_TIMEOUT, pull).await.expect("the blob is intact");
        }
    }
    cluster.finish().await;
}
