//! Revocation takes effect in every connected region, including on open connections and in-flight requests.
//!
//! The test prints the latency from the start of the command to the rejection in each region.
//! `LONGSHORE_TEST_SCALE=100` collects enough samples for a p99.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::StatusCode;
use tests::api::PASSWORD;
use tests::binaries;
use tests::client::StreamingResponse;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::{Blob, Manifest};
use tests::operator::Operator;
use tests::peer_caller::Caller;
use tests::registry::Registry;
use tests::stolen_keys::StolenKeys;
use tests::{scale, wait};
use tls::{Key, PeerCredentials};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::access::access_control::{basic, cli, get, token};

const REGIONS: usize = 3;
const PULL: &str = "/v2/team/app/manifests/v1";
const SCOPES: [&str; 2] = ["repository:team/app:pull", "registry:catalog:*"];
/// Much larger than the kernel's socket buffers.
const BLOB_BYTES: u64 = 48 << 20;
/// Bytes per second. Slow enough for the download to outlast the revocation.
const READ_RATE: f64 = 20e6;
/// The client's timeout for a held request. Only the server may end it, however long the revoking command takes.
const NEVER: Duration = Duration::from_hours(24);

/// Latency samples, labelled by what was revoked.
#[derive(Default)]
struct Latencies(Vec<(&'static str, Duration)>);

impl Latencies {
    fn record(&mut self, label: &'static str, elapsed: impl IntoIterator<Item = Duration>) {
        self.0.extend(elapsed.into_iter().map(|elapsed| (label, elapsed)));
    }

    fn print(mut self) {
        self.0.sort();
        for all in self.0.chunk_by(|one, other| one.0 == other.0) {
            let percentile = |percent: usize| all[(all.len() * percent).div_ceil(100) - 1].1.as_millis();
            println!(
                "{}: {} samples, p50 {} ms, p99 {} ms, max {} ms",
                all[0].0,
                all.len(),
                percentile(50),
                percentile(99),
                percentile(100)
            );
        }
    }
}

/// Sends each round's commands to a different region.
fn operator(cluster: &Cluster, round: usize) -> Operator {
    Operator(cluster.regions[round % REGIONS].endpoint())
}

async fn await_pull_status(registry: &Registry, status: u16) {
    wait::until(&format!("a pull to return {status}"), WAIT_TIMEOUT, || async {
        let response = registry.send(get(PULL)).await.expect("a response");
        if response.status == status { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
    })
    .await;
}

/// Creates a robot with pull permission. Returns a connected client for each region, all using one token.
async fn readers(cluster: &Cluster, name: &str, round: usize) -> Vec<Registry> {
    let secret = operator(cluster, round).run(&format!("robot create {name}")).await;
    operator(cluster, round).run(&format!("grant {name} pull team")).await;
    let token = token(&anonymous_client(cluster, round % REGIONS), Some(&basic(name, secret.trim())), &SCOPES).await;
    let all: Vec<Registry> =
        (0..REGIONS).map(|region| anonymous_client(cluster, region).with_authorization(&token)).collect();
    join_all(all.iter().map(|registry| await_pull_status(registry, 200))).await;
    all
}

/// Reads at `READ_RATE` and returns true if the body is aborted.
async fn is_aborted(mut download: StreamingResponse) -> bool {
    let (started, mut bytes) = (Instant::now(), 0.0);
    loop {
        match download.next().await {
            Some(Ok(piece)) => bytes += piece.len() as f64,
            last => return last.is_some(),
        }
        tokio::time::sleep_until(started + Duration::from_secs_f64(bytes / READ_RATE)).await;
    }
}

/// Revokes a grant or removes a robot while it downloads from every region.
async fn check_client_revocation(
    cluster: &Cluster,
    blob: &Blob,
    round: usize,
    is_grant: bool,
    latencies: &mut Latencies,
) {
    let name = format!("reader-{round}-{is_grant}");
    let (command, status, label) = match is_grant {
        true => (format!("revoke {name} team"), 403, ["grant", "grant, download"]),
        false => (format!("robot remove {name}"), 401, ["robot", "robot, download"]),
    };
    let readers = readers(cluster, &name, round).await;
    let path = format!("/v2/team/app/blobs/{}", blob.digest());
    let downloads = join_all(readers.iter().map(|registry| registry.open(get(&path)))).await;
    // The downloads occupy the existing connections, so open new ones.
    join_all(readers.iter().map(|registry| await_pull_status(registry, 200))).await;
    let started = Instant::now();
    operator(cluster, round + 1).run_until_applied(&command).await;
    let await_rejection = async |(registry, download): (_, Result<StreamingResponse, _>)| {
        let download =
            download.ok().filter(|download| download.status == StatusCode::OK).expect("the download started");
        await_pull_status(registry, status).await;
        let refused = started.elapsed();
        assert!(is_aborted(download).await, "{command}: a download was not aborted");
        (refused, started.elapsed())
    };
    let (refused, aborted): (Vec<_>, Vec<_>) =
        join_all(readers.iter().zip(downloads).map(await_rejection)).await.into_iter().unzip();
    latencies.record(label[0], refused);
    latencies.record(label[1], aborted);
}

/// Rotates the token signing key while an old token streams events from every region.
async fn check_token_key_rotation(cluster: &Cluster, round: usize, latencies: &mut Latencies) {
    let readers = readers(cluster, &format!("holder-{round}"), round).await;
    let follow = || get("/v2/_events?from=now").header("accept", "text/event-stream");
    let streams = join_all(readers.iter().map(|registry| registry.open(follow()))).await;
    let started = Instant::now();
    operator(cluster, round + 1).run_until_applied("rotate-keys").await;
    let await_rejection = async |registry| {
        await_pull_status(registry, 401).await;
        started.elapsed()
    };
    latencies.record("token key", join_all(readers.iter().map(await_rejection)).await);
    // A token signed with the new key works everywhere. Streams opened with old tokens must not see its pushes.
    let owner = tests::client::basic(cluster.regions[0].login.as_ref().expect("a login"));
    let newer =
        token(&anonymous_client(cluster, round % REGIONS), Some(&owner), &["repository:team/app:pull,push"]).await;
    for region in 0..REGIONS {
        let (registry, tag) =
            (anonymous_client(cluster, region).with_authorization(&newer), format!("after-{round}-{region}"));
        registry.put_manifest("team/app", &tag, &Manifest::padded_index(1, 100)).await.expect("pushed");
    }
    for stream in streams {
        let stream = stream.ok().filter(|stream| stream.status == StatusCode::OK).expect("the stream started");
        let output = tokio::time::timeout(WAIT_TIMEOUT, stream.read_all())
            .await
            .expect("the stream closes in time")
            .expect("the stream closes cleanly")
            .text();
        assert!(!output.contains(&format!("after-{round}-")), "{output}");
    }
}

/// A client without default credentials.
fn anonymous_client(cluster: &Cluster, region: usize) -> Registry {
    Registry::at(cluster.regions[region].http.to_string())
}

async fn is_authenticated(caller: &Caller) -> bool {
    tokio::time::timeout(WAIT_TIMEOUT, caller.is_authenticated()).await.expect("the node answers")
}

/// Holds a `method` request open on every peer listener, revokes the caller with `command`, and returns how long each
/// request took to close.
async fn revoke_grpc_caller(
    cluster: &Cluster,
    credentials: &PeerCredentials,
    method: &'static str,
    command: &str,
) -> Vec<Duration> {
    let (mut held, mut callers) = (JoinSet::new(), Vec::new());
    for region in &cluster.regions[..REGIONS] {
        let caller = wait::until("the caller to be accepted", WAIT_TIMEOUT, || async {
            let ca = StolenKeys::from_data_dir(&region.data()).ok_or("no keys")?.ca;
            let caller = Caller::connect_with_timeout(&region.peer.to_string(), credentials, &ca, NEVER).await;
            let caller = caller.map_err(|error| error.to_string())?;
            if caller.is_authenticated().await { Ok(caller) } else { Err("the caller is still unknown".to_owned()) }
        })
        .await;
        // The first poll queues the request. Once a later one on its connection is answered, the server has it.
        let mut holding = Box::pin(caller.clone().hold(method));
        assert!(holding.as_mut().now_or_never().is_none());
        held.spawn(holding.map(|()| Instant::now()));
        assert!(is_authenticated(&caller).await);
        callers.push(caller);
    }
    assert!(held.try_join_next().is_none(), "{method} closed before the revocation");
    let started = Instant::now();
    operator(cluster, 0).run_until_applied(command).await;
    let closed_at = tokio::time::timeout(WAIT_TIMEOUT, held.join_all()).await.expect("the open requests are closed");
    for caller in callers {
        assert!(!is_authenticated(&caller).await, "{command}");
    }
    closed_at.into_iter().map(|closed_at| closed_at - started).collect()
}

async fn check_operator_removal(cluster: &Cluster, round: usize, latencies: &mut Latencies) {
    let (name, region) = (format!("ada-{round}"), &cluster.regions[round % REGIONS]);
    let enrollment_token = operator(cluster, round).run(&format!("operator invite {name}")).await;
    let home = cluster.directory().join(&name);
    let login = ["login", &region.peer.to_string(), enrollment_token.trim()];
    let output = binaries::cli().env("LONGSHORE_HOME", &home).args(login).output().expect("cluster-cli runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let key = Key::from_pem(&std::fs::read_to_string(home.join("key.pem")).expect("a key")).expect("a key");
    let (method, command) = ("/longshore.admin.v1.Admin/Audit", format!("operator remove {name}"));
    latencies.record(
        "operator, open request",
        revoke_grpc_caller(cluster, &PeerCredentials::from_key(&key), method, &command).await,
    );
}

async fn check_node_removal(cluster: &mut Cluster, latencies: &mut Latencies) {
    cluster.restart(REGIONS);
    cluster.join(REGIONS, 0, None).await;
    cluster.await_ready().await;
    let StolenKeys { key, certificate, ca, .. } =
        StolenKeys::from_data_dir(&cluster.regions[REGIONS].data()).expect("keys");
    let (credentials, command) =
        (PeerCredentials::for_node(&key, &certificate, &ca), format!("leave {} --yes", cluster.regions[REGIONS].name));
    latencies.record(
        "node, open request",
        revoke_grpc_caller(cluster, &credentials, "/longshore.blobs.v1.Blobs/Read", &command).await,
    );
    cluster.destroy(REGIONS);
    wait::until("the CA to be rotated", WAIT_TIMEOUT, || async {
        let is_old = |region: usize| {
            StolenKeys::from_data_dir(&cluster.regions[region].data()).is_none_or(|now| now.ca.key_id() == ca.key_id())
        };
        if (0..REGIONS).any(is_old) { Err("the CA is unchanged".to_owned()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn revocation_takes_effect_in_every_region() {
    let options = Options { login: true, allowed: vec!["node_removed", "registry_closed"], ..Options::default() };
    let mut cluster = Cluster::start_with_spare(REGIONS, 1, options).await;
    let (mut latencies, rounds) = (Latencies::default(), usize::try_from(scale::scaled(1, 34)).expect("fits in usize"));
    for _ in 0..rounds {
        check_node_removal(&mut cluster, &mut latencies).await;
    }
    let blob = Blob::Generated(Content::new(scale::seed("revocation"), BLOB_BYTES));
    cluster.at(0).push_blob("team/app", &blob).await.expect("pushed");
    cluster.at(0).put_manifest("team/app", "v1", &Manifest::padded_index(1, 100)).await.expect("pushed");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for round in 0..rounds {
        check_client_revocation(&cluster, &blob, round, true, &mut latencies).await;
        check_client_revocation(&cluster, &blob, round, false, &mut latencies).await;
        check_operator_removal(&cluster, round, &mut latencies).await;
        check_token_key_rotation(&cluster, round, &mut latencies).await;
    }

    latencies.print();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn tokens_survive_a_planned_leave_until_the_keys_are_distrusted() {
    let allowed = vec!["node_removed", "registry_closed"];
    let cluster = Cluster::start(REGIONS, Options { allowed, ..Options::default() }).await;
    cluster.at(0).put_manifest("team/app", "v1", &Manifest::padded_index(1, 100)).await.expect("pushed");
    let paris = operator(&cluster, 0);
    let secret = paris.run("robot create ci").await;
    paris.run("grant ci pull team").await;
    paris.run("access require-login").await;
    let log_in = async || {
        let bearer = token(&anonymous_client(&cluster, 0), Some(&basic("ci", secret.trim())), &SCOPES).await;
        anonymous_client(&cluster, 0).with_authorization(&bearer)
    };
    let reader = log_in().await;
    let leave = async {
        paris.run("leave tokyo --yes").await;
        // This waits for the rotation.
        paris.run("token create --join").await;
    };
    let pulls = async {
        while reader.send(get(PULL)).await.expect("a response").status == StatusCode::OK {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! { () = leave => {}, () = pulls => panic!("a pull failed") }
    await_pull_status(&reader, 200).await;
    paris.run("rotate-keys").await;
    await_pull_status(&reader, 401).await;
    let reader = log_in().await;
    paris.run("leave virginia --force --yes").await;
    await_pull_status(&reader, 401).await;
}

/// A partitioned region uses its last known permissions, reports that, and applies the revocation after the partition
/// heals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partitioned_region_applies_a_revocation_after_the_heal() {
    let cluster = Cluster::start(REGIONS, Options { login: true, ..Options::meshed() }).await;
    cluster.at(0).put_manifest("team/app", "v1", &Manifest::padded_index(1, 100)).await.expect("pushed");
    cli(&cluster, &["user", "create", "ben", "--password-stdin"]);
    cli(&cluster, &["grant", "ben", "pull", "team"]);
    let readers = readers(&cluster, "far", 0).await;
    let (leader, isolated) = (cluster.leader().await, cluster.follower().await);
    cluster.partition(isolated);
    operator(&cluster, leader).run_unapplied("robot remove far", cluster.regions[isolated].name).await;
    await_pull_status(&readers[leader], 401).await;
    let served = readers[isolated].expect(get(PULL), StatusCode::OK).await.expect("the stale permissions still apply");
    assert!(served.is_marked_stale());
    // This is ben's first login, so his password is not cached.
    let ben_token = token(&anonymous_client(&cluster, isolated), Some(&basic("ben", PASSWORD)), &SCOPES).await;
    anonymous_client(&cluster, isolated)
        .with_authorization(ben_token)
        .expect(get(PULL), StatusCode::OK)
        .await
        .expect("ben logs in and pulls");
    let output = wait::until("the region to report how long it has lacked quorum", WAIT_TIMEOUT, || async {
        let output = operator(&cluster, isolated).try_run("status").await?;
        output.lines().find(|line| line.contains("no quorum contact for")).map(str::to_owned).ok_or(output)
    });
    println!("{}", output.await.trim());
    let started = Instant::now();
    cluster.heal(isolated);
    await_pull_status(&readers[isolated], 401).await;
    println!("robot, after a heal: {} ms", started.elapsed().as_millis());
    cluster.await_ready().await;
    cluster.finish().await;
}
