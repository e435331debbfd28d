//! A namespace from its creation to its removal, and what the next team finds.

use serde_json::Value::Null;
use serde_json::json;
use tests::api::{Api, PASSWORD, await_items, refused_push};
use tests::client::HttpRequest;
use tests::image::Image;

use super::hooks::{add_user, browser};
use crate::management::management_api::fixture::Fixture;

#[tokio::test]
#[ignore = "runs in CI"]
async fn next_team_inherits_nothing() {
    let fixture = Fixture::start(1).await;
    let lead = fixture.add_tenant("pay").await;
    fixture.add_gate("pay").await;
    let robot = lead.create("/robots/pay%2Fci", json!({ "permissions": ["push"] })).await;
    let robot = fixture.login("pay/ci", robot["result"]["secret"].as_str().expect("a secret"));
    lead.create("/webhooks/pay%2Fhook", json!({ "url": format!("{}/hook", fixture.receiver.url) })).await;
    robot.0.push_image("pay/api", "release-1", &Image::new(9, &[10])).await.expect("a push");
    let request = HttpRequest::new(http::Method::GET, "/token?scope=repository:pay/api:pull,push");
    let token = robot.expect(200, request).await;
    let bearer = format!("Bearer {}", token["token"].as_str().expect("a token"));
    let holder = Api(fixture.anonymous().0.with_authorization(bearer));
    holder.0.tags("pay/api").await.expect("the token works");

    assert!(fixture.cli.refusal("namespace remove pay --yes").await.contains("pay/api:release-1"));
    let preview = fixture.cli.run("namespace remove pay --force --dry-run").await;
    for part in ["pay/api", "pay/ci", "pay/hook", "@pay on pay", "gates", "overrides", "exceptions", "team policies"] {
        assert!(preview.contains(part), "{part}: {preview}");
    }
    let (_, warnings) = fixture.cli.exit_code_and_errors("namespace remove pay --force --dry-run").await;
    assert!(warnings.contains("from your settings files"), "{warnings}");
    fixture.cli.run("namespace remove pay --force --yes").await;
    let left = fixture.operator.get("/namespaces/pay").await;
    assert!(left["state"] == "removed" && left["settings"] == json!([]) && left["trash_bytes"] != 0, "{left}");
    assert!(fixture.cli.refusal("namespace create pay").await.contains("namespace remove pay --purge"));
    fixture.cli.run("namespace remove pay --purge --yes").await;
    fixture.operator.call(404, "DELETE /namespaces/pay", Null).await;

    fixture.operator.create("/users/next", json!({ "password": PASSWORD })).await;
    fixture.cli.run("namespace create pay --admin next --quota 1GB").await;
    let next = fixture.login("next", PASSWORD);
    for path in ["/trash", "/events", "/namespaces/pay/webhooks", "/namespaces/pay/activity?action=manifest"] {
        assert_eq!(next.get(path).await["items"], json!([]), "{path}");
    }
    assert_eq!(next.expect(200, HttpRequest::new(http::Method::GET, "/v2/_events")).await["events"], json!([]));
    next.create("/robots/pay%2Fci", json!({ "permissions": ["push"] })).await;
    next.0.push_image("pay/api", "v1", &Image::new(10, &[10])).await.expect("a push");
    for former in [robot, holder, lead] {
        assert!(former.0.tags("pay/api").await.is_err());
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn new_parent_sees_nothing_of_a_removed_namespace() {
    let fixture = Fixture::start(1).await;
    let cli = &fixture.cli;
    let earlier = add_user(&fixture, "earlier", "admin", "old").await;
    for name in ["old/web", "org/web"] {
        cli.run(&format!("namespace create {name}")).await;
        cli.run(&format!("policy set {name} --placement paris")).await;
        fixture.operator.0.push_image(&format!("{name}/app"), "v1", &Image::new(1, &[10])).await.expect("a push");
    }
    refused_push(&earlier, "org/web/app", "v2").await;
    await_items(&fixture.operator, "/namespaces/org/refusals", |items| items.len() == 1).await;
    for name in ["old/web", "org/web"] {
        cli.run(&format!("namespace remove {name} --yes")).await;
    }
    fixture.operator.create("/users/next", json!({ "password": PASSWORD })).await;
    cli.run("namespace create org --admin next --quota 1GB").await;
    let next = fixture.login("next", PASSWORD);
    next.call(404, "POST /trash/org%2Fweb%2Fapp/purge", json!({})).await;
    next.call(404, "GET /repositories/org%2Fweb%2Fapp/tags/v1/history", Null).await;
    assert_eq!(next.get("/namespaces/org").await["trash_bytes"], 0);
    assert_eq!(next.get("/namespaces/org/policy").await["storage"]["quotas"][0]["usage"]["trash_bytes"], 0);
    assert_eq!(next.get("/namespaces/org%2Fweb").await["state"], "none");
    for page in ["activity", "trash"] {
        assert!(!browser(&fixture, "next").open(&format!("namespace/{page}?name=org")).await.contains("org/web"));
    }
    let assert_hidden = async |paths: &[&str]| {
        let feed = next.expect(200, HttpRequest::new(http::Method::GET, "/v2/_events")).await;
        assert!(!feed.to_string().contains("org/web"), "{feed}");
        for path in paths {
            assert!(fixture.operator.get(path).await.to_string().contains("org/web"), "{path}");
            let page = next.get(path).await;
            assert!(!page.to_string().contains("org/web"), "{path}: {page}");
        }
        assert!(earlier.get("/events").await.to_string().contains("old/web/app"));
    };
    assert_hidden(&["/events", "/trash", "/namespaces"]).await;
    assert!(!next.get("/namespaces/org/policy").await.to_string().contains("org/web"));
    for name in ["old/web", "org/web"] {
        cli.run(&format!("namespace remove {name} --purge --yes")).await;
    }
    assert_hidden(&["/events"]).await;
    for path in ["/namespaces/org/activity?action=manifest", "/namespaces/org/refusals"] {
        assert_eq!(next.get(path).await["items"], json!([]), "{path}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn purge_counts_what_is_in_the_trash() {
    let fixture = Fixture::start(1).await;
    fixture.add_tenant("pay").await;
    let purge = async || fixture.operator.call(200, "DELETE /namespaces/pay?purge=true&dry_run=true", Null).await;
    let total = "2 tags and 3 manifests are deleted permanently, including";
    for in_trash in ["1 tag and 1 manifest", "2 tags and 3 manifests"] {
        let plan = purge().await;
        assert!(plan["warnings"].to_string().contains(&format!("{total} {in_trash} in the trash")), "{plan}");
        assert_eq!(plan["deletions"], json!(["pay/api:v1", "pay/api:old"]));
        fixture.cli.run("namespace remove pay --yes").await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pruned_namespace_can_be_restored_from_its_trash() {
    let fixture = Fixture::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("settings.toml");
    let apply = async |text: &str| {
        std::fs::write(&path, text).unwrap();
        fixture.cli.try_run(&format!("apply -f {} --prune --yes", path.display())).await
    };
    fixture.cli.run("grant lead admin web").await;
    apply("namespace = [{ name = 'pay' }]").await.expect("a creation");
    fixture.operator.0.push_image("pay/api", "v1", &Image::new(1, &[10])).await.expect("a push");
    let refused = apply("namespace = []\npolicy = [{ prefix = 'pay/api', trash = '1d' }]").await.unwrap_err();
    assert!(refused.contains("would remove the namespace"), "{refused}");
    apply("namespace = []").await.expect("a removal");
    assert_ne!(fixture.operator.get("/namespaces/pay").await["state"], "active");
    assert!(fixture.cli.run("namespace show web").await.contains("active"));

    // Repeating a removal waits for it.
    for command in ["namespace remove pay --yes", "namespace create pay --keep-trash", "trash restore pay/api --yes"] {
        fixture.cli.run(command).await;
    }
    assert_eq!(fixture.operator.0.tags("pay/api").await.expect("the tags"), ["v1"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn namespace_without_an_admin_can_be_created_with_a_warning() {
    let fixture = Fixture::start(1).await;
    fixture.cli.run("robot create pay/ci").await;
    for admin in ["lead", "next"] {
        let body = json!({ "namespace": "pay", "admin": admin });
        let change = fixture.operator.call(200, "POST /namespaces", body.clone()).await;
        assert!(change["warnings"].to_string().contains("keeps what `pay` already has"), "{change}");
        fixture.operator.call(409, "POST /namespaces", body).await;
        fixture.cli.run(&format!("revoke {admin} pay")).await;
    }
}
