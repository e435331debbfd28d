//! mTLS on the peer listener. Nodes and operators authenticate with keys, every request is authorized against the
//! current state, and join and enrollment tokens are single-use.

use std::fs;
use std::process::Output;
use std::time::Duration;

use domain::{ClusterId, Incarnation, NodeId};
use tests::binaries;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::image::Image;
use tests::peer_caller::{Caller, Code};
use tests::stolen_keys::StolenKeys;
use tests::{scale, wait};
use tls::{ClusterCa, Key, NodeName, PeerCredentials, PublicKey, TrustAnchor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

fn read_node_keys(region: &Region) -> StolenKeys {
    let text = fs::read_to_string(region.data().join("keys")).expect("a member has keys");
    assert!(!text.contains("founded"), "the CA key belongs in the cluster state, not in a file");
    StolenKeys::from_data_dir(&region.data()).expect("a valid key file")
}

/// Connects to a region's peer listener with the given client credentials.
async fn dial(region: &Region, credentials: &PeerCredentials, ca: &TrustAnchor) -> Caller {
    Caller::connect_as(&region.peer.to_string(), credentials, ca).await
}

/// Sends one request of each kind and returns the gRPC status codes.
async fn probe_methods(caller: Caller, region: &Region) -> [Code; 4] {
    let StolenKeys { certificate, ca, .. } = read_node_keys(region);
    caller.probe_services(&ca.verify_node(&certificate).expect("a name")).await
}

const OK: Code = Code::Ok;
const DENIED: Code = Code::PermissionDenied;
const UNAUTHENTICATED: Code = Code::Unauthenticated;

async fn check_unknown_peers_are_rejected(cluster: &Cluster) {
    let region = &cluster.regions[0];
    let StolenKeys { key, certificate, ca, .. } = read_node_keys(region);
    let node_name = ca.verify_node(&certificate).expect("a name");
    // Without TLS.
    let plain = Caller::plain(&region.peer.to_string()).await;
    assert_eq!(probe_methods(plain.clone(), region).await, [UNAUTHENTICATED; 4], "plain");
    assert_eq!(plain.request_admission().await, UNAUTHENTICATED, "a join secret must not be accepted in plaintext");
    let unknown_key = PeerCredentials::from_key(&Key::generate());
    assert_eq!(
        probe_methods(dial(region, &unknown_key, &ca).await, region).await,
        [UNAUTHENTICATED; 4],
        "an unknown key"
    );
    // A node certificate does not grant operator access.
    let node = PeerCredentials::for_node(&key, &certificate, &ca);
    assert_eq!(probe_methods(dial(region, &node, &ca).await, region).await, [OK, OK, DENIED, OK], "a node");
    assert_eq!(
        probe_methods(dial(region, &PeerCredentials::from_key(&key), &ca).await, region).await,
        [UNAUTHENTICATED; 4],
        "a node key without its certificate"
    );
    // A certificate from a different CA with the same name.
    let forger = ClusterCa::generate(node_name.cluster);
    let twin = Key::generate();
    let forged = forger.sign(&node_name, &PublicKey::from_key(&twin)).expect("signed");
    let forged = PeerCredentials::for_node(&twin, &forged, forger.anchor());
    assert_eq!(probe_methods(dial(region, &forged, &ca).await, region).await, [UNAUTHENTICATED; 4], "a forged CA");
    assert_ne!(node_name.cluster, ClusterId::default());
    assert_eq!((node_name.incarnation, node_name.node), (Incarnation(1), NodeId(region.node)));
}

/// Connections that never complete a handshake are closed and do not block other clients.
async fn check_idle_connections_close(cluster: &Cluster) {
    let region = &cluster.regions[0];
    let mut idle = Vec::new();
    for number in 0..900 {
        let mut stream = TcpStream::connect(region.peer).await.expect("connected");
        if number % 2 == 0 {
            // The first byte of a plaintext HTTP/2 preface.
            stream.write_all(b"P").await.ok();
        }
        idle.push(stream);
    }
    region.status().await.expect("other clients are still served");
    let channel = dial(region, &PeerCredentials::from_key(&Key::generate()), &read_node_keys(region).ca).await;
    assert_eq!(probe_methods(channel, region).await, [UNAUTHENTICATED; 4], "other handshakes still complete");
    for mut stream in idle {
        // Ignore anything that the server sends before it closes the connection.
        let closed = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "an idle connection was not closed");
    }
}

