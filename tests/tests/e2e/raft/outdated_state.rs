//! Nodes that return to a snapshot, are cloned or change their address.

use proto::raft::GossipRequest;
use proto::raft::metadata_client::MetadataClient;
use serde_json::Value;
use test_support::ports::Ports;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::volume::Volume;
use tests::{binaries, logs, wait};
use tonic::transport::Endpoint;

fn options() -> Options {
    Options { allowed: vec!["state_outdated"], ..Options::short_timeouts() }
}

/// A clone causes no election, so these tests need no short timeouts.
fn clone_options() -> Options {
    Options { allowed: vec!["state_outdated"], ..Options::default() }
}

fn image(number: u64) -> Image {
    Image::new(number, &[2_000])
}

async fn push(cluster: &Cluster, index: usize, number: u64) {
    let pushed =
        cluster.at(index).push_image_with_retries("app", &format!("v{number}"), &image(number), WAIT_TIMEOUT).await;
    pushed.expect("the push succeeds");
}

async fn pull(cluster: &Cluster, index: usize, number: u64) {
    let pulled =
        cluster.at(index).pull_image_with_retries("app", &format!("v{number}"), &image(number), WAIT_TIMEOUT).await;
    pulled.expect("the image is complete");
}

/// Waits until the node reports `text`, and checks that it accepts no push.
async fn await_outdated(cluster: &Cluster, index: usize, text: &str) {
    wait::until(text, WAIT_TIMEOUT, || async {
        let status = Operator(cluster.regions[index].endpoint()).try_run("status --json").await?;
        if status.contains("state_outdated") && status.contains(text) { Ok(()) } else { Err(status) }
    })
    .await;
    assert!(cluster.at(index).start_upload("app").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_follower_and_leader_catch_up() {
    // With two voters, the other one cannot be elected without the reverted node.
    let mut cluster = Cluster::start(2, Options { profile: "wan", ..options() }).await;
    for (number, volume) in [(1, Volume::Both), (2, Volume::Data)] {
        let victim = if number == 1 { cluster.follower().await } else { cluster.leader().await };
        let snapshot = cluster.regions[victim].snapshot();
        push(&cluster, 1 - victim, number).await;
        cluster.kill(victim);
        cluster.regions[victim].revert(&snapshot, volume);
        cluster.restart(victim);
        cluster.await_ready().await;
        pull(&cluster, victim, number).await;
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_node_forms_no_majority_with_a_peer_that_remembers_it() {
    let mut cluster = Cluster::start(3, options()).await;
    let snapshot = cluster.regions[1].snapshot();
    // Keeps pushing until the third node has saved several polls.
    let mut saved = std::collections::BTreeSet::new();
    for _ in 0..600 {
        push(&cluster, 1, 1).await;
        saved.insert(std::fs::read(cluster.regions[2].data().join("progress.recent")).ok());
        if saved.len() > 8 {
            break;
        }
        wait::retry_pause().await;
    }
    cluster.kill(2);
    push(&cluster, 0, 2).await;
    cluster.kill(0);
    cluster.kill(1);
    cluster.regions[1].revert(&snapshot, Volume::Both);
    cluster.restart(1);
    cluster.restart(2);
    await_outdated(&cluster, 1, "node 3 has seen it").await;
    assert!(cluster.at(2).start_upload("app").await.is_err());

    cluster.restart(0);
    cluster.await_ready().await;
    pull(&cluster, 2, 2).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_keeps_serving_the_push_that_a_reverted_majority_lost() {
    let mut cluster = Cluster::start(3, options()).await;
    cluster.kill(2);
    let snapshot = cluster.regions[1].snapshot();
    push(&cluster, 0, 1).await;
    cluster.kill(0);
    cluster.kill(1);
    cluster.regions[1].revert(&snapshot, Volume::Both);
    cluster.restart(1);
    cluster.restart(2);
    cluster.await_pushable(&cluster.regions[1]).await;
    push(&cluster, 1, 2).await;

    cluster.restart(0);
    await_outdated(&cluster, 0, "first save the images").await;
    pull(&cluster, 0, 1).await;
    assert_eq!(cluster.at(0).tags("app").await.expect("tags can be listed"), ["v1"]);
    push(&cluster, 1, 1).await;
    cluster.stop(0).await;
    let mut reset = std::process::Command::new(&binaries::binaries().node);
    reset.args(["reset", "--yes", "--config"]).arg(cluster.regions[0].data().with_file_name("node.toml"));
    assert!(reset.output().expect("the node runs").status.success());
    cluster.rejoin(0, 1).await;
    cluster.await_ready().await;
    pull(&cluster, 0, 1).await;
    pull(&cluster, 0, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn clone_is_refused_even_while_the_original_restarts() {
    let mut cluster = Cluster::start_with_spare(3, 1, clone_options()).await;
    cluster.regions[3].revert(&cluster.regions[1].snapshot(), Volume::Both);
    cluster.restart(3);
    await_outdated(&cluster, 3, "refused as a clone").await;
    cluster.stop(1).await;
    push(&cluster, 0, 1).await;
    cluster.restart(1);
    cluster.await_pushable(&cluster.regions[1]).await;
    let status = Operator(cluster.regions[0].endpoint()).run("status --json").await;
    assert!(!status.contains(&cluster.regions[3].peer.to_string()), "{status}");
    assert!(logs::with_code(&cluster.regions[1].log(), "state_outdated").is_empty());
    cluster.finish().await;
}

/// A clone's first poll names its address, and can be the last one that a peer has seen when the original stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn first_poll_of_a_refused_clone_does_not_displace_the_original() {
    // Without mTLS, the test can repeat that poll.
    let settings = vec![("peer.insecure", "true".to_owned())];
    let allowed = vec!["state_outdated", "peer_tls_disabled"];
    let mut cluster = Cluster::start_with_spare(3, 1, Options { settings, allowed, ..clone_options() }).await;
    cluster.regions[3].revert(&cluster.regions[1].snapshot(), Volume::Both);
    cluster.restart(3);
    await_outdated(&cluster, 3, "refused as a clone").await;
    cluster.stop(1).await;

    let log = std::fs::read_to_string(cluster.regions[0].log()).unwrap();
    let id =
        log.lines().find_map(|line| Some(serde_json::from_str::<Value>(line).ok()?["cluster"].as_str()?.to_owned()));
    let recipient = format!("{}.1.1", id.expect("the log names the cluster"));
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.regions[0].peer)).unwrap();
    let mut client = MetadataClient::new(endpoint.connect_lazy());
    let address = cluster.regions[3].peer.to_string();
    // Lasts for several rounds of the recipient's polls.
    for _ in 0..150 {
        let mut poll = tonic::Request::new(GossipRequest { node: 2, process: 1, address: address.clone() });
        poll.metadata_mut().insert("longshore-cluster", recipient.parse().unwrap());
        let reply = client.gossip(poll).await.expect("the node answers").into_inner();
        assert_ne!(reply.addresses.get(&2), Some(&address), "the clone is taken for the original");
        wait::retry_pause().await;
    }

    cluster.restart(1);
    push(&cluster, 1, 1).await;
    assert!(logs::with_code(&cluster.regions[1].log(), "state_outdated").is_empty());
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copied_blob_disk_is_refused_before_it_joins() {
    let mut cluster = Cluster::start_with_spare(1, 1, Options::default()).await;
    cluster.regions[1].revert(&cluster.regions[0].snapshot(), Volume::Blobs);
    cluster.restart(1);
    let [original, copy] = &cluster.regions[..] else { panic!("there are two nodes") };
    wait::until("the refusal", WAIT_TIMEOUT, || async {
        let token = original.admin().await?.create_join_token(copy.member.region).await?;
        let joined = copy.admin().await?.join_as(&original.peer.to_string(), copy.member, None, &token).await;
        let error = joined.expect_err("the join fails");
        if error.contains("belongs to paris") { Ok(()) } else { Err(error) }
    })
    .await;
    assert_eq!(cluster.cluster_status().await.expect("the node responds").regions.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn two_moved_nodes_find_each_other_through_the_third() {
    let mut cluster = Cluster::start(3, Options::short_timeouts()).await;
    let ports = Ports::reserve(2);
    cluster.kill(0);
    cluster.kill(1);
    for index in 0..2 {
        cluster.regions[index].peer = ports.address(index);
        cluster.configure(index, &[]);
        cluster.restart(index);
        cluster.await_pushable(&cluster.regions[index]).await;
        cluster.make_leader(0).await;
    }
    wait::until("both addresses to be published", WAIT_TIMEOUT, || async {
        let status = Operator(cluster.regions[2].endpoint()).try_run("status --json").await?;
        if (0..2).all(|index| status.contains(&ports.address(index).to_string())) { Ok(()) } else { Err(status) }
    })
    .await;
    cluster.finish().await;
}
