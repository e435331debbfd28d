//! The inputs of the leader's lease table, from Raft and the replicated state.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::NodeId;

use crate::raft::types::LogId;

/// It may be out of date: a holder checks the membership itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct GrantPolicy {
    /// The other nodes of the latest and the committed membership.
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) eligible: BTreeSet<NodeId>,
    /// The lease of the nearest holder.
    pub(crate) duration_min: Duration,
    /// The longest lease. If this node restarts, it reports its leases as valid for this long.
    pub(crate) duration_max: Duration,
    pub(crate) granting: Granting,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Granting {
    Disabled,
    #[default]
    Pending,
    /// `committed` is an entry of this leader, and `voters` is the membership at that entry.
    Enabled {
        committed: LogId,
        voters: Vec<BTreeSet<NodeId>>,
    },
}

impl GrantPolicy {
    /// Empty unless granting is enabled.
    pub(super) fn voters(&self) -> &[BTreeSet<NodeId>] {
        match &self.granting {
            Granting::Enabled { voters, .. } => voters,
            Granting::Disabled | Granting::Pending => &[],
        }
    }
}
