//! Runs the remedies of `status` and of start-up errors as they are printed.

use std::fs;

use http::{Method, StatusCode};
use test_support::ports::Ports;
use tests::bucket::MinioServer;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::environment::node_command;
use tests::image::Image;
use tests::layout::PARIS;
use tests::operator::Operator;
use tests::real_clients::RealClient;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::regions::availability::await_problem;

const APP: &str = "team/app";
const LOOPBACK: &str = "--allow-http --allow-network 127.0.0.1";

fn cli(cluster: &Cluster) -> Operator {
    Operator(cluster.regions[0].endpoint())
}

/// The arguments of the first printed command of `program` that starts with `subcommand`.
fn printed<'a>(text: &'a str, program: &str, subcommand: &str) -> &'a str {
    let start = text.find(&format!("{program} {subcommand}")).expect(text) + program.len();
    text[start..].split(['`', '#', '\n']).next().expect(text).trim()
}

async fn try_offline(node: &Region, arguments: &str) -> Result<String, String> {
    let mut command = tokio::process::Command::from(node_command());
    command.args(arguments.split(' '));
    if !arguments.contains("--config") {
        command.arg("--config").arg(node.data().with_file_name("node.toml"));
    }
    let output = command.output().await.expect("the program runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

async fn offline(node: &Region, arguments: &str) -> String {
    try_offline(node, arguments).await.expect(arguments)
}

/// Starts a node that must exit, and returns its error.
async fn start_error(cluster: &mut Cluster, index: usize) -> String {
    fs::write(cluster.regions[index].log(), "").expect("the log is writable");
    cluster.restart(index);
    assert!(!cluster.take_process(index).await_exit(WAIT_TIMEOUT).await.success());
    fs::read_to_string(cluster.regions[index].log()).expect("a log")
}

async fn follow_start_error(cluster: &mut Cluster, index: usize, subcommand: &str) -> String {
    let error = start_error(cluster, index).await;
    offline(&cluster.regions[index], printed(&error, "longshore-node", subcommand)).await
}

async fn restart(cluster: &mut Cluster, index: usize) {
    cluster.restart(index);
    cluster.await_pushable(&cluster.regions[index]).await;
}

async fn push(cluster: &Cluster, index: usize, seed: u64, layers: usize) -> Image {
    let image = Image::new(seed, &vec![1000; layers]);
    cluster.at(index).push_image_with_retries(APP, "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    image
}

async fn assert_repaired(cluster: &Cluster, image: &Image) {
    let operator = cli(cluster);
    wait::until("a healthy cluster", WAIT_TIMEOUT, || operator.try_run("status --check")).await;
    let registry = cluster.at(0);
    registry
        .pull_image_with_retries(APP, &image.manifest.digest, image, WAIT_TIMEOUT)
        .await
        .expect("the image is intact");
}

/// Deletes all files of a single node, which must be so many that repair pauses. Returns the advice.
async fn lose_files(cluster: &mut Cluster) -> String {
    cluster.kill(0);
    cluster.regions[0].files("blobs/data/").iter().for_each(|file| fs::remove_file(file).expect("a file"));
    restart(cluster, 0).await;
    let advice = await_problem(&cli(cluster), "images_unavailable", "--confirm-loss").await;
    // The test has no operator key for the peer address.
    let node = &cluster.regions[0];
    let command = printed(&advice, "cluster-cli", "sync").replace(&node.peer.to_string(), &node.endpoint());
    let output = tokio::process::Command::from(tests::binaries::cli()).args(command.split(' ')).output();
    let output = tokio::time::timeout(WAIT_TIMEOUT, output).await.expect("the command ends").expect("it runs");
    assert!(output.status.success(), "{output:?}");
    await_problem(&cli(cluster), "blobs_lost", "team/app:v1").await
}

/// Corrupts a layer on a single node, and runs the check that the advice names. Returns the advice.
async fn corrupt_layer(cluster: &Cluster, image: &Image) -> String {
    for file in cluster.regions[0].files(&image.blobs[1].digest()["sha256:".len()..]) {
        let mut bytes = fs::read(&file).expect("a file");
        bytes[500] ^= 1;
        fs::write(file, bytes).expect("the store is writable");
    }
    let operator = cli(cluster);
    operator.try_run("verify --deep").await.expect_err("a layer is corrupt");
    let advice = await_problem(&operator, "images_unavailable", "team/app:v1").await;
    operator.try_run(printed(&advice, "cluster-cli", "verify")).await.expect_err("no other replica exists");
    advice
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pushing_again_with_crane_or_skopeo_repairs_an_index() {
    let source = SourceRegistry::in_memory().await;
    let image = Image::new(1, &[1000; 12]);
    source.push_index(APP, "v1", &[&image, &Image::new(2, &[1000])]).await;
    let from = format!("{}/{APP}:v1", source.url().trim_start_matches("http://"));
    for client in RealClient::installed() {
        let mut cluster = Cluster::start(1, Options::default()).await;
        let to = format!("{}/{APP}:v1", cluster.regions[0].http);
        let repair = async |cluster: &Cluster, advice: String| {
            assert!(advice.to_lowercase().contains("push each image again"), "{advice}");
            client.copy(&from, &to).await;
            assert_repaired(cluster, &image).await;
        };
        client.copy(&from, &to).await;
        repair(&cluster, corrupt_layer(&cluster, &image).await).await;

        let deletion = HttpRequest::new(Method::DELETE, format!("/v2/{APP}/manifests/{}", image.manifest.digest));
        cluster.at(0).expect(deletion, StatusCode::ACCEPTED).await.unwrap();
        repair(&cluster, await_problem(&cli(&cluster), "images_unavailable", "a platform").await).await;

        cli(&cluster).run("policy set team --immutable-tags v*").await;
        let advice = lose_files(&mut cluster).await;
        repair(&cluster, advice).await;

        cluster.kill(0);
        cluster.regions[0].detach_blobs();
        follow_start_error(&mut cluster, 0, "store").await;
        restart(&mut cluster, 0).await;
        repair(&cluster, await_problem(&cli(&cluster), "blobs_lost", "team/app:v1").await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn broken_image_is_hidden_only_from_clients_that_would_skip_its_push() {
    let cluster = Cluster::start(1, Options::default()).await;
    let image = push(&cluster, 0, 1, 1).await;
    let status = async |method, agent: &str| {
        let request = HttpRequest::new(method, format!("/v2/{APP}/manifests/v1")).header("user-agent", agent);
        cluster.at(0).send(request).await.unwrap().status
    };
    assert_eq!(status(Method::HEAD, "go-containerregistry").await, 200);
    corrupt_layer(&cluster, &image).await;
    assert_eq!(status(Method::HEAD, "go-containerregistry").await, 404);
    assert_eq!(status(Method::GET, "go-containerregistry").await, 200);
    assert_eq!(status(Method::HEAD, "containerd/2.0").await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn mirror_sync_repairs_lost_blobs_at_the_target() {
    // One test cluster with two initialized nodes takes only one of the harness's slots.
    let mut cluster = Cluster::start_with_spare(1, 1, Options::default()).await;
    cluster.restart(1);
    let source = &cluster.regions[1];
    wait::until("the source", WAIT_TIMEOUT, || async { source.admin().await?.init("source", "majority").await }).await;
    cluster.await_pushable(source).await;
    let image = push(&cluster, 1, 1, 12).await;
    let source = Operator(source.endpoint());
    source.run(&format!("mirror create team http://{} --name team {LOOPBACK}", cluster.regions[0].http)).await;
    source.run("mirror sync team --wait").await;
    lose_files(&mut cluster).await;
    source.run("mirror sync team --wait").await;
    assert_repaired(&cluster, &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn import_sync_repairs_a_read_only_repository() {
    let source = SourceRegistry::in_memory().await;
    let image = Image::new(1, &[1000; 12]);
    source.push_image(APP, "v1", &image).await;
    let mut cluster = Cluster::start(1, Options::default()).await;
    cli(&cluster).run(&format!("import start central --from {} {LOOPBACK} --wait", source.url())).await;
    for is_lost in [false, true] {
        let advice = if is_lost { lose_files(&mut cluster).await } else { corrupt_layer(&cluster, &image).await };
        cli(&cluster).run(printed(&advice, "cluster-cli", "import")).await;
        assert_repaired(&cluster, &image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn adopting_a_store_destroys_no_blob() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    let image = push(&cluster, 0, 1, 1).await;
    assert!(try_offline(&cluster.regions[0], "store adopt --yes").await.unwrap_err().contains("running node"));
    cluster.kill(0);
    fs::remove_file(cluster.regions[0].blobs().join("STORE")).unwrap();
    follow_start_error(&mut cluster, 0, "store").await;
    restart(&mut cluster, 0).await;
    assert_repaired(&cluster, &image).await;

    // The operator wrongly takes the volume for lost.
    cluster.kill(0);
    cluster.regions[0].detach_blobs();
    follow_start_error(&mut cluster, 0, "store").await;
    restart(&mut cluster, 0).await;
    await_problem(&cli(&cluster), "blobs_lost", "team/app:v1").await;
    cluster.kill(0);
    cluster.regions[0].attach_blobs();
    follow_start_error(&mut cluster, 0, "store").await;
    restart(&mut cluster, 0).await;
    assert_repaired(&cluster, &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn single_node_without_a_metadata_file_gets_its_images_back() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    let image = push(&cluster, 0, 1, 1).await;
    let backup = cluster.directory().join("backup").display().to_string();
    cli(&cluster).run(&format!("backup {backup}")).await;
    assert!(try_offline(&cluster.regions[0], "reset --yes").await.unwrap_err().contains("running node"));

    cluster.kill(0);
    let keys = cluster.regions[0].data().join("keys");
    fs::write(&keys, "damaged").unwrap();
    let error = start_error(&mut cluster, 0).await;
    fs::rename(&keys, cluster.directory().join("damaged-keys")).unwrap();
    offline(&cluster.regions[0], printed(&error, "longshore-node", "recover")).await;
    restart(&mut cluster, 0).await;
    assert_repaired(&cluster, &image).await;

    for file in ["raft.redb", "identity"] {
        cluster.kill(0);
        fs::remove_file(cluster.regions[0].data().join(file)).unwrap();
        let steps = follow_start_error(&mut cluster, 0, "reset").await;
        let restore = printed(&steps, "longshore-node", "restore");
        offline(&cluster.regions[0], &restore.replace("REGION", "paris").replace("BACKUP", &backup)).await;
        restart(&mut cluster, 0).await;
        assert_repaired(&cluster, &image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn formatted_store_is_refilled_by_the_other_regions() {
    let mut cluster = Cluster::start(2, Options::default()).await;
    let image = push(&cluster, 0, 1, 1).await;
    cluster.kill(0);
    let steps = offline(&cluster.regions[0], "store format --replace").await;
    offline(&cluster.regions[0], printed(&steps, "longshore-node", "store")).await;
    restart(&mut cluster, 0).await;
    wait::until("the backfill", WAIT_TIMEOUT, || async {
        let files = cluster.regions[0].files("blobs/data/");
        if files.len() >= image.blobs.len() { Ok(()) } else { Err(format!("{files:?}")) }
    })
    .await;
    assert_repaired(&cluster, &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn images_in_the_bucket_part_of_an_absent_member_are_not_offered_for_deletion() {
    let directory = tempfile::tempdir().unwrap();
    let Some(minio) = MinioServer::start_or_skip(directory.path(), &["blobs"]) else { return };
    let options = Options { layout: PARIS[..2].to_vec(), ..Options::default() }.with_bucket(&minio, "blobs");
    let mut cluster = Cluster::start(2, options).await;
    let image = push(&cluster, 1, 1, 1).await;
    assert_repaired(&cluster, &image).await;
    let backup = cluster.directory().join("backup").display().to_string();
    cli(&cluster).run(&format!("backup {backup}")).await;
    (0..2).for_each(|index| cluster.destroy(index));
    offline(&cluster.regions[0], &format!("restore {backup} --region paris --member paris-1")).await;
    restart(&mut cluster, 0).await;
    await_problem(&cli(&cluster), "member_without_node", "no node").await;
    let status = cli(&cluster).run("status").await;
    assert!(!status.contains("image delete"), "{status}");
    cluster.restart(1);
    cluster.join(1, 0, None).await;
    assert_repaired(&cluster, &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn peer_via_reconnects_nodes_whose_addresses_have_all_changed() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let image = push(&cluster, 0, 1, 1).await;
    let ports = Ports::reserve(3);
    let restart_all = |cluster: &mut Cluster, settings: &[(&str, String)]| {
        (0..3).for_each(|index| cluster.kill(index));
        for index in 0..3 {
            cluster.regions[index].peer = ports.address(index);
            cluster.configure(index, settings);
            cluster.restart(index);
        }
    };
    restart_all(&mut cluster, &[]);
    let via = wait::until("the advice", WAIT_TIMEOUT, || async {
        let [second, third] = [1, 2].map(|index| cluster.regions[index].endpoint());
        let plan = cli(&cluster).try_run(&format!("recover --endpoint {second} --endpoint {third}")).await?;
        let via = plan.lines().find_map(|line| line.strip_prefix("  via = "));
        via.filter(|via| via.matches('=').count() == 3).map(str::to_owned).ok_or(plan)
    })
    .await;
    restart_all(&mut cluster, &[("peer.via", via)]);
    assert_repaired(&cluster, &image).await;
}
