//! The cluster obtains certificates from an ACME server (Pebble) using DNS-01 challenges served by its own name
//! servers, and renews them under client load.

mod front;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use serde_json::json;
use test_support::ports::Ports;
use test_support::skip::{Requirement, skip};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, sha256};
use tests::environment::isolate;
use tests::image::Blob;
use tests::operator::Operator;
use tests::resolver::{RecordType, query_udp};
use tests::{certificate, scale, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use self::front::{CAA_IDENTITY, Front};
use crate::regions::geo_dns::{NAME, server, start};

/// The region whose name server Pebble queries, and how long the test makes that region lag.
const QUERIED_REGION: usize = 2;
const LAG: Duration = Duration::from_secs(2);

fn pebble_command() -> Command {
    let mut command = Command::new("pebble");
    isolate(command.as_std_mut());
    command
}

async fn has_pebble() -> bool {
    let is_installed = pebble_command().arg("-help").output().await.is_ok();
    if !is_installed {
        skip(Requirement::Pebble, "orders by ACME need `pebble`");
    }
    is_installed
}

/// A Pebble ACME server, killed on drop.
struct Pebble {
    /// The `cluster-cli` command that points a cluster at this server.
    set_command: String,
    url: String,
    /// The root CA certificate, in PEM.
    root: String,
    _process: Child,
    _ports: Ports,
}

impl Pebble {
    async fn start(cluster: &Cluster, validity_s: u64) -> Pebble {
        let ports = Ports::reserve(2);
        let port = ports.port(0);
        let [pem, key, file] =
            ["pem", "key", "json"].map(|end| cluster.directory().join(format!("pebble-{port}.{end}")));
        let management = ports.address(1).to_string();
        let config = json!({ "pebble": {
            "listenAddress": format!("127.0.0.1:{port}"), "managementListenAddress": management, "certificate": pem,
            "privateKey": key, "certificateValidityPeriod": validity_s, "profiles": { "default": { "validityPeriod": validity_s } },
        }});
        let pair = certificate::shared();
        for (path, text) in [(&pem, &pair.certificate), (&key, &pair.key), (&file, &config.to_string())] {
            std::fs::write(path, text).expect("written");
        }
        let mut command = pebble_command();
        command.arg("-config").arg(file).args(["-dnsserver", &server(cluster, QUERIED_REGION).to_string()]);
        // Validate every order from scratch and without delay.
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        let process = command.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("pebble runs");
        let root = wait::until("pebble", WAIT_TIMEOUT, || async {
            TcpStream::connect(("127.0.0.1", port)).await.map_err(|error| error.to_string())?;
            let response =
                Client::new(format!("https://{management}")).send(HttpRequest::new(Method::GET, "/roots/0")).await;
            response.map(|response| response.text()).map_err(|failure| format!("{failure:?}"))
        });
        let set_command =
            format!("cert set --acme https://127.0.0.1:{port}/dir --agree-terms --ca-file {}", pem.display());
        Pebble {
            set_command,
            url: format!("https://127.0.0.1:{port}"),
            root: root.await,
            _process: process,
            _ports: ports,
        }
    }
}

type Stream = tls::ClientStream<TcpStream>;

/// Opens a TLS connection, verifying the server as `name` against `roots`.
async fn connect(address: SocketAddr, name: &str, roots: &str) -> Result<Stream, String> {
    let client = tls::Client::trusting(roots.as_bytes(), tls::Protocol::Http1).expect("roots");
    async { client.connect(name, TcpStream::connect(address).await?).await }.await.map_err(|error| error.to_string())
}

/// Returns the server's leaf certificate.
async fn server_certificate(address: SocketAddr, name: &str, roots: &str) -> Result<Vec<u8>, String> {
    Ok(connect(address, name, roots).await?.get_ref().1.peer_certificates().expect("a chain")[0].to_vec())
}

/// Sends a GET on a new connection, asserts a 200, and returns the stream positioned at the body.
async fn get(address: SocketAddr, path: &str, roots: &str) -> Stream {
    let mut stream = connect(address, NAME, roots).await.expect("the handshake succeeds");
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: {NAME}\r\n\r\n").as_bytes()).await.expect("written");
    // TLS buffers the bytes that the socket did not accept, and reading does not flush them. The socket accepts nothing
    // once the concurrent download has used up the task's Tokio budget.
    stream.flush().await.expect("flushed");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a response").into());
    }
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    stream
}

