//! How soon a member that loses its peer connections fails `/readyz`, and whether its siblings stay ready.

use std::time::Duration;

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::layout::PARIS;
use tests::mesh::Mesh;
use tokio::time::{Instant, sleep};

use crate::load::default_cluster;
use crate::options::Options;
use crate::report::{Row, print_rows, summary};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the checks continue after a member has become unready or was killed.
const OBSERVATION: Duration = Duration::from_secs(4);

type Cut = fn(&Mesh, usize);
const CUTS: [(&str, Cut); 3] =
    [("all", Mesh::partition), ("inbound", Mesh::block_inbound), ("outbound", Mesh::block_outbound)];

/// A check is wrong if the victim passes it after having failed one, or if a sibling fails it.
#[derive(Default)]
struct Checks {
    total: u64,
    wrong: u64,
}

impl Checks {
    fn row(&self, name: &str) -> Row {
        Row::new(name, format!("{} of {}", self.wrong, self.total), "0")
    }
}

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let settings = cluster::Options { layout: PARIS.to_vec(), meshed: true, ..default_cluster() };
    let mut cluster = Cluster::start(PARIS.len(), settings).await;
    let mut rows = Vec::new();
    let mut checks = Checks::default();
    for (role, offset) in [("a follower", 1), ("the leader", 0)] {
        for (direction, cut) in CUTS {
            let mut samples = Vec::new();
            for _ in 0..options.rounds() {
                let victim = (settle(&cluster).await + offset) % PARIS.len();
                cut(cluster.links(), victim);
                samples.push(observe(&cluster, victim, &mut checks).await?.as_secs_f64());
                cluster.heal(victim);
            }
            let name = format!("Unready after {role} loses {direction} peer connections");
            rows.push(Row::new(name, summary(&samples, "s"), "5 s"));
        }
    }
    rows.push(checks.row("Checks that flapped meanwhile"));
    let mut checks = Checks::default();
    for _ in 0..options.rounds() {
        let leader = settle(&cluster).await;
        cluster.kill(leader);
        observe(&cluster, leader, &mut checks).await?;
        cluster.restart(leader);
    }
    rows.push(checks.row("Checks that flapped in an election after the leader was killed"));
    print_rows("Readiness", &rows);
    Ok(())
}

/// Returns the leader, once the members have forgotten the previous fault.
async fn settle(cluster: &Cluster) -> usize {
    cluster.await_ready().await;
    sleep(Duration::from_secs(2)).await;
    cluster.leader().await
}

/// Returns the time until the victim first failed a check.
async fn observe(cluster: &Cluster, victim: usize, checks: &mut Checks) -> Result<Duration, String> {
    let clients = [0, 1, 2].map(|index| cluster.at(index));
    let started = Instant::now();
    let mut unready_after = None;
    while started.elapsed() < unready_after.map_or(WAIT_TIMEOUT, |after| after + OBSERVATION) {
        for (index, client) in clients.iter().enumerate() {
            let response = client.send(HttpRequest::new(Method::GET, "/readyz")).await;
            let is_ready = response.as_ref().is_ok_and(|response| response.status == StatusCode::OK);
            if index == victim && !is_ready {
                unready_after.get_or_insert(started.elapsed());
            }
            checks.total += 1;
            if is_ready == (index == victim && unready_after.is_some()) {
                checks.wrong += 1;
                let answer = response.map(|response| String::from_utf8_lossy(&response.body).trim().to_owned());
                let victim = &cluster.regions[victim].name;
                eprintln!("a check flapped {:.2?} after the fault of {victim}: {answer:?}", started.elapsed());
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    unready_after.ok_or_else(|| format!("{} stayed ready", cluster.regions[victim].name))
}
