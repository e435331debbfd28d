//! A client that sends each request to a different region gets the same responses as from a single registry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse, Payload, SendError};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, Random};
use tests::image::{Blob, Image};
use tests::registry::{Registry, RegistryError, with_digest};
use tests::{scale, wait};
use tokio::time::Instant;

#[derive(Clone, Copy)]
struct ExpectedStatus {
    /// The status for a first attempt.
    first: StatusCode,
    /// Also allowed if an earlier attempt may have taken effect.
    retry: StatusCode,
}

const fn always(status: StatusCode) -> ExpectedStatus {
    ExpectedStatus { first: status, retry: status }
}

struct RoundRobinClient {
    registry: Registry,
    /// True if regions are being killed. Requests are then retried after 503 and 504.
    expects_faults: bool,
    refused: u64,
    unknown: u64,
    /// The number of requests started.
    steps: Arc<AtomicU64>,
}

impl RoundRobinClient {
    fn new(registry: Registry, expects_faults: bool) -> RoundRobinClient {
        RoundRobinClient { registry, expects_faults, refused: 0, unknown: 0, steps: Arc::default() }
    }

    /// Retries a request until it has a definite outcome, and checks the status.
    async fn step(&mut self, request: HttpRequest, allowed: ExpectedStatus) -> HttpResponse {
        let description = format!("{} {}", request.method, request.path);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut may_have_happened = false;
        loop {
            let response = match self.registry.send(request.clone()).await {
                Ok(response) => response,
                Err(failure) => {
                    assert!(self.expects_faults && Instant::now() < deadline, "{description}: {failure:?}");
                    let is_unknown = matches!(failure, SendError::Unknown(_));
                    may_have_happened |= is_unknown;
                    self.unknown += u64::from(is_unknown);
                    wait::retry_pause().await;
                    continue;
                }
            };
            let status = response.status;
            if status == allowed.first || (may_have_happened && status == allowed.retry) {
                return response;
            }
            let refused = status == StatusCode::SERVICE_UNAVAILABLE && !response.header("retry-after").is_empty();
            let unknown = status == StatusCode::GATEWAY_TIMEOUT && response.header("longshore-outcome") == "unknown";
            let should_retry = self.expects_faults && (refused || unknown) && Instant::now() < deadline;
            assert!(should_retry, "{description}: {status} instead of {}: {}", allowed.first, response.text());
            self.refused += u64::from(refused);
            self.unknown += u64::from(unknown);
            may_have_happened |= unknown;
            wait::retry_pause().await;
        }
    }

    /// Uploads a chunk. A 416 is allowed only if an earlier attempt may have stored some of it. The upload then resumes
    /// from the reported offset.
    async fn chunk(&mut self, location: &str, offset: u64, bytes: Bytes) {
        let end = offset + bytes.len() as u64;
        let mut position = offset;
        while position < end {
            let rest = bytes.slice(usize::try_from(position - offset).expect("a chunk fits into memory")..);
            let request =
                HttpRequest::new(Method::PATCH, location).header("content-range", format!("{position}-{}", end - 1));
            let allowed = ExpectedStatus { first: StatusCode::ACCEPTED, retry: StatusCode::RANGE_NOT_SATISFIABLE };
            let response = self.step(request.payload(Payload::Literal(rest)), allowed).await;
            let stored = response.header("range").strip_prefix("0-").and_then(|last| last.parse::<u64>().ok());
            let stored = stored.expect("a PATCH response has a Range header") + 1;
            if response.status == StatusCode::ACCEPTED {
                assert_eq!(stored, end, "the acknowledged offset is wrong");
            }
            assert!(stored <= end, "the session holds {stored} bytes, {end} were sent");
            if stored <= position {
                // The earlier attempt is still being written.
                wait::retry_pause().await;
            }
            position = position.max(stored);
        }
    }

    async fn upload(&mut self, repository: &str, content: &Content) {
        let begin = HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/"));
        let location = self.step(begin, always(StatusCode::ACCEPTED)).await.header("location").to_owned();
        let half = content.len() / 2;
        self.chunk(&location, 0, content.slice(0..half)).await;
        self.chunk(&location, half, content.slice(half..content.len())).await;
        let close = HttpRequest::new(Method::PUT, with_digest(&location, content.digest()));
        self.step(close, always(StatusCode::CREATED)).await;
    }

