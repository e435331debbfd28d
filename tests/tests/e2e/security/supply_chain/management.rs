//! Signers, gates and overrides through the CLI, the API, the console and a settings file.

use http::Method;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD};
use tests::client::HttpRequest;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::signing::{Attachment, Form, SigningKey};
use tests::wait;

use crate::access::roles::form;
use crate::management::apply_file::report;
use crate::management::management_api::fixture::Fixture;

const REPOSITORY: &str = "team/api";
const KEYLESS: &str = "--issuer https://ci.test --identity";

/// A cluster with the signer `release`, which has signed team/api:signed but not team/api:unsigned.
struct Site {
    fixture: Fixture,
    key: SigningKey,
    signed: Manifest,
    unsigned: Manifest,
}

impl Site {
    async fn start() -> Site {
        let settings = vec![("reads.pull_count_interval", quoted("100ms"))];
        let options = Options { login: true, settings, ..Options::default() };
        let (cluster, cli, receiver) = crate::observability::webhooks::start(1, options).await;
        cli.run("role set tests operate").await;
        let fixture = Fixture { operator: Api(cluster.at(0)), cluster, cli, receiver };
        let signed = push(&fixture, "signed", 1).await;
        let unsigned = push(&fixture, "unsigned", 2).await;
        let site = Site { fixture, key: SigningKey::generate(), signed, unsigned };
        site.attach(&site.key.sign(&site.signed, Form::Bundle)).await;
        site.cli()
            .run(&format!("signer create release --key-file {}", site.file("release.pub", &site.key.public_pem())))
            .await;
        site
    }

    fn cli(&self) -> &Operator {
        &self.fixture.cli
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, content: &str) -> String {
        let path = self.fixture.cluster.directory().join(name);
        std::fs::write(&path, content).expect("the test directory is writable");
        path.display().to_string()
    }

    async fn attach(&self, attachment: &Attachment) {
        attachment.push(&self.fixture.operator.0, REPOSITORY).await.expect("a push");
    }

    async fn page(&self, path: &str) -> String {
        self.fixture.operator.send(HttpRequest::new(Method::GET, path)).await.text()
    }
}

async fn push(fixture: &Fixture, tag: &str, seed: u64) -> Manifest {
    let image = Image::new(seed, &[100]);
    fixture.operator.0.push_image_with_retries(REPOSITORY, tag, &image, WAIT_TIMEOUT).await.expect("a push");
    image.manifest
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[field].clone()).collect()
}

