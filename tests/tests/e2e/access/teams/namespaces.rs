//! A namespace from its creation to its removal, and what the next team finds.

use serde_json::Value::Null;
use serde_json::json;
use tests::client::{HttpRequest, Payload};
use tests::image::Image;

use super::hooks::{add_user, await_items, browser, refused_push};
use crate::access::access_control::PASSWORD;
use crate::management::management_api::fixture::{Api, Fixture};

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
#[ignore = "runs in CI"]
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
#[ignore = "runs in CI"]
async fn new_namespace_sees_nothing_of_deleted_repositories() {
    let fixture = Fixture::start(1).await;
    fixture.cli.run("policy set / --trash 7d").await;
    for name in ["pay/live", "pay/gone"] {
        fixture.operator.0.push_image(name, "v1", &Image::new(1, &[10])).await.expect("a push");
    }
    fixture.operator.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    fixture.operator.create("/users/next", json!({ "password": PASSWORD })).await;
    fixture.cli.run("namespace create pay --admin next").await;
    let next = fixture.login("next", PASSWORD);
    for path in ["/events", "/trash", "/namespaces/pay/activity"] {
        let page = next.get(path).await;
        assert!(!page.to_string().contains("pay/gone"), "{path}: {page}");
    }
    assert!(next.get("/events").await.to_string().contains("pay/live"));
    assert!(fixture.operator.get("/trash").await.to_string().contains("pay/gone"));
    next.call(404, "POST /trash/pay%2Fgone/restore", json!({})).await;
    next.call(200, "DELETE /repositories/pay%2Flive", Null).await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({})).await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn deleted_repository_stays_hidden_when_its_name_is_used_again() {
    let fixture = Fixture::start(1).await;
    let operator = &fixture.operator;
    let [old, shared, own] = [1, 2, 3].map(|number| Image::new(number, &[10]));
    fixture.cli.run("policy set / --trash 7d").await;
    for (tag, image) in [("v1", &old), ("secret", &shared)] {
        operator.0.push_image("pay/gone", tag, image).await.expect("a push");
    }
    let pushed = operator.get("/repositories/pay%2Fgone/tags/v1/history").await["revision"].take();
    operator.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    operator.create("/users/next", json!({ "password": PASSWORD })).await;
    fixture.cli.run("namespace create pay --admin next").await;
    let next = fixture.login("next", PASSWORD);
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
    assert!(!browser(&fixture, "next").open("namespace/trash?name=pay").await.contains("pay/gone"));

    next.call(200, "DELETE /repositories/pay%2Fgone", Null).await;
    let trash = next.get("/trash?prefix=pay/gone").await;
    assert!(trash["total_tags"] == 2 && !trash.to_string().contains("secret"), "{trash}");
    next.call(200, "POST /trash/pay%2Fgone/restore", json!({ "since": 0 })).await;
    assert_eq!(next.0.tags("pay/gone").await.expect("the tags"), ["v1", "v2"]);
    next.call(200, "DELETE /repositories/pay%2Fgone/tags/v1", Null).await;
    next.call(200, "POST /trash/pay%2Fgone/purge", json!({})).await;
    assert!(operator.get("/trash").await.to_string().contains(&old.manifest.digest));
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn team_keeps_the_past_of_a_live_repository() {
    let fixture = Fixture::start(1).await;
    let operator = &fixture.operator;
    fixture.cli.run("policy set / --trash 7d").await;
    for (number, tag) in [(1, "v1"), (2, "v1"), (3, "old")] {
        operator.0.push_image("pay/live", tag, &Image::new(number, &[10])).await.expect("a push");
    }
    operator.call(200, "DELETE /repositories/pay%2Flive/tags/old", Null).await;
    operator.create("/users/next", json!({ "password": PASSWORD })).await;
    fixture.cli.run("namespace create pay --admin next").await;
    let next = fixture.login("next", PASSWORD);
    next.get("/repositories/pay%2Flive/tags/old/history").await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({ "reference": "old" })).await;
    next.call(200, "DELETE /repositories/pay%2Flive", Null).await;
    next.call(200, "POST /trash/pay%2Flive/restore", json!({})).await;
    next.call(200, "POST /repositories/pay%2Flive/tags/v1/rollback", json!({})).await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn operators_robot_looks_like_a_missing_name() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "pay").await;
    for line in ["robot create hidden", "robot create shown", "grant shown pull pay"] {
        fixture.cli.run(line).await;
    }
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
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn hidden_removed_and_missing_grantees_get_the_same_answer() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "pay").await;
    add_user(&fixture, "bob", "pull", "pay").await.create("/robots/bob+a", json!({})).await;
    fixture.operator.0.push_image("c/app", "v1", &Image::new(1, &[10])).await.expect("a push");
    for line in ["robot create a/ci", "group add a/devs bob", "namespace remove c --yes"] {
        fixture.cli.run(line).await;
    }
    for pattern in ["NAME%2Fci", "@NAME%2Fdevs", "bob+NAME"] {
        let mut answers = Vec::new();
        for name in ["a", "b", "c"] {
            let path = format!("/grants/pay/{}", pattern.replace("NAME", name));
            let warnings = lead.create(&path, json!({ "permissions": ["push"] })).await["warnings"].to_string();
            answers.push((warnings.replace(&format!("`{name}`"), ""), lead.get(&path).await["unclaimed"].take()));
        }
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    }
    let account = lead.expect(200, HttpRequest::new(http::Method::GET, "/account")).await;
    assert!(account.to_string().contains("b/ci") && !account.to_string().contains("unclaimed"), "{account}");
    assert_eq!(fixture.operator.get("/grants/pay/b%2Fci").await["unclaimed"], true);
    lead.create("/grants/pay/pay%2Fci", json!({ "permissions": ["pull"] })).await;
    assert_eq!(lead.get("/grants/pay/pay%2Fci").await["unclaimed"], true);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn cause_of_a_refusal_decides_who_reads_it() {
    let fixture = Fixture::start(1).await;
    let lead = add_user(&fixture, "lead", "admin", "pay").await;
    let created = lead.create("/robots/pay%2Fci", json!({})).await;
    let robot = fixture.login("pay/ci", created["result"]["secret"].as_str().expect("a secret"));
    fixture.cli.run("grant pay/ci push base").await;
    // The message repeats the media type, and so reads like the denial of a permission.
    let body = json!({ "schemaVersion": 2, "mediaType": "no permission to push" }).to_string();
    let request = HttpRequest::new(http::Method::PUT, "/v2/base/app/manifests/v1")
        .header("content-type", "application/vnd.oci.image.manifest.v1+json")
        .payload(Payload::Literal(body.into()));
    let told = robot.expect(400, request).await;
    assert!(told.to_string().contains(" permission to "), "{told}");
    let denied = refused_push(&robot, "web/app", "v1").await;
    let seen = await_items(&lead, "/namespaces/pay/refusals", |items| items.len() == 2).await;
    assert_eq!(seen[0]["reason"], denied);
    assert!(seen[1]["reason"].to_string().contains("shown only to"), "{seen:?}");
}

#[tokio::test]
#[ignore = "runs in CI"]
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
#[ignore = "runs in CI"]
async fn pruned_namespace_can_be_restored_from_its_trash() {
    let fixture = Fixture::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("settings.toml");
    let apply = async |text: &str| {
        std::fs::write(&path, text).unwrap();
        fixture.cli.try_run(&format!("apply -f {} --prune", path.display())).await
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
#[ignore = "runs in CI"]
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