fn cli(home: &str, arguments: &[&str]) -> Output {
    let mut command = binaries::cli();
    let homes = command.get_envs().find_map(|(name, value)| (name == "LONGSHORE_HOME").then_some(value?));
    let home = std::path::Path::new(homes.expect("a home")).join(home);
    command.env("LONGSHORE_HOME", home).args(arguments).output().expect("cluster-cli runs")
}

fn code_and_output(output: &Output) -> (i32, String) {
    let printed = String::from_utf8_lossy(&[output.stdout.clone(), output.stderr.clone()].concat()).into_owned();
    (output.status.code().unwrap_or(-1), printed)
}

async fn check_operator_roles(cluster: &Cluster) {
    let (local_endpoint, remote_endpoint) = (cluster.regions[0].endpoint(), cluster.regions[1].peer.to_string());
    let name = cluster.regions[1].name;
    let invited = cli("ada", &["operator", "invite", "ada", "--role", "operate", "--endpoint", &local_endpoint]);
    let token = String::from_utf8(invited.stdout).expect("text").trim().to_owned();
    let (status, output) = code_and_output(&cli("ada", &["status", "--endpoint", &remote_endpoint]));
    assert!(status == 1 && output.contains("not logged in"), "{output}");
    let (status, output) = code_and_output(&cli("ada", &["login", &remote_endpoint, &token]));
    assert!(status == 0 && output.contains("logged in as ada") && output.contains("role: operate"), "{output}");
    let (status, output) = code_and_output(&cli("eve", &["login", &remote_endpoint, &token]));
    assert!(status == 4 && output.contains("already used"), "{output}");
    for (arguments, expected) in [
        (&["regions"][..], 0),
        (&["cordon", name], 0),
        (&["uncordon", name], 0),
        (&["lease", "include", name], 0),
        (&["leave", name, "--yes"], 1),
        (&["token", "create", "--join"], 1),
        (&["operator", "invite", "eve", "--role", "own"], 1),
    ] {
        let (status, output) = code_and_output(&cli("ada", &[arguments, &["--endpoint", &remote_endpoint]].concat()));
        assert_eq!(status, expected, "{arguments:?}: {output}");
        assert!(expected == 0 || output.contains("ada has the role operate, which does not permit"), "{output}");
    }
    // Removing an operator must also affect her open connections.
    let key = fs::read_to_string(home_of("ada").join("key.pem")).expect("a key");
    let credentials = PeerCredentials::from_key(&Key::from_pem(&key).expect("a key"));
    let connection = dial(&cluster.regions[1], &credentials, &read_node_keys(&cluster.regions[1]).ca).await;
    assert_eq!(connection.cluster_status().await, OK, "ada has read access");
    let started = tokio::time::Instant::now();
    let (status, output) = code_and_output(&cli("ada", &["operator", "remove", "ada", "--endpoint", &local_endpoint]));
    assert_eq!(status, 0, "{output}");
    wait::until("the other region to reject ada", WAIT_TIMEOUT, || async {
        if connection.cluster_status().await == OK { Err("ada still has access".to_owned()) } else { Ok(()) }
    })
    .await;
    println!("operator removal reached another region after {} ms", started.elapsed().as_millis());
    let (status, output) = code_and_output(&cli("ada", &["status", "--endpoint", &remote_endpoint]));
    assert!(status != 0 && output.contains("expired or revoked"), "{output}");
}

fn check_removal_before_enrollment(cluster: &Cluster) {
    let (endpoint, peer) = (cluster.regions[0].endpoint(), cluster.regions[0].peer.to_string());
    let operator = |action: &str| cli("bob", &["operator", action, "bob", "--endpoint", &endpoint]);
    let tokens = [operator("invite"), operator("invite")];
    let (status, output) = code_and_output(&operator("remove"));
    assert!(status == 0 && output.contains("enrollment token for bob revoked"), "{output}");
    for invited in tokens {
        let token = String::from_utf8(invited.stdout).expect("text");
        let (status, output) = code_and_output(&cli("bob", &["login", &peer, token.trim()]));
        assert_eq!(status, 4, "{output}");
    }
    let (status, output) = code_and_output(&operator("remove"));
    assert!(status == 4 && output.contains("operator not found"), "{output}");
}

fn home_of(name: &str) -> std::path::PathBuf {
    let command = binaries::cli();
    let homes = command.get_envs().find_map(|(variable, value)| (variable == "LONGSHORE_HOME").then_some(value?));
    std::path::Path::new(homes.expect("a home")).join(name)
}

