//! Samples each node's Raft status and state hash.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tests::admin::Admin;

use super::RegionEndpoints;
use crate::checker::count_states;
use crate::clock::Clock;
use crate::coverage::Progress;
use crate::observations::StateSample;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(400);

/// Samples all nodes until stopped.
pub(super) async fn run(
    regions: Vec<RegionEndpoints>,
    clock: Clock,
    is_stopped: Arc<AtomicBool>,
    progress: Progress,
) -> Vec<StateSample> {
    let mut samples = Vec::new();
    while !is_stopped.load(Ordering::Relaxed) {
        samples.extend(sample_all(&regions, clock).await);
        count_states(&progress, &samples);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    samples
}

pub(super) async fn sample_all(regions: &[RegionEndpoints], clock: Clock) -> Vec<StateSample> {
    let sample = |(region_index, endpoints): (usize, RegionEndpoints)| async move {
        let status = Admin::connect(&endpoints.admin).await?.node_status().await?;
        let (index, hash) = status.state_hash;
        let hash = (index, hash.iter().map(|byte| format!("{byte:02x}")).collect());
        let (node, term, is_leader, applied) = (status.node, status.term, status.is_leader, status.applied);
        Ok::<_, String>(StateSample { at: clock.now(), region_index, node, term, is_leader, applied, hash })
    };
    let results = futures_util::future::join_all(regions.iter().cloned().enumerate().map(sample)).await;
    // Skip unreachable nodes.
    results.into_iter().flatten().collect()
}

/// Succeeds if every region is reachable, ready and has an empty backlog.
pub(super) async fn check_replicated(regions: &[RegionEndpoints]) -> Result<(), String> {
    let mut missing = "no region is reachable".to_owned();
    for endpoints in regions {
        let Ok(mut admin) = Admin::connect(&endpoints.admin).await else { continue };
        let Ok(status) = admin.cluster_status().await else { continue };
        if status.leader == 0 || !status.unreachable.is_empty() {
            missing = format!("no leader, or unreachable nodes: {:?}", status.unreachable);
            continue;
        }
        let behind = status.regions.iter().find(|region| region.backlog_blobs > 0 || !region.is_ready);
        return behind.map_or(Ok(()), |region| Err(format!("{} lacks {} blobs", region.name, region.backlog_blobs)));
    }
    Err(missing)
}
