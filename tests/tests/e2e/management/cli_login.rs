//! `cluster-cli` with the login of a registry account. The Keycloak suite covers single sign-on.

mod bulk;
mod daily;
mod deployed;
mod mistakes;
mod teams;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tests::api::{PASSWORD, json_of, without};
use tests::balancer::{Balancer, TlsSettings};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, HttpTransport, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::issuer::Issuer;
use tests::layout::Member;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::signing::{Form, SigningKey};
use tests::{binaries, certificate, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::access::access_control::basic;
use crate::management::management_api::fixture::Fixture;

/// A home directory without an operator's key. Commands run in it.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().expect("a directory"));
        machine.write("stdin", "");
        machine
    }

    async fn logged_in(fixture: &Fixture, name: &str, secret: &str) -> Machine {
        let machine = Machine::new();
        machine.write("stdin", secret);
        machine.run(&format!("login {} --username {name} --password-stdin", url(&fixture.cluster))).await;
        machine
    }

    /// Logs in as a new robot that may push under `pay`. Also returns its `Authorization` header.
    async fn of_robot(cluster: &Cluster) -> (Machine, String) {
        let owner = Operator(cluster.regions[0].endpoint());
        let secret = owner.run("robot create ci").await;
        owner.run("grant ci push pay").await;
        let machine = Machine::new();
        machine.write("stdin", &secret);
        machine.run(&format!("login {} --username ci --password-stdin", url(cluster))).await;
        (machine, basic("ci", secret.trim()))
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).expect("the file is written");
    }

    /// Returns the exit code, the standard output and the standard error.
    async fn output(&self, line: &str) -> (Option<i32>, String, String) {
        let home = self.0.path();
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.envs(
            ["HOME", "LONGSHORE_HOME", "DOCKER_CONFIG", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"].map(|it| (it, home)),
        );
        cli.env_remove("REGISTRY_AUTH_FILE").env_remove("LONGSHORE_ENDPOINTS").current_dir(home).kill_on_drop(true);
        cli.args(line.split(' ')).stdin(File::open(home.join("stdin")).expect("the file exists"));
        let output = cli.output().await.expect("cluster-cli runs");
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
        (output.status.code(), stdout, stderr)
    }

    async fn exits_with(&self, code: i32, line: &str) -> (String, String) {
        let (actual, stdout, stderr) = self.output(line).await;
        assert_eq!(actual, Some(code), "{line}: {stdout}{stderr}");
        (stdout, stderr)
    }

    async fn run(&self, line: &str) -> String {
        self.exits_with(0, line).await.0
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).await).expect("JSON")
    }

    async fn fails(&self, code: i32, line: &str, expected: &str) {
        let (_, errors) = self.exits_with(code, line).await;
        assert!(errors.contains(expected), "{line}: {errors}");
    }
}

