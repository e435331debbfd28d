//! `cluster-cli apply` with robots, roles, upstreams and mirrors.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::binaries;
use tests::cluster::{Cluster, Options};
use tests::image::Image;
use tests::operator::Operator;
use tests::source_registry::{Auth, SourceRegistry};

use crate::access::roles::{owner, password, start, whoami};
use crate::management::apply_file::{apply, apply_with, report};

const ACCOUNTS: &str = "
    robot = [
        { name = 'deploy', secret_file = 'SECRET_FILE', ttl = '30d' },
        { name = 'job', issuer = 'https://ci.example.com', claims = { ref = \" it's \\\"a\\\",\\u202e\\n\" } },
        { name = 'payments/ci' },
    ]
    group = [{ name = 'release', members = ['deploy', 'job'] }]
    grant = [
        { grantee = 'payments/ci', prefix = 'payments', permissions = 'push' },
        { grantee = '@release', prefix = 'payments', permissions = 'pull' },
        { grantee = 'deplyo', prefix = 'payments', permissions = 'pull' },
        { grantee = '*', prefix = 'public', permissions = 'pull' },
    ]
    role = [{ grantee = 'deploy', role = 'view' }]
    limit = [{ subject = 'job', requests = '50/s' }]";

/// Asserts that neither `file` nor the cluster's exports would send a request.
async fn assert_settled(operator: &Operator, file: &str) {
    for text in [file.to_owned(), operator.run("apply --export").await, operator.run("apply --export --json").await] {
        let run = report(operator, &text, "--prune", 0).await;
        assert!(run["changes"] == json!([]) && run["revision"].is_null(), "{text}\n{run}");
    }
}

fn cli_in(home: &Path) -> Command {
    let mut cli = binaries::cli();
    cli.env("LONGSHORE_HOME", home);
    cli
}

/// Enrolls an operator, and applies `file` with that operator's key.
async fn apply_as(cluster: &Cluster, role: &str, file: &str, flags: &str) -> (i32, String) {
    let home = cluster.directory().join(format!("home-{role}"));
    let peer = cluster.regions[0].peer.to_string();
    if !home.exists() {
        let token = owner(cluster).run(&format!("operator invite may-{role} --role {role}")).await;
        let mut login = tokio::process::Command::from(cli_in(&home));
        let output = login.args(["login", &peer, token.trim()]).output().await.expect("cluster-cli runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    apply_with(cli_in(&home), &Operator(peer), file, flags).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn file_creates_robots_and_everything_that_names_them() {
    let cluster = start(1).await;
    let operator = owner(&cluster);
    let secret_file = cluster.directory().join("secret");
    let file = ACCOUNTS.replace("SECRET_FILE", &secret_file.display().to_string());
    let [first, second] = ["s3cret-a", "s3cret-b"].map(|part| part.repeat(5));
    std::fs::write(&secret_file, &first).unwrap();

    let warnings = report(&operator, &file, "--dry-run", 0).await["warnings"].to_string();
    assert!(warnings.contains("readable without a login") && warnings.contains("deplyo"), "{warnings}");
    assert_eq!(warnings.matches("unclaimed").count(), 1, "{warnings}");

    let secrets = report(&operator, &file, "--show-secrets --yes", 0).await["robot_secrets"].take();
    let generated = secrets["payments/ci"].as_str().unwrap();
    assert_eq!(secrets.as_object().unwrap().len(), 1);
    assert_settled(&operator, &file).await;
    assert_eq!(whoami(&cluster, 0, &password("deploy", &first)).await["role"], "view");

    std::fs::write(&secret_file, &second).unwrap();
    let (code, printed) = apply_as(&cluster, "view", &file, "--check").await;
    assert!(code == 1 && printed.contains("incomplete"), "{printed}");
    let (code, printed) = apply(&operator, &file, "").await;
    assert!(code == 0 && printed.contains("~ secret") && !printed.contains("s3cret"), "{printed}");
    assert_eq!(whoami(&cluster, 0, &password("deploy", &second)).await["name"], "deploy");

    report(&operator, "robot = []\ngrant = []", "--prune", 0).await;
    assert_eq!(operator.json("robot list").await.unwrap().len(), 1);
    assert_eq!(whoami(&cluster, 0, &password("payments/ci", generated)).await["name"], "payments/ci");
    assert!(operator.run("access explain payments/ci payments/app").await.contains("pull, push"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn only_a_change_of_a_role_needs_an_owner() {
    let cluster = start(1).await;
    let operator = owner(&cluster);
    report(&operator, "robot = [{ name = 'ci' }]\nrole = [{ grantee = 'ci', role = 'view' }]", "", 0).await;
    let exported = operator.run("apply --export").await;
    let (code, printed) = apply_as(&cluster, "view", &exported, "--prune").await;
    assert_eq!(code, 0, "{printed}");

    let with_policy = format!("{exported}\n[[policy]]\nprefix = 'team'\ntrash = '1d'");
    let with_role = with_policy.replace("\"view\"", "\"operate\"");
    for (role, file, flags, expected) in
        [("view", &with_policy, "", 1), ("operate", &with_role, "--check", 5), ("operate", &with_role, "", 1)]
    {
        let (code, printed) = apply_as(&cluster, role, file, flags).await;
        assert!(code == expected && printed.contains("owner"), "{role} {flags}: {printed}");
    }
    assert_eq!(operator.run("apply --export").await, exported);
    let (code, printed) = apply_as(&cluster, "operate", &with_policy, "--yes").await;
    assert!(code == 0 && printed.contains("applied 1 change"), "{printed}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn file_manages_upstreams_and_mirrors_with_their_passwords() {
    let options = Options { allowed: vec!["upstream_failing", "mirror_failing"], ..Options::default() };
    let (cluster, source) = tokio::join!(Cluster::start(1, options), SourceRegistry::in_memory());
    let operator = owner(&cluster);
    source.push_image("app", "v1", &Image::new(1, &[100])).await;
    let password_file = cluster.directory().join("password");
    // The node stores this URL without its path.
    let connection = format!(
        "url = '{}/v2/'\nallow_http = true\nallow_networks = '127.0.0.1'\nusername = 'ci'\npassword_file = '{}'\n",
        source.url(),
        password_file.display()
    );
    let file = format!(
        "[[upstream]]\nname = 'hub'\nallow = ['*']\nttl = '1001ms'\n{connection}\
         [[mirror]]\nprefix = 'out'\n{connection}"
    );

    source.set_auth(Auth::basic("ci:s3cret-a"));
    std::fs::write(&password_file, "wrong").unwrap();
    assert_eq!(apply(&operator, &file, "").await.0, 2);
    std::fs::write(&password_file, "s3cret-a\n").unwrap();
    report(&operator, &file, "", 0).await;
    assert_settled(&operator, &file).await;
    // This role may not allow a private network, but may keep one that is stored.
    let (code, printed) = apply_as(&cluster, "operate", &file.replace("1001ms", "1min"), "").await;
    assert_eq!(code, 0, "{printed}");

    source.set_auth(Auth::basic("ci:s3cret-b"));
    std::fs::write(&password_file, "s3cret-b").unwrap();
    let rotated = report(&operator, &file, "", 0).await;
    assert_eq!(rotated["changes"][1]["fields"], json!([{ "key": "password", "before": null, "after": null }]));
    assert!(!rotated.to_string().contains("s3cret") && !operator.run("apply --export").await.contains("s3cret"));
    operator.run("upstream warm hub/app:v1").await;

    let pruned = report(&operator, "upstream = []\nmirror = []", "--prune --yes", 0).await;
    assert_eq!(pruned["preview"]["deletions"][0]["repository"], "hub/app", "{pruned}");
    for command in ["upstream list", "mirror list"] {
        assert_eq!(operator.json(command).await, Ok(Vec::<Value>::new()));
    }
    cluster.finish().await;
}
