//! Runs the background checks that readiness depends on: both volumes, the siblings and the other regions.

mod current_node;
pub(crate) mod former_nodes;
mod reports;
mod siblings;

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use runtime::{TaskKind, Tasks};

use crate::config::Config;

/// The disk counts as stalled when one operation takes this long and no other write completes meanwhile. Operations
/// that are expected to be slow declare that in advance.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn start(services: Arc<Services>, config: Arc<Config>, tasks: &Tasks) {
    let stop = tasks.token();
    tasks.spawn(TaskKind::Worker, "service checks", async move {
        let data = &config.storage.data;
        let cluster = services.metadata.identity().cluster.to_string();
        tokio::select! {
            () = stop.cancelled() => {}
            () = services.checks.data_volume.run(data.join("identity"), cluster, data.clone()) => {}
            () = services.blobs.probe_disk() => {}
            () = report_blob_stalls(&services) => {}
            () = siblings::watch(&services, &config) => {}
            () = current_node::watch(&services, &config) => {}
            () = former_nodes::watch(&services, &config) => {}
        }
    });
}

/// Tells consensus, because a node whose blob operations hang should not lead.
async fn report_blob_stalls(services: &Services) {
    loop {
        services.metadata.set_blob_disk_responsive(services.blobs.stalled_for() < STALL_THRESHOLD);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
