//! DNS keeps clients in their region while its members restart, leave or fail.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::json;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::Random;
use tests::image::Image;
use tests::layout::{PARIS, VIRGINIA};
use tests::registry::Registry;
use tests::resolver::{RecordType, query_udp};
use tests::{scale, wait};
use tokio::time::{sleep, timeout};

use super::{Bucket, REMOVAL_LOG_CODES, await_json, await_success, member_names, operator, pull, push};
use crate::regions::geo_dns::{self, NAME};

/// Each region, and a client network that is mapped to it.
const CLIENTS: [(&str, Ipv4Addr); 2] =
    [("paris", Ipv4Addr::new(10, 81, 0, 0)), ("virginia", Ipv4Addr::new(10, 82, 0, 0))];
/// A resolver then asks another name server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps the clients from using a whole core.
const CLIENT_PAUSE: Duration = Duration::from_millis(400);

/// What clients know about a member. It does not borrow the cluster, whose nodes restart meanwhile.
struct Endpoint {
    region: &'static str,
    registry: SocketAddr,
    name_server: SocketAddr,
}

/// A stopping node serves until DNS answers have expired. The long timeouts keep a busy machine from failing a request.
fn options() -> Options {
    let keys = ["shutdown.resolvers_max", "reads.strict_wait_max", "reads.failover_wait_max"];
    Options {
        layout: [&PARIS[..2], &VIRGINIA[..2]].concat(),
        settings: keys.map(|key| (key, quoted("30s"))).to_vec(),
        allowed: REMOVAL_LOG_CODES.to_vec(),
        ..Options::default()
    }
}

async fn clients_stay_in_their_region(options: Options) {
    let mut cluster = geo_dns::start(options, |_, _| Vec::new()).await;
    let paris = operator(&cluster, 0);
    await_success(&paris, &format!("dns set {NAME} --ttl 2s")).await;
    for (region, network) in CLIENTS {
        await_success(&paris, &format!("dns map {region} {network}/16")).await;
    }
    await_running_members_in_dns(&cluster).await;
    check_rolling_restart(&mut cluster).await;
    check_first_member_leaves(&mut cluster).await;
    cluster.kill(cluster.members_of("virginia")[1]);
    await_running_members_in_dns(&cluster).await;
    // Otherwise the nodes would wait for resolvers again.
    for index in [1, 2] {
        cluster.kill(index);
    }
    cluster.finish().await;
}

/// Waits until every name server gives each client exactly the running members of its region.
async fn await_running_members_in_dns(cluster: &Cluster) {
    let running = || cluster.regions.iter().enumerate().filter(|(_, node)| node.is_running());
    for (region, client) in CLIENTS {
        let members = running().filter(|(_, node)| node.member.region == region);
        let expected: BTreeSet<String> = members.map(|(_, node)| node.http.ip().to_string()).collect();
        for (index, node) in running() {
            wait::until(&format!("{} to answer {expected:?}", node.name), WAIT_TIMEOUT, || async {
                let answer =
                    query_udp(geo_dns::server(cluster, index), NAME, RecordType::A, Some(client.into())).await?;
                let addresses = BTreeSet::from_iter(answer.records);
                if addresses == expected { Ok(()) } else { Err(format!("{addresses:?}")) }
            })
            .await;
        }
    }
}

async fn check_rolling_restart(cluster: &mut Cluster) {
    let endpoint = |index: usize| Endpoint {
        region: cluster.regions[index].member.region,
        registry: cluster.regions[index].http,
        name_server: geo_dns::server(cluster, index),
    };
    let endpoints: Vec<Endpoint> = (0..cluster.regions.len()).map(endpoint).collect();
    let is_finished = Cell::new(false);
    let restarts = async {
        for index in 0..endpoints.len() {
            cluster.stop(index).await;
            cluster.restart(index);
            cluster.await_ready().await;
            await_running_members_in_dns(cluster).await;
        }
        is_finished.set(true);
    };
    let (images, ()) = tokio::join!(push_and_pull(&endpoints, &is_finished), restarts);
    assert!(images >= endpoints.len(), "the clients pushed only {images} images");
}

/// Resolves the registry's name before each image, and never retries a request. Returns the number of images.
async fn push_and_pull(endpoints: &[Endpoint], is_finished: &Cell<bool>) -> usize {
    let mut random = Random::new(scale::seed("rolling restart of members"));
    let mut choose = |count: usize| random.below(count as u64) as usize;
    let mut images: usize = 0;
    while !is_finished.get() {
        sleep(CLIENT_PAUSE).await;
        let (region, client) = CLIENTS[images % CLIENTS.len()];
        let members = resolve(endpoints, endpoints[choose(endpoints.len())].name_server, client.into()).await;
        if members.is_empty() {
            continue;
        }
        assert!(members.iter().all(|member| member.region == region), "DNS sent a client out of {region}");
        let writer = members[choose(members.len())].registry.to_string();
        let reader = members[choose(members.len())].registry.to_string();
        let image = Image::new(1_000 + images as u64, &[20_000]);
        let tag = format!("v{images}");
        Registry::at(&writer).push_image("team/app", &tag, &image).await.expect(&writer);
        Registry::at(&reader).pull_image("team/app", &tag, &image).await.expect(&reader);
        images += 1;
    }
    images
}

/// Returns nothing if the name server is down.
async fn resolve(endpoints: &[Endpoint], name_server: SocketAddr, client: IpAddr) -> Vec<&Endpoint> {
    let query = query_udp(name_server, NAME, RecordType::A, Some(client));
    let Ok(Ok(answer)) = timeout(QUERY_TIMEOUT, query).await else { return Vec::new() };
    endpoints.iter().filter(|endpoint| answer.records.contains(&endpoint.registry.ip().to_string())).collect()
}

/// Placements and DNS mappings store the region's id, which is that of its first member.
async fn check_first_member_leaves(cluster: &mut Cluster) {
    let sibling = operator(cluster, 1);
    await_success(&sibling, "policy set home --placement paris").await;
    let [before, after] = [1, 2].map(|seed| Image::new(seed, &[20_000]));
    push(cluster, 0, "home/app", "before", &before).await;
    sibling.run("leave paris --member paris-1 --yes").await;
    cluster.kill(0);
    cluster.await_ready().await;
    assert_eq!(member_names(cluster, 1).await, [vec!["paris-2"], vec!["virginia-1", "virginia-2"]]);

    await_json(&sibling, "policy show home/app", |policy| policy["placement"] == json!(["paris"])).await;
    push(cluster, 2, "home/app", "after", &after).await;
    sibling.run("wait --for complete=home/app:after@paris --timeout 90s").await;
    pull(cluster, 3, "home/app", "before", &before).await;
    await_running_members_in_dns(cluster).await;
    await_success(&sibling, "verify --deep").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn clients_of_disks_stay_in_their_region() {
    clients_stay_in_their_region(options()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn clients_of_a_bucket_stay_in_their_region() {
    let Some(bucket) = Bucket::start_or_skip() else { return };
    clients_stay_in_their_region(bucket.configure(options())).await;
}
