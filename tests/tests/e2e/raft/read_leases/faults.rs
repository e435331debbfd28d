//! Lease holders that fail or restart. The leader suspends a holder each time it has to wait for its lease.

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::metrics::metric;
use tests::wait;
use tokio::time::Instant;

use super::{HELD, TAG, await_lease, count, move_tag, read_tag, strict};

const LEADER: usize = 0;
const HOLDER: usize = 2;

async fn start(options: Options) -> Cluster {
    let cluster = Cluster::start(3, options).await;
    assert_eq!(move_tag(&cluster, LEADER, 0).await, read_tag(&cluster.regions[HOLDER]).await);
    await_lease(&cluster.regions[HOLDER]).await;
    cluster
}

async fn holder_metric(cluster: &Cluster, name: &str) -> u64 {
    let name = format!("longshore_read_lease_{name}{{peer=\"{}\"}}", cluster.regions[HOLDER].name);
    count(&cluster.regions[LEADER], &name).await
}

async fn suspensions(cluster: &Cluster) -> u64 {
    holder_metric(cluster, "suspensions_total").await
}

/// A busy machine may have caused suspensions before the fault.
fn assert_suspended_from_first_write(counts: &[u64]) {
    assert!(
        counts[0] > 0 && counts.iter().all(|count| *count == counts[0]),
        "suspensions after each write: {counts:?}"
    );
}

#[tokio::test]
#[ignore = "runs by area"]
async fn killed_holder_delays_writes_once() {
    let mut cluster = start(Options::default()).await;
    let mut counts = Vec::new();
    cluster.kill(HOLDER);
    for number in 1..=3 {
        move_tag(&cluster, LEADER, number).await;
        assert_eq!(holder_metric(&cluster, "granted").await, 0);
        counts.push(suspensions(&cluster).await);
    }
    assert_suspended_from_first_write(&counts);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn flapping_holder_delays_writes_once() {
    let cluster = start(Options::default()).await;
    let (holder, mut counts) = (&cluster.regions[HOLDER], Vec::new());
    for number in 1..=3 {
        holder.process().pause();
        let digest = move_tag(&cluster, LEADER, number).await;
        holder.process().resume();
        assert_eq!(read_tag(holder).await, digest);
        assert_eq!(count(holder, HELD).await, 0);
        counts.push(suspensions(&cluster).await);
    }
    assert_suspended_from_first_write(&counts);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn partitioned_holder_stops_answering_before_a_write_succeeds() {
    let short = || "\"300ms\"".to_owned();
    let last_region_settings = vec![("reads.strict_wait_max", short()), ("reads.failover_wait_max", short())];
    let cluster = start(Options { last_region_settings, meshed: true, ..Options::default() }).await;
    cluster.partition(HOLDER);
    let (digest, holder) = (move_tag(&cluster, LEADER, 1).await, cluster.at(HOLDER));
    let (refused, missing, stale) = tokio::join!(
        holder.send(strict(Method::GET, TAG)),
        holder.send(HttpRequest::new(Method::GET, format!("/v2/app/manifests/{digest}"))),
        holder.manifest("app", "v1"),
    );
    assert_eq!([refused, missing].map(|response| response.expect("a response").status), [503, 503]);
    assert!(stale.expect("a pull").is_marked_stale());
    cluster.heal(HOLDER);
    assert_eq!(read_tag(&cluster.regions[HOLDER]).await, digest);
    cluster.finish().await;
}

/// Waits until the leader reports one of `states` for the holder, and returns it.
async fn await_holder_state(cluster: &Cluster, states: &[&'static str]) -> &'static str {
    let peer = cluster.regions[HOLDER].name;
    wait::until("the holder's lease state", WAIT_TIMEOUT, || async {
        for state in states {
            let name = format!("longshore_read_lease_state{{peer=\"{peer}\",state=\"{state}\"}}");
            if metric(&cluster.regions[LEADER], &name).await.is_ok() {
                return Ok(*state);
            }
        }
        Err(format!("it is none of {states:?}"))
    })
    .await
}

/// The simulation shows that a returned lease delays no write. This shows that the process returns it.
///
/// Only a returned lease is ever `declined`, so a slow machine cannot make this pass. It can miss that state, which
/// becomes `unreachable` after one lease, and then the test repeats the restart.
#[tokio::test]
#[ignore = "runs by area"]
async fn holder_returns_its_lease_on_sigterm() {
    let mut cluster = start(Options::default()).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for number in 1.. {
        await_holder_state(&cluster, &["held"]).await;
        let mut process = cluster.take_process(HOLDER);
        process.terminate();
        let state = await_holder_state(&cluster, &["declined", "unreachable"]).await;
        assert!(process.await_exit(WAIT_TIMEOUT).await.success());
        let digest = move_tag(&cluster, LEADER, number).await;
        cluster.restart(HOLDER);
        await_lease(&cluster.regions[HOLDER]).await;
        assert_eq!(read_tag(&cluster.regions[HOLDER]).await, digest);
        if state == "declined" {
            break;
        }
        assert!(Instant::now() < deadline, "the leader saw no returned lease in {number} restarts");
    }
    cluster.finish().await;
}