    async fn push_config(&mut self, repository: &str, blob: &Blob) {
        let Blob::Literal(bytes) = blob else { panic!("expected an in-memory blob") };
        let digest = blob.digest();
        let request = HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/?digest={digest}"));
        self.step(request.payload(Payload::Literal(bytes.clone())), always(StatusCode::CREATED)).await;
    }

    async fn head(&mut self, path: &str, status: StatusCode) {
        self.step(HttpRequest::new(Method::HEAD, path), always(status)).await;
    }

    async fn delete(&mut self, path: &str) {
        let allowed = ExpectedStatus { first: StatusCode::ACCEPTED, retry: StatusCode::NOT_FOUND };
        self.step(HttpRequest::new(Method::DELETE, path), allowed).await;
    }

    async fn tags(&mut self, repository: &str) -> String {
        let path = format!("/v2/{repository}/tags/list");
        self.step(HttpRequest::new(Method::GET, path), always(StatusCode::OK)).await.text()
    }

    /// Pushes, mounts, tags and deletes an image, and checks that each step is visible.
    async fn round(&mut self, number: u64, random: &mut Random) {
        let repository = format!("walk/app-{}", number % 3);
        let other = format!("walk/other-{}", number % 2);
        let tag = format!("t{number}");
        let layer = Content::new(random.next(), 200 + random.below(4000));
        let image = Image::from_layers(number, std::slice::from_ref(&layer));
        let blob = format!("/v2/{repository}/blobs/{}", layer.digest());
        let manifest = format!("/v2/{repository}/manifests/{}", image.manifest.digest);
        let by_tag = format!("/v2/{repository}/manifests/{tag}");

        self.head(&blob, StatusCode::NOT_FOUND).await;
        self.upload(&repository, &layer).await;
        self.head(&blob, StatusCode::OK).await;
        let mount = format!("/v2/{other}/blobs/uploads/?mount={}&from={repository}", layer.digest());
        self.step(HttpRequest::new(Method::POST, mount), always(StatusCode::CREATED)).await;
        self.head(&format!("/v2/{other}/blobs/{}", layer.digest()), StatusCode::OK).await;
        self.push_config(&repository, &image.blobs[0]).await;
        let put = HttpRequest::new(Method::PUT, &by_tag).header("content-type", image.manifest.media_type);
        self.step(put.payload(Payload::Literal(image.manifest.body.clone())), always(StatusCode::CREATED)).await;
        let listed = self.tags(&repository).await;
        assert!(listed.contains(&format!("\"{tag}\"")), "{tag} was put and is not listed: {listed}");
        let fetched = self.step(HttpRequest::new(Method::GET, &by_tag), always(StatusCode::OK)).await;
        assert!(fetched.body == image.manifest.body, "{tag} resolves to the wrong manifest");
        let bytes = self.step(HttpRequest::new(Method::GET, &blob), always(StatusCode::OK)).await;
        assert!(bytes.body == layer.bytes(), "the blob has the wrong bytes");

        self.delete(&by_tag).await;
        self.head(&by_tag, StatusCode::NOT_FOUND).await;
        self.head(&manifest, StatusCode::OK).await;
        self.delete(&manifest).await;
        self.head(&manifest, StatusCode::NOT_FOUND).await;
        let listed = self.tags(&repository).await;
        assert!(!listed.contains(&format!("\"{tag}\"")), "{tag} was deleted and is listed: {listed}");
        self.delete(&blob).await;
        self.head(&blob, StatusCode::NOT_FOUND).await;
        self.head(&format!("/v2/{other}/blobs/{}", layer.digest()), StatusCode::OK).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn regions_respond_as_one_registry() {
    let seed = scale::seed("cross region consistency");
    let rounds = scale::scaled(12, 1000);
    let cluster = Cluster::start(3, Options::default().with_long_waits()).await;
    let mut client = RoundRobinClient::new(cluster.round_robin(), false);
    let mut random = Random::new(seed);
    let started = Instant::now();
    for number in 0..rounds {
        client.round(number, &mut random).await;
    }
    println!("{rounds} rounds in {:?}", started.elapsed());
    conflicting_pushes_of_one_tag_have_one_winner_everywhere(&cluster).await;
    exactly_one_concurrent_conditional_push_wins(&cluster).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

/// Kills the leader at step `target`, and restarts it after a new leader is elected.
async fn kill_leader_at(cluster: &mut Cluster, steps: &AtomicU64, target: u64) {
    let leader = cluster.leader().await;
    wait::until("the client to reach the target step", WAIT_TIMEOUT, || async {
        let now = steps.load(Ordering::Relaxed);
        if now >= target { Ok(()) } else { Err(format!("step {now} of {target}")) }
    })
    .await;
    cluster.kill(leader);
    cluster.leader().await;
    cluster.restart(leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_crashes_cause_only_retryable_errors() {
    let seed = scale::seed("cross region consistency kills");
    let rounds = scale::scaled(20, 1000);
    // Reads outwait the elections, because a stale answer would differ from that of a single registry.
    let settings = vec![("reads.strict_wait_max", tests::config::quoted("30s"))];
    let mut cluster = Cluster::start(3, Options { settings, ..Options::short_timeouts() }).await;
    let mut client = RoundRobinClient::new(cluster.round_robin(), true);
    let mut random = Random::new(seed);
    for number in 0..rounds {
        if number == rounds / 4 || number == rounds * 3 / 4 {
            let steps = client.steps.clone();
            let target = steps.load(Ordering::Relaxed) + random.below(15);
            tokio::join!(client.round(number, &mut random), kill_leader_at(&mut cluster, &steps, target));
        } else {
            client.round(number, &mut random).await;
        }
    }
    println!("{rounds} rounds, leader killed twice: {} refusals, {} unknown outcomes", client.refused, client.unknown);
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

async fn conflicting_pushes_of_one_tag_have_one_winner_everywhere(cluster: &Cluster) {
    let seed = scale::seed("cross region consistency conflicts");
    let images: Vec<Image> = (0..3).map(|number| Image::new(seed + number, &[100])).collect();
    for (region, image) in images.iter().enumerate() {
        cluster.at(region).push_image("race/app", &format!("base-{region}"), image).await.expect("pushed");
    }
    for round in 0..scale::scaled(5, 50) {
        let tag = format!("t{round}");
        let regions = [cluster.at(0), cluster.at(1), cluster.at(2)];
        let put = |region: usize| regions[region].put_manifest("race/app", &tag, &images[region].manifest);
        let (first, second, third) = tokio::join!(put(0), put(1), put(2));
        let responses = [first, second, third].map(|response| response.expect("every concurrent push succeeds"));
        let revision =
            |response: &HttpResponse| response.header("longshore-revision").parse::<u64>().expect("a revision");
        let winner = (0..3).max_by_key(|region| revision(&responses[*region])).expect("three regions");
        for (region, registry) in regions.iter().enumerate() {
            let fetched = registry.manifest("race/app", &tag).await.expect("the tag exists");
            assert_eq!(fetched.header("docker-content-digest"), images[winner].manifest.digest, "region {region}");
        }
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}

async fn exactly_one_concurrent_conditional_push_wins(cluster: &Cluster) {
    let seed = scale::seed("cross region consistency conditions");
    let images: Vec<Image> = (0..3).map(|number| Image::new(seed + number, &[100])).collect();
    for (region, image) in images.iter().enumerate() {
        cluster.at(region).push_image("race/app", &format!("base-{region}"), image).await.expect("pushed");
    }
    let regions = [cluster.at(0), cluster.at(1), cluster.at(2)];
    let put = |region: usize| {
        let request = HttpRequest::new(Method::PUT, "/v2/race/app/manifests/only")
            .header("content-type", images[region].manifest.media_type)
            .header("if-none-match", "*")
            .payload(Payload::Literal(images[region].manifest.body.clone()));
        regions[region].send(request)
    };
    let (first, second, third) = tokio::join!(put(0), put(1), put(2));
    let statuses = [first, second, third].map(|response| response.expect("a response").status.as_u16());
    let mut sorted = statuses;
    sorted.sort_unstable();
    assert_eq!(sorted, [201, 412, 412], "{statuses:?}");
    let winner = statuses.iter().position(|status| *status == 201).expect("one won");
    for registry in &regions {
        let fetched = registry.manifest("race/app", "only").await.expect("the tag exists");
        assert_eq!(fetched.header("docker-content-digest"), images[winner].manifest.digest);
    }
    let stale = regions[0].put_manifest("race/app", "only", &images[winner].manifest).await;
    assert!(
        !matches!(stale, Err(RegistryError::Unexpected(_))),
        "repeating the winning PUT must not conflict: {stale:?}"
    );
}