/// Node keys and the cluster key must not appear in backups, databases or logs.
fn check_no_secrets_in_files(cluster: &Cluster) {
    let mut secrets = Vec::new();
    for region in &cluster.regions[..2] {
        let StolenKeys { key, cluster_key, .. } = read_node_keys(region);
        // The raw private scalar inside the PKCS#8 encoding.
        secrets.push(key.secret()[36..68].to_vec());
        secrets.push(cluster_key);
    }
    let backup = cluster.directory().join("backup");
    let (status, output) = code_and_output(&cli(
        "ada",
        &["backup", &backup.display().to_string(), "--endpoint", &cluster.regions[0].endpoint()],
    ));
    assert_eq!(status, 0, "{output}");
    let mut files = vec![backup];
    for region in &cluster.regions[..2] {
        files.extend(["state.redb", "raft.redb", "identity", "peers"].map(|name| region.data().join(name)));
        files.push(region.log());
    }
    for file in files {
        let bytes = fs::read(&file).expect("a file");
        for secret in &secrets {
            let hex = domain::digest::encode_hex(secret);
            let is_there = |needle: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
            assert!(!is_there(secret) && !is_there(hex.as_bytes()), "{} holds a secret", file.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn peer_listener_requires_known_key() {
    let cluster = Cluster::start(2, Options::default()).await;
    check_unknown_peers_are_rejected(&cluster).await;
    check_idle_connections_close(&cluster).await;
    check_operator_roles(&cluster).await;
    check_removal_before_enrollment(&cluster);
    check_no_secrets_in_files(&cluster);
    cluster.finish().await;
}

/// A cluster of one node, and two nodes that wait for a join.
async fn start_with_unjoined_nodes() -> Cluster {
    let mut cluster = Cluster::uninitialized(3, Options::default()).await;
    for index in 0..3 {
        cluster.restart(index);
    }
    cluster.init(0).await;
    for region in &cluster.regions[1..] {
        wait::until("the node to wait for a join", WAIT_TIMEOUT, || async {
            region.status().await?.is_unjoined.then_some(()).ok_or_else(|| "it is starting".to_owned())
        })
        .await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_is_single_use_and_removal_revokes_node() {
    let mut cluster = start_with_unjoined_nodes().await;
    let failing_join = |token: &str, region: &str, member: &str, node: &str| {
        let (status, output) =
            code_and_output(&cli("op", &["join", member, "--node", node, "--region", region, "--token", token]));
        assert_ne!(status, 0, "{output}");
        output
    };
    let (member, node) = (cluster.regions[0].peer.to_string(), cluster.regions[1].peer.to_string());
    let create = |region: &str| {
        let local_endpoint = cluster.regions[0].endpoint();
        let created = cli("op", &["token", "create", "--join", "--region", region, "--endpoint", &local_endpoint]);
        assert!(created.status.success(), "{}", code_and_output(&created).1);
        String::from_utf8(created.stdout).expect("text").trim().to_owned()
    };
    let token = create(cluster.regions[1].name);
    let other = cluster.regions[2].name;
    let output = failing_join(&token, other, &member, &node);
    assert!(output.contains("for another region"), "the token is bound to one region: {output}");
    let (status, output) = code_and_output(&cli("op", &["join", &member, "--node", &node, "--region", other]));
    assert!(status != 0 && output.contains("a join token is required"), "{output}");
    // The node does not send the secret to a member whose CA does not match the token.
    let foreign = token.replacen(&token[5..13], "00000000", 1);
    let output = failing_join(&foreign, cluster.regions[1].name, &member, &node);
    assert!(output.contains("is not in the cluster that issued this token"), "{output}");
    check_first_node_cannot_be_impersonated(&cluster, &token).await;
    let joined = cli("op", &["join", &member, "--node", &node, "--region", cluster.regions[1].name, "--token", &token]);
    assert!(joined.status.success(), "{}", code_and_output(&joined).1);
    let third = cluster.regions[2].peer.to_string();
    let output = failing_join(&token, other, &member, &third);
    assert!(output.contains("already used"), "{output}");

    let image = Image::new(scale::seed("identity"), &[50_000]);
    cluster.at(1).push_image("team/app", "v1", &image).await.expect("the new region accepts a push");
    let StolenKeys { key, certificate, ca, .. } = read_node_keys(&cluster.regions[1]);
    let name: NodeName = ca.verify_node(&certificate).expect("a name");
    assert_eq!(name.node, NodeId(2));
    let credentials = PeerCredentials::for_node(&key, &certificate, &ca);
    let connection = dial(&cluster.regions[0], &credentials, &ca).await;
    assert_eq!(
        probe_methods(connection.clone(), &cluster.regions[0]).await[1],
        OK,
        "the credentials are valid before the removal"
    );
    let local_endpoint = cluster.regions[0].endpoint();
    let invited = cli("op", &["operator", "invite", "grace", "--role", "own", "--endpoint", &local_endpoint]);
    let login = String::from_utf8(invited.stdout).expect("text").trim().to_owned();
    let (status, output) = code_and_output(&cli("grace", &["login", &cluster.regions[1].peer.to_string(), &login]));
    assert_eq!(status, 0, "{output}");
    let old_token = create(other);
    let (status, output) =
        code_and_output(&cli("op", &["leave", cluster.regions[1].name, "--yes", "--endpoint", &local_endpoint]));
    assert_eq!(status, 0, "{output}");
    wait::until("the removed node to be rejected", WAIT_TIMEOUT, || async {
        let ca = read_node_keys(&cluster.regions[0]).ca;
        let codes = probe_methods(dial(&cluster.regions[0], &credentials, &ca).await, &cluster.regions[0]).await;
        if codes == [DENIED; 4] { Ok(()) } else { Err(format!("{codes:?}")) }
    })
    .await;
    wait::until("the removed node's connection to be closed", WAIT_TIMEOUT, || async {
        let code = connection.propose().await;
        if [OK, Code::FailedPrecondition].contains(&code) { Err(format!("{code:?}")) } else { Ok(()) }
    })
    .await;
    check_ca_rotation(&mut cluster, &ca, &old_token).await;
}

/// The first node's join attempt id equals the cluster id, which every challenge reveals. An attacker who claims that
/// id must get no entry into the log, and cannot evict the first node with a token for another region.
async fn check_first_node_cannot_be_impersonated(cluster: &Cluster, token: &str) {
    let (first, attacker) = (&cluster.regions[0], &cluster.regions[2]);
    let StolenKeys { certificate, ca, .. } = read_node_keys(first);
    let attempt_file = attacker.data().join("join");
    fs::create_dir_all(attacker.data()).expect("a folder");
    fs::write(&attempt_file, format!("{}\n", ca.verify_node(&certificate).expect("a name").cluster)).expect("written");
    let mut admin = attacker.admin().await.expect("the process runs");
    for region in [cluster.regions[1].name, first.name] {
        let output = admin.join(&first.peer.to_string(), region, None, token).await.expect_err("the join is rejected");
        // This message comes from the gRPC handler. `apply` would report a key mismatch instead.
        assert!(output.contains("already used"), "{output}");
    }
    fs::remove_file(attempt_file).expect("removed");
}

/// A removed node knows the CA key and the cluster key, so both must be rotated.
async fn check_ca_rotation(cluster: &mut Cluster, before: &TrustAnchor, old_token: &str) {
    let (member, third) = (cluster.regions[0].peer.to_string(), cluster.regions[2].peer.to_string());
    let other = cluster.regions[2].name;
    let join = |token: &str| {
        code_and_output(&cli("op", &["join", &member, "--node", &third, "--region", other, "--token", token]))
    };
    wait::until("the CA to be rotated", WAIT_TIMEOUT, || async {
        let now = read_node_keys(&cluster.regions[0]).ca.key_id();
        if now == before.key_id() { Err("the CA is unchanged".to_owned()) } else { Ok(()) }
    })
    .await;
    let keys = |region: &Region| fs::read_to_string(region.data().join("keys")).expect("a file of keys");
    assert!(keys(&cluster.regions[0]).contains("cluster_key-1"), "the cluster key was not rotated");
    assert!(!keys(&cluster.regions[1]).contains("cluster_key-1"), "the removed node received the new cluster key");
    // Operators stay logged in. With two nodes neither can be outvoted, so the CLI still trusts both, and the removed
    // node reports its own removal.
    let grace = |region: &Region| code_and_output(&cli("grace", &["status", "--endpoint", &region.peer.to_string()]));
    let (status, output) = grace(&cluster.regions[0]);
    assert_eq!(status, 0, "{output}");
    wait::until("the removed node to report its removal", WAIT_TIMEOUT, || async {
        let (_, output) = grace(&cluster.regions[1]);
        if output.contains("the queried node has left the cluster") { Ok(()) } else { Err(output) }
    })
    .await;
    // Join tokens from before the rotation pin the old CA and fail. New tokens work.
    let (status, output) = join(old_token);
    assert!(status != 0 && output.contains("the CA was rotated"), "{output}");
    let token =
        cluster.regions[0].admin().await.expect("the process runs").create_join_token(other).await.expect("a token");
    let (status, output) = join(&token);
    assert_eq!(status, 0, "{output}");
    cluster
        .at(2)
        .pull_image_with_retries("team/app", "v1", &Image::new(scale::seed("identity"), &[50_000]), WAIT_TIMEOUT)
        .await
        .expect("the new node serves the image");
    cluster.stop(0).await;
    cluster.restart(0);
    cluster
        .at(0)
        .push_image_with_retries("team/app", "v2", &Image::new(scale::seed("identity"), &[50_000]), WAIT_TIMEOUT)
        .await
        .expect("the restarted node is still trusted");
}

/// A node that was down during a join and a CA rotation knows neither the new leader nor the new CA. It must still
/// catch up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_catches_up_after_missing_join_and_ca_rotation() {
    let mut cluster = Cluster::start_with_spare(3, 1, Options::default()).await;
    cluster.kill(2);
    cluster.restart(3);
    cluster.join(3, 0, None).await;
    let new = cluster.regions[3].name;
    wait::until("the new node to lead", WAIT_TIMEOUT, || async {
        let leader = cluster.leader().await;
        if leader == 3 {
            return Ok(());
        }
        cluster.regions[leader].admin().await?.transfer_leader(new).await
    })
    .await;
    let old = read_node_keys(&cluster.regions[2]).ca.key_id();
    let removed = cluster.regions[1].name;
    wait::until("a region to leave", WAIT_TIMEOUT, || async {
        let mut admin = cluster.regions[3].admin().await?;
        if admin.cluster_status().await?.regions.iter().all(|region| region.name != removed) {
            return Ok(());
        }
        admin.leave(removed).await.and(Err("the region is still listed".to_owned()))
    })
    .await;
    cluster.kill(1);
    wait::until("the CA to be rotated", WAIT_TIMEOUT, || async {
        let now = read_node_keys(&cluster.regions[3]).ca.key_id();
        if now == old { Err("the CA is unchanged".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.restart(2);
    cluster.await_ready().await;
    wait::until("the node to have its certificate renewed", WAIT_TIMEOUT, || async {
        let now = read_node_keys(&cluster.regions[2]).ca.key_id();
        if now == old { Err("the certificate is still from the old CA".to_owned()) } else { Ok(()) }
    })
    .await;
}

/// A joining node replays the log from the start, where the first node is the only member. That node may have been
/// removed and its keys stolen. Until the new node applies its own admission, it trusts the members listed in the join
/// response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn replaced_first_node_is_no_longer_trusted() {
    let mut cluster = Cluster::start_with_spare(3, 1, Options::default()).await;
    let image = Image::new(scale::seed("first node"), &[50_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("pushed");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let (first, old) = (cluster.regions[0].name, cluster.regions[0].node);
    let StolenKeys { key, certificate, ca, .. } = read_node_keys(&cluster.regions[0]);
    cluster.kill(0);
    cluster.restart(3);
    let token = wait::until("a token", WAIT_TIMEOUT, || async {
        cluster.regions[1].admin().await?.create_join_token(first).await
    })
    .await;
    let (member, new) = (cluster.regions[1].peer.to_string(), cluster.regions[3].peer.to_string());
    let replace = old.to_string();
    let join = ["join", &member, "--node", &new, "--region", first, "--token", &token, "--replace", &replace, "--yes"];
    let (status, output) = code_and_output(&cli("op", &join));
    assert_eq!(status, 0, "{output}");
    cluster
        .at(3)
        .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("the replacement serves the image");
    let credentials = PeerCredentials::for_node(&key, &certificate, &ca);
    for region in &cluster.regions[1..] {
        let attacker = dial(region, &credentials, &read_node_keys(region).ca).await;
        assert_eq!(
            probe_methods(attacker, &cluster.regions[1]).await,
            [DENIED; 4],
            "{} still trusts the first node",
            region.name
        );
    }
}
