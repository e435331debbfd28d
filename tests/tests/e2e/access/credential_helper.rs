//! `docker-credential-longshore` against a mock cluster. `tests/console/sso.test.js` has real nodes and clients.

mod mock;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tests::binaries::binaries;
use tests::cluster::WAIT_TIMEOUT;
use tests::wait;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use self::mock::MockCluster;

const STORE: &str = ".config/longshore/credential-helper/credentials.json";
const DOCKER: &str = ".docker/config.json";
const NOT_FOUND: &str = "credentials not found in native keychain\n";

/// A user's home directory.
struct Home(tempfile::TempDir);

struct Output {
    is_success: bool,
    stdout: String,
    stderr: String,
}

impl Home {
    fn new() -> Home {
        Home(tempfile::tempdir().expect("a temporary directory"))
    }

    async fn run(&self, arguments: &[&str], input: &str) -> Output {
        let mut command = Command::new(binaries().cli.with_file_name("docker-credential-longshore"));
        command.args(arguments).env_clear().env("HOME", self.0.path()).env("XDG_RUNTIME_DIR", self.0.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("the helper starts");
        let _exited = child.stdin.take().expect("it is piped").write_all(input.as_bytes()).await;
        let output = child.wait_with_output().await.expect("the helper exits");
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
        Output { is_success: output.status.success(), stdout, stderr }
    }

    async fn succeed(&self, arguments: &[&str], input: &str) -> String {
        let Output { is_success, stdout, stderr } = self.run(arguments, input).await;
        assert!(is_success, "{arguments:?}: {stdout}{stderr}");
        stdout
    }

    async fn log_in(&self, host: &str) {
        self.succeed(&["login", host], "code\n").await;
    }

    async fn secret(&self, host: &str) -> Value {
        serde_json::from_str::<Value>(&self.succeed(&["get"], host).await).expect("JSON")["Secret"].take()
    }

    async fn store(&self, host: &str, username: &str, secret: &str) {
        self.succeed(&["store"], &json!({"ServerURL": host, "Username": username, "Secret": secret}).to_string()).await;
    }

    fn read(&self, file: &str) -> Value {
        serde_json::from_slice(&fs::read(self.0.path().join(file)).expect("the file exists")).expect("JSON")
    }

    fn write(&self, file: &str, value: &Value) {
        let path = self.0.path().join(file);
        fs::create_dir_all(path.parent().expect("it has a directory")).expect("the directory is created");
        fs::write(path, value.to_string()).expect("the file is written");
    }

    /// Backdates the credential, which lasts 12 hours.
    fn age(&self, hours: u64) {
        let mut store = self.read(STORE);
        for field in ["issued_at_ms", "expires_at_ms"] {
            let time = &mut store["logins"][0]["credential"][field];
            *time = json!(time.as_u64().expect("a time") - hours * 3_600_000);
        }
        self.write(STORE, &store);
    }
}

async fn logged_in() -> (MockCluster, Home) {
    let (cluster, home) = (MockCluster::start("ours").await, Home::new());
    home.log_in(&cluster.hosts[0]).await;
    (cluster, home)
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn logout_undoes_the_configuration_of_every_client_and_region() {
    let (cluster, home) = (MockCluster::start("ours").await, Home::new());
    let files = [DOCKER, "containers/auth.json", ".config/helm/registry/config.json"];
    let before = json!({"auths": {"a.example.com": {"auth": "eDp5"}}, "credHelpers": {"b.example.com": "pass"}});
    files.iter().for_each(|file| home.write(file, &before));
    home.log_in(&cluster.hosts[0]).await;
    for host in &cluster.hosts {
        assert_eq!(home.secret(&format!("https://{host}/v2/\n")).await, "lss1-1");
        assert!(files.iter().all(|file| home.read(file)["credHelpers"][host] == "longshore"));
    }
    home.succeed(&["logout", &cluster.hosts[2]], "").await;
    assert!(files.iter().all(|file| home.read(file) == before));
    assert_eq!(cluster.state.borrow().revocations, 1);
}

#[tokio::test]
async fn erase_ends_the_login_in_every_region() {
    let (cluster, home) = logged_in().await;
    home.succeed(&["erase"], &cluster.hosts[1]).await;
    let output = home.run(&["get"], &cluster.hosts[0]).await;
    assert_eq!((output.is_success, output.stdout.as_str()), (false, NOT_FOUND));
    assert_eq!(cluster.state.borrow().revocations, 1);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn parallel_stores_all_reach_a_private_file() {
    let (home, hosts) = (Home::new(), Vec::from_iter((0..16).map(|number| format!("r{number}.example.com"))));
    join_all(hosts.iter().map(|host| home.store(host, "ci", "secret"))).await;
    let listed: Value = serde_json::from_str(&home.succeed(&["list"], "").await).expect("JSON");
    assert_eq!(listed, hosts.iter().map(|host| (host, "ci")).collect::<Value>());
    assert_eq!(home.0.path().join(STORE).metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn password_overrides_the_login_but_a_copy_of_the_login_does_not() {
    let (cluster, home) = logged_in().await;
    home.store(&cluster.hosts[0], "payments-dev", "lss1-1").await;
    home.store(&cluster.hosts[1], "ci", "robot secret").await;
    home.age(13);
    assert_eq!(home.secret(&cluster.hosts[0]).await, "lss1-2");
    assert_eq!(home.secret(&cluster.hosts[1]).await, "robot secret");
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn valid_credential_is_returned_while_its_renewal_is_stalled() {
    let (cluster, home) = logged_in().await;
    cluster.state.send_modify(|state| state.is_issuer_stalled = true);
    home.age(7);
    assert_eq!(join_all(cluster.hosts.iter().map(|host| home.secret(host))).await, ["lss1-1"; 3]);
    cluster.state.send_modify(|state| state.is_issuer_stalled = false);
    wait::until("the background renewal", WAIT_TIMEOUT, || async {
        let secret = home.read(STORE)["logins"][0]["credential"]["secret"].take();
        if secret == "lss1-2" { Ok(()) } else { Err(secret.to_string()) }
    })
    .await;
    assert_eq!(cluster.state.borrow().renewals, 1);
}

#[tokio::test]
async fn parallel_calls_after_expiry_share_one_renewal() {
    let (cluster, home) = logged_in().await;
    home.age(13);
    assert_eq!(join_all((0..12).map(|call| home.secret(&cluster.hosts[call % 3]))).await, ["lss1-2"; 12]);
    assert_eq!(cluster.state.borrow().renewals, 1);
}

#[tokio::test]
async fn renewal_fails_over_to_a_working_region_with_the_newest_token() {
    let (cluster, home) = logged_in().await;
    cluster.state.send_modify(|state| (state.frozen, state.late_failures) = (Some(0), 1));
    home.age(13);
    assert_eq!(home.secret(&cluster.hosts[0]).await, "lss1-3");
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn renewal_in_progress_does_not_undo_a_logout() {
    let (cluster, home) = logged_in().await;
    cluster.state.send_modify(|state| state.is_issuer_stalled = true);
    let logout = async {
        let mut changes = cluster.state.subscribe();
        assert!(tokio::time::timeout(WAIT_TIMEOUT, changes.wait_for(|state| state.renewals == 1)).await.is_ok());
        home.succeed(&["erase"], &cluster.hosts[0]).await;
        cluster.state.send_modify(|state| state.is_issuer_stalled = false);
    };
    tokio::join!(home.run(&["renew"], ""), logout);
    assert_eq!(home.run(&["get"], &cluster.hosts[0]).await.stdout, NOT_FOUND);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn refused_renewal_names_the_login_command_and_is_not_repeated() {
    let (cluster, home) = logged_in().await;
    cluster.state.send_modify(|state| state.generation = 9);
    home.age(13);
    for (command, is_success) in [("get", true), ("status", false), ("renew", false)] {
        let output = home.run(&[command], &cluster.hosts[1]).await;
        let advice = format!("run `docker-credential-longshore login {}`", cluster.hosts[0]);
        assert!(output.stderr.contains(&advice) && output.is_success == is_success, "{command}: {}", output.stderr);
    }
    assert_eq!(cluster.state.borrow().renewals, 1);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn renewal_follows_removed_and_added_regions() {
    let (cluster, home) = logged_in().await;
    let all = cluster.state.borrow().listed.clone();
    for count in [2, 3] {
        cluster.state.send_modify(|state| state.listed = all[..count].to_vec());
        home.succeed(&["renew"], "").await;
        let expected: Value = cluster.hosts[..count].iter().map(|host| (host, "longshore")).collect();
        assert_eq!(home.read(DOCKER)["credHelpers"], expected);
    }
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn listed_address_of_another_registry_is_skipped() {
    let (cluster, other, home) = (MockCluster::start("ours").await, MockCluster::start("other").await, Home::new());
    cluster.state.send_modify(|state| state.listed.push(format!("http://{}", other.hosts[0])));
    home.log_in(&cluster.hosts[0]).await;
    assert_eq!(home.read(DOCKER)["credHelpers"][&other.hosts[0]], Value::Null);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn cluster_with_the_same_id_cannot_take_over_a_login() {
    let ((cluster, home), other) = (logged_in().await, MockCluster::start("ours").await);
    other.state.send_modify(|state| (state.generation, state.listed) = (50, cluster.state.borrow().listed.clone()));
    home.log_in(&other.hosts[0]).await;
    assert_eq!(home.secret(&other.hosts[0]).await, "lss1-51");
    home.succeed(&["logout", &other.hosts[0]], "").await;
    assert_eq!(home.secret(&cluster.hosts[1]).await, "lss1-1");
    assert_eq!(home.read(DOCKER)["credHelpers"][&cluster.hosts[1]], "longshore");
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn login_at_another_region_replaces_the_previous_one() {
    let (cluster, home) = logged_in().await;
    home.log_in(&cluster.hosts[1]).await;
    assert_eq!(join_all(cluster.hosts.iter().map(|host| home.secret(host))).await, ["lss1-2"; 3]);
}
