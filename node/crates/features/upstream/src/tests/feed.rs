//! Polls of the event feed.

use std::time::Duration;

use domain::event::Kind;
use domain::site::SiteState;
use serde_json::json;

use super::{BASIC, Server, app, assert_fails, logged_in, reply};
use crate::{Endpoint, ErrorKind, FeedCursor, FeedPoll, HistoryCheck};

fn poll() -> FeedPoll {
    FeedPoll {
        rules: String::new(),
        site: "ship".to_owned(),
        state: SiteState::Syncing,
        after: Some(FeedCursor { id: "c-1/7/0".to_owned(), epoch: "e".to_owned() }),
        applied: Some("c-1/5/0".to_owned()),
        seen: None,
        wait: Duration::from_secs(55),
    }
}

#[tokio::test]
async fn poll_is_one_request_that_reports_progress() {
    let events = [("tag-moved", "team/app"), ("tag-moved", "other/app"), ("future-kind", "team/app")]
        .map(|(kind, repository)| json!({ "kind": kind, "repository": repository, "tag": "v1" }));
    let site = json!({ "epoch": "e", "full_sync": false });
    let page = json!({ "events": events, "next": "c-1/9/0", "newest": "8/1", "lost": false, "site": site });
    let server = Server::start(move |_| reply(200, "", page.to_string()));
    let client = logged_in(&Endpoint { url: server.url() + "/team", ..server.endpoint(&[]) });
    let page = client.poll_feed(&poll()).await.unwrap();
    let events = Vec::from_iter(page.events.into_iter().map(|event| (event.kind, event.repository)));
    assert_eq!(events, [(Kind::TagMoved, app())]);
    assert!(!page.needs_full_sync);
    let requests = server.requests();
    assert_eq!((requests.len(), requests[0].header("authorization")), (1, BASIC));
    let parameters = ["site", "state", "after", "epoch", "applied", "wait"].map(|name| requests[0].parameter(name));
    assert_eq!(parameters, ["ship", "syncing", "c-1/7/0", "e", "c-1/5/0", "55s"]);
}

#[tokio::test]
async fn gap_needs_a_full_sync() {
    let body = r#"{"events": [{"kind": "gap"}], "next": "c-1/9/0", "newest": "8/1", "lost": false}"#;
    let server = Server::start(move |_| reply(200, "", body));
    assert!(server.client().poll_feed(&poll()).await.unwrap().needs_full_sync);
}

#[tokio::test]
async fn page_without_a_watermark_is_refused() {
    let server = Server::start(|_| reply(200, "", r#"{"events": [], "next": "c-1/9/0"}"#));
    assert_fails(server.client().poll_feed(&poll()).await, ErrorKind::Invalid, "supported release");
}

#[tokio::test]
async fn web_page_is_not_a_feed() {
    let server = Server::start(|_| reply(200, "", "<html></html>"));
    assert_fails(server.client().poll_feed(&poll()).await, ErrorKind::Invalid, "page of events");
}

#[tokio::test]
async fn password_is_not_sent_if_the_realm_is_at_another_host() {
    let server = Server::start(|_| reply(404, "", ""));
    let client = logged_in(&Endpoint { realm: "https://auth.example.com/token".to_owned(), ..server.endpoint(&[]) });
    assert_fails(client.poll_feed(&poll()).await, ErrorKind::Misconfigured, "no password");
    assert!(server.requests().is_empty());
}

#[tokio::test]
async fn rollback_shows_as_another_incarnation_or_as_lost_events() {
    let server = Server::start(|request| {
        let is_lost = request.parameter("seen") == "13/1";
        reply(200, "", json!({ "events": [], "next": "c-1/10/0", "newest": "9/1", "lost": is_lost }).to_string())
    });
    let mark = |id: &str| FeedCursor { id: id.to_owned(), epoch: String::new() }.mark().unwrap();
    for (seen, expected) in [
        ("c-1/7/1", HistoryCheck::Continues(mark("c-1/9/1"))),
        ("c-1/13/1", HistoryCheck::EventsLost),
        ("c-2/7/1", HistoryCheck::OtherIncarnation),
        ("d-1/7/1", HistoryCheck::OtherIncarnation),
    ] {
        assert_eq!(server.client().check_history(Some(&mark(seen))).await.unwrap(), Some(expected), "{seen}");
    }
}
