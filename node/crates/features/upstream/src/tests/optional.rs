//! Requests that a registry need not answer well: HEAD, ranges, referrers and `/v2/`.

use serde_json::json;

use super::*;

const HTML: &str = "content-type: text/html";
const EMPTY_INDEX: &str = r#"{"schemaVersion":2,"manifests":[]}"#;

fn subject() -> Digest {
    digest(b"subject")
}

#[tokio::test]
async fn failed_head_is_replaced_by_a_get() {
    for status in [400, 401, 403, 404, 405, 406, 412, 500, 501, 503] {
        let client =
            Server::start(move |request| reply(if request.is("HEAD") { status } else { 200 }, "", "{}")).client();
        assert_eq!(client.head_manifest(&app(), &latest()).await.unwrap().digest, digest(b"{}"), "{status}");
        assert_eq!(client.head_blob(&app(), &digest(b"{}")).await, Ok(2), "{status}");
    }
}

#[tokio::test]
async fn head_that_describes_something_else_is_ignored() {
    for headers in [HTML.to_owned(), format!("docker-content-digest: {}", digest(b"other"))] {
        let script = move |it: &Received| if it.is("HEAD") { reply(200, &headers, "page") } else { reply(404, "", "") };
        let client = Server::start(script).client();
        let reference = Reference::Digest(subject());
        assert_fails(client.head_manifest(&app(), &reference).await, ErrorKind::NotFound, "404");
        assert_fails(client.head_blob(&app(), &subject()).await, ErrorKind::NotFound, "404");
    }
}

#[tokio::test]
async fn web_page_or_half_a_manifest_has_no_digest() {
    for (body, kind) in [("<html>", ErrorKind::Invalid), (r#"{"layers":["#, ErrorKind::Unavailable)] {
        let client = Server::start(move |_| reply(200, "", body)).client();
        assert_eq!(client.head_manifest(&app(), &latest()).await.unwrap_err().kind, kind);
    }
}

#[tokio::test]
async fn size_is_found_without_head_and_ranges() {
    let server =
        Server::start(|it| reply(if it.is("HEAD") || !it.header("range").is_empty() { 400 } else { 200 }, "", "ab"));
    assert_eq!(server.client().head_blob(&app(), &digest(b"ab")).await, Ok(2));
}

#[tokio::test]
async fn nonsense_for_referrers_means_that_the_api_is_missing() {
    let website = Server::start(|_| reply(429, "retry-after: 600|content-type: text/html", "<html>"));
    let location = format!("location: {}/page", website.url());
    let pages = [(200, HTML, "<html>"), (200, "", ""), (200, "", "{}"), (303, &*location, ""), (302, &*location, "")];
    let refusals = [400, 401, 403, 404, 405, 406, 412, 501].map(|status| (status, "", ""));
    for (status, headers, body) in pages.into_iter().chain(refusals) {
        let headers = headers.to_owned();
        let index = json!({ "manifests": [{ "digest": digest(b"signature").to_string() }, { "digest": "odd" }] });
        let server = Server::start(move |request| {
            let is_api = request.head.contains("/referrers/");
            if is_api { reply(status, &headers, body) } else { reply(200, "", index.to_string()) }
        });
        let listed = logged_in(&server.endpoint(&[&website])).referrers(&app(), &subject()).await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|entry| entry.digest)), [digest(b"signature")], "{status}");
    }
    assert_eq!(website.requests().len(), 1, "a 303 is not followed, and a web site is not asked again");
}

#[tokio::test]
async fn passing_failure_of_referrers_is_no_proof_of_absence() {
    for (status, body) in [(500, ""), (503, "<html>"), (429, ""), (200, r#"{"manifests":["#)] {
        let client = Server::start(move |_| reply(status, "retry-after: 600", body)).client();
        assert!(client.referrers_api(&app(), &subject()).await.unwrap_err().is_retryable(), "{status}");
    }
    let client =
        Server::start(|request| reply(200, "", if request.index == 0 { EMPTY_INDEX } else { "<html>" })).client();
    assert_eq!(client.referrers_api(&app(), &subject()).await, Ok(Some(Vec::new())));
    assert_fails(client.referrers_api(&app(), &subject()).await, ErrorKind::Unavailable, "worked before");
}

#[tokio::test]
async fn existing_tag_replaces_a_failing_referrers_api_that_has_never_worked() {
    for (has_tag, has_worked) in [(true, false), (false, false), (true, true)] {
        let index = json!({ "manifests": [{ "digest": digest(b"signature").to_string() }] });
        let server = Server::start(move |request| {
            if has_worked && request.index == 0 {
                reply(200, "", EMPTY_INDEX)
            } else if request.head.contains("/referrers/") {
                reply(500, "", "")
            } else {
                reply(if has_tag { 200 } else { 404 }, "", index.to_string())
            }
        });
        let client = server.client();
        if has_worked {
            assert_eq!(client.referrers_best_effort(&app(), &subject()).await, Ok((Vec::new(), None)));
        }
        let listed = client.referrers_best_effort(&app(), &subject()).await;
        let expected = if has_tag && !has_worked { Ok(1) } else { Err(ErrorKind::Unavailable) };
        assert_eq!(listed.map(|(entries, _)| entries.len()).map_err(|error| error.kind), expected);
    }
}

#[tokio::test]
async fn list_that_is_marked_as_partial_is_an_error() {
    let server = Server::start(|_| reply(200, "warning: 299 - \"stale: partial list\"", EMPTY_INDEX));
    assert_fails(server.client().referrers(&app(), &subject()).await, ErrorKind::Unavailable, "partial list");
}

#[tokio::test]
async fn subject_is_not_its_own_referrers_index() {
    let index = json!({ "manifests": [{ "digest": digest(b"platform").to_string() }] }).to_string();
    let subject = digest(index.as_bytes());
    let server =
        Server::start(move |request| reply(if request.head.contains("/referrers/") { 404 } else { 200 }, "", &index));
    assert_eq!(server.client().referrers(&app(), &subject).await, Ok(Vec::new()));
}

#[tokio::test]
async fn failing_ping_fails_no_pull_but_proves_no_absence() {
    let server = Server::start(|request| match request.head.split(' ').nth(1) {
        Some("/v2/") => reply(500, "", ""),
        Some("/v2/app/manifests/latest") => reply(200, "", "{}"),
        _ => reply(404, "", ""),
    });
    let client = logged_in(&server.endpoint(&[]));
    pull(&client).await.unwrap();
    assert_fails(client.tags(&app()).collect().await, ErrorKind::Unavailable, "500");
}
