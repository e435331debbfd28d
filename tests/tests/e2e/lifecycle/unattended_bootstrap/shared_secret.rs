//! Nodes that form, join and repair a cluster with the bootstrap secret.

use std::fs;

use http::StatusCode;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::registry::Registry;
use tests::wait;

use super::api_server::ApiServer;
use super::{Node, cli};

const SECRET: &str = "0123456789abcdef0123456789abcdef";
const PASSWORD: &str = "first-password";

impl Node {
    fn with_secret(region: &str, mode: &str) -> Node {
        let mut node = Node::new(region, mode);
        node.set("LONGSHORE_BOOTSTRAP_SECRET_FILE", "secret");
        node.set("LONGSHORE_BOOTSTRAP_ADMIN_PASSWORD_FILE", "password");
        node.write("secret", SECRET);
        node.write("password", &format!("{PASSWORD}\n\n"));
        node
    }

    fn registry(&self) -> Registry {
        Registry::at(format!("admin:{PASSWORD}@{}", self.ports.address(0)))
    }

    async fn run(&self, command: &str) -> String {
        let endpoint = format!("unix:{}", self.path("data/admin.sock").display());
        cli(&command.split(' ').chain(["--endpoint", endpoint.as_str()]).collect::<Vec<_>>()).await
    }

    async fn await_output(&self, command: &str, text: &str, count: usize) {
        wait::until(text, WAIT_TIMEOUT, || async {
            let output = self.run(command).await;
            if output.matches(text).count() >= count { Ok(()) } else { Err(output) }
        })
        .await;
    }

    async fn await_voters(&self, count: usize) {
        self.await_output("status --json", "\"votes\":true", count).await;
    }

    fn identity_field(&self, name: &str) -> String {
        let identity = self.identity().expect("a member");
        identity.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = ")).expect("a field").to_owned()
    }
}

/// Configured as by the chart, and not started.
fn pods<const N: usize>(api: &ApiServer) -> [Node; N] {
    let mut pods: [Node; N] = std::array::from_fn(|_| Node::with_secret("paris", "init"));
    let siblings = pods.iter().map(|pod| pod.peer().to_string()).collect::<Vec<_>>().join(",");
    for (number, pod) in pods.iter_mut().enumerate() {
        pod.set("LONGSHORE_BOOTSTRAP_MEMBER", format!("paris-{number}"));
        pod.set("LONGSHORE_BOOTSTRAP_SIBLINGS", &siblings);
        api.configure(pod);
    }
    pods
}

fn first_region() -> Node {
    let mut paris = Node::with_secret("paris", "init");
    paris.set("LONGSHORE_BOOTSTRAP_SETTINGS_FILE", "settings");
    paris.write("settings", "[[policy]]\nprefix = 'payments'\ntrash = '9d'");
    paris.write("init", "");
    paris.start();
    paris
}

fn further_region(region: &str, peer: &Node) -> Node {
    let mut node = Node::with_secret(region, "join");
    node.set("LONGSHORE_BOOTSTRAP_PEERS", peer.peer());
    node
}

