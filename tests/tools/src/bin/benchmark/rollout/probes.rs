//! Watches a server during a rollout: its resources, its health checks, a second tenant, and Raft.
//!
//! Memory is the server's peak resident memory, which excludes the kernel's socket buffers. Each probe repeats on a new
//! connection. The read lease is sampled at the same interval, so a shorter gap can go unnoticed. A bucket's figures
//! include the second tenant's pulls.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tests::cluster::{Region, WAIT_TIMEOUT};
use tests::metrics::metric;
use tests::process::{cpu_seconds, open_descriptors, peak_memory};
use tests::rollout::{OriginTraffic, Outcome, Rollout, SecondTenant, check_health};
use tests::wait;
use tokio::time::{Instant, sleep};

/// The pause between two runs of a probe.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Observation {
    pub(super) outcome: Outcome,
    pub(super) peak_memory_bytes: u64,
    pub(super) peak_descriptors: u64,
    pub(super) server_cpu_seconds: f64,
    /// Includes the probes, and the proxy or upstream that runs in this process.
    pub(super) generator_cpu_seconds: f64,
    pub(super) second_tenant: Samples,
    /// `None` for a server other than Longshore.
    pub(super) node: Option<NodeObservation>,
    pub(super) traffic: OriginTraffic,
}

pub(super) struct NodeObservation {
    /// `/healthz` and `/readyz` on the registry port.
    pub(super) registry_port: [Samples; 2],
    /// The same on the metrics port.
    pub(super) metrics_port: [Samples; 2],
    /// A sample fails if the node has no lease.
    pub(super) lease: Samples,
    /// How far the Raft term has advanced. `None` if the node no longer responds.
    pub(super) new_terms: Option<u64>,
}

/// The runs of one probe.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) count: usize,
    pub(super) slowest: Duration,
    pub(super) errors: Vec<String>,
}

/// Repeats `probe` until `is_done`.
async fn sample(is_done: &Cell<bool>, probe: impl AsyncFn() -> Result<(), String>) -> Samples {
    let mut samples = Samples::default();
    while !is_done.get() {
        let started = Instant::now();
        samples.errors.extend(probe().await.err());
        samples.slowest = samples.slowest.max(started.elapsed());
        samples.count += 1;
        sleep(INTERVAL).await;
    }
    samples
}

/// Runs the rollout that `start` begins against the server process `pid`. The result has no origin traffic yet.
pub(super) async fn observe(
    start: impl FnOnce() -> Rollout,
    pid: u32,
    tenant: &SecondTenant,
    node: Option<NodeProbe<'_>>,
) -> Observation {
    let server_cpu_before = cpu_seconds(pid);
    let generator_cpu_before = cpu_seconds(std::process::id());
    let is_done = &Cell::new(false);
    let load = async {
        let outcome = start().finish().await;
        is_done.set(true);
        outcome
    };
    let descriptors = async {
        let mut peak = 0;
        while !is_done.get() {
            peak = open_descriptors(pid).max(peak);
            sleep(INTERVAL).await;
        }
        peak
    };
    let pull = async || {
        let failures = tenant.pull().await.failures;
        if failures.is_empty() { Ok(()) } else { Err(failures.to_string().trim().to_owned()) }
    };
    let node = OptionFuture::from(node.map(|node| node.watch(is_done)));
    let (outcome, peak_descriptors, second_tenant, node) = tokio::join!(load, descriptors, sample(is_done, pull), node);
    Observation {
        outcome,
        peak_memory_bytes: peak_memory(pid),
        peak_descriptors,
        server_cpu_seconds: cpu_seconds(pid) - server_cpu_before,
        generator_cpu_seconds: cpu_seconds(std::process::id()) - generator_cpu_before,
        second_tenant,
        node,
        traffic: OriginTraffic::default(),
    }
}

/// The probes that only a Longshore node supports.
pub(super) struct NodeProbe<'a> {
    region: &'a Region,
    term_before: u64,
}

impl<'a> NodeProbe<'a> {
    /// Waits until the node has a lease that it could lose.
    pub(super) async fn prepare(region: &'a Region) -> Result<NodeProbe<'a>, String> {
        let leased = wait::try_until(WAIT_TIMEOUT, || check_lease(region)).await;
        leased.map_err(|error| format!("{} got no read lease {error}", region.name))?;
        Ok(NodeProbe { region, term_before: region.status().await?.term })
    }

    async fn watch(self, is_done: &Cell<bool>) -> NodeObservation {
        let (registry_port, metrics_port, lease) = tokio::join!(
            watch_health(self.region.registry(), is_done),
            watch_health(self.region.operator.to_string(), is_done),
            sample(is_done, async || check_lease(self.region).await),
        );
        let new_terms = self.region.status().await.ok().map(|status| status.term.saturating_sub(self.term_before));
        NodeObservation { registry_port, metrics_port, lease, new_terms }
    }
}

async fn watch_health(address: String, is_done: &Cell<bool>) -> [Samples; 2] {
    let (liveness, readiness) = tokio::join!(
        sample(is_done, async || check_health(&address, "/healthz").await),
        sample(is_done, async || check_health(&address, "/readyz").await),
    );
    [liveness, readiness]
}

async fn check_lease(region: &Region) -> Result<(), String> {
    let is_held = metric(region, "longshore_read_lease_held").await? == 1;
    if is_held { Ok(()) } else { Err("the node has no lease".to_owned()) }
}
