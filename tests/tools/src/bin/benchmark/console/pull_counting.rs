//! The CPU time that counting or recording pulls adds to a tag GET.
//!
//! One node does it and another does not. Both get the same requests at the same time, so noise affects them equally.

use std::time::Duration;

use futures_util::future::join_all;
use tests::cluster::{self, Cluster};
use tokio::time::Instant;

use super::results::Results;
use super::seed::{self, LARGE};
use crate::options::Options;

const PERCENT_MAX: f64 = 3.0;
const TAGS: u64 = 1000;
const CONNECTIONS: u64 = 8;
/// The default interval between reports, so that the measurement includes one.
const DURATION: Duration = Duration::from_secs(60);

fn cpu_seconds(cluster: &Cluster) -> f64 {
    tests::process::cpu_seconds(cluster.regions[0].process().id())
}

async fn start(settings: Vec<(&'static str, String)>) -> Cluster {
    let cluster = Cluster::start(1, cluster::Options { settings, ..Default::default() }).await;
    seed::tags(&cluster.at(0), TAGS).await;
    cluster
}

/// `key` is the setting that turns `feature` off.
pub(crate) async fn measure(options: &Options, feature: &str, key: &'static str, results: &mut Results) {
    let clusters = [start(Vec::new()).await, start(vec![(key, "\"off\"".to_owned())]).await];
    let (before, end) = (clusters.each_ref().map(cpu_seconds), Instant::now() + options.scaled(DURATION));
    let pull = async |connection| {
        let (clients, mut requests) = (clusters.each_ref().map(|cluster| cluster.at(0)), 0);
        while Instant::now() < end {
            let tag = format!("build-{}", (requests * CONNECTIONS + connection) % TAGS);
            for client in &clients {
                client.manifest(LARGE, &tag).await.expect("a tag GET");
            }
            requests += 1;
        }
        requests
    };
    let requests: u64 = join_all((0..CONNECTIONS).map(pull)).await.into_iter().sum();
    let [on, off] = [0, 1].map(|node| (cpu_seconds(&clusters[node]) - before[node]) * 1e6 / requests as f64);
    eprintln!("{feature}: {on:.1} against {off:.1} µs of CPU per GET, {requests} GETs each");
    results.add(&format!("CPU time that {feature} adds to a tag GET"), (on / off - 1.0) * 100.0, PERCENT_MAX, "%");
}