#[tokio::test]
async fn first_account_exists_when_the_node_is_ready_and_is_created_once() {
    let mut paris = first_region();
    paris.await_ready().await;
    paris.registry().push_image("app", "v1", &Image::new(1, &[1000])).await.expect("an authenticated push");
    paris.write("password", "another-password");
    paris.start();
    paris.await_ready().await;
    paris.registry().tags("app").await.expect("the first password still works");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn settings_follow_the_file_and_a_mistake_only_warns() {
    let paris = first_region();
    paris.await_ready().await;
    assert!(paris.run("apply --export").await.contains("payments"));
    paris.write("settings", "[[polcy]]\nprefix = 'billing'");
    paris.await_output("status --json", "settings_not_applied", 1).await;
    paris.await_ready().await;
    paris.write("settings", "[[policy]]\nprefix = 'billing'\ntrash = '9d'");
    paris.await_output("apply --export", "billing", 1).await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn wrong_secret_is_refused_and_can_be_corrected() {
    let paris = first_region();
    let mut tokyo = further_region("tokyo", &paris);
    tokyo.write("secret", "hunter2");
    tokyo.start();
    tokyo.await_log("fewer than 32 characters").await;
    tokyo.write("secret", &"hunter2".repeat(5));
    tokyo.await_log("it has another secret").await;
    assert_eq!(tokyo.identity(), None);
    tokyo.write("secret", &format!("\u{feff}{SECRET}\r\n"));
    tokyo.await_ready().await;
    let log = fs::read_to_string(tokyo.path("log")).expect("a log");
    assert!(!log.contains("hunter2") && !log.contains(SECRET), "{log}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn node_with_a_copied_name_does_not_evict_the_member() {
    let paris = first_region();
    let mut copy = further_region("paris", &paris);
    copy.start();
    copy.await_log("it has another peer address").await;
    assert_eq!(copy.identity(), None);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn losing_every_volume_creates_no_cluster_until_the_record_is_cleared() {
    let api = ApiServer::start(1).await;
    let [mut pod] = pods(&api);
    pod.start();
    pod.await_ready().await;
    let cluster = pod.identity_field("cluster");
    assert_eq!(api.objects().record["cluster"], cluster);
    api.objects().is_forbidden = true;
    pod.start_with_empty_volume();
    pod.await_log("the Role does not permit this").await;
    api.objects().is_forbidden = false;
    pod.await_log(&format!("already created cluster {cluster}")).await;
    assert_eq!(pod.identity(), None);
    api.objects().record.clear();
    pod.await_ready().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cluster_made_by_hand_is_recorded_and_gets_no_account() {
    let api = ApiServer::start(1).await;
    let mut paris = Node::with_secret("paris", "manual");
    api.configure(&mut paris);
    paris.start();
    paris.await_log("not in a cluster yet").await;
    let mut admin = tests::admin::Admin::connect(&paris.peer().to_string()).await.expect("a connection");
    admin.init("paris", "majority").await.expect("a new cluster");
    await_members(&api, "paris").await;
    assert!(!paris.run("user list --json").await.contains("admin"));
}

async fn await_members(api: &ApiServer, expected: &str) {
    wait::until("the record's members", WAIT_TIMEOUT, || async {
        let members = api.objects().record.get("members").cloned().unwrap_or_default();
        if members == expected { Ok(()) } else { Err(members.to_string()) }
    })
    .await;
}

async fn three_pods(api: &ApiServer) -> [Node; 3] {
    let mut pods: [Node; 3] = pods(api);
    pods.iter_mut().for_each(Node::start);
    await_members(api, "paris-0,paris-1,paris-2").await;
    for pod in &pods {
        pod.await_ready().await;
    }
    pods[0].await_voters(3).await;
    pods
}

#[tokio::test]
#[ignore = "runs by area"]
async fn creator_with_a_lost_volume_waits_for_its_siblings_and_replaces_itself() {
    let api = ApiServer::start(3).await;
    let mut pods = three_pods(&api).await;
    pods.sort_by_key(|pod| pod.identity_field("node"));
    let image = Image::new(1, &[1000]);
    pods[0].registry().push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    pods.iter_mut().for_each(|pod| pod.process = None);
    pods[0].start_with_empty_volume();
    pods[0].await_log("already created cluster").await;
    pods[1..].iter_mut().for_each(Node::start);
    pods[0].await_ready().await;
    assert_eq!(pods[0].identity_field("node"), "4");
    pods[0].registry().pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a pull");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn scaling_below_the_quorum_fails_readiness_until_it_is_undone() {
    let api = ApiServer::start(3).await;
    let mut pods = three_pods(&api).await;
    api.objects().replicas = 1;
    pods[0].await_output("status --json", "scaled_below_members", 1).await;
    pods[1..].iter_mut().for_each(|pod| pod.process = None);
    pods[0].await_status("/readyz", StatusCode::SERVICE_UNAVAILABLE).await;
    // An ordinary loss of quorum leaves the node ready for pulls.
    api.objects().replicas = 3;
    pods[0].await_status("/readyz", StatusCode::OK).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn one_corrected_pod_creates_the_cluster_without_its_siblings() {
    let api = ApiServer::start(2).await;
    let [mut first, mut last] = pods(&api);
    last.start();
    last.await_ready().await;
    first.start();
    await_members(&api, "paris-0,paris-1").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn holder_of_a_last_replica_is_replaced_only_with_its_blobs() {
    let paris = first_region();
    let [mut virginia, mut tokyo] = ["virginia", "tokyo"].map(|region| further_region(region, &paris));
    virginia.start();
    tokyo.start();
    tokyo.await_ready().await;
    paris.await_voters(3).await;
    paris.write("settings", "[[policy]]\nprefix = 'japan'\nplacement = ['tokyo']");
    tokyo.await_output("apply --export", "japan", 1).await;
    let image = Image::new(1, &[1_000_000]);
    tokyo.registry().push_image_with_retries("japan/app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    tokyo.process = None;
    fs::rename(tokyo.path("data/blobs"), tokyo.path("unmounted")).expect("a blob store");
    tokyo.start_with_empty_volume();
    tokyo.await_log("last replica").await;
    assert_eq!(tokyo.identity(), None);
    tokyo.set("LONGSHORE_STORAGE_BLOBS", tokyo.path("unmounted").display());
    tokyo.start();
    tokyo.await_ready().await;
    tokyo.registry().pull_image_with_retries("japan/app", "v1", &image, WAIT_TIMEOUT).await.expect("a pull");
}