fn url(cluster: &Cluster) -> String {
    format!("http://{}", cluster.regions[0].http)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pipeline_with_only_a_team_robot_pushes_waits_checks_and_promotes() {
    let options = Options { login: true, transport: HttpTransport::Https, ..Options::default() };
    let cluster = Cluster::start(3, options).await;
    let owner = Operator(cluster.regions[0].endpoint());
    let runner = Machine::new();
    let key = SigningKey::generate();
    runner.write("release.pub", &key.public_pem());
    owner.run(&format!("signer create release --key-file {}/release.pub", runner.0.path().display())).await;
    owner.run("gate set pay --tags prod --signed-by release").await;
    let secret = owner.run("robot create pay/ci").await;
    owner.run("grant pay/ci push pay").await;

    // The proxy speaks only HTTP/1.1, and sends each request to another region.
    let pair = certificate::shared();
    let regions = cluster.regions.iter().map(|region| region.http.to_string()).collect();
    let tls = TlsSettings::from_pem(&pair.certificate, &pair.key);
    let proxy = Balancer::listen_on(0, regions, Box::new(|_, _, _, _| {}), tls).await;
    let url = format!("https://{}", proxy.address());
    let login = format!("login {url} --username pay/ci --password-stdin");
    runner.write("stdin", &secret);
    runner.write("ca.pem", &pair.certificate);
    runner.fails(1, &login, "--ca-file").await;
    runner.run(&format!("{login} --ca-file ca.pem")).await;

    let registry = Registry::at(url).with_authorization(basic("pay/ci", secret.trim()));
    let image = Image::new(1, &[50_000]);
    registry.push_image("pay/staging", "v1", &image).await.unwrap();
    runner.run("wait --for complete=pay/staging:v1").await;
    let status = runner.json("image status pay/staging:v1").await;
    assert_eq!(status["regions"].as_array().unwrap().iter().filter(|it| it["complete_ms"].is_u64()).count(), 3);
    runner.fails(4, "gate check pay/staging:v1 --tag prod", "a gate refuses").await;
    runner.fails(4, "tags copy pay/staging:v1 pay/api:prod", "next: sign the image").await;
    key.sign(&image.manifest, Form::Bundle).push(&registry, "pay/staging").await.unwrap();
    runner.run("gate check pay/staging:v1 --tag prod").await;
    runner.run("tags copy pay/staging:v1 pay/api:prod").await;
    assert_eq!(runner.json("image status pay/api:prod").await["digest"], status["digest"]);
    runner.fails(1, "wait --for complete=web/api:v1", "there is no repository").await;
    assert!(!runner.0.path().join("key.pem").exists());
}

#[tokio::test]
#[ignore = "runs by area"]
async fn account_gets_the_output_of_an_operator_or_the_role_that_it_lacks() {
    let fixture = Fixture::start(1).await;
    fixture.add_tenant("payments").await;
    let lead = Machine::logged_in(&fixture, "payments-dev", PASSWORD).await;
    for line in ["repo list", "tags list payments/api", "gate check payments/api:v1"] {
        let expected = fixture.cli.json(line).await.unwrap().remove(0);
        assert_eq!(without(lead.json(line).await, &["revision"]), without(expected, &["revision"]), "{line}");
    }
    lead.fails(1, "scan show payments/api:v1", "not_scanned").await;
    for line in [
        "status",
        "regions",
        "wait --for ready=paris",
        "policy show payments/api",
        "policy set payments --trash 2h --dry-run",
        "audit",
        "events",
        "refusals payments",
        "pulls payments/api --since 7d",
        "trash restore payments/api:old",
        "robot create payments/ci",
        "group add payments/devs payments/ci",
        "grant @payments/devs push payments",
        "revoke @payments/devs payments",
    ] {
        lead.run(line).await;
    }
    for (line, role) in [
        ("cordon paris", "`operate`"),
        ("user create ada", "`operate`"),
        ("revoke tests web", "`admin` on `web`"),
        ("policy set web --trash 1d", "`admin` on `web`"),
        ("policy set / --trash 1d", "`operate`"),
        ("policy explain web/api", "needs the role `view`"),
        ("gc run", "key with the role `operate`"),
        ("leave paris", "key with the role `own`"),
        ("wait --for synced", "`view`"),
        ("status --check", "which needs no role"),
    ] {
        lead.fails(1, line, role).await;
    }
    fixture.cli.run("role set payments-dev operate").await;
    lead.run("export payments --output layout").await;
    assert!(lead.0.path().join("layout/index.json").exists());
    assert!(lead.json("status").await["format_level"].is_u64());
}

const TEAM_FILE: &str = "
    policy = [{ prefix = 'payments', trash = '2h', immutable_tags = ['release-*'], scan = 'off' }]
    robot = [{ name = 'payments/ci' }]
    group = [{ name = 'payments/devs', members = ['payments/ci'] }]
    grant = [{ grantee = '@payments/devs', prefix = 'payments', permissions = ['push'] }]
    gate = [{ prefix = 'payments', tags = ['prod'], deny = 'critical' }]
    webhook = [{ name = 'payments/deploy', url = 'RECEIVER' }]
";

#[tokio::test]
#[ignore = "runs by area"]
async fn file_of_a_team_converges_and_prunes_only_its_own_namespace() {
    let fixture = Fixture::start(1).await;
    let api = fixture.add_tenant("payments").await;
    fixture.cli.run("grant payments-dev admin tools").await;
    api.create("/robots/tools%2Fci", json!({})).await;
    api.create("/robots/payments%2Fold", json!({})).await;
    let lead = Machine::logged_in(&fixture, "payments-dev", PASSWORD).await;
    let file = TEAM_FILE.replace("RECEIVER", &fixture.receiver.url);
    // The second file replaces the only member of a group that has a grant.
    for text in [file.clone(), file.replace("['payments/ci']", "['payments-dev']")] {
        lead.write("team.toml", &text);
        lead.run("apply -f team.toml --prune --take-over --yes").await;
        lead.run("apply -f team.toml --prune --check").await;
    }
    assert_eq!(api.get("/namespaces/payments/policy").await["trash_ms"], 7_200_000);
    api.call(404, "GET /robots/payments%2Fold", Value::Null).await;
    api.get("/robots/tools%2Fci").await;
    api.get("/robots/payments-dev+ci").await;
    lead.write("export.toml", &lead.run("apply --export").await);
    lead.run("apply -f export.toml --prune --check").await;
    for (text, needed) in [
        ("policy = [{ prefix = 'payments', durability = 'all' }]", "`operate`"),
        ("robot = [{ name = 'web/ci' }]", "`admin` on `web`"),
    ] {
        lead.write("team.toml", text);
        lead.fails(2, "apply -f team.toml", needed).await;
    }
}

#[tokio::test]
async fn login_follows_docker_and_saves_a_secret_only_until_logout() {
    let fixture = Fixture::start(1).await;
    let secret = fixture.cli.run("robot create ci").await;
    let machine = Machine::new();
    let login = format!("login {}", url(&fixture.cluster));
    let saved = || Vec::from_iter(fs::read_dir(machine.0.path().join("registries")).into_iter().flatten().flatten());
    machine.fails(2, &login, "--username").await;
    machine.write("stdin", "wrong");
    machine.exits_with(1, &format!("{login} --username ci --password-stdin")).await;
    assert!(saved().is_empty());

    let host = fixture.cluster.regions[0].http.to_string();
    let auth = basic("ci", secret.trim()).replace("Basic ", "");
    machine.write("config.json", &json!({ "auths": { host: { "auth": auth } } }).to_string());
    assert_eq!(machine.json(&login).await["name"], "ci");
    machine.write("stdin", &fixture.cli.run("robot renew ci").await);
    machine.fails(1, "wait --for complete=app:v1", &login).await;

    machine.run(&format!("{login} --username ci --password-stdin")).await;
    assert_eq!(saved()[0].metadata().unwrap().permissions().mode() & 0o777, 0o600);
    machine.run("logout").await;
    assert!(saved().is_empty());
}

async fn start_with_ci_robot(machine: &Machine) -> (Cluster, Issuer) {
    let (issuer, ca) = Issuer::start(machine.0.path()).await;
    let settings = vec![("http.issuer_ca_file", format!("{:?}", ca.display().to_string()))];
    let cluster = Cluster::start(1, Options { login: true, settings, ..Options::default() }).await;
    let create = format!("robot create ci --issuer {} --claim repository=example/app --audience here", issuer.url);
    Operator(cluster.regions[0].endpoint()).run(&create).await;
    (cluster, issuer)
}

#[tokio::test]
#[ignore = "runs by area"]
async fn identity_token_of_docker_is_reused() {
    let machine = Machine::new();
    let (cluster, issuer) = start_with_ci_robot(&machine).await;
    let login = HttpRequest::new(Method::GET, "/token?client_id=docker&offline_token=true")
        .header("authorization", basic("ci", &issuer.sign(&issuer.claims("here"), "one")));
    let issued = json_of(&Registry::at(cluster.regions[0].http.to_string()).send(login).await.unwrap());
    let url = url(&cluster);
    let entry = json!({ "auth": "Y2k6", "identitytoken": issued["refresh_token"] });
    machine.write("config.json", &json!({ "auths": { url.as_str(): entry } }).to_string());
    machine.run(&format!("login {url}")).await;
    assert_eq!(machine.json("whoami").await["name"], "ci");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn developer_lists_their_own_refusals_under_a_prefix() {
    let fixture = Fixture::start(1).await;
    for name in ["other", "dev"] {
        fixture.operator.create(&format!("/users/{name}"), json!({ "password": PASSWORD })).await;
        fixture.cli.run(&format!("grant {name} pull pay")).await;
        for repository in ["pay/api", "payroll/api"] {
            let upload = HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/"));
            fixture.login(name, PASSWORD).expect(403, upload).await;
        }
    }
    let dev = Machine::logged_in(&fixture, "dev", PASSWORD).await;
    wait::until("both refusals", WAIT_TIMEOUT, || async {
        let page = dev.json("refusals").await;
        if page["items"][1].is_object() { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
    let page = dev.json("refusals pay").await;
    let [push] = &page["items"].as_array().unwrap()[..] else { panic!("{page}") };
    assert_eq!([&push["account"], &push["repository"]], ["dev", "pay/api"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn ci_identity_replaces_a_refused_token() {
    let machine = Machine::new();
    let (cluster, issuer) = start_with_ci_robot(&machine).await;
    machine.write("token", &issuer.sign(&issuer.claims("elsewhere"), "one"));
    machine.write("next", &issuer.sign(&issuer.claims("here"), "one"));
    machine.write("fetch", "cat token && cp next token");
    machine.run(&format!("login {} --username ci --password-command sh<fetch", url(&cluster))).await;
    assert_eq!(machine.json("whoami").await["name"], "ci");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn wait_names_a_missing_login_and_reports_an_outage() {
    let fixture = Fixture::start(1).await;
    let machine = Machine::new();
    let region = &fixture.cluster.regions[0];
    let wait = "wait --for complete=app:v1 --endpoint";
    machine.fails(1, &format!("{wait} {}", region.peer), "cluster-cli login https://").await;
    let socket = machine.0.path().join("absent.sock");
    machine.fails(3, &format!("{wait} unix:{} --timeout 3s", socket.display()), "waiting: ").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn query_needs_no_push_permit() {
    let settings = vec![("http.pushes_max", "1".to_owned())];
    let cluster = Cluster::start(1, Options { login: true, settings, ..Options::default() }).await;
    let (runner, authorization) = Machine::of_robot(&cluster).await;
    let head = format!(
        "POST /v2/pay/api/blobs/uploads/?digest={} HTTP/1.1\r\nhost: a\r\nauthorization: {authorization}\r\n\
         content-length: 1\r\nexpect: 100-continue\r\n\r\n",
        tests::content::sha256(b"x")
    );
    let mut upload = TcpStream::connect(cluster.regions[0].http).await.unwrap();
    upload.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    tokio::time::timeout(WAIT_TIMEOUT, upload.read_exact(&mut status)).await.unwrap().unwrap();
    assert_eq!(&status, b"HTTP/1.1 100", "the upload holds the only permit");
    runner.run("repo list").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn image_status_does_not_reveal_that_another_tenant_has_the_layers() {
    let layout = vec![Member::plain("paris"), Member::plain("virginia"), Member::witness("oslo")];
    let cluster = Cluster::start(3, Options { login: true, layout, ..Options::default() }).await;
    let owner = Operator(cluster.regions[0].endpoint());
    let (runner, _) = Machine::of_robot(&cluster).await;
    let image = Image::new(1, &[100]);
    cluster.at(0).push_image("secret/api", "v1", &image).await.unwrap();
    let region = |status: &Value, name: &str| {
        status["regions"].as_array().unwrap().iter().find(|it| it["region"] == name).unwrap().clone()
    };
    // Ages are in cluster time, which advances more often while there are writes.
    wait::until("the layers to age", Duration::from_secs(150), || async {
        cluster.at(0).put_manifest("secret/api", "v1", &image.manifest).await.unwrap();
        let status = owner.json("image status secret/api:v1").await?.remove(0);
        if region(&status, "virginia")["complete_ms"].as_u64() > Some(3_000) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;

    let started = tokio::time::Instant::now();
    cluster.at(0).push_image("pay/api", "v1", &image).await.unwrap();
    let status = runner.json("image status pay/api:v1").await;
    let age = Duration::from_millis(region(&status, "virginia")["complete_ms"].as_u64().unwrap());
    assert!(age <= started.elapsed(), "{status}");
    assert!(region(&status, "oslo")["cached_blobs"].is_null(), "{status}");
}
