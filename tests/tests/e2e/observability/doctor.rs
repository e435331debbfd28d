//! `cluster-cli doctor`, the checks before a join, and the commands that lead up to it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use proto::admin::{AdminClient, HelloRequest, ProbeJoinRequest};
use serde_json::Value;
use tests::cluster::{Cluster, HttpTransport, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::{binaries, wait};
use tls::{Key, PeerClient, PeerCredentials, PeerTrust, sign_token_proof};
use tonic::transport::Endpoint;

struct Printed {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Printed {
    /// The failures of one check in a JSON report, as `REGION PEER: MESSAGE`.
    fn failures(&self, check: &str) -> Vec<String> {
        let report: Value = serde_json::from_str(&self.stdout).expect(&self.stderr);
        let rows = report["checks"].as_array().expect("a list").iter();
        let failed = rows.filter(|row| row["check"] == check && row["result"] == "failed" && row["next"].is_string());
        failed.map(|row| format!("{} {}: {}", row["region"], row["peer"], row["message"]).replace('"', "")).collect()
    }

    #[track_caller]
    fn assert(&self, code: i32, part: &str) {
        let text = format!("{}{}", self.stdout, self.stderr);
        assert!(self.code == code && text.contains(part), "exit code {}: {text}", self.code);
    }

    fn next_command(&self) -> &str {
        let line = self.stdout.lines().chain(self.stderr.lines()).find(|line| line.contains("next"));
        line.and_then(|line| line.split_once("cluster-cli ")).expect(&self.stderr).1
    }
}

async fn cli(cluster: &Cluster, line: &str) -> Printed {
    let mut command = tokio::process::Command::from(binaries::cli());
    command.args(line.split(' ')).current_dir(cluster.directory()).env("LONGSHORE_HOME", "home").kill_on_drop(true);
    let output = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await.expect(line).expect("cluster-cli runs");
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Printed { code: output.status.code().unwrap_or(-1), stdout, stderr }
}

async fn doctor(cluster: &Cluster) -> Printed {
    cli(cluster, &format!("doctor --json --endpoint {}", cluster.regions[0].endpoint())).await
}

async fn restart(cluster: &mut Cluster, index: usize, settings: &[(&str, String)]) {
    if cluster.regions[index].is_running() {
        cluster.stop(index).await;
    }
    cluster.configure(index, settings);
    cluster.restart(index);
    wait::until("the node to start", WAIT_TIMEOUT, || cluster.regions[index].status()).await;
}

/// Starts paris, and writes a join token to the file `token`. Returns the arguments with which virginia joins.
async fn before_join(options: Options) -> (Cluster, String) {
    let cluster = Cluster::start_with_spare(1, 1, options).await;
    let [paris, virginia] = [&cluster.regions[0], &cluster.regions[1]];
    let create = format!("token create --join --output token --endpoint {}", paris.endpoint());
    cli(&cluster, &create).await.assert(0, "--token-file token");
    let arguments = format!("{} --node {} --region virginia --token-file token", paris.peer, virginia.peer);
    (cluster, arguments)
}

fn tolerant(options: Options) -> Options {
    Options { allowed: vec![tests::logs::ANY_CODE], ..options }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_commands_form_a_healthy_cluster() {
    let mut cluster = Cluster::uninitialized(2, Options::default()).await;
    restart(&mut cluster, 0, &[]).await;
    restart(&mut cluster, 1, &[]).await;
    let init = cli(&cluster, &format!("init --region paris --node {}", cluster.regions[0].peer)).await;
    let token = cli(&cluster, &format!("{} --node {}", init.next_command(), cluster.regions[1].peer)).await;
    assert!(token.next_command().ends_with("--token TOKEN"), "{}", token.stderr);
    cli(&cluster, &token.next_command().replace("TOKEN", token.stdout.trim())).await.assert(0, "region-2 is ready");
    let report = cli(&cluster, &format!("doctor --endpoint {}", cluster.regions[0].peer)).await;
    ["paris -> region-2  clock", "region-2 -> paris  clock"].iter().for_each(|row| report.assert(0, row));
    if !test_support::skip::skip_if_portable("the fallback has no TCP statistics") {
        report.assert(0, "paris -> region-2  packet_loss");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn token_file_is_replaced_by_a_private_one() {
    let (cluster, _) = before_join(Options::default()).await;
    let file = cluster.directory().join("token");
    let first = fs::read_to_string(&file).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let line = format!("token create --join --output token --endpoint {}", cluster.regions[0].endpoint());
    let created = cli(&cluster, &line).await;
    let second = fs::read_to_string(&file).unwrap();
    assert!(second != first && created.stdout.is_empty() && !created.stderr.contains(second.trim()));
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn join_that_cannot_complete_stops_before_spending_the_token() {
    let (mut cluster, arguments) = before_join(Options::default()).await;
    let (join, member) = (format!("join {arguments}"), cluster.regions[0].peer);
    // A bound socket that does not listen refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed_address = closed.local_addr().unwrap();
    for (key, value, code, cause) in [
        ("peer.address", quoted(closed_address), 3, "reachability (paris -> virginia)"),
        ("peer.address", quoted(member), 3, "a different node is listening there"),
        ("peer.via", format!("{{ 1 = \"{closed_address}\" }}"), 3, "reachability (virginia -> paris)"),
        ("storage.blobs", quoted(cluster.directory().join("paris").display()), 1, "is not empty"),
    ] {
        restart(&mut cluster, 1, &[(key, value)]).await;
        cli(&cluster, &join).await.assert(code, cause);
        assert!(!cluster.regions[1].data().join("join").exists(), "{key}: the join began");
    }
    restart(&mut cluster, 1, &[]).await;
    cli(&cluster, &join).await.assert(0, "virginia is ready");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn skip_checks_admits_a_node_that_the_leader_cannot_reach() {
    let (mut cluster, arguments) = before_join(tolerant(Options::default())).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    restart(&mut cluster, 1, &[("peer.address", quoted(silent.local_addr().unwrap()))]).await;
    cli(&cluster, &format!("join {arguments} --skip-checks --no-wait")).await.assert(0, "as node 2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn return_path_follows_peer_via() {
    let (mut cluster, arguments) = before_join(Options::meshed()).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.mesh.as_mut().unwrap().register_node(2, 1, cluster.regions[1].peer);
    restart(&mut cluster, 1, &[("peer.address", quoted(silent.local_addr().unwrap()))]).await;
    let report = cli(&cluster, &format!("doctor --json --join {arguments}")).await;
    assert_eq!(report.failures("reachability"), [""; 0]);
    cli(&cluster, &format!("join {arguments}")).await.assert(0, "virginia is ready");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn wrong_certificate_name_fails_doctor_but_not_join() {
    let (mut cluster, arguments) = before_join(Options { transport: HttpTransport::Https, ..Options::default() }).await;
    assert_eq!(doctor(&cluster).await.failures("certificate"), [""; 0]);
    restart(&mut cluster, 1, &[("http.public_url", quoted("https://127.0.0.2"))]).await;
    cli(&cluster, &format!("doctor --join {arguments}")).await.assert(1, "does not cover 127.0.0.2");
    cli(&cluster, &format!("join {arguments}")).await.assert(0, "warning: certificate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn member_dials_only_for_the_holder_of_a_join_token() {
    let (cluster, _) = before_join(Options::default()).await;
    let (member, listener) = (&cluster.regions[0], std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let target = listener.local_addr().unwrap().to_string();
    let invited = cli(&cluster, &format!("operator invite ada --role view --endpoint {}", member.endpoint())).await;
    let enrollment = domain::Token::parse(domain::TokenKind::Login, invited.stdout.trim()).unwrap();
    let key = Key::generate();
    let tls =
        PeerClient::new(&PeerCredentials::from_key(&key), PeerTrust::CaFingerprint(enrollment.ca_key_id)).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", member.peer)).unwrap().timeout(WAIT_TIMEOUT);
    let client = AdminClient::new(endpoint.connect_with_connector_lazy(tls.dialer(None)));
    for proof in [Vec::new(), sign_token_proof(&[7; 32], key.id()), sign_token_proof(&enrollment.secret, key.id())] {
        let (proof, instance) = (proof.into(), vec![0; 16].into());
        let request = ProbeJoinRequest { proof, dial_back: target.clone(), instance, confirm_leader: false };
        assert_eq!(client.probe_join(request).await.unwrap_err().code(), tonic::Code::PermissionDenied);
    }
    let local = format!("doctor --join {target} --node {} --token-file token", member.peer);
    cli(&cluster, &local).await.assert(4, "already belongs to a cluster");
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err(), "the member connected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn hello_reports_membership_without_credentials() {
    let (mut cluster, _) = before_join(Options::default()).await;
    restart(&mut cluster, 1, &[]).await;
    for (region, expected) in cluster.regions.iter().zip([true, false]) {
        let is_member = wait::until("an answer", WAIT_TIMEOUT, || async {
            let admin = tests::admin::Admin::connect(&region.peer.to_string()).await.unwrap();
            admin.client().hello(HelloRequest::default()).await.unwrap().is_member.ok_or("starting".to_owned())
        });
        assert_eq!(is_member.await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn slow_path_is_reported_with_its_direction() {
    // The delay exceeds the limit of the short timeouts. `doctor` needs no quorum to report it.
    let cluster = Cluster::start(2, tolerant(Options { meshed: true, ..Options::short_timeouts() })).await;
    cluster.mesh.as_ref().unwrap().delay(1, 0, Duration::from_millis(120));
    let failures = doctor(&cluster).await.failures("round_trip");
    assert!(failures.iter().any(|failure| failure.starts_with("virginia paris")), "{failures:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn doctor_names_the_stopped_node_without_quorum() {
    let mut cluster = Cluster::start(2, tolerant(Options::default()).with_short_failover_wait()).await;
    cluster.kill(1);
    let report = doctor(&cluster).await;
    report.assert(1, "wrote, read and deleted");
    let expected = format!("paris virginia: {} is unreachable: connection refused", cluster.regions[1].peer);
    assert_eq!(report.failures("reachability"), [expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_blob_directory_fails_the_store_check() {
    let cluster = Cluster::start(1, tolerant(Options::default())).await;
    fs::rename(cluster.regions[0].data().join("blobs"), cluster.directory().join("moved")).unwrap();
    let failures = doctor(&cluster).await.failures("store");
    assert!(failures.concat().contains("paris/data/blobs"), "{failures:?}");
}
