//! Two regions 100 ms apart, which grow from one member each to three.
//!
//! Proxies count every byte into a region until no member has a backlog, including Raft and TLS. The members of a
//! region receive the manifest PUTs in turn, and one client pushes while the members join.

use std::time::Duration;

use futures_util::future::try_join_all;
use tests::cluster::{self, Cluster, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::Member;
use tests::operator::Operator;
use tests::registry::Registry;
use tokio::time::{Instant, sleep};

use super::{pull, push, settle};
use crate::options::Options;
use crate::report::{Row, median, number, summary};

const NEAR: &str = "oslo";
const FAR: &str = "tokyo";
/// In the order of the joins.
pub(super) const LAYOUT: [Member; 6] = [
    Member::new(NEAR, "oslo-1"),
    Member::new(FAR, "tokyo-1"),
    Member::new(NEAR, "oslo-2"),
    Member::new(FAR, "tokyo-2"),
    Member::new(NEAR, "oslo-3"),
    Member::new(FAR, "tokyo-3"),
];
const FIRST_MEMBERS: usize = 2;
const LEADER: usize = 0;
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// Long enough for the cluster to derive its timeouts from the round trips.
const ADAPTATION: Duration = Duration::from_secs(10);
const REPOSITORY: &str = "bench/puts";
const BLOB_BYTES: u64 = 8 << 20;

pub(super) async fn measure(options: &Options, cluster_options: cluster::Options) -> Result<Vec<Row>, String> {
    eprintln!("starting two regions");
    let cluster_options = cluster::Options { round_trip: ROUND_TRIP, ..cluster_options };
    let mut cluster = Cluster::start_with_spare(FIRST_MEMBERS, LAYOUT.len() - FIRST_MEMBERS, cluster_options).await;
    let image = Image::new(0, &[4096]);
    push(&cluster.at(LEADER), REPOSITORY, "base", &image).await?;
    let with_one = time_puts(options, &cluster, &image).await?;
    let suspensions = grow(&mut cluster).await?;
    let with_three = time_puts(options, &cluster, &image).await?;

    let mut rows = Vec::new();
    for (index, place) in ["the leader's region", "the other region"].into_iter().enumerate() {
        let (one, three) = (with_one[index], with_three[index]);
        let result = format!("{} ×; {} ms against {} ms", number(three / one), number(three), number(one));
        rows.push(Row::new(format!("Manifest PUT in {place}, three members against one"), result, "1.1 ×"));
    }
    rows.push(Row::new("Read leases suspended while four members joined", suspensions.to_string(), "0"));
    for (first_seed, durability) in [(100, "majority"), (200, "local")] {
        let copies = count_copies(options, &cluster, durability, first_seed).await?;
        let name = format!("Bytes that enter a region of three members, with durability `{durability}`");
        rows.push(Row::new(name, summary(&copies, "× the blob"), "1.05 ×"));
    }
    Ok(rows)
}

fn clients_of(cluster: &Cluster, region: &str) -> Vec<Registry> {
    let running = cluster.members_of(region).into_iter().filter(|index| cluster.regions[*index].is_running());
    running.map(|index| cluster.at(index)).collect()
}

/// Returns the median milliseconds of a PUT of a new tag in the near and in the far region. Members take turns.
async fn time_puts(options: &Options, cluster: &Cluster, image: &Image) -> Result<[f64; 2], String> {
    sleep(ADAPTATION).await;
    settle(cluster, LEADER).await;
    let samples = options.rounds() * if options.quick { 6 } else { 21 };
    let mut medians = [0.0; 2];
    for (region, result) in [NEAR, FAR].into_iter().zip(&mut medians) {
        let clients = clients_of(cluster, region);
        let mut times_ms = Vec::new();
        for (sample, client) in clients.iter().cycle().take(samples).enumerate() {
            let tag = format!("{region}-{}-{sample}", clients.len());
            let started = Instant::now();
            let put = client.put_manifest(REPOSITORY, &tag, &image.manifest).await;
            put.map_err(|error| format!("a manifest PUT failed: {error:?}"))?;
            times_ms.push(started.elapsed().as_secs_f64() * 1e3);
        }
        *result = median(times_ms);
    }
    Ok(medians)
}

/// Joins the remaining members while a client writes. Returns how often the leader suspended a lease meanwhile.
async fn grow(cluster: &mut Cluster) -> Result<u64, String> {
    let before = count_suspensions(cluster).await?;
    let client = cluster.at(LEADER);
    // The leader blames a holder only while a write waits.
    let writes = async {
        for seed in 1_000.. {
            push(&client, REPOSITORY, "joins", &Image::new(seed, &[])).await?;
        }
        Ok::<(), String>(())
    };
    let joins = async {
        for (index, member) in LAYOUT.iter().enumerate().skip(FIRST_MEMBERS) {
            eprintln!("adding {}", member.name);
            cluster.restart(index);
            cluster.join(index, LEADER, None).await;
            cluster.await_ready().await;
        }
    };
    tokio::select! {
        result = writes => result?,
        () = joins => {}
    }
    Ok(count_suspensions(cluster).await?.saturating_sub(before))
}

async fn count_suspensions(cluster: &Cluster) -> Result<u64, String> {
    let status = cluster.regions[LEADER].status().await?;
    if !status.is_leader {
        return Err("the leader changed during a measurement; run on an idle machine".to_owned());
    }
    Ok(status.follower_leases.iter().map(|lease| lease.suspensions).sum())
}

/// Pushes to the near region, and immediately pulls from all far members. Returns the copies that crossed the WAN.
async fn count_copies(
    options: &Options,
    cluster: &Cluster,
    durability: &str,
    first_seed: u64,
) -> Result<Vec<f64>, String> {
    let operator = Operator(cluster.regions[LEADER].endpoint());
    operator.try_run(&format!("policy set {durability} --durability {durability} --yes")).await?;
    let repository = format!("{durability}/app");
    let far_members = clients_of(cluster, FAR);
    let mut copies = Vec::new();
    for seed in (first_seed..).take(options.rounds()) {
        let image = Image::new(seed, &[BLOB_BYTES]);
        let before = cluster.links().bytes_into(FAR);
        push(&cluster.at(LEADER), &repository, "latest", &image).await?;
        try_join_all(far_members.iter().map(|client| pull(client, &repository, "latest", &image))).await?;
        cluster.await_empty_backlog(WAIT_TIMEOUT).await;
        copies.push((cluster.links().bytes_into(FAR) - before) as f64 / BLOB_BYTES as f64);
    }
    Ok(copies)
}
