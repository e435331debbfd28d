//! A team sets its own retention, immutable tags and trash period, and sees no figures of other tenants.

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::{Api, PASSWORD, request};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::console::Visitor;
use tests::image::Image;
use tests::wait;

use crate::management::apply_file::report;
use crate::management::management_api::fixture::Fixture;

const POLICY: &str = "/namespaces/org%2Fshop/policy";

/// A cluster in which `lead` is the admin of `org/shop`.
async fn start() -> (Fixture, Api) {
    let fixture = Fixture::start(1).await;
    fixture.operator.create("/users/lead", json!({ "password": PASSWORD })).await;
    fixture.operator.create("/grants/org%2Fshop/lead", json!({ "permissions": ["admin"] })).await;
    let lead = fixture.login("lead", PASSWORD);
    (fixture, lead)
}

async fn push(api: &Api, repository: &str, tags: &[(u64, &str)]) {
    for (seed, tag) in tags {
        api.0.push_image(repository, tag, &Image::new(*seed, &[10_000])).await.expect("a push");
    }
}

#[tokio::test]
async fn team_adds_to_the_operators_policy_and_cannot_weaken_it() {
    let (fixture, lead) = start().await;
    let Fixture { operator, cli, .. } = &fixture;
    cli.run("policy set org --retention last=2 --trash 1h --yes").await;
    let put = format!("PUT {POLICY}");
    let refusal = lead.call(403, "PUT /policies/org%2Fshop", json!({})).await;
    assert!(refusal.to_string().contains("/namespaces/org/shop/policy"), "{refusal}");
    lead.call(403, "PUT /namespaces/org/policy", json!({})).await;
    for weaker in [json!({ "trash_ms": 0 }), json!({ "retention": { "last": 1 } })] {
        let refusal = lead.call(409, &put, weaker).await;
        assert!(refusal.to_string().contains("policy for `org`"), "{refusal}");
    }

    let settings = json!({ "immutable_tags": ["v*"], "retention": { "last": 3 } });
    let created = lead.create(POLICY, settings).await;
    let shown = lead.get(POLICY).await;
    assert_eq!((&shown["etag"], &shown["effective"]["trash_ms"]), (&created["etag"], &json!(3_600_000)));
    assert_eq!(lead.call(200, &put, shown).await["changed"], false);
    lead.expect(412, request(&put, &json!({})).header("if-none-match", "*")).await;
    push(&lead, "org/shop/app", &[(1, "v1"), (2, "a"), (3, "b"), (4, "c"), (5, "d")]).await;
    wait::until("retention to delete one tag", WAIT_TIMEOUT, || async {
        cli.run("gc run").await;
        let tags = lead.0.tags("org/shop/app").await.map_err(|error| format!("{error:?}"))?;
        if tags == ["b", "c", "d", "v1"] { Ok(()) } else { Err(format!("{tags:?}")) }
    })
    .await;

    // Only an admin of `org/shop` can override its policy, and only down to the operators' `last=2`.
    operator.create("/users/dev", json!({ "password": PASSWORD })).await;
    operator.create("/grants/org%2Fshop%2Fci/dev", json!({ "permissions": ["admin"] })).await;
    let nested = "/namespaces/org%2Fshop%2Fci/policy";
    let last = |count: u32| json!({ "retention": { "last": count } });
    fixture.login("dev", PASSWORD).call(409, &format!("PUT {nested}"), last(2)).await;
    lead.call(409, &format!("PUT {nested}"), last(1)).await;
    lead.create(nested, last(2)).await;
    assert_eq!(lead.get(nested).await["effective"]["retention"]["last"], 2);
    assert!(lead.get(POLICY).await["warnings"].to_string().contains("`org/shop/ci` keeps less"));

    assert_eq!(operator.get("/policies/org").await["teams"][0]["prefix"], "org/shop");
    assert!(cli.run("policy show").await.contains("org/shop"));
    assert_eq!(report(cli, &cli.run("apply --export").await, "--prune", 0).await["changes"], json!([]));
    let visitor = Visitor::new(&fixture.cluster, &format!("lead:{PASSWORD}"));
    let preview = visitor.preview("namespace/policy/edit?name=org/shop", "trash=2h").await;
    visitor.confirm(&preview, "").await;
    assert_eq!(lead.get(POLICY).await["trash_ms"], 7_200_000);
    assert!(visitor.open("namespace/policy?name=org/shop").await.contains("Inherited"));

    let plan = lead.call(200, &format!("DELETE {POLICY}?dry_run=true"), Null).await;
    assert!(plan["details"].as_array().unwrap().contains(&"Delete org/shop/app:v1".into()), "{plan}");
    operator.call(200, &format!("DELETE {POLICY}"), Null).await;
    assert_eq!(lead.get(POLICY).await["etag"], Null);

    // A settings file could not state this.
    operator.call(409, "PUT /policies/m", json!({ "retention": { "matching": ["v*"] } })).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn new_size_limit_names_the_command_that_enforces_it() {
    let (fixture, lead) = start().await;
    lead.create(POLICY, json!({ "trash_ms": 365 * 86_400_000_u64, "immutable_tags": ["*"] })).await;
    let output = fixture.cli.run("policy set org/shop --retention size=1MB --json --yes").await;
    assert!(output.contains("`cluster-cli policy set org/shop --quota SIZE`"), "{output}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn later_trash_off_ends_the_trash_of_a_team_and_keeps_its_contents() {
    let (fixture, lead) = start().await;
    let cli = &fixture.cli;
    let in_effect = async || {
        let shown = cli.run("policy show org/shop/app").await;
        shown.split_once("IN EFFECT").expect("the effective settings").1.to_owned()
    };
    lead.create(POLICY, json!({ "trash_ms": 30 * 86_400_000_u64 })).await;
    assert!(in_effect().await.contains("kept for 30 d"));
    push(&lead, "org/shop/app", &[(1, "before"), (2, "after")]).await;
    lead.call(200, "DELETE /repositories/org%2Fshop%2Fapp/images/before", Null).await;

    let output = cli.run("policy set org/shop/app --trash off --yes --json").await;
    assert!(output.contains("stops applying") && !output.contains("still applies"), "{output}");
    assert!(in_effect().await.contains("trash off"));
    lead.call(200, "DELETE /repositories/org%2Fshop%2Fapp/images/after", Null).await;
    assert!(cli.try_run("trash restore org/shop/app:after").await.is_err());
    cli.run("trash restore org/shop/app:before").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn team_cannot_keep_more_than_the_operators_allow() {
    let (fixture, lead) = start().await;
    let cli = &fixture.cli;
    let put = format!("PUT {POLICY}");
    let year = json!({ "trash_ms": 365 * 86_400_000_u64 });
    cli.run("policy set org/shop --trash off --retention size=1MB --yes").await;
    lead.call(409, &put, year.clone()).await;
    lead.call(409, &put, json!({ "immutable_tags": ["*"] })).await;
    cli.run("policy set org/shop --quota 15kB --inherit trash --yes").await;
    lead.create(POLICY, year).await;
    let preview = cli.run("policy set org/shop --trash off --dry-run --json").await;
    assert!(preview.contains("stops applying"), "{preview}");

    push(&lead, "org/shop/app", &[(1, "v1")]).await;
    let usage = async || lead.get(POLICY).await["storage"]["quotas"][0]["usage"].take();
    let before = usage().await;
    lead.call(200, "DELETE /repositories/org%2Fshop%2Fapp", Null).await;
    let after = usage().await;
    assert_eq!([&after["bytes"], &after["trash_bytes"]], [&before["bytes"]; 2]);
    assert!(lead.0.push_image("org/shop/app", "v2", &Image::new(2, &[10_000])).await.is_err());
    cli.run("trash purge org/shop/app --yes").await;
    push(&lead, "org/shop/app", &[(2, "v2")]).await;

    assert!(cli.run("policy set org/shop --team --scan on").await.contains("(team policy)"));
    cli.run("policy set org/shop --team --inherit trash --yes").await;
    let shown = lead.get(POLICY).await;
    assert!(shown["trash_ms"].is_null() && shown["effective"]["scan"] == true, "{shown}");
    assert_eq!(fixture.operator.get("/policies/org%2Fshop").await["scan"], Null);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deleted_images_free_the_quota_but_cannot_be_cycled() {
    let (fixture, lead) = start().await;
    fixture.cli.run("policy set org/shop --quota 15kB --trash off --yes").await;
    let delete = async || lead.call(200, "DELETE /repositories/org%2Fshop%2Fapp/images/v1", Null).await;
    let images = [1, 2].map(|seed| Image::new(seed, &[10_000]));
    lead.0.push_image("org/shop/app", "v1", &images[0]).await.unwrap();
    delete().await;
    lead.0.put_manifest("org/shop/app", "v1", &images[0].manifest).await.expect("a running push finishes");
    delete().await;
    lead.0.push_image("org/shop/app", "v1", &images[1]).await.expect("the deletion has freed the quota");
    delete().await;

    // Garbage collection soon deletes the older image's layer, after which the newer one fits again.
    let image = &images[0];
    let error = lead.0.put_manifest("org/shop/app", "v1", &image.manifest).await.err();
    assert!(format!("{error:?}").contains("MANIFEST_BLOB_UNKNOWN"), "{error:?}");
    let layer = image.blobs[1].digest();
    for (method, path, status) in [
        (Method::HEAD, format!("app/blobs/{layer}"), 404),
        (Method::GET, format!("app/blobs/{layer}"), 404),
        (Method::POST, format!("copy/blobs/uploads/?mount={layer}&from=org/shop/app"), 202),
        (Method::POST, format!("copy/blobs/uploads/?mount={layer}"), 202),
    ] {
        let response = lead.send(HttpRequest::new(method, format!("/v2/org/shop/{path}"))).await;
        assert_eq!(response.status.as_u16(), status, "{path}");
    }
    lead.0.push_image("org/shop/app", "v1", &images[0]).await.expect("a repeated push uploads the layer");
    lead.0.pull_image("org/shop/app", "v1", &images[0]).await.unwrap();
}

#[tokio::test]
#[ignore = "runs by area"]
async fn team_gate_applies_beside_the_operators_gate() {
    let (fixture, lead) = start().await;
    let Fixture { operator, cli, .. } = &fixture;
    operator.create("/signers/ci", json!({ "issuer": "https://ci.test", "identity": "ci@example.com" })).await;
    cli.run("gate set org/shop --tags prod --signed-by ci").await;
    let file = cli.run("apply --export").await;
    lead.create("/namespaces/org%2Fshop/gate", json!({ "tags": ["stage", "!prod"], "signed_by": ["ci"] })).await;
    lead.call(403, "DELETE /gates/org%2Fshop", Null).await;
    assert_eq!(report(cli, &file, "--prune", 0).await["changes"], json!([]));
    let passes = async |tag: &str| lead.0.push_image("org/shop/app", tag, &Image::new(1, &[100])).await.is_ok();
    assert_eq!([passes("dev").await, passes("stage").await, passes("prod").await], [true, false, false]);
    assert!(cli.run("gate list").await.contains("org/shop (team)"));
    cli.run("gate remove org/shop --team --yes").await;
    assert_eq!([passes("stage").await, passes("prod").await], [true, false]);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn unchanged_file_undoes_no_change_by_the_team() {
    let (fixture, lead) = start().await;
    let cli = &fixture.cli;
    let mut file = cli.run("apply --export").await + "\n[[robot]]\nname = 'org/shop/ci'\n";
    for name in ["left", "demoted", "org/shop/ci"] {
        file += &format!("[[grant]]\ngrantee = '{name}'\nprefix = 'org/shop'\npermissions = 'push'\n");
    }
    report(cli, &file, "", 0).await;
    lead.call(200, "DELETE /grants/org%2Fshop/left", Null).await;
    lead.call(200, "PUT /grants/org%2Fshop/demoted", json!({ "permissions": ["pull"] })).await;
    lead.create("/grants/org%2Fshop/hired", json!({ "permissions": ["pull"] })).await;
    lead.call(200, "DELETE /robots/org%2Fshop%2Fci", Null).await;

    let run = report(cli, &file, "--prune", 0).await;
    assert!(run["changes"] == json!([]) && run["skipped"].as_array().unwrap().len() == 4, "{run}");
    assert!(!cli.run("apply --export").await.contains("hired"));
    report(cli, &file, "--take-over", 0).await;
    lead.get("/grants/org%2Fshop/left").await;
    lead.get("/grants/org%2Fshop/hired").await;

    lead.create("/namespaces/org%2Fshop/policy", json!({ "immutable_tags": ["v*"] })).await;
    let check = report(cli, &file, "--check --prune", 0).await;
    let kinds = Vec::from_iter(check["managed_by_others"].as_array().unwrap().iter().map(|id| &id["kind"]));
    assert_eq!(json!([kinds, check["skipped"]]), json!([["grant", "policy"], []]), "{check}");
    report(cli, &file, "--check --prune --take-over", 5).await;
    report(cli, &file, "--prune --take-over", 0).await;
    lead.call(404, "GET /grants/org%2Fshop/hired", Null).await;
}
