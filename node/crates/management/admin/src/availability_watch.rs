//! Feeds [`crate::local::availability`] with the state and with the status of the nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::admin::{DamagedReplica, ReplicaDamage};
use runtime::clock;

use crate::phase::Phase;
use crate::readiness::HealthSnapshot;
use crate::types::NodeStatusResponse;
use crate::{Error, Services};

const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Outside a scan, the pause is this multiple of a step's duration, which limits the work to a tenth of one core.
const PAUSE_FACTOR: u32 = 9;
/// How long a request waits for a current report.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);
/// Under load, a peer can miss one status query. Pushes wait that long for their replicas anyway.
const BLOCKED_FOR_MIN: Duration = Duration::from_secs(4);
/// Bounds the size of a node's status.
const DAMAGED_LISTED_MAX: usize = 1000;

/// Keeps the report current. Never returns.
pub(crate) async fn run(services: &Arc<Services>) {
    let mut unblocked_at = clock::now();
    loop {
        let started = clock::now();
        let health = HealthSnapshot::gather(&Phase::Member(Arc::clone(services)));
        let local = NodeStatusResponse {
            problems: health.degraded_reasons(),
            confirm_loss: health.needs_loss_confirmation,
            broken_links: services.metadata.peers.broken_links().iter().map(|node| node.0).collect(),
            damage: Some(local_damage(services)),
            ..NodeStatusResponse::default()
        };
        services.availability.observe(services.metadata.identity().node, Some(&local));
        let result = step(services).await.inspect_err(|error| tracing::debug!(?error, "availability check failed"));
        let is_scanning = result.is_ok() && services.availability.report().status.is_checking;
        if !services.availability.is_root_blocked() {
            unblocked_at = clock::now();
        }
        services.checks.are_pushes_blocked.store(unblocked_at.elapsed() >= BLOCKED_FOR_MIN, Ordering::Relaxed);
        let took = started.elapsed();
        tokio::time::sleep(if is_scanning { took } else { PAUSE_MIN.max(took * PAUSE_FACTOR) }).await;
    }
}

/// Brings the report up to date for a request. Returns false if that failed or takes too long.
pub(crate) async fn refresh(services: &Services) -> bool {
    matches!(tokio::time::timeout(REFRESH_WAIT_MAX, step(services)).await, Ok(Ok(())))
}

pub(crate) fn local_damage(services: &Services) -> ReplicaDamage {
    let damaged = services.replication.health().damaged_replicas(DAMAGED_LISTED_MAX + 1);
    let listed = damaged.iter().take(DAMAGED_LISTED_MAX).map(|(digest, replica)| DamagedReplica {
        digest: digest.to_string(),
        replica: replica.as_bytes().to_vec().into(),
    });
    ReplicaDamage { replicas: listed.collect(), has_more: damaged.len() > DAMAGED_LISTED_MAX }
}

async fn step(services: &Services) -> Result<(), Error> {
    let mut tracker = Arc::clone(&services.availability.tracker).lock_owned().await;
    let conditions = services.availability.conditions();
    services.registry.repairs().set_has_damage(conditions.has_damage());
    let latest = Arc::clone(&services.availability.report);
    let metadata = services.metadata.clone();
    // The task publishes the report itself, because the caller may stop waiting.
    let run = move || {
        let journal = metadata.availability_journal();
        let mut view = metadata.local_view()?;
        let changes = journal.lock().take(view.revision());
        if changes.is_none() {
            journal.lock().subscribe();
            view = metadata.local_view()?;
        }
        if let Some(report) = tracker.step(&view, conditions, changes).inspect_err(|_| journal.lock().unsubscribe())? {
            *latest.lock() = Arc::new(report);
        }
        Ok(())
    };
    runtime::spawn_blocking(run).await?
}
