//! Commands and forms keep the settings that they omit, and a replaced secret cannot return.

use serde_json::{Value, json};
use tests::api::PASSWORD;
use tests::api::tenants::source_with_image;
use tests::cluster::WAIT_TIMEOUT;
use tests::console::Visitor;
use tests::image::Image;
use tests::source_registry::{Auth, Match};
use tests::wait;

use super::apply_file::apply;
use super::management_api::fixture::Fixture;

/// Runs the command, and requires that it changes exactly these fields of the object at `pointer`.
async fn assert_changes(fixture: &Fixture, command: &str, (path, pointer): (&str, &str), changes: Value) {
    let read =
        async || tests::api::without(fixture.operator.get(path).await.pointer(pointer).unwrap().clone(), VOLATILE);
    let mut expected = read().await;
    fixture.cli.run(&format!("{command} --yes")).await;
    expected.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    assert_eq!(read().await, expected, "{command}");
}

const VOLATILE: &[&str] = &["etag", "changed_by", "changed_at_ms", "expires_in_ms", "state", "as_of", "warnings"];

fn write(fixture: &Fixture, name: &str, text: &str) -> String {
    let file = fixture.cluster.directory().join(name);
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn other_registries_keep_their_settings_and_send_their_login_to_no_new_address() {
    let fixture = Fixture::start(1).await;
    let source = source_with_image().await;
    let other = source_with_image().await;
    source.set_auth(Auth::basic("ci:s3cret"));
    let password = write(&fixture, "password", "s3cret");
    let old = format!("{} {} --username ci --password-file {password}", source.url(), source.allow_flags());
    let new = format!("{} {}", other.url(), other.allow_flags());
    assert!(fixture.cli.try_run(&format!("upstream create hub --url {old}")).await.unwrap_err().contains("--include"));

    for (path, command, address, first, [second, cleared], [set, unset]) in [
        (
            "/upstreams/hub",
            "upstream create hub",
            " --url",
            "--include app --exclude app/secret --gone follow --ttl 0",
            ["--size 1GB", "gone"],
            [json!({ "size_bytes": 1_000_000_000 }), json!({ "gone": "keep" })],
        ),
        (
            "/imports/old",
            "import start old",
            " --from",
            "--prefix old --include app --every 1h --follow",
            ["--site ship", "follow"],
            [json!({ "site": "ship" }), json!({ "follow": false, "site": "" })],
        ),
        (
            "/mirrors/team",
            "mirror create team",
            "",
            "--prune",
            ["--strip-prefix", "prune"],
            [json!({ "strip_prefix": true }), json!({ "deletes": false })],
        ),
    ] {
        fixture.cli.run(&format!("{command}{address} {old} {first} --yes")).await;
        let replace = format!("{command} --replace");
        assert_changes(&fixture, &format!("{replace} {second}"), (path, "/settings"), set).await;
        assert_changes(&fixture, &format!("{replace} --clear {cleared}"), (path, "/settings"), unset).await;
        // The node checks the stored password again.
        let port = format!("{replace} --allow-port 5000");
        assert_changes(&fixture, &port, (path, "/remote"), json!({ "allow_ports": [5000] })).await;
        assert_changes(&fixture, &format!("{replace}{address} {new}"), (path, "/settings"), json!({})).await;
        assert_eq!(fixture.operator.get(path).await["remote"]["username"], "", "{command}");
    }
    assert!(other.requests(Match::any()).iter().all(|request| request.header("authorization").is_empty()));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn rules_and_accounts_keep_their_settings() {
    let fixture = Fixture::start(1).await;
    for (path, first, changes) in [
        (
            "/signers/ci",
            "signer create ci --issuer https://ci.test --identity a@example.com",
            vec![("signer create ci --replace --identity b@example.com", json!({ "identity": "b@example.com" }))],
        ),
        (
            "/gates/team",
            "gate set team --tags prod --signed-by ci --deny high --fixable",
            vec![
                ("gate set team --observe", json!({ "observe": true })),
                ("gate set team --clear deny,observe", json!({ "deny": null, "fixable": false, "observe": false })),
            ],
        ),
        (
            "/limits/anonymous",
            "limit set anonymous --requests 100/s --burst 500",
            vec![
                ("limit set anonymous --bandwidth 1GB/s", json!({ "bytes_per_second": 1_000_000_000 })),
                ("limit set anonymous --clear requests", json!({ "requests_per_hour": null, "burst": null })),
            ],
        ),
        (
            "/grants/team/job",
            "grant job push team --tags v*",
            vec![("grant job push team", json!({})), ("grant job push team --clear tags", json!({ "tags": [] }))],
        ),
        (
            "/scan/database",
            "scan database set tools/db:2 --java tools/java:1 --max-age 30d",
            vec![("scan database set tools/db:3 --clear java", json!({ "artifact": "tools/db:3", "java": null }))],
        ),
        (
            "/robots/job",
            "robot create job --ttl 1d --group ci --issuer https://ci.test --claim ref=main --audience registry",
            vec![
                (
                    "robot renew job --claim ref=next",
                    json!({ "federation": {
                        "issuer": "https://ci.test", "audience": "registry", "claims": { "ref": "next" },
                    } }),
                ),
                ("robot renew job --clear group,issuer", json!({ "groups": [], "federation": null })),
            ],
        ),
    ] {
        fixture.cli.run(&format!("{first} --yes")).await;
        for (command, fields) in changes {
            assert_changes(&fixture, command, (path, ""), fields).await;
        }
    }
    assert_eq!(fixture.operator.get("/robots/job").await["lifetime_ms"], 86_400_000);
    let (code, errors) = fixture.cli.exit_code_and_errors("limit set anonymous --clear bandwidth").await;
    assert!(code == Some(2) && errors.contains("--unlimited"), "{errors}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn webhook_keeps_its_headers_until_its_url_changes() {
    let fixture = Fixture::start(1).await;
    fixture.operator.create("/users/ops", json!({ "password": PASSWORD })).await;
    fixture.cli.run("role set ops operate").await;
    let console = Visitor::new(&fixture.cluster, &format!("ops:{PASSWORD}"));
    let url = &fixture.receiver.url;
    let sent_token = async |path: &str| {
        fixture.cli.run("webhook ping ci").await;
        fixture.receiver.accepted(path).last().unwrap().header("x-token").to_owned()
    };
    fixture.cli.run(&format!("webhook create ci {url}/a --header X-Token:one --kind tag-moved --prefix team")).await;
    fixture.cli.run(&format!("webhook create ci {url}/a --replace --timeout 5s")).await;
    console.confirm(&console.preview("admin/webhook/edit?name=ci", &format!("url={url}/a&tags=v*")).await, "").await;
    assert_eq!(sent_token("/a").await, "one");
    fixture.cli.run("webhook create ci --replace --header X-Token:two").await;
    assert_eq!(sent_token("/a").await, "two");
    fixture.cli.run(&format!("webhook create ci {url}/b --replace")).await;
    assert_eq!(sent_token("/b").await, "");
    let hook = fixture.operator.get("/webhooks/ci").await;
    let settings = ["kinds", "prefix", "tags", "timeout_ms"].map(|key| &hook[key]);
    assert_eq!(json!(settings), json!([["tag-moved"], "team", ["v*"], 5000]));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn widening_needs_consent_and_a_rejected_login_fails_the_status() {
    let fixture = Fixture::start(1).await;
    let source = source_with_image().await;
    source.set_auth(Auth::basic("ci:s3cret"));
    let login = format!("--username ci --password-file {}", write(&fixture, "password", "s3cret"));
    let create =
        format!("upstream create hub --url {} {} {login} --include app --ttl 0", source.url(), source.allow_flags());
    fixture.cli.run("grant * pull hub --yes").await;
    for command in [create.as_str(), "upstream create hub --replace --include *"] {
        let (code, errors) = fixture.cli.exit_code_and_errors(command).await;
        assert!(code == Some(2) && errors.contains("--yes"), "{command}: {errors}");
        fixture.cli.run(&format!("{command} --yes")).await;
    }
    fixture.cli.run("upstream create hub --replace --include app --include new").await;

    // The form shows no password, and must keep it.
    fixture.cli.run("webhook allow --network 127.0.0.0/8").await;
    fixture.operator.create("/users/ops", json!({ "password": PASSWORD })).await;
    fixture.cli.run("role set ops operate").await;
    let console = Visitor::new(&fixture.cluster, &format!("ops:{PASSWORD}"));
    console.confirm(&console.preview("admin/upstream/edit?name=hub", "allow_ports=").await, "").await;
    source.push_image("new", "v1", &Image::new(2, &[100])).await;
    fixture.cli.run("upstream warm hub/new:v1").await;

    source.set_auth(Auth::basic("ci:other"));
    fixture.operator.0.pull_image("hub/new", "v1", &Image::new(2, &[100])).await.expect("the cached image stays");
    wait::until("the status fails", WAIT_TIMEOUT, || async {
        let (code, errors) = fixture.cli.exit_code_and_errors("status --check").await;
        if code == Some(3) && errors.contains("upstream hub") { Ok(()) } else { Err(errors) }
    })
    .await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn file_cannot_bring_back_a_replaced_secret() {
    let fixture = Fixture::start(1).await;
    let leaked = "leaked-secret".repeat(3);
    let file = format!("robot = [{{ name = 'deploy', secret_file = '{}' }}]", write(&fixture, "secret", &leaked));
    assert_eq!(apply(&fixture.cli, &file, "").await.0, 0);
    let renewed = fixture.cli.run("robot renew deploy").await;
    for command in ["robot list", "robot remove deploy --yes"] {
        fixture.cli.run(command).await;
        let (code, printed) = apply(&fixture.cli, &file, "--yes").await;
        assert!(code != 0 && printed.contains("cannot be used again"), "{printed}");
        fixture.login("deploy", &leaked).call(401, "GET /whoami", Value::Null).await;
    }
    write(&fixture, "secret", renewed.trim());
    assert_ne!(apply(&fixture.cli, &file, "--yes").await.0, 0, "the secret of a removed robot stays invalid");
    write(&fixture, "secret", &"another-secret".repeat(3));
    assert_eq!(apply(&fixture.cli, &file, "").await.0, 0);
}
