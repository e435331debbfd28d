//! `recover`, `restore`, `reset` and a drill leave a running cluster unharmed.

use std::process::{Command, Stdio};

use tests::binaries;
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::environment::node_command;
use tests::image::Image;
use tests::layout::{Member, PARIS};
use tests::operator::Operator;

use crate::regions::deletion_guard::{await_output, back_up, run_offline};

fn offline(region: &Region, line: &str) -> Command {
    let mut command = node_command();
    command.args(line.split(' ')).arg("--config").arg(region.data().with_file_name("node.toml")).stdin(Stdio::null());
    command
}

fn assert_refused(command: &mut Command, reason: &str) {
    let output = command.output().expect("the program runs");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
}

async fn push(cluster: &Cluster, index: usize, number: u64) {
    let image = Image::new(number, &[2_000]);
    let registry = cluster.at(index);
    registry.push_image_with_retries("app", &format!("v{number}"), &image, WAIT_TIMEOUT).await.expect("a push");
}

async fn pull(cluster: &Cluster, index: usize, number: u64) {
    let image = Image::new(number, &[2_000]);
    let registry = cluster.at(index);
    registry.pull_image_with_retries("app", &format!("v{number}"), &image, WAIT_TIMEOUT).await.expect("a pull");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn recover_and_reset_are_refused_while_the_cluster_needs_the_node() {
    let mut cluster = Cluster::start(3, Options::default().with_short_failover_wait()).await;
    cluster.stop(0).await;
    push(&cluster, 1, 1).await;
    assert_refused(&mut offline(&cluster.regions[0], "recover --yes"), &cluster.regions[1].peer.to_string());
    cluster.kill(2);
    assert_refused(&mut offline(&cluster.regions[0], "recover --yes"), "still running");
    assert_refused(&mut offline(&cluster.regions[0], "reset --yes"), "no majority");
    cluster.restart(0);
    push(&cluster, 0, 2).await;
    pull(&cluster, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn repeated_job_does_not_reset_the_node_again() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    push(&cluster, 0, 1).await;
    let backup = back_up(&cluster, "backup").await;
    cluster.stop(0).await;
    let mut job = offline(&cluster.regions[0], "reset --yes");
    assert!(job.env("MAINTENANCE_JOB_ID", "4-abc").output().expect("the node runs").status.success());
    run_offline(&cluster.regions[0], &["restore", &backup, "--region", "paris"]);
    assert_refused(&mut job, "already run");
    cluster.restart(0);
    pull(&cluster, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_is_refused_while_any_member_uses_the_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let layout = [PARIS[0], PARIS[1], PARIS[2], Member::new("paris", "spare")].to_vec();
    let mut options = Options { layout, ..Options::default() }.with_short_failover_wait();
    options.settings.extend(server.settings("registry", "blobs"));
    let mut cluster = Cluster::start_with_spare(3, 1, options).await;
    push(&cluster, 0, 1).await;
    let backup = back_up(&cluster, "backup").await;
    // Only sections of the bucket remain in use, and the spare machine reaches no peer port.
    cluster.stop(0).await;
    push(&cluster, 1, 2).await;
    let closed = cluster.regions[3].peer;
    cluster.configure(3, &[("peer.via", format!("{{ 1 = \"{closed}\", 2 = \"{closed}\", 3 = \"{closed}\" }}"))]);
    let restore = format!("restore {backup} --region paris --member paris-1");
    assert_refused(&mut offline(&cluster.regions[3], &restore), "is using s3://");
    cluster.restart(0);
    for index in 0..3 {
        push(&cluster, index, 3 + index as u64).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_waits_for_the_old_node_to_stop_and_reports_its_return() {
    let mut cluster = Cluster::start_with_spare(1, 1, Options::default()).await;
    let backup = back_up(&cluster, "backup").await;
    let restore = format!("restore {backup} --region paris");
    assert_refused(&mut offline(&cluster.regions[1], &restore), "--drill");
    assert!(!cluster.regions[1].data().join("state.redb").exists(), "the machine can still join");
    cluster.stop(0).await;
    run_offline(&cluster.regions[1], &Vec::from_iter(restore.split(' ')));
    cluster.restart(1);
    push(&cluster, 1, 1).await;
    cluster.restart(0);
    let socket = format!("unix:{}", cluster.regions[1].data().join("admin.sock").display());
    await_output(&Operator(socket), "status --json", "split_brain").await;
    assert_eq!(tests::metrics::metric(&cluster.regions[1], "longshore_split_brain_nodes").await, Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn drill_leads_neither_clients_nor_the_cli_to_the_real_cluster() {
    let mut cluster = Cluster::start_with_spare(1, 1, Options::default()).await;
    let backup = back_up(&cluster, "backup").await;
    let real_url = Operator(cluster.regions[0].endpoint()).json("status").await.expect("a status")[0].to_string();
    let real_url = real_url.split("\"registry_url\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a URL");
    cluster.configure(1, &[("http.public_url", format!("{real_url:?}"))]);
    run_offline(&cluster.regions[1], &["restore", &backup, "--region", "paris", "--drill"]);
    cluster.restart(1);
    push(&cluster, 1, 1).await;
    let data = cluster.regions[1].data();
    let socket = format!("unix:{}", data.join("admin.sock").display());
    let status = Operator(socket).run("status --json").await;
    assert!(status.contains("registry_url") && !status.contains(real_url), "{status}");

    let cli = |line: &str| {
        let mut command = binaries::cli();
        command.args(line.split(' ')).env("LONGSHORE_HOME", cluster.directory().join("spare-home"));
        command.current_dir(data.parent().expect("the directory of node.toml")).stdin(Stdio::null());
        command
    };
    let real = cluster.regions[0].peer;
    let admin = format!("recover-admin someone --socket {}", cluster.regions[0].data().join("admin.sock").display());
    let token = String::from_utf8(cli(&admin).output().expect("cluster-cli runs").stdout).expect("UTF-8");
    assert!(cli(&format!("login {real} {}", token.trim())).output().expect("cluster-cli runs").status.success());
    assert_refused(&mut cli("repo list"), "restore drill");
    assert!(cli(&format!("repo list --endpoint {real}")).output().expect("cluster-cli runs").status.success());
}
