//! A rolling upgrade from the previous release, after which the first region grows to three members. Clients push
//! and pull throughout. `.ci/run upgrade` runs it.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tests::binaries::binaries;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::environment::isolate;
use tests::image::Image;
use tests::layout::Member;
use tests::metrics::metric;
use tests::registry::Registry;
use tests::wait;
use tokio::process::Command;

/// Images that each running region has to accept between two steps.
const PUSHES_PER_STEP: usize = 10;
/// Each client's pause between two images while a member joins. Without it, the clients use every core, and the member
/// has no processor time left to copy the earlier images.
const PAUSE_WHILE_JOINING: Duration = Duration::from_secs(2);
/// The same pause during rollbacks. It limits the images that those members must copy.
const PAUSE_WHILE_ROLLING_BACK: Duration = Duration::from_millis(500);
const LEASED_READS: &str = r#"longshore_linearizable_reads_total{path="lease"}"#;
/// The nodes 3 and 4 of the layout.
const SIBLINGS: [Member; 2] = [Member::new("paris", "paris-2"), Member::new("paris", "paris-3")];

/// One client for each region. Clients retry what the protocol lets them retry; any other error fails the test.
#[derive(Default)]
struct Load {
    regions: Vec<Registry>,
    stopped: Cell<Option<usize>>,
    pause: Cell<Duration>,
    is_over: Cell<bool>,
    acknowledged: RefCell<[Vec<Image>; 3]>,
}

impl Load {
    async fn run_client(&self, index: usize) {
        let repository = format!("load/{index}");
        for number in (0_u64..).take_while(|_| !self.is_over.get()) {
            // Some layers are large enough to be replicated during their upload.
            let size = if number % 10 == 0 { 9 << 20 } else { 200_000 };
            let (tag, image) = (format!("v{number}"), Image::new(number * 3 + index as u64, &[size, 1_000]));
            self.regions[index].push_image_with_retries(&repository, &tag, &image, WAIT_TIMEOUT).await.expect("a push");
            wait::until("a pull in another region", WAIT_TIMEOUT, || async {
                let other = (1..3).map(|offset| (index + offset) % 3).find(|other| Some(*other) != self.stopped.get());
                match self.regions[other.expect("two regions run")].pull_image(&repository, &tag, &image).await {
                    Err(error) if error.is_retryable() => Err(format!("{error:?}")),
                    pulled => Ok(pulled.expect("an acknowledged image")),
                }
            })
            .await;
            self.acknowledged.borrow_mut()[index].push(image);
            tokio::time::sleep(self.pause.get()).await;
        }
    }

    async fn await_progress(&self) {
        let counts = || self.acknowledged.borrow().each_ref().map(Vec::len);
        let before = counts();
        wait::until("pushes in every running region", WAIT_TIMEOUT, || async {
            let now = counts();
            let is_done = |index| self.stopped.get() == Some(index) || now[index] >= before[index] + PUSHES_PER_STEP;
            if (0..3).all(is_done) { Ok(()) } else { Err(format!("{before:?} -> {now:?}")) }
        })
        .await;
    }
}

/// The old release opens the files that this build has written, both after a stop and after a crash.
async fn upgrade_and_roll_back(cluster: &mut Cluster, load: &Load, old_node: &Path) {
    load.pause.set(PAUSE_WHILE_ROLLING_BACK);
    for should_crash in [false, true] {
        for node in [&binaries().node, old_node] {
            load.stopped.set(Some(0));
            if should_crash {
                cluster.kill(0);
            } else {
                cluster.stop(0).await;
            }
            cluster.regions[0].start_binary(node, &[]);
            cluster.await_ready().await;
            load.stopped.set(None);
            load.await_progress().await;
        }
    }
    load.pause.set(Duration::ZERO);
}

