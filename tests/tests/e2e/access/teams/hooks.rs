//! A team's webhooks and activity, refused pushes, and actors of the same name.

use http::{Method, StatusCode};
use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD, await_items};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::console::Visitor;
use tests::image::{Image, Manifest};
use tests::receiver::Reaction;
use tests::wait;

use crate::management::management_api::fixture::Fixture;

const DEPLOY: &str = "/webhooks/payments%2Fdeploy";

pub(super) async fn add_user(fixture: &Fixture, name: &str, permission: &str, prefix: &str) -> Api {
    fixture.operator.create(&format!("/users/{name}"), json!({ "password": PASSWORD })).await;
    fixture.operator.create(&format!("/grants/{prefix}/{name}"), json!({ "permissions": [permission] })).await;
    fixture.login(name, PASSWORD)
}

pub(super) fn browser(fixture: &Fixture, name: &str) -> Visitor {
    Visitor::new(&fixture.cluster, &format!("{name}:{PASSWORD}"))
}

async fn push(api: &Api, repository: &str, tag: &str, number: u64) {
    api.0.put_manifest(repository, tag, &Manifest::padded_index(number, 100)).await.expect("a push");
}

async fn await_events(fixture: &Fixture, count: usize) -> Vec<Value> {
    wait::until("the team's events", WAIT_TIMEOUT, || async {
        let events = fixture.receiver.events("/deploy");
        if events.len() >= count { Ok(events) } else { Err(format!("{events:?}")) }
    })
    .await
}

async fn webhook_cannot_reach_outside(fixture: &Fixture, lead: &Api) {
    let url = format!("{}/other", fixture.receiver.url);
    lead.call(403, "PUT /webhooks/search%2Fdeploy", json!({ "url": url })).await;
    lead.call(403, "PUT /webhooks/deploy", json!({ "url": url })).await;
    lead.call(409, &format!("PUT {DEPLOY}"), json!({ "url": url, "prefix": "search" })).await;
    lead.call(409, &format!("PUT {DEPLOY}"), json!({ "url": url, "backoff_ms": 10 })).await;
    let forbidden = lead.call(409, &format!("PUT {DEPLOY}"), json!({ "url": "https://127.0.0.1:1/" })).await;
    assert!(!forbidden.to_string().contains("cluster-cli"), "{forbidden}");

    fixture.operator.create("/webhooks/payments%2Fscanner", json!({ "url": url, "prefix": "payments" })).await;
    fixture.cli.run(&format!("webhook create payments/archive {url} --prefix payments")).await;
    assert!(fixture.cli.run("apply --export").await.contains("payments/archive"));
    lead.call(404, "GET /webhooks/payments%2Fscanner", Null).await;
    lead.call(403, "POST /webhooks/payments%2Fscanner/test", Null).await;
    assert_eq!(lead.get("/namespaces/payments/webhooks").await["items"], json!([]));
    assert_eq!(lead.get("/namespaces/payments/activity?action=webhook").await["items"], json!([]));
    lead.call(403, "GET /namespaces/search/webhooks", Null).await;
}

async fn webhook_gets_only_its_namespace(fixture: &Fixture, lead: &Api) {
    let image = Image::new(1, &[100]);
    fixture.operator.0.push_image("search/base", "v1", &image).await.expect("a push");
    push(lead, "payments/api", "v1", 1).await;
    let url = format!("{}/deploy", fixture.receiver.url);
    let kinds = ["tag-moved", "blob-mounted", "policy-changed"];
    lead.create(DEPLOY, json!({ "url": url, "kinds": kinds })).await;
    lead.call(200, &format!("POST {DEPLOY}/replay"), json!({ "from": 1 })).await;
    fixture.operator.create("/policies/search", json!({ "trash_ms": 3_600_000 })).await;
    let mount = format!("/v2/payments/api/blobs/uploads/?mount={}&from=search/base", image.blobs[1].digest());
    fixture.operator.0.expect(HttpRequest::new(Method::POST, mount), StatusCode::CREATED).await.expect("a mount");
    let events = await_events(fixture, 2).await;
    assert_eq!([&events[0]["kind"], &events[1]["kind"]], ["tag-moved", "blob-mounted"]);
    assert_eq!([&events[0]["actor"], &events[0]["actor_type"]], ["lead", "user"]);
    assert!(!json!(events).to_string().contains("search"), "{events:?}");

    let foreign = fixture.operator.get("/events?prefix=search&kind=tag-moved").await["items"][0]["id"].take();
    lead.call(409, &format!("POST {DEPLOY}/redeliver"), json!({ "events": [foreign] })).await;
}

async fn failing_webhook_concerns_only_its_team(fixture: &Fixture, lead: &Api) {
    fixture.receiver.set_behaviour(|request| Reaction::Respond(if request.path == "/deploy" { 500 } else { 200 }));
    push(lead, "payments/api", "v2", 2).await;
    push(&fixture.operator, "search/base", "v2", 2).await;
    let listing = "/namespaces/payments/webhooks";
    await_items(lead, listing, |hooks| hooks[0]["state"] == "failing" && hooks[0]["behind"] == 1).await;
    let status = fixture.cli.run("status --json").await;
    assert!(!status.contains("payments/deploy"), "{status}");
}

#[tokio::test]
async fn team_runs_its_own_webhooks() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "payments").await;
    webhook_cannot_reach_outside(&fixture, &lead).await;
    webhook_gets_only_its_namespace(&fixture, &lead).await;
    failing_webhook_concerns_only_its_team(&fixture, &lead).await;

    let console = browser(&fixture, "lead");
    let entered = format!("name=chat&url={}/chat", fixture.receiver.url);
    let preview = console.preview("admin/webhook/new?namespace=payments", &entered).await;
    assert!(console.confirm(&preview, "").await.contains("Signing secret"));
    assert!(console.open("namespace/webhooks?name=payments").await.contains("payments/chat"));
    assert!(console.open("admin/webhook?name=payments/chat").await.contains("Send test"));

    fixture.operator.create("/users/ops", json!({ "password": PASSWORD })).await;
    fixture.cli.run("role set ops operate").await;
    let console = browser(&fixture, "ops");
    let entered = format!("name=gift&url={}/gift", fixture.receiver.url);
    let preview = console.preview("admin/webhook/new?namespace=payments", &entered).await;
    assert!(console.confirm(&preview, "").await.contains("Signing secret"));
    fixture.cli.run("webhook create payments/gift --prefix payments/api --replace").await;
    assert_eq!(lead.get("/webhooks/payments%2Fgift").await["namespace"], "payments");
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn robot_named_like_an_operator_is_another_actor() {
    let fixture = Fixture::start(1).await;
    push(&fixture.operator, "app", "v1", 1).await;
    push(&fixture.operator, "app", "v1", 2).await;
    fixture.cli.run("tags rollback app:v1").await;
    let moves = async || fixture.cli.json("events --kind tag-moved").await.expect("events");
    let name = moves().await[2]["actor"].as_str().unwrap().to_owned();
    let robot = fixture.add_robot(&name).await;
    fixture.cli.run(&format!("grant {name} push app")).await;
    push(&robot, "app", "v1", 3).await;

    let events = moves().await;
    assert_eq!(events[2]["actor"], events[3]["actor"]);
    assert_eq!([&events[2]["actor_type"], &events[3]["actor_type"]], ["operator", "robot"]);
    for command in ["events", "tags history app:v1"] {
        let output = fixture.cli.run(command).await;
        assert!(
            output.contains(&format!("{name} (operator)")) && output.contains(&format!("{name} (robot)")),
            "{output}"
        );
    }
    fixture.cluster.finish().await;
}