/// Expects a new certificate after each command while clients keep connecting. A download larger than the socket
/// buffers must survive each renewal.
async fn renew_under_load(cluster: &Cluster, commands: [&str; 3], roots: &str, seen: &mut BTreeSet<Vec<u8>>) {
    let (operator, is_finished) = (Operator(cluster.regions[0].endpoint()), &AtomicBool::new(false));
    let blob = Blob::Generated(Content::new(1, 16 << 20));
    cluster.at(0).push_blob("app", &blob).await.expect("pushed");
    let client = |_| async move {
        let mut requests = 0;
        while !is_finished.load(Ordering::Relaxed) {
            get(cluster.regions[requests % 3].http, "/v2/app/tags/list", roots).await;
            requests += 1;
            wait::retry_pause().await;
        }
        requests
    };
    let (requests, ()) = tokio::join!(join_all((0..scale::scaled(2, 100).min(16)).map(client)), async {
        for command in commands {
            let mut download = get(cluster.regions[0].http, &format!("/v2/app/blobs/{}", blob.digest()), roots).await;
            operator.run(command).await;
            await_new_certificate(cluster, NAME, roots, seen).await;
            let mut bytes = vec![0; 16 << 20];
            download.read_exact(&mut bytes).await.expect("the download survives the renewal");
            assert_eq!(sha256(&bytes), blob.digest());
        }
        is_finished.store(true, Ordering::Relaxed);
    });
    println!(
        "{} certificates; {} handshakes and requests during the last three",
        seen.len(),
        requests.iter().sum::<usize>()
    );
}

/// Waits until all regions serve the same certificate and it is not in `seen`.
async fn await_new_certificate(cluster: &Cluster, name: &str, roots: &str, seen: &mut BTreeSet<Vec<u8>>) {
    let new = wait::until("a new certificate in every region", WAIT_TIMEOUT, || async {
        let mut served = BTreeSet::new();
        for region in &cluster.regions {
            served.insert(server_certificate(region.http, name, roots).await?);
        }
        if served.len() == 1 && served.is_disjoint(seen) {
            Ok(served)
        } else {
            Err("a region still serves an old certificate".to_owned())
        }
    });
    let new = new.await;
    seen.extend(new);
}

/// Checks whether a region serves challenge TXT records. Their number varies, because Pebble sometimes reuses an
/// authorization even when configured not to.
async fn check_challenge_records(cluster: &Cluster, region: usize, should_exist: bool) -> Result<(), String> {
    let response =
        query_udp(server(cluster, region), &format!("_acme-challenge.{NAME}"), RecordType::Txt, None).await?;
    if response.records.is_empty() != should_exist { Ok(()) } else { Err(format!("{response:?}")) }
}

/// Orders a certificate while the queried name server lags, and kills another region during the order.
async fn order_with_faults(cluster: &mut Cluster, kills_leader: bool) {
    for region in 0..3 {
        wait::until("the previous challenge records to be removed", WAIT_TIMEOUT, || {
            check_challenge_records(cluster, region, false)
        })
        .await;
    }
    cluster.partition(QUERIED_REGION);
    let leader = wait::until("another region to lead", WAIT_TIMEOUT, || async {
        Some(cluster.leader().await).filter(|leader| *leader != QUERIED_REGION).ok_or_else(String::new)
    });
    let leader = leader.await;
    let victim = if kills_leader { leader } else { 1 - leader };
    let operator = Operator(cluster.regions[1 - victim].endpoint());
    tokio::join!(operator.run("cert renew"), async {
        wait::until("the challenge records", WAIT_TIMEOUT, || check_challenge_records(cluster, 1 - victim, true)).await;
        // The duration of the fault, not a deadline: a leader that does not wait for the lagging server fails its order
        // now.
        tokio::time::sleep(LAG).await;
        cluster.kill(victim);
        cluster.heal(QUERIED_REGION);
        cluster.restart(victim);
    });
    cluster.await_ready().await;
}