async fn upgrade(cluster: &mut Cluster, load: &Load) {
    let old_level = cluster.cluster_status().await.expect("a status").format_level;
    load.await_progress().await;
    for index in 0..3 {
        assert_eq!(cluster.cluster_status().await.expect("a status").format_level, old_level, "an old node still runs");
        load.stopped.set(Some(index));
        cluster.stop(index).await;
        load.await_progress().await;
        cluster.restart(index);
        cluster.await_ready().await;
        load.stopped.set(None);
        // Both releases lead the mixed cluster.
        for leader in [&cluster.regions[0], &cluster.regions[2]] {
            wait::until("a new leader", WAIT_TIMEOUT, || async {
                leader.admin().await?.transfer_leader(leader.name).await
            })
            .await;
            load.await_progress().await;
        }
    }
    cluster.await_newest_level().await;
    wait::until("both followers to read under a lease", WAIT_TIMEOUT, || async {
        let counts = join_all(cluster.regions.iter().map(|region| metric(region, LEASED_READS))).await;
        let readers = counts.iter().flatten().filter(|count| **count > 0).count();
        if readers >= 2 { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    load.await_progress().await;
}

async fn add_siblings(cluster: &mut Cluster, load: &Load) {
    for index in [3, 4] {
        load.pause.set(PAUSE_WHILE_JOINING);
        cluster.restart(index);
        cluster.join(index, 1, None).await;
        cluster.await_ready().await;
        load.pause.set(Duration::ZERO);
        load.await_progress().await;
    }
}

/// The old CLI sees a region with three nodes.
async fn check_old_cli(programs: &Path, cluster: &Cluster) {
    let mut cli = Command::new(programs.join("cluster-cli"));
    isolate(cli.as_std_mut()).env("LONGSHORE_HOME", cluster.directory().join("home"));
    cli.args(["status", "--json", "--endpoint", &cluster.regions[1].endpoint()]).stdin(Stdio::null());
    let status = cli.output().await.expect("the old cluster-cli runs");
    let status: Value = serde_json::from_slice(&status.stdout).expect("the old CLI prints the status");
    let regions = status["regions"].as_array().expect("a list");
    let nodes: Vec<_> = regions.iter().filter_map(|region| region["nodes"].as_array()).map(Vec::len).collect();
    assert_eq!(nodes, [3, 1, 1], "{status}");
}

#[tokio::main]
async fn main() {
    let Some(programs) = std::env::args_os().nth(1) else {
        eprintln!("usage: rolling-upgrade \"$(.ci/build-release 853f3a62)\"");
        std::process::exit(64);
    };
    let programs = PathBuf::from(programs);
    let old_node = programs.join("longshore-node");
    let first_binary = Some(old_node.clone());
    let layout = NAMES[..3].iter().copied().map(Member::plain).chain(SIBLINGS).collect();
    let options = Options { layout, first_binary, login: true, ..Options::default() };
    let mut cluster = Cluster::start_with_spare(3, SIBLINGS.len(), options).await;
    let regions = (0..3).map(|index| cluster.at(index)).collect();
    let load = Load { regions, ..Load::default() };
    let steps = async {
        upgrade_and_roll_back(&mut cluster, &load, &old_node).await;
        upgrade(&mut cluster, &load).await;
        add_siblings(&mut cluster, &load).await;
        load.is_over.set(true);
    };
    tokio::join!(steps, join_all((0..3).map(|index| load.run_client(index))));
    check_old_cli(&programs, &cluster).await;

    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let nodes: Vec<Registry> = (0..cluster.regions.len()).map(|index| cluster.at(index)).collect();
    for (index, images) in load.acknowledged.take().iter().enumerate() {
        println!("{} acknowledged {} images", cluster.regions[index].name, images.len());
        for (number, image) in images.iter().enumerate() {
            for node in &nodes {
                node.pull_image_with_retries(&format!("load/{index}"), &format!("v{number}"), image, WAIT_TIMEOUT)
                    .await
                    .expect("an acknowledged image");
            }
        }
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}
