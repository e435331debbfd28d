//! Requests that `/api/v1` refuses.

use serde_json::Value::Null;
use serde_json::json;
use tests::api::{PASSWORD, request};
use tests::image::Image;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_is_not_read_for_a_caller_who_may_pull_nothing() {
    let fixture = Fixture::start().await;
    // Only a read of the feed finds out that the cursor is unknown.
    fixture.operator.call(404, "GET /events?after=unknown", Null).await;
    assert_eq!(fixture.anonymous().get("/events?after=unknown").await["items"], json!([]));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_are_named_and_change_nothing() {
    let fixture = Fixture::start().await;
    for (line, body, status, code, named) in [
        ("PUT /policies/a?dryrun=true", json!({}), 400, "invalid_argument", "dryrun"),
        ("PUT /policies/a?dry_run", json!({}), 400, "invalid_argument", "dry_run"),
        ("PUT /policies/a", json!({ "dry_run": true }), 400, "invalid_argument", "dry_run"),
        ("PUT /policies/a", json!({ "quota": { "byte": 1 } }), 400, "invalid_argument", "quota.byte"),
        ("PUT /policies/a", json!({ "immutable_tags": ["a b"] }), 400, "invalid_argument", "immutable_tags[0]"),
        ("PUT /policies/a", Null, 400, "invalid_argument", "empty"),
        ("PUT /policies/a", json!({ "placement": ["nowhere"] }), 409, "conflict", "nowhere"),
        ("PUT /policies/a?dry_run=true", json!({ "durability": "3" }), 409, "conflict", "region"),
        ("PUT /users/tests", json!({ "password": PASSWORD }), 409, "conflict", "robot"),
        ("GET /policies?limit=0", Null, 400, "invalid_argument", "limit"),
        ("POST /policies/a", Null, 405, "method_not_allowed", "PUT"),
        ("GET /policies/a", Null, 404, "not_found", "`a`"),
    ] {
        let error = fixture.operator.call(status, line, body).await;
        assert!(
            error["code"] == code && error["message"].to_string().contains(named) && error["hint"] != "",
            "{error}"
        );
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_site_request_is_refused_whatever_its_credentials() {
    let fixture = Fixture::open().await;

    fixture.anonymous().0.push_image("app", "v1", &Image::new(1, &[10])).await.unwrap();
    let delete = || request("DELETE /repositories/app", &Null);
    for api in [&fixture.anonymous(), &fixture.operator] {
        for (name, value) in [("origin", "https://other.example.com"), ("sec-fetch-site", "same-site")] {
            assert_eq!(api.expect(403, delete().header(name, value)).await["code"], "cross_site_request");
        }
    }
    fixture.anonymous().expect(200, delete().header("origin", format!("http://{}", fixture.address))).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn download_needs_role_and_pull_grant_and_is_audited() {
    let fixture = Fixture::start().await;
    fixture.operator.0.push_image("team/app", "v1", &Image::new(1, &[900])).await.unwrap();
    let robot = fixture.add_robot("ci").await;
    let status = async |line| robot.send(request(line, &Null)).await.status;
    fixture.operator.create("/grants/team/ci", json!({ "permissions": ["pull"] })).await;
    fixture.set_role("ci", "view").await;
    assert_eq!(status("GET /export?prefix=team").await, 403);
    fixture.set_role("ci", "operate").await;
    assert_eq!(status("GET /export").await, 403);
    assert_eq!([status("HEAD /export?prefix=team").await, status("GET /export?prefix=team").await], [200, 200]);
    let records = &fixture.operator.get("/audit?action=export.start").await["items"];
    assert!(records[0]["actor"] == "user:ci" && records[0]["target"] == "team" && records[1].is_null(), "{records}");
    fixture.stop().await;
}
