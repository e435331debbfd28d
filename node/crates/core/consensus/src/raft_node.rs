//! The running Raft node that higher modules share: a [`Context`], and one component per responsibility.
//!
//! Each component owns its state and holds only the components that it needs. [`RaftNode::new`] wires them together.

mod access;
mod authentication;
mod client_writes;
mod context;
mod disks;
mod fenced;
mod key_directory;
mod leader_check;
mod lifecycle;
mod log_replicas;
mod membership;
mod quorum;
mod rollback_guard;
mod stop_check;
mod topology;
mod transfer;
mod unknown_peers;
mod upgrade;
mod vote_lease;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use domain::Boot;
use runtime::OpaqueArc;
use state::command::StoreClaim;
use tokio::sync::watch;

use self::access::AccessCache;
use self::authentication::PeerAuthenticator;
use self::client_writes::ClientWrites;
use self::disks::DiskHealth;
use self::fenced::FencedNodes;
use self::leader_check::LeaderCheck;
use self::log_replicas::LogReplicas;
use self::quorum::QuorumTracker;
use self::rollback_guard::RollbackGuard;
use self::stop_check::StopCheck;
use self::topology::TopologyCache;
use self::transfer::LeadershipTransfer;
use self::vote_lease::VoteLease;

pub(crate) use self::context::Context;
pub(crate) use self::transfer::Successors;

/// A running node. Cheap to clone. Dereferences to its [`Components`], and through them to its [`Context`].
#[derive(Clone, derive_more::Deref)]
#[deref(forward)]
pub(crate) struct RaftNode(OpaqueArc<Components>);

#[derive(derive_more::Deref)]
pub(crate) struct Components {
    #[deref(forward)]
    context: Arc<Context>,
    pub(crate) disks: Arc<DiskHealth>,
    pub(crate) quorum: Arc<QuorumTracker>,
    pub(crate) leader_check: LeaderCheck,
    pub(crate) vote_lease: VoteLease,
    pub(crate) rollback_guard: RollbackGuard,
    pub(crate) transfer: LeadershipTransfer,
    pub(crate) stop_check: StopCheck,
    pub(crate) topology: Arc<TopologyCache>,
    pub(crate) log_replicas: LogReplicas,
    pub(crate) access: Arc<AccessCache>,
    pub(crate) authenticator: PeerAuthenticator,
    pub(crate) client_writes: ClientWrites,
    /// See [`crate::Handle::leader_placement_transfers`].
    pub(crate) placement_transfers: AtomicU64,
    pub(crate) fenced: FencedNodes,
    pub(crate) claims: watch::Sender<Option<StoreClaim>>,
    /// See [`crate::Writes::previous_boot`].
    pub(crate) previous_boot: Option<Boot>,
}

impl RaftNode {
    pub(crate) fn new(context: Context) -> Self {
        let context = Arc::new(context);
        let vote_lease = VoteLease::new(context.clone());
        let disks = Arc::new(DiskHealth::new(context.clone()));
        let quorum = Arc::new(QuorumTracker::new(context.clone(), disks.clone()));
        let metrics = context.raft.metrics();
        let leader_check = LeaderCheck { context: context.clone(), quorum: quorum.clone(), metrics };
        let topology = Arc::new(TopologyCache::new(context.clone()));
        let access = Arc::new(AccessCache::new(context.state_file.clone(), context.peers.keys().cloned()));
        let store = context.local_view().and_then(|view| view.store(context.identity.store));
        RaftNode(OpaqueArc::new(Components {
            transfer: LeadershipTransfer::new(context.clone(), disks.clone(), quorum.clone()),
            stop_check: StopCheck::new(context.clone(), disks.clone(), quorum.clone(), topology.clone()),
            log_replicas: LogReplicas { context: context.clone(), quorum: quorum.clone(), topology: topology.clone() },
            authenticator: PeerAuthenticator::new(context.clone(), topology.clone(), access.clone()),
            fenced: FencedNodes::new(context.clone()),
            rollback_guard: RollbackGuard::new(context.clone(), quorum.clone()),
            client_writes: ClientWrites::default(),
            placement_transfers: AtomicU64::new(0),
            claims: watch::Sender::new(None),
            previous_boot: store.ok().flatten().map(|row| row.boot),
            context,
            disks,
            quorum,
            leader_check,
            vote_lease,
            topology,
            access,
        }))
    }
}
