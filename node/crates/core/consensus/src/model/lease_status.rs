//! What a node reports about read leases.

use std::time::Duration;

use domain::NodeId;

/// Which leases a node relies on for linearizable reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaseMode {
    /// The leader lease while it leads, and a read lease while it follows.
    #[default]
    All,
    /// Only the leader lease. As the leader, it still grants read leases to the nodes that ask.
    Leader,
    /// None, and it grants none, because its clock is not trusted.
    Off,
}

/// Whether a follower holds a read lease according to the leader, or why it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// Writes wait for this node.
    Held,
    /// Writes wait for this node, because it may hold a lease from an earlier leader.
    Inherited,
    /// It delayed a write, and must stay healthy for `remaining` before it gets another lease.
    Suspended { remaining: Duration },
    /// Its member is excluded, cordoned, a witness, leaving or not ready yet.
    Ineligible,
    /// It asks for no lease, because of its `reads.lease` setting or because it is stopping.
    Declined,
    /// It has not answered a heartbeat recently.
    Unreachable,
    /// Its log is behind.
    Lagging,
    /// The leader grants no leases, because of its `reads.lease` setting.
    Disabled,
    /// It gets a lease once an election or a membership change has completed.
    Pending,
}

/// The leader's record of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberLease {
    pub node: NodeId,
    pub state: LeaseState,
    /// How long a lease for this node lasts, and therefore the longest pause that its failure causes.
    pub duration: Duration,
    /// How long the oldest pending write has waited for this node, counted from the first follower's acknowledgement.
    pub write_wait: Option<Duration>,
    /// How often this process has suspended the node.
    pub suspensions: u64,
}

/// See [`crate::Reads::lease_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    pub mode: LeaseMode,
    /// True if this node can serve linearizable reads without a round trip, as the leader or under a read lease.
    pub is_held: bool,
    /// The longest lease that this node grants as the leader.
    pub duration: Duration,
    /// Linearizable reads served under a read lease since startup.
    pub leased_reads: u64,
    /// Linearizable reads served through a read index since startup. This includes the leader's own reads.
    pub read_index_reads: u64,
    /// The other nodes. Empty unless this node is the leader.
    pub members: Vec<MemberLease>,
}
