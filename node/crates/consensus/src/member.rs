//! The running member that higher modules share: a [`Context`], and one component per responsibility.
//!
//! Each component owns its state and holds only the components that it needs. [`Member::new`] wires them together.

mod access;
mod authentication;
mod context;
mod disks;
mod fenced;
mod key_directory;
mod leader_check;
mod lifecycle;
mod log_replicas;
mod membership;
mod quorum;
mod topology;
mod transfer;
mod unknown_peers;
mod vote_lease;

use std::ops::Deref;
use std::sync::Arc;

use state::command::StoreClaim;
use tokio::sync::watch;

use self::access::AccessCache;
use self::authentication::PeerAuthenticator;
pub(crate) use self::context::Context;
use self::disks::DiskHealth;
use self::fenced::FencedNodes;
use self::leader_check::LeaderCheck;
use self::log_replicas::LogReplicas;
use self::quorum::QuorumTracker;
use self::topology::TopologyCache;
use self::transfer::LeadershipTransfer;
pub(crate) use self::transfer::Successors;
use self::vote_lease::VoteLease;

/// A running member. Cheap to clone. Dereferences to its [`Context`].
#[derive(Clone)]
pub(crate) struct Member(Arc<Components>);

struct Components {
    context: Arc<Context>,
    disks: Arc<DiskHealth>,
    quorum: Arc<QuorumTracker>,
    leader_check: LeaderCheck,
    vote_lease: VoteLease,
    transfer: LeadershipTransfer,
    topology: Arc<TopologyCache>,
    log_replicas: LogReplicas,
    access: Arc<AccessCache>,
    authenticator: PeerAuthenticator,
    fenced: FencedNodes,
    claims: watch::Sender<Option<StoreClaim>>,
}

impl Deref for Member {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.0.context
    }
}

impl Member {
    pub(crate) fn new(context: Context) -> Self {
        let context = Arc::new(context);
        let vote_lease = VoteLease::new(context.clone());
        let disks = Arc::new(DiskHealth::new(context.clone()));
        let quorum = Arc::new(QuorumTracker::new(context.clone(), disks.clone()));
        let leader_check = LeaderCheck { context: context.clone(), quorum: quorum.clone() };
        let topology = Arc::new(TopologyCache::new(context.clone()));
        let access = Arc::new(AccessCache::new(context.state_file().clone(), context.peers().keys().cloned()));
        Member(Arc::new(Components {
            transfer: LeadershipTransfer { context: context.clone(), disks: disks.clone(), quorum: quorum.clone() },
            log_replicas: LogReplicas { context: context.clone(), quorum: quorum.clone(), topology: topology.clone() },
            authenticator: PeerAuthenticator::new(context.clone(), topology.clone(), access.clone()),
            fenced: FencedNodes::new(context.clone()),
            claims: watch::Sender::new(None),
            context,
            disks,
            quorum,
            leader_check,
            vote_lease,
            topology,
            access,
        }))
    }

    pub(crate) fn disks(&self) -> &DiskHealth {
        &self.0.disks
    }

    pub(crate) fn quorum(&self) -> &QuorumTracker {
        &self.0.quorum
    }

    pub(crate) fn leader_check(&self) -> &LeaderCheck {
        &self.0.leader_check
    }

    pub(crate) fn vote_lease(&self) -> &VoteLease {
        &self.0.vote_lease
    }

    pub(crate) fn transfer(&self) -> &LeadershipTransfer {
        &self.0.transfer
    }

    pub(crate) fn topology(&self) -> &TopologyCache {
        &self.0.topology
    }

    pub(crate) fn log_replicas(&self) -> &LogReplicas {
        &self.0.log_replicas
    }

    pub(crate) fn access(&self) -> &AccessCache {
        &self.0.access
    }

    pub(crate) fn authenticator(&self) -> &PeerAuthenticator {
        &self.0.authenticator
    }

    pub(crate) fn fenced(&self) -> &FencedNodes {
        &self.0.fenced
    }

    pub(crate) fn claims(&self) -> &watch::Sender<Option<StoreClaim>> {
        &self.0.claims
    }
}
