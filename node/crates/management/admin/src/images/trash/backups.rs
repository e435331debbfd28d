//! Tells a purge how long the backups of all members keep what it removes.

use std::time::Duration;

use runtime::clock;

use crate::types::NodeStatusResponse;
use crate::{Services, peers};

/// A cache, so that a purge of many repositories asks the other nodes once.
const RETENTION_AGE_MAX: Duration = Duration::from_secs(10);

/// Says until when backups hold what is purged now. `None` if no member takes any.
pub(super) async fn describe_retention(services: &Services) -> Option<String> {
    let mut cached = services.backups.retention.lock().await;
    if let Some((_, sentence)) = cached.clone().filter(|(at, _)| at.elapsed() < RETENTION_AGE_MAX) {
        return sentence;
    }
    let mut statuses = peers::poll_peers(services).await.unwrap_or_default();
    let have_all_answered = services.peer_nodes().is_ok_and(|nodes| nodes.len() == statuses.len());
    let mut own = NodeStatusResponse::default();
    services.backups.describe(&mut own);
    statuses.push(own);
    let nodes = Vec::from_iter(statuses.into_iter().map(health::wire::node_from_wire));
    let sentence = health::backups::describe_retention(&nodes, have_all_answered, clock::wall_ms());
    *cached = Some((clock::now(), sentence.clone()));
    sentence
}
