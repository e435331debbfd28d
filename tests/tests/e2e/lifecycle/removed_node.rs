//! A node that was removed or replaced while down restarts on its old data. It must learn of its removal, serve
//! nothing, and not disrupt the cluster.

use http::{Method, StatusCode};
use proto::admin::LeaveRequest;
use test_support::ports::Ports;
use tests::client::{Client, HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::Image;
use tests::operator::Operator;
use tests::{scale, wait};

/// The log codes expected from a removed node.
const ALLOWED_LOG_CODES: [&str; 2] = ["node_removed", "registry_closed"];

async fn get(cluster: &Cluster, index: usize, path: &str) -> Result<HttpResponse, String> {
    let client = Client::new(cluster.regions[index].http.to_string());
    let request = HttpRequest::new(Method::GET, path);
    client.send(request).await.map_err(|failure| format!("{failure:?}"))
}

/// Waits until `/readyz` returns 503 with `reason`.
async fn await_not_ready(cluster: &Cluster, index: usize, reason: &str) {
    let started = tokio::time::Instant::now();
    wait::until(&format!("node {} to report `{reason}`", cluster.regions[index].node), WAIT_TIMEOUT, || async {
        let response = get(cluster, index, "/readyz").await?;
        let is_reported = response.status == StatusCode::SERVICE_UNAVAILABLE && response.text().contains(reason);
        if is_reported { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
    })
    .await;
    println!("`{reason}` after {} ms", started.elapsed().as_millis());
}

/// Polls continuously from startup. A node that has persisted its removal must not serve even briefly.
async fn assert_never_serves(cluster: &Cluster, index: usize, reason: &str) {
    let started = tokio::time::Instant::now();
    loop {
        let response = get(cluster, index, "/v2/").await;
        if let Ok(response) = &response {
            assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{}", response.text());
            if response.text().contains(reason) {
                return;
            }
        }
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "the node did not report its removal: {:?}",
            response.map(|response| response.text())
        );
    }
}

/// Asserts that a removed node rejects clients and reports `reason` in its status.
async fn assert_removed(cluster: &Cluster, index: usize, reason: &str) {
    for path in ["/v2/", "/v2/team/app/manifests/v1", "/v2/team/app/tags/list"] {
        let response = get(cluster, index, path).await.expect("a response");
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{path}: {}", response.text());
        assert!(response.text().contains(reason), "{path}: {}", response.text());
    }
    let status = cluster.regions[index].status().await.expect("the admin API is reachable");
    assert!(status.degraded.iter().any(|impaired| impaired.contains(reason)), "{:?}", status.degraded);
    assert!(!status.is_leader && !status.has_quorum && !status.is_store_open, "{status:?}");
}

async fn await_admin_api(cluster: &Cluster, index: usize) {
    wait::until("the admin API", WAIT_TIMEOUT, || async { cluster.regions[index].status().await.map(drop) }).await;
}

async fn term(cluster: &Cluster, index: usize) -> u64 {
    cluster.regions[index].status().await.expect("the process runs").term
}

/// Starts three regions, replicates an image, and kills a follower.
async fn start_with_dead_follower(seed: u64, slots: usize) -> (Cluster, usize, Image) {
    let options = Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() };
    let mut cluster = Cluster::start_with_spare(3, slots - 3, options).await;
    let image = Image::new(seed, &[500_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let victim = cluster.follower().await;
    cluster.kill(victim);
    (cluster, victim, image)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_replaced_while_down_refuses_to_serve() {
    let (mut cluster, victim, image) = start_with_dead_follower(scale::seed("replaced node"), 4).await;
    let leader = cluster.leader().await;
    let (name, old) = (cluster.regions[victim].name, cluster.regions[victim].node);
    // A new node replaces the dead one, whose data is left untouched.
    cluster.restart(3);
    await_admin_api(&cluster, 3).await;
    let token = cluster.regions[leader]
        .admin()
        .await
        .expect("the process runs")
        .create_join_token(name)
        .await
        .expect("a token");
    let (member, new) = (cluster.regions[leader].peer.to_string(), cluster.regions[3].endpoint());
    let joined = tokio::process::Command::from(tests::binaries::cli())
        .args(["join", &member, "--node", &new, "--region", name, "--token", &token])
        .args(["--replace", &old.to_string(), "--yes"])
        .output();
    let joined =
        tokio::time::timeout(WAIT_TIMEOUT, joined).await.expect("the join finishes in time").expect("cluster-cli runs");
    assert!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    let node = cluster.regions[3].status().await.expect("the process runs").node;
    // The new node now counts towards quorum.
    let other = (0..3).find(|index| ![victim, leader].contains(index)).expect("there are three");
    cluster.kill(other);
    let next = Image::new(6, &[1000]);
    cluster.at(leader).push_image("team/app", "alone", &next).await.expect("two of three regions are a majority");
    cluster.restart(other);
    await_admin_api(&cluster, other).await;
    let before = term(&cluster, leader).await;

    cluster.restart(victim);
    let reason = format!("node {old} was replaced by node {node}");
    await_not_ready(&cluster, victim, &reason).await;
    assert_removed(&cluster, victim, &reason).await;
    let next = Image::new(7, &[1000]);
    for index in (0..4).filter(|index| *index != victim) {
        cluster.at(index).pull_image("team/app", "v1", &image).await.expect("the other nodes serve pulls");
    }
    cluster.at(leader).push_image("team/app", "v2", &next).await.expect("the other nodes accept pushes");
    assert_eq!(term(&cluster, leader).await, before, "the removed node triggered an election");
    assert!(cluster.regions[leader].status().await.expect("the process runs").is_leader);

    // The node remembers its removal across a restart, without any peer.
    cluster.stop(victim).await;
    for index in (0..4).filter(|index| *index != victim) {
        cluster.stop(index).await;
    }
    cluster.restart(victim);
    assert_never_serves(&cluster, victim, &reason).await;
    await_not_ready(&cluster, victim, &reason).await;
    assert_removed(&cluster, victim, &reason).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_removed_while_down_refuses_to_serve() {
    let (mut cluster, victim, _) = start_with_dead_follower(scale::seed("removed node"), 3).await;
    let leader = cluster.leader().await;
    let (name, old) = (cluster.regions[victim].name, cluster.regions[victim].node);
    let peer = cluster.regions[leader].endpoint();
    let left =
        tests::binaries::cli().args(["leave", name, "--yes", "--endpoint", &peer]).output().expect("cluster-cli runs");
    assert!(
        left.status.success(),
        "leave failed although all blobs are replicated: {}",
        String::from_utf8_lossy(&left.stderr)
    );
    wait::until("the region to be gone", WAIT_TIMEOUT, || async {
        let status = cluster.regions[leader].admin().await?.cluster_status().await?;
        if status.regions.iter().any(|row| row.name == name) { Err(format!("{:?}", status.regions)) } else { Ok(()) }
    })
    .await;
    let before = term(&cluster, leader).await;
    cluster.restart(victim);
    let reason = format!("node {old} was removed from the cluster");
    await_not_ready(&cluster, victim, &reason).await;
    assert_removed(&cluster, victim, &reason).await;
    assert_eq!(term(&cluster, leader).await, before, "the removed node triggered an election");
    cluster.finish().await;
}

/// Peers keep dialling the old address, so the node must announce its new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_reconnects_after_address_change() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let moved = cluster.follower().await;
    cluster.stop(moved).await;
    let ports = Ports::reserve(1);
    cluster.regions[moved].peer = ports.address(0);
    cluster.configure(moved, &[]);
    cluster.restart(moved);
    cluster.await_ready().await;
    let image = Image::new(scale::seed("moved node"), &[10_000]);
    cluster.at(moved).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.finish().await;
}

/// The CLI's last poll can reach the node after its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_that_has_left_reports_its_decommission_as_complete() {
    let cluster = Cluster::start(2, Options::default()).await;
    let region = &cluster.regions[1];
    let mut admin = region.admin().await.expect("the node responds");
    admin.leave(region.name).await.expect("the region leaves");
    await_not_ready(&cluster, 1, "was removed from the cluster").await;
    let poll = LeaveRequest { region: region.name.to_owned(), follow: 1, ..LeaveRequest::default() };
    admin.decommission(poll).await.expect("the poll succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_leaves_although_the_only_other_voter_is_cordoned() {
    let mut cluster = Cluster::start(2, Options::default()).await;
    cluster.make_leader(1).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("cordon paris").await;
    let command = format!("leave {} --yes", cluster.regions[1].name);
    tokio::time::timeout(WAIT_TIMEOUT, operator.run(&command)).await.expect("the region leaves");
    cluster.kill(1);
    operator.run("uncordon paris").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leave_waits_for_an_upload_that_began_before() {
    let settings = |_: &Cluster, _| vec![("shutdown.lame_duck", quoted("100ms"))];
    let cluster = crate::regions::geo_dns::start(Options::default(), settings).await;
    let tokyo = cluster.at(2);
    let layer = tests::content::Content::new(1, 8000);
    let mut location = tokyo.start_upload("app").await.unwrap();
    let push = async {
        for offset in (0..8000).step_by(1000) {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            location = tokyo.patch(&location, offset, layer.slice(offset..offset + 1000)).await.unwrap();
        }
        tokyo.finish_upload(&location, layer.digest(), tests::client::Payload::Empty).await.unwrap();
    };
    let operator = Operator(cluster.regions[0].endpoint());
    tokio::join!(push, operator.run("leave tokyo --yes"));
    cluster.at(0).pull_blob("app", layer.digest(), 8000).await.unwrap();
}
