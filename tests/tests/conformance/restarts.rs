//! Runs the common cases through a health-checking load balancer during a rolling restart. No client may see an error.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use tests::balancer::Balancer;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::scale;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::{Case, SharedCluster, TestEnv, cases};

const CONCURRENT_CASES: usize = 8;

/// Keeps a region serving after SIGTERM for longer than a case takes on a busy machine. An upload session belongs to
/// one region and must finish before that region exits.
pub(crate) fn options() -> Options {
    let mut options = crate::linearizable_options();
    options.settings.push(("shutdown.lame_duck", quoted("10s")));
    options.settings.push(("shutdown.handover_max", quoted("30s")));
    options
}

/// If this environment variable is set, regions are killed instead of shut down gracefully. That loses their uploads
/// and in-flight responses, so failed cases are only printed and do not fail the test.
const KILL_VARIABLE: &str = "LONGSHORE_TEST_KILL";

/// Restarts the regions one at a time until `until`, each at least once. Returns the number of restarts.
async fn rolling_restart(cluster: &SharedCluster, until: Instant) -> usize {
    let is_killed = std::env::var_os(KILL_VARIABLE).is_some();
    let regions = cluster.read().await.regions.len();
    let mut restarts = 0;
    while restarts < regions || Instant::now() < until {
        let region = restarts % regions;
        let mut process = cluster.write().await.take_process(region);
        if is_killed {
            process.kill();
        } else {
            process.terminate();
            let status = process.await_exit(WAIT_TIMEOUT).await;
            assert!(status.success(), "region {region} exited with {status}");
        }
        cluster.write().await.restart(region);
        let cluster = cluster.read().await;
        cluster.await_pushable(&cluster.regions[region]).await;
        drop(cluster);
        restarts += 1;
    }
    restarts
}

struct Workload {
    cluster: SharedCluster,
    address: String,
    cases: Vec<Case>,
    cases_started: AtomicUsize,
    /// The first failure message of each case.
    failed: Mutex<BTreeMap<&'static str, String>>,
    should_stop: AtomicBool,
}

/// Cycles through the cases until the workload is stopped.
async fn run_cases(workload: Arc<Workload>) {
    while !workload.should_stop.load(Ordering::Relaxed) {
        let iteration = workload.cases_started.fetch_add(1, Ordering::Relaxed);
        let (name, case) = workload.cases[iteration % workload.cases.len()];
        let env =
            TestEnv::for_address(workload.cluster.clone(), workload.address.clone(), &format!("{name}-{iteration}"));
        // A case reports failure by panicking.
        if let Err(message) = AssertUnwindSafe(case(Arc::new(env))).catch_unwind().await {
            let message = message.downcast_ref::<String>().cloned().unwrap_or_default();
            workload.failed.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_insert(message);
        }
    }
}

cases! {
    async fn all_cases_pass_during_rolling_restart(env) {
        let until = Instant::now() + Duration::from_secs(scale::scaled(5, 300));
        let addresses = env.cluster.read().await.regions.iter().map(|region| region.http.to_string()).collect();
        let balancer = Balancer::listen_with_health_checks(addresses).await;
        let workload = Arc::new(Workload {
            cluster: env.cluster.clone(),
            address: balancer.address(),
            // Skip the `http_*` cases. They check how a region closes connections, and here clients connect to the load
            // balancer.
            cases: crate::common_cases().into_iter().filter(|(name, _)| !name.starts_with("http_")).collect(),
            cases_started: AtomicUsize::new(0),
            failed: Mutex::default(),
            should_stop: AtomicBool::new(false),
        });
        let mut clients = JoinSet::new();
        for _ in 0..CONCURRENT_CASES {
            clients.spawn(run_cases(workload.clone()));
        }
        let restarts = rolling_restart(&env.cluster, until).await;
        workload.should_stop.store(true, Ordering::Relaxed);
        while let Some(client) = clients.join_next().await {
            client.expect("the client task catches panics");
        }
        let failed = workload.failed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        println!("{} cases ran during {restarts} restarts, {} of them failed", workload.cases_started.load(Ordering::Relaxed), failed.len());
        for (name, message) in &failed {
            println!("{name}: {}", message.lines().take(4).collect::<Vec<_>>().join(" | "));
        }
        assert!(failed.is_empty() || std::env::var_os(KILL_VARIABLE).is_some(), "{failed:?}");
    }
}