/// The lines between the first and the last of a PEM block.
fn pem_body(pem: &str) -> impl Iterator<Item = &str> {
    pem.lines().filter(|line| line.len() > 20 && !line.starts_with("-----"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn every_front_end_manages_and_explains_gates() {
    let site = Site::start().await;
    check_bad_input(&site).await;
    check_dry_run(&site).await;
    site.cli().run("gate set team --tags prod-* --signed-by release").await;
    check_verdicts(&site).await;
    check_overrides(&site).await;
    check_tenants(&site).await;
    check_settings_file(&site).await;
    site.fixture.cluster.finish().await;
}

async fn check_bad_input(site: &Site) {
    let private = site.key.private_pem();
    let other = site.file("other.pub", &SigningKey::generate().public_pem());
    let mut printed = Vec::new();
    for (code, command) in [
        (2, format!("signer create bad --key-file {}", site.file("release.key", &private))),
        (2, format!("signer create bad {KEYLESS} *")),
        (2, format!("signer create bad {KEYLESS} ci@example.com --trusted-root {other}")),
        (4, format!("signer create release --key-file {other}")),
        (1, "signer remove unknown".to_owned()),
        (2, "gate set team --signed-by unknown".to_owned()),
        (2, "gate set team --signed-by release --tags v[1".to_owned()),
        (1, "gate remove team".to_owned()),
        (2, "gate override team/api:unsigned --ttl 1h --reason urgent".to_owned()),
        (2, format!("gate override team/api@{} --ttl 91d --reason urgent", site.unsigned.digest)),
    ] {
        let (actual, errors) = site.cli().exit_code_and_errors(&command).await;
        assert_eq!(actual, Some(code), "{command}: {errors}");
        printed.push(errors);
    }
    let operator = &site.fixture.operator;
    printed.push(operator.call(400, "PUT /signers/bad", json!({ "key": private })).await.to_string());
    let submitted = operator.send(form("/console/admin/signer/new", &[("name", "bad"), ("key", &private)])).await;
    assert_eq!(submitted.status, 400);
    let signers = operator.get("/signers").await;
    assert_eq!(column(&signers["items"], "name"), json!(["release"]));
    printed.extend([submitted.text(), signers.to_string(), site.page("/console/admin/signers").await]);
    printed.push(site.cli().run("signer list --json").await);
    let printed = printed.concat();
    let public = site.key.public_pem();
    assert!(pem_body(&private).chain(pem_body(&public)).all(|line| !printed.contains(line)), "{printed}");
}

async fn check_dry_run(site: &Site) {
    push(&site.fixture, "unused", 3).await;
    for tag in ["signed", "unsigned"] {
        site.fixture.operator.0.manifest(REPOSITORY, tag).await.expect("a pull");
    }
    let preview = wait::until("both pulls to be counted", WAIT_TIMEOUT, || async {
        let preview = site.cli().json("gate set team --signed-by release --dry-run").await?[0]["preview"].take();
        if preview["examined"] == 2 && preview["complete"] == true { Ok(preview) } else { Err(preview.to_string()) }
    })
    .await;
    assert_eq!(column(&preview["failing"], "tags"), json!([["unsigned"]]));
    assert_eq!(site.fixture.operator.get("/gates").await["items"], json!([]));
}

async fn check_verdicts(site: &Site) {
    site.attach(&SigningKey::generate().sign(&site.unsigned, Form::Tag)).await;
    site.attach(&site.key.attest(&site.unsigned, "https://openvex.dev/ns")).await;
    assert!(site.cli().refusal("gate check team/api:unsigned").await.contains("`release`"));
    site.cli().run("gate check team/api:unsigned --tag dev").await;
    wait::until("the signature to be verified", WAIT_TIMEOUT, || async {
        let text = site.cli().try_run("gate check team/api:signed").await?;
        if text.contains("verified for release") { Ok(()) } else { Err(text) }
    })
    .await;
    let verdict = wait::until("both signatures to be read", WAIT_TIMEOUT, || async {
        let verdict = site.fixture.operator.get("/repositories/team%2Fapi/images/unsigned/gate").await;
        let reasons = column(&verdict["signatures"], "reason").to_string();
        if reasons.contains("attestation") && reasons.contains("signer's key") { Ok(verdict) } else { Err(reasons) }
    })
    .await;
    assert_eq!([&verdict["promotion"]["result"], &verdict["pull"]["result"]], ["refused", "ungated"]);
    assert_eq!(column(&verdict["promotion"]["gates"][0]["causes"], "code"), json!(["unsigned"]));
}

async fn check_overrides(site: &Site) {
    let image = format!("{REPOSITORY}@{}", site.unsigned.digest);
    let registry = &site.fixture.operator.0;
    site.cli().run(&format!("gate override {image} --ttl 1h --reason <marquee> --yes")).await;
    assert!(site.cli().run(&format!("gate check {image}")).await.contains("override"));
    assert!(site.cli().run("gate overrides team").await.contains(&image));
    assert!(site.page("/console/admin/overrides").await.contains("&lt;marquee"));
    registry.put_manifest(REPOSITORY, "prod-1", &site.unsigned).await.expect("an overridden promotion");
    site.cli().run(&format!("gate revoke {image}")).await;
    assert!(registry.put_manifest(REPOSITORY, "prod-2", &site.unsigned).await.is_err());
    assert_eq!(site.fixture.operator.get("/gate-overrides").await["items"], json!([]));
}

async fn check_tenants(site: &Site) {
    let Fixture { operator, cli, .. } = &site.fixture;
    operator.create("/users/dev", json!({ "password": PASSWORD })).await;
    cli.run("grant dev pull team/web").await;
    for prefix in ["_", "team/api", "other"] {
        operator.create(&format!("/gates/{prefix}"), json!({ "tags": ["stable"], "signed_by": ["release"] })).await;
    }
    let developer = site.fixture.login("dev", PASSWORD);
    assert_eq!(column(&developer.get("/gates").await["items"], "prefix"), json!(["", "team"]));
    developer.call(404, "GET /gates/team/api", Value::Null).await;
    developer.call(404, "GET /repositories/team%2Fapi/images/unsigned/gate", Value::Null).await;
    // One gate on each page, starting with that of the empty prefix.
    let first = operator.get("/gates?limit=1").await;
    let second = operator.get(&format!("/gates?limit=1&after={}", first["next"].as_str().expect("a cursor"))).await;
    assert_eq!([&first["items"][0]["prefix"], &second["items"][0]["prefix"]], ["", "other"]);
}

async fn check_settings_file(site: &Site) {
    let cli = site.cli();
    for command in [
        "scan database set tools/db:2 --max-age 3d",
        "scan exception create cve-2099-0001 team --package demo --ttl 30d --reason planned --yes",
        &format!("signer create ci {KEYLESS} https://ci.test/team/*"),
    ] {
        cli.run(command).await;
    }
    let exported = cli.run("apply --export").await;
    let nothing = "signer = []\ngate = []\nscan_database = []\nscan_exception = []";
    for (file, changes) in [(exported.as_str(), 0), (nothing, 8), (exported.as_str(), 8)] {
        let applied = report(cli, file, "--prune --yes", 0).await;
        assert_eq!(applied["changes"].as_array().map(Vec::len), Some(changes), "{applied}");
    }
    assert_eq!(cli.run("apply --export").await, exported);

    let (code, warnings) = cli.exit_code_and_errors("signer remove release --yes").await;
    assert!(code == Some(0) && warnings.contains("the gate for `team` will refuse promotions"), "{warnings}");
    assert!(site.page("/console/admin/gates").await.contains("release was removed"));
    cli.refusal("gate check team/api:signed").await;
    report(cli, &cli.run("apply --export --json").await, "--prune --check", 0).await;
}
