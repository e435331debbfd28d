//! What the CLI tells teams: their exports, the settings in effect, and the rights that they lack.

use serde_json::json;
use tests::api::PASSWORD;
use tests::image::Image;

use super::{Machine, TEAM_FILE};
use crate::management::apply_file::{apply, report};
use crate::management::management_api::fixture::Fixture;

#[tokio::test]
#[ignore = "runs by area"]
async fn export_changes_nothing_for_any_caller() {
    let fixture = Fixture::start(1).await;
    let cli = &fixture.cli;
    let api = fixture.add_tenant("payments").await;
    let neighbour = fixture.add_tenant("web").await;
    neighbour.create("/robots/web%2Fci", json!({ "permissions": ["push"] })).await;
    cli.run("grant web-dev admin /").await;
    let lead = Machine::logged_in(&fixture, "payments-dev", PASSWORD).await;
    let parent = Machine::logged_in(&fixture, "web-dev", PASSWORD).await;
    lead.write("team.toml", &TEAM_FILE.replace("RECEIVER", &fixture.receiver.url));
    lead.run("apply -f team.toml --take-over --yes").await;
    lead.run(&format!("webhook create payments/chat {}", fixture.receiver.url)).await;
    let kinds = json!(["tag-moved", "region-left"]);
    api.create("/webhooks/payments%2Fmixed", json!({ "url": fixture.receiver.url, "kinds": kinds })).await;
    assert!(!api.get("/webhooks/payments%2Fchat").await["kinds"].to_string().contains("region-left"));

    let operators = cli.run("apply --export").await;
    let export = lead.run("apply --export").await;
    for text in [export.clone(), lead.run("apply --export --json").await] {
        assert_eq!(report(cli, &text, "--prune --take-over", 0).await["changes"], json!([]), "{text}");
        for account in [&lead, &parent] {
            account.write("export", &text);
            account.run("apply -f export --prune --check").await;
        }
    }
    lead.write("export", &operators);
    lead.exits_with(2, "apply -f export --prune").await;
    let of_earlier_release = export.replace("[[team]]\nnamespace = \"payments\"", "");
    let mut old_json: serde_json::Value = serde_json::from_str(&lead.run("apply --export --json").await).unwrap();
    old_json.as_object_mut().unwrap().remove("team").expect("the export names its namespaces");
    for text in
        [of_earlier_release, old_json.to_string(), format!("{export}\n[[policy]]\nprefix = 'web'\ntrash = '9d'")]
    {
        let (code, printed) = apply(cli, &text, "").await;
        assert!(code == 2 && printed.contains("[[team]]"), "{printed}");
    }

    let edited = export.replace("\"2h\"", "\"3h\"").replace("critical", "high");
    report(cli, &format!("{edited}\n[[webhook]]\nname = 'payments/new'\nurl = '{}'", fixture.receiver.url), "", 0)
        .await;
    assert_eq!(api.get("/namespaces/payments/policy").await["trash_ms"], 10_800_000);
    assert_eq!(api.get("/namespaces/payments/gate").await["deny"], "high");
    api.get("/webhooks/payments%2Fnew").await;
    assert_eq!(cli.run("apply --export").await, operators);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cli_shows_a_new_team_nothing_of_a_deleted_repository() {
    let fixture = Fixture::start(1).await;
    let old = Image::new(1, &[10]);
    fixture.cli.run("policy set / --trash 7d").await;
    fixture.operator.0.push_image("pay/api", "v1", &old).await.expect("a push");
    fixture.operator.create("/users/next", json!({ "password": PASSWORD })).await;
    for line in ["repo delete pay/api --yes", "namespace create pay --admin next"] {
        fixture.cli.run(line).await;
    }
    fixture.login("next", PASSWORD).0.push_image("pay/api", "v1", &Image::new(2, &[10])).await.expect("a push");
    let lead = Machine::logged_in(&fixture, "next", PASSWORD).await;
    for line in ["tags history pay/api:v1 --json", "trash list pay/api --json"] {
        assert!(fixture.cli.run(line).await.contains(&old.manifest.digest), "{line}");
        assert!(!lead.run(line).await.contains(&old.manifest.digest), "{line}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn result_states_what_is_in_effect() {
    let fixture = Fixture::start(1).await;
    let api = fixture.add_tenant("payments").await;
    fixture.add_gate("payments").await;
    fixture.cli.run("policy set payments --scan on").await;
    let lead = Machine::logged_in(&fixture, "payments-dev", PASSWORD).await;
    for line in ["policy set payments --scan off --dry-run", "policy set payments --scan off", "policy show payments"] {
        let output = lead.run(line).await;
        assert!(output.contains("scanning on") && !output.contains("scanning off"), "{line}: {output}");
    }
    lead.run("policy set payments --scan on --trash 30d").await;
    let output = fixture.cli.run("policy set payments --trash 1d --yes").await;
    assert!(output.contains("kept for 30 d"), "{output}");
    let change = api.call(200, "PUT /namespaces/payments/policy", json!({ "trash_ms": 86_400_000 })).await;
    assert!(change["warnings"].to_string().contains("`scan` is then `on`"), "{change}");

    fixture.operator.create("/users/web", json!({ "password": PASSWORD })).await;
    for line in ["group add payments/devs web", "grant @payments/devs push payments", "grant web pull payments/api"] {
        lead.run(line).await;
    }
    for (line, warning) in [
        ("gate remove payments --yes", "the operators' gate for `payments` stays, and still applies"),
        ("policy remove payments --yes", "the operators' policy for `payments` stays"),
        ("revoke web payments/api", "through the grant to @payments/devs on payments"),
        ("group remove payments/devs web", "revokes its 1 grant"),
    ] {
        lead.fails(0, line, warning).await;
    }
    lead.fails(1, "gate remove payments --yes", "the operators' gate for `payments` stays").await;
    lead.fails(1, "policy remove payments --yes", "nothing was removed").await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn refusal_names_the_least_right_that_suffices() {
    let fixture = Fixture::start(1).await;
    fixture.add_tenant("payments").await;
    fixture.add_tenant("web").await;
    fixture.operator.create("/users/dev", json!({ "password": PASSWORD })).await;
    let secret = fixture.cli.run("robot create payments/ci").await;
    for line in ["grant dev push payments", "grant payments/ci admin payments"] {
        fixture.cli.run(line).await;
    }
    let dev = Machine::logged_in(&fixture, "dev", PASSWORD).await;
    let robot = Machine::logged_in(&fixture, "payments/ci", &secret).await;
    let shown = dev.run("policy show payments/api").await;
    assert!(shown.contains("release-*") && !shown.contains("web"), "{shown}");
    for line in [
        "policy set payments --trash 2h",
        "policy remove payments",
        "gate set payments --deny high",
        "grant dev pull payments",
        "robot create payments/new",
        "namespace show payments",
        "webhook list",
        "audit",
        "apply --export",
    ] {
        for (account, expected) in [(&dev, "needs `admin` on"), (&robot, "a robot cannot manage")] {
            let (_, errors) = account.exits_with(1, line).await;
            assert!(errors.contains(expected) && !errors.contains("role"), "{line}: {errors}");
        }
    }
    for (line, expected) in [
        ("policy show web/api", "`pull` permission"),
        ("policy show missing/api", "`pull` permission"),
        ("policy show", "policy show REPOSITORY"),
        ("tags delete payments/api v1", "`delete` permission"),
    ] {
        let (_, errors) = dev.exits_with(1, line).await;
        assert!(errors.contains(expected) && !errors.contains("role"), "{line}: {errors}");
    }
    dev.fails(1, "policy set payments --quota 1TB", "`operate`").await;
    let line = format!("tags list payments/api --endpoint {}", fixture.cluster.regions[0].peer);
    let (_, errors) = Machine::new().exits_with(1, &line).await;
    assert!(errors.contains("cluster-cli login https://") && !errors.contains("--role"), "{errors}");
}
