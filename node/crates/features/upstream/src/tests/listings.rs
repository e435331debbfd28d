//! The dialects and limits of catalogs, tag lists and referrers lists.

use serde_json::json;

use super::*;
use crate::Catalog;

fn page(names: &[&str], next: &str) -> Reply {
    let link = if next.is_empty() { String::new() } else { format!(r#"link: <?{next}>; rel="next""#) };
    reply(200, &link, json!({ "repositories": names, "tags": names, "manifests": null }).to_string())
}

async fn catalog(client: &Client) -> Result<Vec<String>, Error> {
    client.repositories(&Catalog::Registry).collect().await
}

#[tokio::test]
async fn refused_page_size_is_dropped() {
    let server = Server::start(|it| if it.parameter("n").is_empty() { page(&["a"], "") } else { reply(400, "", "") });
    assert_eq!(catalog(&server.client()).await.unwrap(), ["a"]);
}

#[tokio::test]
async fn opaque_links_are_followed_past_empty_pages() {
    let server = Server::start(|request| match &*request.parameter("next_page") {
        "" => page(&["z"], "next_page=a,b%3D"),
        "a,b=" => page(&[], "next_page=c"),
        _ => page(&["a"], ""),
    });
    assert_eq!(catalog(&server.client()).await.unwrap(), ["a", "z"]);
}

#[tokio::test]
async fn full_page_without_a_link_is_continued() {
    let server = Server::start(|request| {
        let numbers = if request.parameter("last") == "999" { 1000..1001 } else { 0..1000 };
        reply(200, "", json!({ "repositories": Vec::from_iter(numbers.map(|it| it.to_string())) }).to_string())
    });
    assert_eq!(catalog(&server.client()).await.unwrap().len(), 1001);
}

#[tokio::test]
async fn catalog_restarts_when_its_cursor_was_deleted() {
    let server = Server::start(|request| match request.index {
        0 => page(&["a", "b"], "last=b"),
        1 => reply(400, "", ""),
        _ => page(&["a", "c"], ""),
    });
    assert_eq!(catalog(&server.client()).await.unwrap(), ["a", "b", "c"]);
}

#[tokio::test]
async fn catalog_that_refuses_tokens_gets_the_password() {
    let server = Server::start(|request| match request.header("authorization") {
        BASIC => reply(200, "", r#"{"token":"a","repositories":["a"]}"#),
        _ => reply(401, r#"www-authenticate: Bearer realm="/service/token""#, ""),
    });
    assert_eq!(catalog(&logged_in(&server.endpoint(&[]))).await.unwrap(), ["a"]);
}

#[tokio::test]
async fn only_a_catalog_must_not_be_empty() {
    let client = Server::start(|_| page(&[], "")).client();
    assert_fails(catalog(&client).await, ErrorKind::Rejected, "is empty");
    assert_eq!(client.tags(&app()).collect().await, Ok(Vec::new()));
}

#[tokio::test]
async fn path_of_the_url_selects_a_namespace() {
    let server = Server::start(|_| page(&["team/app", "teams/web"], ""));
    let client = logged_in(&Endpoint { url: format!("{}/v2/team/", server.url()), ..server.endpoint(&[]) });
    assert_eq!(catalog(&client).await.unwrap(), ["app"]);
    pull(&client).await.unwrap();
    assert!(server.requests().pop().unwrap().is("GET /v2/team/app/manifests/latest "));
}

#[tokio::test]
async fn catalog_below_the_namespace_replaces_one_at_the_root() {
    for (status, body) in [(404, ""), (403, ""), (200, "<html>"), (200, r#"{"repositories":[]}"#)] {
        let server = Server::start(move |request| {
            if request.is("GET /v2/local/_catalog") { page(&["team/app", "web"], "") } else { reply(status, "", body) }
        });
        let client = |path| logged_in(&Endpoint { url: format!("{}/{path}", server.url()), ..server.endpoint(&[]) });
        assert_eq!(catalog(&client("local")).await.unwrap(), ["team/app", "web"], "{status}");
        assert_eq!(catalog(&client("local/team")).await.unwrap(), ["app"], "{status}");
        assert!(catalog(&client("other")).await.unwrap_err().message.contains("name the repositories"), "{status}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn endless_pages_are_an_error() {
    let scripts: [fn(&Received) -> Reply; 3] = [
        |_| page(&[], "same"),
        |request| page(&["a"], &request.index.to_string()),
        |request| page(&[&format!("{}{}", request.index, "a".repeat(1 << 20))], &request.index.to_string()),
    ];
    for (script, reason) in scripts.into_iter().zip(["repeat", "repeat", "64 MiB"]) {
        let client = Server::start(script).client();
        assert_fails(catalog(&client).await, ErrorKind::Invalid, reason);
        assert_fails(client.referrers(&app(), &digest(b"")).await, ErrorKind::Invalid, "do not end");
    }
}

#[tokio::test]
async fn missing_later_page_is_retryable() {
    let server = Server::start(|request| match request.index {
        0 => page(&["a"], "last=a"),
        1 => reply(404, "", ""),
        _ => page(&[&format!("after-{}", request.parameter("last"))], ""),
    });
    let mut pages = server.client().tags(&app());
    pages.next().await.unwrap();
    assert_fails(pages.next().await, ErrorKind::Unavailable, "404");
    assert_eq!(pages.collect().await.unwrap(), ["after-a"]);
}

#[tokio::test]
async fn gitlab_lists_a_project_a_group_or_all_projects() {
    let server = Server::start(|it| match it.head.trim_start_matches("GET /api/v4/").split('?').next().unwrap() {
        _ if it.header("private-token") != PASSWORD => reply(401, "", ""),
        _ if it.parameter("page") == "2" => reply(200, "x-next-page: ", r#"[{"path":"team/b"}]"#),
        "projects" => reply(200, "", r#"[{"id":6},{"id":7}]"#),
        "projects/7/registry/repositories" | "groups/team%2Fweb/registry/repositories" => {
            reply(200, "x-next-page: 2", r#"[{"path":"team/a"}]"#)
        }
        _ => reply(404, "", ""),
    });
    let client = logged_in(&Endpoint { realm: format!("{}/jwt/auth", server.url()), ..server.endpoint(&[]) });
    for (api, path) in [(String::new(), "7"), (server.url(), "team/web"), (format!("{}/api/v4/", server.url()), "")] {
        let pages = client.repositories(&Catalog::GitLab { api, path: path.to_owned() });
        assert_eq!(pages.collect().await.unwrap(), ["team/a", "team/b"], "{path}");
    }
}

#[tokio::test]
async fn descriptions_of_manifests_do_not_count_against_the_page_limit() {
    let server = Server::start(|_| {
        let entry = format!(r#""sha256:0":{{"tag":["\"}}\\"],"mediaType":"{}"}},"#, "a".repeat(220));
        reply(200, "", format!(r#"{{"manifest":{{{}"z":{{}}}},"tags":["v1","v2"]}}"#, entry.repeat(70_000)))
    });
    let client = server.client_with_timeout(Duration::from_secs(120));
    assert_eq!(client.tags(&app()).collect().await.unwrap(), ["v1", "v2"]);
}

#[tokio::test]
async fn page_that_ends_within_a_skipped_field_is_retryable() {
    let server = Server::start(|_| raw(200, "", r#"{"tags":["v1"],"manifest":{"a":{}"#));
    assert_fails(server.client().tags(&app()).collect().await, ErrorKind::Unavailable, "too early");
}