async fn start_without_certificate() -> Cluster {
    let options = Options { allowed: vec!["certificate_issuance_failed"], ..Options::meshed() };
    start(options, |_, _| vec![("http.cluster_certificate", "true".to_owned())]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn all_regions_serve_uploaded_and_acme_certificates() {
    let cluster = start_without_certificate().await;
    let (operator, uploaded, mut seen) =
        (Operator(cluster.regions[0].endpoint()), certificate::shared(), BTreeSet::new());
    assert!(operator.run("status").await.contains("has no TLS certificate yet"));
    let [chain, key, other] =
        [("chain", &uploaded.certificate), ("key", &uploaded.key), ("other", &certificate::SelfSignedPair::new().key)]
            .map(|(name, text)| {
                let file = cluster.directory().join(name);
                std::fs::write(&file, text).expect("written");
                file.display().to_string()
            });
    operator
        .try_run(&format!("cert set --chain-file {chain} --key-file {other}"))
        .await
        .expect_err("the key does not match the certificate");
    operator.run(&format!("cert set --chain-file {chain} --key-file {key}")).await;
    await_new_certificate(&cluster, "localhost", &uploaded.certificate, &mut seen).await;
    let log = std::fs::read(cluster.regions[1].files("raft.redb").remove(0)).expect("read");
    assert!(
        !String::from_utf8_lossy(&log).contains("PRIVATE KEY"),
        "the Raft log contains the private key in plaintext"
    );
    if !has_pebble().await {
        return cluster.finish().await;
    }

    let pebble = Pebble::start(&cluster, 86_400).await;
    assert!(operator.try_run(&pebble.set_command).await.expect_err("no DNS name is configured").contains("dns set"));
    server_certificate(cluster.regions[1].http, "localhost", &uploaded.certificate)
        .await
        .expect("the previous certificate is still served");
    operator.run(&format!("dns set {NAME}")).await;
    println!("{}", operator.run("cert renew").await);
    await_new_certificate(&cluster, &format!("tokyo.{NAME}"), &pebble.root, &mut seen).await;

    operator.run("dns set images.longshore.test --yes").await;
    operator.run("cert renew").await;
    await_new_certificate(&cluster, "tokyo.images.longshore.test", &pebble.root, &mut seen).await;
    server_certificate(cluster.regions[1].http, NAME, &pebble.root).await.expect("the former name is still covered");
    let (_, warning) =
        operator.exit_code_and_errors(&format!("cert set --chain-file {chain} --key-file {key} --yes")).await;
    assert!(warning.contains("does not cover images.longshore.test"), "{warning}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn zone_allows_its_ca_and_a_revoked_certificate_is_replaced() {
    if !has_pebble().await {
        return;
    }
    let cluster = start_without_certificate().await;
    let pebble = Pebble::start(&cluster, 86_400).await;
    let front = Front::start(&pebble.url).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run(&format!("dns set {NAME}")).await;
    front.policy.lock().unwrap().is_forbidden_by_caa = true;
    let set_command = pebble.set_command.replace(&format!("{}/dir", pebble.url), &front.directory);
    assert!(operator.try_run(&set_command).await.unwrap_err().contains("added a CAA record"));
    assert_eq!(operator.json("dns show").await.unwrap()[0]["issuers"], json!([CAA_IDENTITY]));
    let advice = format!("dns set {NAME} --caa {CAA_IDENTITY}");
    assert!(operator.try_run("cert renew").await.unwrap_err().contains(&advice));

    front.policy.lock().unwrap().is_forbidden_by_caa = false;
    operator.run("cert renew").await;
    let mut seen = BTreeSet::new();
    await_new_certificate(&cluster, NAME, &pebble.root, &mut seen).await;
    wait::until("the leader to ask for advice", WAIT_TIMEOUT, || async {
        front
            .policy
            .lock()
            .unwrap()
            .certificates
            .first_mut()
            .map(|(_, is_revoked)| *is_revoked = true)
            .ok_or_else(String::new)
    })
    .await;
    await_new_certificate(&cluster, NAME, &pebble.root, &mut seen).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn certificate_is_renewed_under_faults_and_load() {
    if !has_pebble().await {
        return;
    }
    let mut cluster = start_without_certificate().await;
    let pebble = Pebble::start(&cluster, 86_400).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run(&format!("dns set {NAME}")).await;
    operator.run(&pebble.set_command).await;
    let mut seen = BTreeSet::new();
    await_new_certificate(&cluster, NAME, &pebble.root, &mut seen).await;
    for order in 0..scale::scaled(2, 100) {
        order_with_faults(&mut cluster, order % 2 == 0).await;
        await_new_certificate(&cluster, NAME, &pebble.root, &mut seen).await;
    }

    // Key rotation, a CA change and approaching expiry each trigger a renewal without client errors.
    let short_lived = Pebble::start(&cluster, 45).await;
    let roots = format!("{}\n{}", pebble.root, short_lived.root);
    renew_under_load(&cluster, ["rotate-keys", &short_lived.set_command, "cert show"], &roots, &mut seen).await;
    cluster.finish().await;
}
