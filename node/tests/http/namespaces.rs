//! What a team cannot learn about earlier teams, and about accounts outside its namespace.

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::{Api, PASSWORD};
use tests::client::HttpRequest;
use tests::image::Image;

use crate::fixture::Fixture;

/// Keeps deleted images in the trash for a week.
async fn enable_trash(fixture: &Fixture) {
    fixture.operator.call(200, "PUT /policies/_", json!({ "trash_ms": 7 * 86_400_000 })).await;
}

/// Creates the namespace `pay`, and returns its admin.
async fn add_next_team(fixture: &Fixture) -> Api {
    fixture.operator.create("/users/next", json!({ "password": PASSWORD })).await;
    fixture.operator.call(200, "POST /namespaces", json!({ "namespace": "pay", "admin": "next" })).await;
    fixture.login("next", PASSWORD)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_namespace_sees_nothing_of_deleted_repositories() {
    let fixture = Fixture::start().await;
    enable_trash(&fixture).await;
    for name in ["pay/live", "pay/gone"] {
        fixture.operator.0.push_image(name, "v1", &Image::new(1, &[10])).await.expect("a push");
    }
    fixture.operator.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    let next = add_next_team(&fixture).await;
    for path in ["/events", "/trash", "/namespaces/pay/activity"] {
        let page = next.get(path).await;
        assert!(!page.to_string().contains("pay/gone"), "{path}: {page}");
    }
    assert!(next.get("/events").await.to_string().contains("pay/live"));
    assert!(fixture.operator.get("/trash").await.to_string().contains("pay/gone"));
    next.call(404, "POST /trash/pay%2Fgone/restore", json!({})).await;
    next.call(200, "DELETE /repositories/pay%2Flive", Null).await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({})).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_repository_stays_hidden_when_its_name_is_used_again() {
    let fixture = Fixture::start().await;
    let operator = &fixture.operator;
    let [old, shared, own] = [1, 2, 3].map(|number| Image::new(number, &[10]));
    enable_trash(&fixture).await;
    for (tag, image) in [("v1", &old), ("secret", &shared)] {
        operator.0.push_image("pay/gone", tag, image).await.expect("a push");
    }
    let pushed = operator.get("/repositories/pay%2Fgone/tags/v1/history").await["revision"].take();
    operator.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    let next = add_next_team(&fixture).await;
    for name in ["pay/gone", "pay/fresh"] {
        for (tag, image) in [("v1", &own), ("v2", &shared)] {
            next.0.push_image(name, tag, image).await.expect("a push");
        }
    }

    for (status, line, body) in [
        (404, "GET /repositories/NAME/tags/secret/history", Null),
        (404, "POST /repositories/NAME/tags/secret/rollback", json!({})),
        (409, "POST /repositories/NAME/tags/v1/rollback", json!({})),
        (409, "POST /repositories/NAME/tags/v1/rollback", json!({ "to": pushed })),
        (404, "POST /trash/NAME/restore", json!({})),
        (404, "POST /trash/NAME/restore", json!({ "since": 0 })),
        (404, "POST /trash/NAME/restore", json!({ "reference": "secret" })),
        (404, "POST /trash/NAME/restore", json!({ "reference": old.manifest.digest })),
        (404, "POST /trash/NAME/restore", json!({ "reference": shared.manifest.digest })),
        (404, "POST /trash/NAME/purge", json!({})),
        (404, "POST /trash/NAME/purge", json!({ "reference": "v1" })),
    ] {
        let reused = next.call(status, &line.replace("NAME", "pay%2Fgone"), body.clone()).await;
        let fresh = next.call(status, &line.replace("NAME", "pay%2Ffresh"), body).await;
        assert_eq!(reused.to_string().replace("gone", "fresh"), fresh.to_string(), "{line}");
    }
    let history = next.get("/repositories/pay%2Fgone/tags/v1/history").await.to_string();
    assert!(history.contains(&own.manifest.digest) && !history.contains(&old.manifest.digest), "{history}");
    assert_eq!(next.get("/trash").await["items"], json!([]));
    for path in ["/namespaces/pay", "/repositories/pay%2Fgone"] {
        assert_eq!(next.get(path).await["trash_bytes"], 0, "{path}");
    }
    assert!(!fixture.browser("next").open("namespace/trash?name=pay").await.contains("pay/gone"));

    next.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    let trash = next.get("/trash?prefix=pay/gone").await;
    assert!(trash["total_tags"] == 2 && !trash.to_string().contains("secret"), "{trash}");
    next.call(200, "POST /trash/pay%2Fgone/restore", json!({ "since": 0 })).await;
    assert_eq!(next.0.tags("pay/gone").await.expect("the tags"), ["v1", "v2"]);
    next.call(200, "DELETE /repositories/pay%2Fgone/tags/v1", Null).await;
    next.call(200, "POST /trash/pay%2Fgone/purge", json!({})).await;
    assert!(operator.get("/trash").await.to_string().contains(&old.manifest.digest));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn team_keeps_the_past_of_a_live_repository() {
    let fixture = Fixture::start().await;
    let operator = &fixture.operator;
    enable_trash(&fixture).await;
    for (number, tag) in [(1, "v1"), (2, "v1"), (3, "old")] {
        operator.0.push_image("pay/live", tag, &Image::new(number, &[10])).await.expect("a push");
    }
    operator.call(200, "DELETE /repositories/pay%2Flive/tags/old", Null).await;
    let next = add_next_team(&fixture).await;
    next.get("/repositories/pay%2Flive/tags/old/history").await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({ "reference": "old" })).await;
    next.call(200, "DELETE /repositories/pay%2Flive", Null).await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({})).await;
    next.call(200, "POST /repositories/pay%2Flive/tags/v1/rollback", json!({})).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_robot_looks_like_a_missing_name() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "pay").await;
    for name in ["hidden", "shown"] {
        fixture.add_robot(name).await;
    }
    fixture.grant("shown", "pull", "pay").await;
    let mut answers = Vec::new();
    for name in ["hidden", "missing"] {
        let path = format!("/grants/pay/{name}");
        let warnings = lead.create(&path, json!({ "permissions": ["push"] })).await["warnings"].to_string();
        answers.push((warnings.replace(name, ""), lead.get(&path).await["unclaimed"].take()));
    }
    assert_eq!(answers[0], answers[1]);
    for name in ["hidden", "missing"] {
        lead.create(&format!("/grants/pay%2F{name}/{name}"), json!({ "permissions": ["admin"] })).await;
        let listed = lead.get("/namespaces").await;
        assert!(listed.to_string().contains(&format!("pay/{name}")), "{listed}");
        let shown = lead.get(&format!("/namespaces/pay%2F{name}")).await;
        assert!(shown["state"] == "active" && shown["admins"] == json!([name]), "{shown}");
    }
    assert_eq!(lead.get("/grants/pay/shown").await["unclaimed"], false);
    assert_eq!(fixture.operator.get("/grants/pay/hidden").await["unclaimed"], false);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_removed_and_missing_grantees_get_the_same_answer() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "pay").await;
    fixture.add_user("bob", "pull", "pay").await.create("/robots/bob+a", json!({})).await;
    fixture.operator.0.push_image("c/app", "v1", &Image::new(1, &[10])).await.expect("a push");
    fixture.operator.create("/robots/a%2Fci", json!({})).await;
    fixture.operator.create("/groups/a%2Fdevs", json!({ "members": ["bob"] })).await;
    fixture.operator.call(200, "DELETE /namespaces/c", Null).await;
    fixture.await_resource("/namespaces/c", |namespace| namespace["state"] == "removed").await;
    for pattern in ["NAME%2Fci", "@NAME%2Fdevs", "bob+NAME"] {
        let mut answers = Vec::new();
        for name in ["a", "b", "c"] {
            let path = format!("/grants/pay/{}", pattern.replace("NAME", name));
            let warnings = lead.create(&path, json!({ "permissions": ["push"] })).await["warnings"].to_string();
            answers.push((warnings.replace(&format!("`{name}`"), ""), lead.get(&path).await["unclaimed"].take()));
        }
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    }
    let account = lead.expect(200, HttpRequest::new(Method::GET, "/account")).await;
    assert!(account.to_string().contains("b/ci") && !account.to_string().contains("unclaimed"), "{account}");
    assert_eq!(fixture.operator.get("/grants/pay/b%2Fci").await["unclaimed"], true);
    lead.create("/grants/pay/pay%2Fci", json!({ "permissions": ["pull"] })).await;
    assert_eq!(lead.get("/grants/pay/pay%2Fci").await["unclaimed"], true);
    fixture.stop().await;
}
