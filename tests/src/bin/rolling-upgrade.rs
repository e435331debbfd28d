//! A rolling upgrade from an earlier release, while clients push and pull. `.ci/run --full upgrade` runs it.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;

use futures_util::future::join_all;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::metrics::metric;
use tests::registry::Registry;
use tests::wait;

/// Images that each running region has to accept between two steps.
const PUSHES_PER_STEP: usize = 10;
/// The first format level with read leases.
const LEASE_LEVEL: u32 = 12;
const LEASED_READS: &str = r#"longshore_linearizable_reads_total{path="lease"}"#;

/// One client for each region. Clients retry what the protocol lets them retry; any other error fails the test.
struct Load {
    regions: Vec<Registry>,
    stopped: Cell<Option<usize>>,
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

async fn upgrade(cluster: &mut Cluster, load: &Load) {
    let old_level = cluster.cluster_status().await.expect("a status").format_level;
    load.await_progress().await;
    for index in 0..3 {
        assert_eq!(cluster.cluster_status().await.expect("a status").format_level, old_level, "an old node still runs");
        for upgraded in cluster.regions[..index].iter().filter(|_| old_level < LEASE_LEVEL) {
            assert_eq!(metric(upgraded, LEASED_READS).await, Ok(0), "an old leader would not honour a read lease");
        }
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
    wait::until("the format level to rise", WAIT_TIMEOUT, || async {
        let level = cluster.cluster_status().await?.format_level;
        if level > old_level { Ok(()) } else { Err(format!("level {level}")) }
    })
    .await;
    wait::until("both followers to read under a lease", WAIT_TIMEOUT, || async {
        let counts = join_all(cluster.regions.iter().map(|region| metric(region, LEASED_READS))).await;
        let readers = counts.iter().flatten().filter(|count| **count > 0).count();
        if readers >= 2 { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    load.await_progress().await;
    load.is_over.set(true);
}

#[tokio::main]
async fn main() {
    let Some(programs) = std::env::args_os().nth(1) else {
        eprintln!("usage: rolling-upgrade \"$(.ci/build-release COMMIT)\"");
        std::process::exit(64);
    };
    let node = Some(PathBuf::from(programs).join("longshore-node"));
    let mut cluster = Cluster::start(3, Options { first_binary: node, login: true, ..Options::default() }).await;
    let regions = (0..3).map(|index| cluster.at(index)).collect();
    let load = Load { regions, stopped: Cell::default(), is_over: Cell::default(), acknowledged: RefCell::default() };
    tokio::join!(upgrade(&mut cluster, &load), join_all((0..3).map(|index| load.run_client(index))));

    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for (index, images) in load.acknowledged.take().iter().enumerate() {
        println!("{} acknowledged {} images", cluster.regions[index].name, images.len());
        for (number, image) in images.iter().enumerate() {
            for region in &load.regions {
                region
                    .pull_image_with_retries(&format!("load/{index}"), &format!("v{number}"), image, WAIT_TIMEOUT)
                    .await
                    .expect("an acknowledged image");
            }
        }
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}
