//! The conventions of `/api/v1`: idempotent PUT, preconditions, dry runs, paging, errors and consistency.

mod figures;
pub(crate) mod fixture;
mod remotes;

use futures_util::future::join_all;
use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD, json_of, request, tenants, without};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::wait;

use self::fixture::Fixture;

/// The path and body of one resource of every kind.
fn resources(fixture: &Fixture) -> [(&'static str, Value); 8] {
    let policy = json!({
        "durability": "all", "immutable_tags": ["v*", "!v0"], "placement": ["paris"], "trash_ms": 9e4,
        "quota": { "bytes": 1_000_001, "tags": 5 }, "retention": { "last": 3, "matching": ["rc-?"] },
    });
    let federation =
        json!({ "issuer": fixture.receiver.url.replace("http:", "https:"), "claims": { "ref": "it's $HOME" } });
    [
        ("/policies/team/api", policy),
        ("/users/dev@example.com", json!({ "password": PASSWORD, "groups": ["b", "a"] })),
        ("/robots/ci", json!({ "ttl_ms": 86_400_000 })),
        ("/robots/pipeline", json!({ "federation": federation })),
        ("/groups/builders", json!({ "members": ["tests"] })),
        ("/grants/team%2Fapi/@builders", json!({ "permissions": ["push"], "tags": ["v*"] })),
        ("/webhooks/deploy", json!({ "url": format!("{}/hook", fixture.receiver.url), "format": "docker-v2" })),
        ("/limits/*", json!({ "requests_per_hour": 6000, "burst": 5, "bytes_per_second": 1_000_001, "observe": true })),
    ]
}

#[tokio::test]
async fn repeated_put_and_put_of_a_get_change_nothing() {
    let fixture = Fixture::start(1).await;
    let api = &fixture.operator;
    for (path, body) in resources(&fixture) {
        let created = api.create(path, body.clone()).await;
        let read = api.send(request(&format!("GET {path}"), &Null)).await;
        assert_eq!(read.header("etag"), created["etag"].to_string());
        for body in [body, json_of(&read)] {
            let repeated = api.call(200, &format!("PUT {path}"), body).await;
            assert!(repeated["changed"] == false && repeated["result"]["secret"].is_null(), "{repeated}");
            assert_eq!(repeated["etag"], created["etag"]);
        }
    }
    assert_eq!(api.call(200, "PUT /policies/_", api.get("/policies/_").await).await["changed"], false);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn omitted_policy_settings_follow_the_parent_again() {
    let fixture = Fixture::start(1).await;
    let (api, [(path, policy), ..]) = (&fixture.operator, resources(&fixture));
    api.create("/policies/team", json!({ "retention": { "last": 1 }, "trash_ms": 5000 })).await;
    api.create(path, policy).await;
    for (seed, tag) in [(1, "older"), (2, "newer")] {
        api.0.push_image("team/api", tag, &Image::new(seed, &[10])).await.unwrap();
    }
    let plan = api.call(200, &format!("PUT {path}?dry_run=true"), json!({})).await;
    assert!(plan["details"].as_array().unwrap().contains(&"Delete team/api:older".into()), "{plan}");
    api.call(200, &format!("PUT {path}"), json!({})).await;
    let policy = api.get(path).await;
    assert!(["placement", "quota", "retention", "trash_ms"].iter().all(|name| policy[name].is_null()), "{policy}");
    assert_eq!(policy["effective"], api.get("/policies/team").await["effective"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn exactly_one_of_concurrent_puts_in_different_regions_wins() {
    let fixture = Fixture::start(3).await;
    let everywhere = Api(fixture.cluster.round_robin());
    let race = async |path: &str, header: (&str, &str), body: &dyn Fn(usize) -> Value| {
        let put = |number| everywhere.send(request(&format!("PUT {path}"), &body(number)).header(header.0, header.1));
        let mut responses = join_all((0..6).map(put)).await;
        responses.sort_by_key(|response| response.status);
        (
            Vec::from_iter(responses.iter().map(|response| response.status.as_u16())),
            responses[0].header("etag").to_owned(),
        )
    };
    for (path, base, field) in [
        ("/policies/team", json!({}), "immutable_tags"),
        ("/robots/ci", json!({}), "groups"),
        ("/grants/team/ci", json!({ "permissions": ["push"] }), "tags"),
        ("/webhooks/deploy", json!({ "url": fixture.receiver.url }), "tags"),
    ] {
        let (statuses, etag) = race(path, ("if-none-match", "*"), &|_| base.clone()).await;
        assert_eq!(statuses, [201, 412, 412, 412, 412, 412], "{path}");
        let distinct = |number| {
            let mut body = base.clone();
            body[field] = json!([format!("v{number}")]);
            body
        };
        let (statuses, winner) = race(path, ("if-match", &etag), &distinct).await;
        assert_eq!(statuses, [200, 412, 412, 412, 412, 412], "{path}");
        everywhere.expect(412, request(&format!("DELETE {path}"), &Null).header("if-match", etag)).await;
        let read = request(&format!("GET {path}"), &Null).header("longshore-consistency", "strict");
        assert_eq!(everywhere.send(read).await.header("etag"), winner);
    }
    let (statuses, _) = race("/robots/unconditional", ("accept", "*/*"), &|_| json!({})).await;
    assert_eq!(statuses, [200, 200, 200, 200, 200, 201], "only one request may generate a secret");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_without_quorum_answers_reads_and_refuses_changes() {
    let mut fixture = Fixture::start(3).await;
    fixture.add_tenant("payments").await;
    let _source = fixture.add_remotes("payments").await;
    fixture.add_gate("payments").await;
    tenants::add_block_and_reporter(&fixture.operator, "payments").await;
    fixture.cluster.kill(1);
    fixture.cluster.kill(2);
    let is_stale =
        async || (fixture.operator.get("/whoami").await["as_of"]["stale"] == true).then_some(()).ok_or(String::new());
    wait::until("the lease to end", WAIT_TIMEOUT, is_stale).await;
    for operation in tenants::operations(&fixture.operator, "payments").await {
        // The image has no SBOM.
        if operation.id.ends_with("Sbom") {
            continue;
        }
        if operation.request.method.is_safe() && operation.id != "getTrashOperation" && !operation.needs_scanning() {
            assert_eq!(fixture.operator.send(operation.request).await.status, 200, "{}", operation.id);
        }
    }
    assert_eq!(fixture.operator.call(503, "DELETE /policies/payments", Null).await["code"], "unavailable");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn dry_runs_work_from_the_moment_that_the_leader_fails() {
    let mut fixture = Fixture::start(2).await;
    fixture.add_tenant("payments").await;
    let _source = fixture.add_remotes("payments").await;
    fixture.add_gate("payments").await;
    tenants::add_block_and_reporter(&fixture.operator, "payments").await;
    let (operations, leader) =
        (tenants::operations(&fixture.operator, "payments").await, fixture.cluster.leader().await);
    let survivor = Api(fixture.cluster.at(1 - leader));
    survivor.expect(200, request("GET /whoami", &Null).header("longshore-consistency", "strict")).await;
    fixture.cluster.kill(leader);
    let failures = async || {
        let changes = operations.iter().filter(|operation| !operation.needs_scanning()).filter(|operation| {
            !operation.request.method.is_safe() && !["planImport", "changePassword"].contains(&operation.id.as_str())
        });
        let answers = changes.map(async |change| (&change.id, survivor.send(change.dry_run()).await.status));
        Vec::from_iter(join_all(answers).await.into_iter().filter(|(_, status)| *status != 200))
    };
    assert_eq!(failures().await, []);
    let is_stale =
        async || (survivor.get("/whoami").await["as_of"]["stale"] == true).then_some(()).ok_or(String::new());
    wait::until("the lease to end", WAIT_TIMEOUT, is_stale).await;
    assert_eq!(failures().await, [], "without a lease");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn links_lead_through_every_item_once() {
    let fixture = Fixture::start(1).await;
    for team in ["a", "a-b", "a.b"] {
        fixture.add_tenant(team).await;
    }
    fixture.await_delivered().await;
    for path in
        ["/policies?", "/users?", "/robots?q=DEV&", "/groups?", "/grants?", "/audit?", "/events?kind=tag-moved&"]
    {
        let (mut items, mut next) = (Vec::new(), Some(format!("{path}limit=1")));
        while let Some(page) = next.filter(|_| items.len() < 100) {
            let response = fixture.operator.send(request(&format!("GET {page}"), &Null)).await;
            items.push(json_of(&response)["items"][0].take());
            next = response.header("link").split(['<', '>']).nth(1).map(str::to_owned);
        }
        assert!(items.len() >= 3, "{path}");
        let all = fixture.operator.get(path).await["items"].take();
        assert_eq!(without(items.into(), &["expires_in_ms"]), without(all, &["expires_in_ms"]), "{path}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn edited_webhook_redelivers_with_its_hidden_url_and_secret() {
    let fixture = Fixture::start(1).await;
    let api = &fixture.operator;
    let url = format!("{}/hidden", fixture.receiver.url);
    let body = json!({ "url": url, "headers": { "X-Token": "hidden" }, "kinds": ["tag-moved"] });
    let created = api.create("/webhooks/deploy", body).await;
    api.0.push_image("app", "v1", &Image::new(1, &[10])).await.unwrap();
    fixture.await_delivered().await;
    let mut webhook = api.get("/webhooks/deploy").await;
    assert!(!format!("{created}{webhook}{}", api.get("/audit").await).contains("hidden"));
    webhook["threshold"] = 3.into();
    assert_eq!(api.call(200, "PUT /webhooks/deploy", webhook).await["details"], json!(["threshold: 10 -> 3"]));
    let event = api.get("/webhooks/deploy/deliveries").await["items"][0]["event"].take();
    api.call(200, "POST /webhooks/deploy/redeliver", json!({ "events": [event] })).await;
    let second = async || fixture.receiver.accepted("/hidden").into_iter().nth(1).ok_or(String::new());
    let second = wait::until("the redelivery", WAIT_TIMEOUT, second).await;
    assert!(second.is_signed_by(created["result"]["secret"].as_str().unwrap()) && second.header("x-token") == "hidden");
    assert_eq!(api.call(200, "POST /webhooks/deploy/test", Null).await["result"]["delivered"], true);
}
