//! Manifests and blobs from servers that fail, send wrong bytes or never finish.

use futures_util::TryStreamExt as _;

use super::*;

const SIZE: usize = 300_000;

fn content() -> Vec<u8> {
    (0..=250).cycle().take(SIZE).collect()
}

/// The delivered bytes, and how the stream ended.
async fn download(client: &Client, size: Option<usize>) -> (Vec<u8>, Result<(), Error>) {
    let mut bytes = Vec::new();
    let read = async {
        let mut blob = client.get_blob(&app(), &digest(&content()), size.map(|size| size as u64)).await?;
        while let Some(chunk) = blob.body.try_next().await? {
            bytes.extend(chunk);
        }
        Ok(())
    };
    let result = read.await;
    (bytes, result)
}

fn offset(request: &Received) -> usize {
    request.header("range").trim_matches(|char: char| !char.is_ascii_digit()).parse().unwrap_or(0)
}

/// Announces everything from `first`, and sends at most `length` bytes.
fn part(first: usize, length: usize) -> Reply {
    let headers = format!("content-length: {}|content-range: bytes {first}-{}/{SIZE}", SIZE - first, SIZE - 1);
    raw(206, &headers, &content()[first..SIZE.min(first + length)])
}

#[tokio::test]
async fn cut_download_resumes_without_repeating_bytes() {
    let client = Server::start(|request| part(offset(request), 3000)).client();
    assert!(download(&client, None).await == (content(), Ok(())));
    assert_eq!(client.counters().bytes_received, SIZE as u64);
}

#[tokio::test]
async fn resume_survives_ignored_and_wrong_ranges() {
    let answers: [fn() -> Reply; 5] = [
        || reply(200, "", content()),
        || part(7, SIZE),
        || part(200_000, SIZE),
        || reply(206, "", "a"),
        || reply(416, "", ""),
    ];
    for (case, answer) in answers.into_iter().enumerate() {
        let server = Server::start(move |request| match (request.index, offset(request)) {
            (0, _) => part(0, 100_000),
            (_, 0) => reply(200, "", content()),
            _ => answer(),
        });
        assert!(download(&server.client(), None).await == (content(), Ok(())), "case {case}");
    }
}

#[tokio::test]
async fn resumes_without_progress_are_bounded() {
    let scripts: [fn(&Received) -> Reply; 2] = [|_| part(0, 100_000), |request| part(offset(request), 1)];
    for script in scripts {
        let server = Server::start(script);
        assert_fails(download(&server.client(), None).await.1, ErrorKind::Unavailable, "closed");
        assert!(server.requests().len() <= 65);
    }
}

#[tokio::test]
async fn blob_without_a_length_is_delivered() {
    assert!(download(&Server::start(|_| raw(200, "", content())).client(), None).await == (content(), Ok(())));
}

#[tokio::test]
async fn wrong_bytes_never_yield_a_complete_blob() {
    for size in [None, Some(SIZE)] {
        let (bytes, result) = download(&Server::start(|_| raw(200, "", vec![1; SIZE])).client(), size).await;
        assert_fails(result, ErrorKind::Invalid, "wrong bytes");
        assert!(bytes.len() < SIZE);
    }
}

#[tokio::test]
async fn wrong_declared_size_fails_before_the_body() {
    let client = Server::start(|_| raw(200, "content-length: 9000000000000", "")).client();
    assert_fails(download(&client, Some(SIZE)).await.1, ErrorKind::Invalid, "should be 300000");
    assert_fails(download(&client, None).await.1, ErrorKind::Invalid, "1 TiB");
}

#[tokio::test]
async fn endless_bodies_end_at_their_size_limits() {
    let client = Server::start(|_| endless(65_536, Duration::ZERO)).client();
    assert_fails(download(&client, Some(SIZE)).await.1, ErrorKind::Invalid, "limit of 300000");
    assert_fails(pull(&client).await, ErrorKind::Invalid, "limit of 4194304");
    assert_fails(client.tags(&app()).collect().await, ErrorKind::Invalid, "limit of 16777216");
}

