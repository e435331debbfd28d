//! Who learns why a push was refused.

use std::collections::BTreeSet;

use http::Method;
use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, await_items, comparable_response, json_of, refused_push};
use tests::client::{HttpRequest, Payload};
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

fn head(path: &str) -> HttpRequest {
    HttpRequest::new(Method::HEAD, format!("/v2/{path}"))
}

async fn push(api: &Api, repository: &str, tag: &str, number: u64) {
    api.0.put_manifest(repository, tag, &Manifest::padded_index(number, 100)).await.expect("a push");
}

/// Reads a listing one item at a time.
async fn read_in_pages(api: &Api, path: &str) -> Vec<Value> {
    let mut items = Vec::new();
    let mut after = String::new();
    for _ in 0..100 {
        let page = api.get(&format!("{path}?limit=1{after}")).await;
        items.extend(page["items"].as_array().expect("items").iter().cloned());
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    items
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn developer_and_lead_see_why_a_push_was_refused() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "payments").await;
    let dev = fixture.add_user("dev", "pull", "payments").await;
    fixture.add_user("search-lead", "admin", "search").await;
    push(&lead, "payments/api", "v1", 1).await;
    let upload = HttpRequest::new(Method::POST, "/v2/payments/api/blobs/uploads/");
    assert_eq!(fixture.anonymous().send(upload.clone()).await.status, 401);
    assert_eq!(dev.send(upload).await.status, 403);
    refused_push(&dev, "search/api", "v1").await;
    refused_push(&dev, "payments/api", "v2").await;
    let reason = refused_push(&dev, "payments/api", "v2").await;

    let own = await_items(&dev, "/refusals", |items| items.len() == 3 && items[0]["attempts"] == 2).await;
    assert_eq!([&own[0]["reason"], &own[0]["reference"]], [&reason, &json!("v2")]);
    assert_eq!(own[0]["admins"], json!(["lead"]));
    assert_eq!([&own[1]["repository"], &own[1]["admins"]], [&json!("search/api"), &json!([])]);
    assert_eq!(lead.get("/refusals").await["items"], json!([]));
    dev.call(403, "GET /namespaces/payments/activity", Null).await;

    let activity = read_in_pages(&lead, "/namespaces/payments/activity").await;
    let actions = Vec::from_iter(activity.iter().map(|entry| entry["action"].as_str().unwrap()));
    assert_eq!(actions, ["push.refused", "push.refused", "manifest.push", "grant.set", "grant.set"]);
    assert_eq!(activity[0]["details"]["reason"], reason);
    assert!(!json!(activity).to_string().contains("127.0.0.1"), "{activity:?}");
    assert!(fixture.browser("lead").open("namespace/activity?name=payments").await.contains("Push refused"));

    let console = fixture.browser("dev");
    assert!(console.open("account").await.contains("Refused pushes"));
    assert!(console.open("repository?name=payments/api").await.contains("was refused"));
    lead.call(200, "PUT /grants/payments/dev", json!({ "permissions": ["pull", "push"] })).await;
    push(&dev, "payments/api", "v2", 2).await;
    assert!(!console.open("repository?name=payments/api").await.contains("was refused"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_tell_an_admin_nothing_about_other_namespaces() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "org%2Fpayments").await;
    fixture.operator.create("/policies/org", json!({ "quota": { "tags": 1 } })).await;
    push(&fixture.operator, "org/search/api", "v1", 1).await;
    let robot = fixture.operator.create("/robots/org%2Fsearch%2Fci", json!({})).await;
    let robot = fixture.login("org/search/ci", robot["result"]["secret"].as_str().unwrap());
    refused_push(&robot, "org/payments/api", "v1").await;
    let told = refused_push(&fixture.operator, "org/payments/api", "v1").await;

    let path = "/namespaces/org%2Fpayments/refusals";
    let seen = await_items(&lead, path, |items| items.len() == 2).await;
    assert!(!json!(seen).to_string().contains("search"), "{seen:?}");
    assert!(told.to_string().contains("in use"), "the operator is told the usage of both teams: {told}");
    assert!(!seen[0]["reason"].to_string().contains("in use"), "{seen:?}");
    let all = fixture.operator.get(path).await;
    assert_eq!(all["items"][1]["account"], "org/search/ci");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cause_of_a_refusal_decides_who_reads_it() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "pay").await;
    let created = lead.create("/robots/pay%2Fci", json!({})).await;
    let robot = fixture.login("pay/ci", created["result"]["secret"].as_str().expect("a secret"));
    fixture.grant("pay/ci", "push", "base").await;
    // The message repeats the media type, and so reads like the denial of a permission.
    let body = json!({ "schemaVersion": 2, "mediaType": "no permission to push" }).to_string();
    let request = HttpRequest::new(Method::PUT, "/v2/base/app/manifests/v1")
        .header("content-type", "application/vnd.oci.image.manifest.v1+json")
        .payload(Payload::Literal(body.into()));
    let told = robot.expect(400, request).await;
    assert!(told.to_string().contains(" permission to "), "{told}");
    let denied = refused_push(&robot, "web/app", "v1").await;
    let seen = await_items(&lead, "/namespaces/pay/refusals", |items| items.len() == 2).await;
    assert_eq!(seen[0]["reason"], denied);
    assert!(seen[1]["reason"].to_string().contains("shown only to"), "{seen:?}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_to_a_mistyped_namespace_gets_its_reason() {
    let fixture = Fixture::start().await;
    let dev = fixture.add_user("dev", "push", "payments").await;
    let image = Image::new(1, &[100]);
    fixture.operator.0.push_image("secret/api", "v1", &image).await.unwrap();
    assert_eq!(dev.send(head("pulled/api/manifests/v1")).await.status, 403);
    let helm = head(&format!("charts/api/manifests/{}", image.manifest.digest)).header("user-agent", "Helm/4.2.0");
    assert_eq!(dev.send(helm).await.status, 403);

    let pusher_to = async |repository: &str| {
        let issued = json_of(
            &dev.send(HttpRequest::new(Method::GET, format!("/token?scope=repository:{repository}:pull,push"))).await,
        );
        Api(fixture.anonymous().0.with_authorization(format!("Bearer {}", issued["token"].as_str().unwrap())))
    };
    let pusher = pusher_to("pay/api").await;
    let missing = comparable_response(&pusher.0, head("pay/api/manifests/v1")).await;
    assert_eq!(missing.0, 404);
    assert_eq!(comparable_response(&pusher_to("secret/api").await.0, head("secret/api/manifests/v1")).await, missing);
    let error = pusher.expect(403, HttpRequest::new(Method::POST, "/v2/pay/api/blobs/uploads/")).await;
    assert!(error.to_string().contains("check its name"), "{error}");

    let items = await_items(&dev, "/refusals", |items| items.iter().any(|item| item["attempts"] == 2)).await;
    let names_of = |operation: &str| {
        let matching = items.iter().filter(|item| item["operation"] == operation);
        BTreeSet::from_iter(matching.filter_map(|item| item["repository"].as_str()))
    };
    assert_eq!(names_of("push"), ["charts/api", "pay/api", "secret/api"].into());
    assert_eq!(names_of("pull"), ["pulled/api"].into());
    assert!(items[0]["hint"].to_string().contains("may push under `payments`"), "{items:?}");
    dev.0.push_image("payments/api", "v1", &image).await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_of_a_team_robot_are_shown_to_its_team() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "payments").await;
    let dev = fixture.add_user("dev", "push", "payments%2Fapi").await;
    let outsider = fixture.add_user("outsider", "admin", "search").await;
    fixture.grant("*", "pull", "payments").await;
    let created = lead.create("/robots/payments%2Fci", json!({ "permissions": ["pull"] })).await;
    let robot = fixture.login("payments/ci", created["result"]["secret"].as_str().unwrap());
    for repository in ["payments/api", "payments/ledger", "pay/api"] {
        refused_push(&robot, repository, "v1").await;
    }
    await_items(&lead, "/namespaces/payments/refusals", |items| items.len() == 3).await;
    let seen = await_items(&dev, "/refusals", |items| items.len() == 2).await;
    assert_eq!([&seen[0]["repository"], &seen[1]["repository"]], ["pay/api", "payments/api"]);
    assert!(fixture.browser("dev").open("account").await.contains("payments/ci"));
    assert_eq!(outsider.get("/refusals").await["items"], json!([]));
    fixture.stop().await;
}
