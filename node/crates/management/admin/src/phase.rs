//! The node's lifecycle phase, and the services that run once it is a member.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError};
use state::command::{AuthChange, Command};
use tokio::sync::watch;

use crate::Error;

/// Handles of the services that run once the node is a member.
pub struct Services {
    /// Raft and the replicated state.
    pub metadata: consensus::Handle,
    /// The local blob store.
    pub blobs: blobs::Handle,
    /// Blob replication between members.
    pub replication: replication::Handle,
    /// Pushes and pulls.
    pub registry: registry::Handle,
    /// Signature checks and scan documents.
    pub gates: gates::Gates,
    /// Events and webhooks.
    pub events: events::Handle,
    /// The manifest requests that this node has served.
    pub pulls: pull_log::PullLog,
    /// The pull-through cache.
    pub cache: cache::Handle,
    /// Imports from other registries and from files.
    pub imports: import::Handle,
    /// Push replication to other registries.
    pub mirrors: mirror::Handle,
    /// The state of scheduled backups.
    pub backups: crate::local::backups::Backups,
    /// Running and recent exports.
    pub exports: crate::local::export_activity::Exports,
    /// The scan workers that use this node.
    pub scan_activity: crate::local::scan_activity::ScanActivity,
    /// Parsed config blobs and charts.
    pub contents: crate::local::contents::Cache,
    /// The index for listings and search.
    pub inventory: crate::local::inventory_index::Cache,
    /// The index for searches by advisory and package.
    pub findings: crate::local::findings_index::Index,
    /// Which images can be pulled, and which prefixes take pushes.
    pub availability: crate::local::availability::Availability,
    /// Inputs of readiness that background tasks keep current.
    pub checks: crate::local::service::ServiceChecks,
    /// How long the node authorizes registry clients without quorum. `None` is no limit.
    pub stale_permissions_max: Option<Duration>,
}

impl Services {
    /// Proposes an operator's command, and returns its revision.
    #[boxed]
    pub async fn execute(&self, origin: Origin, command: Command) -> Result<u64, Error> {
        let applied = self.metadata.propose(origin, command).await;
        Ok(applied.map_err(|error| self.explain(error))?.revision.0)
    }

    pub(crate) async fn change_auth(&self, origin: Origin, change: AuthChange) -> Result<u64, Error> {
        self.execute(origin, Command::Auth(change)).await
    }

    /// The other nodes that have not been removed.
    pub(crate) fn peer_nodes(&self) -> Result<Vec<state::rows::Node>, Error> {
        let mut nodes = self.metadata.local_view()?.nodes()?;
        nodes.retain(|node| !node.removed && node.id != self.metadata.identity().node);
        Ok(nodes)
    }

    pub(crate) fn explain(&self, error: ProposeError) -> Error {
        match self.metadata.local_view() {
            Ok(view) => Error::with_names(error, &view),
            Err(_) => error.into(),
        }
    }
}

#[derive(Clone, Default)]
pub enum Phase {
    /// The node has no identity and waits for `init` or `join`.
    Unjoined,
    /// Reading the identity, bootstrapping, joining or starting the services.
    #[default]
    Starting,
    /// All services are running.
    Member(Arc<Services>),
    /// Shutting down gracefully.
    Draining(Option<Arc<Services>>),
}

impl Phase {
    pub fn services(&self) -> Option<Arc<Services>> {
        match self {
            Phase::Unjoined | Phase::Starting => None,
            Phase::Member(services) => Some(Arc::clone(services)),
            Phase::Draining(services) => services.clone(),
        }
    }

    /// The services, for an operation that only a cluster member can perform.
    pub fn require_services(&self) -> Result<Arc<Services>, Error> {
        let hint = "select another node with --endpoint, or run `cluster-cli init` or `cluster-cli join` on this one";
        self.services().ok_or_else(|| Error::unavailable("this node is not in a cluster yet", hint))
    }
}

/// The current phase. Cheap to clone.
#[derive(Clone, Default)]
pub struct PhaseCell(watch::Sender<Phase>);

impl PhaseCell {
    pub fn get(&self) -> Phase {
        self.0.borrow().clone()
    }

    /// Waits until the node is a member.
    #[boxed]
    pub async fn wait_for_services(&self) -> Option<Arc<Services>> {
        self.0.subscribe().wait_for(|phase| phase.services().is_some()).await.ok()?.services()
    }

    pub fn is_draining(&self) -> bool {
        matches!(*self.0.borrow(), Phase::Draining(_))
    }

    /// True if connected clients should move to another node.
    pub fn sheds_clients(&self) -> bool {
        match &*self.0.borrow() {
            Phase::Member(services) => services.checks.sheds_clients.load(Ordering::Relaxed),
            phase => matches!(phase, Phase::Draining(_)),
        }
    }

    /// Changes the phase, unless the node is already draining.
    pub fn set(&self, next: Phase) {
        self.0.send_modify(|phase| {
            if !matches!(phase, Phase::Draining(_)) {
                *phase = next;
            }
        });
    }

    pub fn drain(&self) {
        self.0.send_modify(|phase| *phase = Phase::Draining(phase.services()));
    }
}
