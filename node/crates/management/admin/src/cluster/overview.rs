//! The cluster status for the console and the management API, which never wait for a peer.
//!
//! A background task keeps each peer's latest answer. A request combines those with the local state, by the same
//! functions as `cluster-cli status`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use futures_util::future::BoxFuture;
use health::aggregate::summarize_regions;
use health::verdict::{Verdict, assess};
use runtime::clock;
use state::view::{Error as StateError, View};
use tokio_util::sync::CancellationToken;

use crate::Services;
use crate::cluster::status::{fill_availability, fill_quorum, member_status, node_status, replicated_status};
use crate::monitor::{Check, Monitor, Overview};
use crate::phase::Phase;
use crate::types::NodeStatusResponse;

/// Requests at the same revision share an overview for this long.
const REUSE_MAX: Duration = Duration::from_millis(200);

impl Monitor {
    /// Returns the background task. `local_status` reports what this node would answer to a peer.
    pub fn run(
        self: Arc<Self>,
        services: Arc<Services>,
        local_status: Arc<dyn Fn() -> NodeStatusResponse + Send + Sync>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        *self.local_status.lock() = Some(local_status);
        Box::pin(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = self.poller.run(&services) => {}
                () = crate::availability_watch::run(&services) => {}
                () = self.scanner.run(&services, &self.poller) => {}
            }
            // The function may own the server, which owns this monitor.
            *self.local_status.lock() = None;
        })
    }

    pub fn overview(&self, services: &Arc<Services>, view: &View) -> Result<Arc<Overview>, StateError> {
        self.poller.demand.record();
        if let Some((at, overview)) = &*self.latest.lock()
            && at.elapsed() < REUSE_MAX
            && overview.cluster.revision == view.revision().0
        {
            return Ok(Arc::clone(overview));
        }
        let overview = Arc::new(self.assemble(services, view)?);
        *self.latest.lock() = Some((clock::now(), Arc::clone(&overview)));
        Ok(overview)
    }

    /// The latest status of each other node that answers.
    pub fn peers(&self, view: &View) -> Result<Vec<NodeStatusResponse>, StateError> {
        self.poller.demand.record();
        Ok(view.nodes()?.iter().filter_map(|node| self.poller.latest(node.id)?.answer.ok()).collect())
    }

    /// Like [`Monitor::overview`], but waits up to `wait` until every node has been checked once.
    pub(crate) async fn checked_overview(
        &self,
        services: &Arc<Services>,
        wait: Duration,
    ) -> Result<Arc<Overview>, StateError> {
        let deadline = clock::now() + wait;
        loop {
            let overview = self.overview(services, &services.metadata.local_view()?)?;
            if overview.verdict != Verdict::Unknown || clock::now() >= deadline {
                return Ok(overview);
            }
            tokio::time::sleep(REUSE_MAX).await;
        }
    }

    fn assemble(&self, services: &Arc<Services>, view: &View) -> Result<Overview, StateError> {
        let phase = Phase::Member(Arc::clone(services));
        let mut response = replicated_status(services, view)?;
        let domains = view.failure_domains()?;
        let mut checks = BTreeMap::new();
        for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
            let answer = if node.id == NodeId(response.answered_by) {
                checks.insert(node.id.0, Check { at: clock::now(), outage: None });
                let report = self.local_status.lock().clone();
                Ok(report.map_or_else(|| node_status(&phase, NodeStatusResponse::default()), |report| report()))
            } else if let Some(poll) = self.poller.latest(node.id) {
                checks.insert(node.id.0, Check { at: poll.at, outage: poll.reported_outage() });
                poll.answer
            } else {
                Err("not checked yet".to_owned())
            };
            response.members.push(member_status(node, &domains, answer));
        }
        fill_availability(&mut response, services, true);
        fill_quorum(&mut response, services, &phase);
        summarize_regions(&mut response);
        let is_complete = !checks.is_empty() && checks.len() == response.members.len();
        let cluster = health::wire::cluster_from_wire(response);
        let (verdict, summary) =
            if is_complete { assess(&cluster) } else { (Verdict::Unknown, "Checking the other regions.".to_owned()) };
        Ok(Overview { cluster, verdict, summary, checks })
    }
}
