//! Tracks the free space of the members that keep their replicas on a disk. Peers are asked only on demand.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::DiskSpace;
use domain::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use runtime::TaskKind;
use runtime::clock::{self, Instant};

use super::network;
use crate::context::Context;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Disks {
    context: Context,
    asked_at: Mutex<Option<Instant>>,
    answers: Mutex<Vec<(NodeId, DiskSpace)>>,
}

impl Disks {
    pub(crate) fn new(context: Context) -> Arc<Self> {
        Arc::new(Disks { context, asked_at: Mutex::default(), answers: Mutex::default() })
    }

    /// See [`crate::Handle::disks`].
    pub(crate) fn last_known(self: &Arc<Self>) -> Vec<(NodeId, DiskSpace)> {
        let Context { blobs, cluster, tasks, .. } = &self.context;
        let mut asked_at = self.asked_at.lock();
        if asked_at.is_none_or(|time| time.elapsed() >= REFRESH_INTERVAL) {
            *asked_at = Some(clock::now());
            let disks = Arc::clone(self);
            tasks.spawn(TaskKind::Request, "query disks", async move { disks.refresh().await });
        }
        drop(asked_at);
        let mut disks = self.answers.lock().clone();
        disks.extend(blobs.is_on_disk().then(|| (cluster.node(), blobs.space())));
        disks
    }

    /// Forgets a peer that does not answer, so that a region that is down causes no refusal.
    pub(crate) async fn refresh(&self) {
        let context = &self.context;
        let mut nodes: Vec<NodeId> = context.cluster.peers().unwrap_or_default().iter().map(|peer| peer.node).collect();
        nodes.retain(|node| context.cluster.round_trip(*node).is_some());
        let answers = join_all(nodes.iter().map(|node| network::disk_space(context, *node))).await;
        *self.answers.lock() =
            nodes.iter().zip(answers).filter_map(|(node, answer)| Some((*node, answer.ok()??))).collect();
    }
}