#[tokio::test]
async fn trickling_bodies_time_out() {
    let client =
        Server::start(|_| endless(1, Duration::from_millis(10))).client_with_timeout(Duration::from_millis(200));
    assert_fails(download(&client, Some(SIZE)).await.1, ErrorKind::Unavailable, "200ms");
    assert_fails(pull(&client).await, ErrorKind::Unavailable, "200ms");
}

#[tokio::test]
async fn redirect_loop_ends() {
    let server = Server::start(|_| reply(307, "location: /again", ""));
    assert_fails(pull(&server.client()).await, ErrorKind::Invalid, "10 redirects");
}

#[tokio::test]
async fn manifest_must_match_the_requested_or_announced_digest() {
    for (announced, reference) in [(b"[]", latest()), (b"{}", Reference::Digest(digest(b"[]")))] {
        let server = Server::start(|_| reply(200, &format!("docker-content-digest: {}", digest(announced)), "{}"));
        assert_fails(server.client().get_manifest(&app(), &reference).await, ErrorKind::Invalid, "wrong bytes");
    }
}

#[tokio::test]
async fn unhelpful_head_falls_back_to_get() {
    for status in [200, 405] {
        let client =
            Server::start(move |it| if it.is("HEAD") { reply(status, "", "") } else { reply(200, "", "{}") }).client();
        assert_eq!(client.head_manifest(&app(), &latest()).await.unwrap().digest, digest(b"{}"));
        assert_eq!(client.head_blob(&app(), &digest(b"{}")).await, Ok(2));
    }
}

#[tokio::test]
async fn retry_after_pauses_manifest_downloads_only() {
    let headers = "retry-after: 99999999999|ratelimit-limit: 100;w=21600|ratelimit-remaining: 0;w=21600";
    let server = Server::start(|request| reply(if request.is("GET") { 429 } else { 200 }, headers, "{}"));
    let client = server.client();
    assert_eq!(pull(&client).await.unwrap_err().retry_after, Some(Duration::from_secs(600)));
    assert_fails(pull(&client).await, ErrorKind::RateLimited, "429");
    assert_eq!((server.requests().len(), client.budget().unwrap().limit), (1, Some(100)));
    assert_eq!(client.head_blob(&app(), &digest(b"{}")).await, Ok(2));
}

/// Downloads 3 MB from offset 7 of a distant registry, whose third response breaks. Returns the ranges requested.
async fn download_in_ranges(product: &'static str, supports_ranges: bool) -> Vec<String> {
    let blob = content().repeat(10);
    let served = blob.clone();
    let mut gets = 0;
    let server = Server::start(move |request| {
        std::thread::sleep(Duration::from_millis(25));
        let range = request.header("range").strip_prefix("bytes=").and_then(|range| range.split_once('-'));
        let Some((first, last)) = range.filter(|_| supports_ranges) else { return reply(200, product, &served) };
        let first: usize = first.parse().unwrap();
        let last = last.parse().unwrap_or(usize::MAX).min(served.len() - 1);
        let headers =
            format!("content-length: {}|content-range: bytes {first}-{last}/{}", last + 1 - first, served.len());
        gets += 1;
        raw(206, &headers, &served[first..=if gets == 3 { first + 100 } else { last }])
    });
    let client = server.client();
    client.head_blob(&app(), &digest(&blob)).await.unwrap();
    let body = client.get_blob_in_ranges(&app(), &digest(&blob), 7).await.unwrap().body;
    assert!(body.try_collect::<Vec<_>>().await.unwrap().concat() == blob[7..]);
    server
        .requests()
        .iter()
        .map(|request| request.header("range").to_owned())
        .filter(|range| !range.is_empty())
        .collect()
}

#[tokio::test]
async fn only_a_longshore_cluster_is_asked_for_several_ranges() {
    assert!(download_in_ranges("longshore-revision: 1", true).await.len() > 3);
    assert_eq!(download_in_ranges("", true).await, ["bytes=7-"]);
}

#[tokio::test]
async fn proxy_that_ignores_ranges_gets_one_download() {
    assert_eq!(download_in_ranges("longshore-revision: 1", false).await.len(), 2);
}
