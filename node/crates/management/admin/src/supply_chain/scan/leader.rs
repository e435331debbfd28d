//! The leader's part in scanning: it advances backfills, and keeps a database in a pull-through cache current.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use runtime::clock::{self, Instant};
use state::command::ScanChange;
use state::rows::{DatabaseReference, DatabaseSource};
use tokio_util::sync::CancellationToken;

use super::database::references;
use super::worker::propose;
use crate::types::WarmUpstreamRequest;
use crate::{Error, Services};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Between the steps of a backfill, so that other proposals are not starved.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// The upstream is asked as often as its TTL says, within these bounds.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_hours(1);

/// Runs until shutdown.
#[boxed]
pub async fn run(services: Arc<Services>, shutdown: CancellationToken) {
    let work = async { tokio::join!(advance_backfills(&services), refresh_databases(&services)) };
    shutdown.run_until_cancelled(work).await;
}

fn is_leading(services: &Services) -> bool {
    let quorum = services.metadata.quorum();
    quorum.is_leader && quorum.has_quorum
}

async fn advance_backfills(services: &Services) {
    loop {
        let is_due = is_leading(services)
            && services.metadata.local_view().and_then(|view| view.is_scan_backfill_running()).unwrap_or(false);
        let has_advanced = is_due && propose(services, Origin::system(), ScanChange::AdvanceBackfill).await.is_ok();
        tokio::time::sleep(if has_advanced { STEP_PAUSE } else { POLL_INTERVAL }).await;
    }
}

/// No client pulls the database, so without this a cache would never notice that its tag has moved.
async fn refresh_databases(services: &Services) {
    // What was fetched last, and when to ask again.
    let mut schedule: Option<(DatabaseSource, Instant)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let row = services.metadata.local_view().and_then(|view| view.scan_database());
        let Some(source) = row.ok().and_then(|row| row.source) else { continue };
        if schedule.as_ref().is_some_and(|(fetched, due)| *fetched == source && clock::now() < *due) {
            continue;
        }
        let mut intervals = Vec::new();
        for reference in references(&source) {
            intervals.extend(refresh(services, reference).await.unwrap_or_default());
        }
        schedule = intervals.into_iter().min().map(|interval| (source, clock::now() + interval));
    }
}

/// Returns the time until the next refresh, or `None` if this node has nothing to fetch.
async fn refresh(services: &Services, database: &DatabaseReference) -> Result<Option<Duration>, Error> {
    let name = database.repository.as_str();
    // Strict residency may exclude the leader, so every node inside it fetches. The cache downloads only once.
    let is_resident = {
        let zones = services.metadata.zones()?;
        zones.of(name).is_strict && zones.of(name).permits(services.metadata.region())
    };
    if !is_leading(services) && !is_resident {
        return Ok(None);
    }
    let source = services.cache.sources().resolve(&database.repository).ok().flatten();
    let Some(source) = source.filter(|source| !source.is_fallback()) else { return Ok(None) };
    let request = WarmUpstreamRequest {
        repository: name.to_owned(),
        reference: database.reference.to_string(),
        platforms: Vec::new(),
    };
    if let Err(error) = Box::pin(services.cache.warm(Origin::system(), request)).await {
        tracing::info!(%database, %error, "advisory database was not fetched from its upstream; will retry");
    }
    Ok(Some(Duration::from_millis(source.remote.settings.ttl_ms).clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX)))
}
