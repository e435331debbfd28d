//! Short rate limits delay requests, and long ones fail only those that they concern.

use super::*;

#[tokio::test]
async fn short_limit_of_the_registry_or_its_realm_is_waited_for() {
    for headers in ["", "retry-after: 0", "retry-after: 0.02", "retry-after: 10ms", "retry-after: soon"] {
        let server = Server::start(move |request| match request.index {
            0 => reply(401, r#"www-authenticate: Bearer realm="/token""#, ""),
            1 | 3 => reply(429, headers, ""),
            _ => reply(200, "", r#"{"token":"a"}"#),
        });
        pull(&logged_in(&server.endpoint(&[]))).await.unwrap();
        let is_for_token = Vec::from_iter(server.requests().iter().map(|request| request.is("GET /token")));
        assert_eq!(is_for_token, [false, true, true, false, false], "{headers}");
    }
}

#[tokio::test]
async fn get_replaces_a_limited_head_and_waits_for_its_own_limit() {
    let mut is_first_get = true;
    let server = Server::start(move |request| {
        let is_limited = request.is("HEAD") || std::mem::take(&mut is_first_get);
        reply(if is_limited { 429 } else { 200 }, "", "{}")
    });
    assert_eq!(server.client().head_manifest(&app(), &latest()).await.unwrap().digest, digest(b"{}"));
}

#[tokio::test]
async fn head_that_is_told_to_pause_is_not_replaced() {
    let stated = format!("docker-content-digest: {}", digest(b"{}"));
    let server = Server::start(move |request| match request.index {
        0 => reply(429, "retry-after: 1", ""),
        _ => reply(200, &stated, "{}"),
    });
    assert_eq!(server.client().head_manifest(&app(), &latest()).await.unwrap().digest, digest(b"{}"));
    assert!(server.requests().iter().all(|request| request.is("HEAD")));
}

#[tokio::test]
async fn retry_after_date_is_read_by_the_clock_of_the_server() {
    let dates = "date: Sun, 06 Nov 1994 08:49:37 GMT|retry-after: Sun, 06 Nov 1994 08:51:37 GMT";
    let error = pull(&Server::start(move |_| reply(429, dates, "")).client()).await.unwrap_err();
    assert_eq!(error.retry_after, Some(Duration::from_secs(120)));
}

#[tokio::test]
async fn used_up_pull_budget_is_not_waited_for() {
    let server = Server::start(|_| reply(429, "ratelimit-remaining: 0;w=21600", ""));
    assert_fails(pull(&server.client()).await, ErrorKind::RateLimited, "429");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn long_limit_of_one_repository_or_of_referrers_pauses_nothing_else() {
    let server = Server::start(|request| {
        let is_limited = request.head.contains("/v2/other/") || request.head.contains("/referrers/");
        reply(if is_limited { 429 } else { 200 }, "retry-after: 600", "{}")
    });
    let client = server.client();
    let other = RepositoryName::parse("other").unwrap();
    assert_fails(client.get_manifest(&other, &latest()).await, ErrorKind::RateLimited, "429");
    assert_fails(client.referrers(&app(), &digest(b"")).await, ErrorKind::RateLimited, "429");
    pull(&client).await.unwrap();
    assert_eq!(client.head_blob(&app(), &digest(b"{}")).await, Ok(2));
    assert_eq!([&other, &app()].map(|name| client.is_throttled(name)), [true, false]);
}

#[tokio::test]
async fn long_limit_of_heads_pauses_no_download() {
    let server = Server::start(|request| reply(if request.is("HEAD") { 429 } else { 200 }, "retry-after: 600", "{}"));
    let client = server.client();
    assert_fails(client.head_manifest(&app(), &latest()).await, ErrorKind::RateLimited, "429");
    assert_fails(client.head_blob(&app(), &digest(b"{}")).await, ErrorKind::RateLimited, "429");
    pull(&client).await.unwrap();
    assert_eq!(client.get_blob(&app(), &digest(b"{}"), Some(2)).await.unwrap().size, Some(2));
}
