//! Cluster status types. The CLI and the management API print them as JSON, so the field names must stay stable.

use derive_more::Display;
pub use proto::admin::{
    AvailabilityStatus as Availability, Link as PeerLink, Problem as NodeProblem, Scrub as ScrubProgress,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::leases::ReadLease;

/// Lifecycle state of a member. A region has the state of its most advanced member.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, JsonSchema)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum RegionState {
    /// Its node is catching up on metadata.
    Joining,
    /// It is fetching the blobs it lacks.
    Backfilling,
    /// In full service.
    Ready,
    /// It is being decommissioned.
    Leaving,
    /// A state this release does not know.
    Unknown,
}

/// Lifecycle phase of a node process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Not yet part of a cluster.
    Unjoined,
    /// Starting its services.
    Starting,
    /// Serving as a cluster member.
    Member,
    /// Shutting down gracefully.
    Draining,
}

/// Cluster status as reported by one node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Cluster {
    pub cluster: String,
    pub revision: u64,
    pub answered_by: u64,
    pub writes_ok: bool,
    /// Why writes are unavailable, or `None` if they are available.
    pub no_writes: Option<String>,
    /// The code of `no_writes`.
    #[serde(skip)]
    pub no_writes_code: Option<String>,
    pub leader: Option<u64>,
    /// The number of Raft voters, including removed nodes that still vote.
    #[serde(skip)]
    pub voters: u32,
    pub format_level: u32,
    pub timing: Option<TimingSetting>,
    pub leader_placement: Option<LeaderPlacement>,
    pub regions: Vec<Region>,
    /// Upstreams, unfinished imports, mirrors and running exports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<proto::admin::RemoteOverview>,
    /// What cannot be pulled or pushed.
    pub availability: Option<Availability>,
}

/// The cluster-wide timing. Nodes with the profile `lan` or `wan` ignore it.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct TimingSetting {
    /// `auto`, `fixed` or `unset`.
    pub mode: String,
    /// The round trip from which timeouts are derived. 0 stands for the shortest timeouts.
    pub round_trip_ms: Option<u32>,
}

/// Where leadership moves.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct LeaderPlacement {
    /// `auto`, `off` or `pinned`.
    pub mode: String,
    /// The region that leadership is pinned to.
    pub region: Option<String>,
}

/// The timeouts in effect on one node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Timeouts {
    pub heartbeat_ms: u64,
    /// How long the leader may be silent before the node starts an election.
    pub election_timeout_ms: u64,
    /// The longest read lease that the node grants as the leader.
    pub read_lease_ms: u64,
    /// How long a pull waits for a linearizable read.
    pub read_wait_ms: u64,
    /// How long a request waits for a failover.
    pub failover_wait_ms: u64,
}

/// A region's state, replication backlog and nodes. [`crate::aggregate`] derives the first two from its members.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Region {
    pub id: u32,
    pub name: String,
    pub state: RegionState,
    pub cordoned: bool,
    pub registry_url: String,
    pub backlog_blobs: u64,
    pub backlog_bytes: u64,
    pub lag_ms: u64,
    pub backfill_blobs_total: u64,
    pub backfill_bytes_total: u64,
    pub lost_blobs: u64,
    pub lost_bytes: u64,
    pub lost: Vec<String>,
    pub witness: bool,
    /// Progress of the decommission scan for last replicas, in thousandths.
    pub leaving_permille: u32,
    /// Under-replicated blobs: only this region holds them, and other regions have yet to fetch them.
    pub alone_blobs: u64,
    pub alone_bytes: u64,
    /// Whether background replication to this region is paused.
    pub paused: bool,
    /// Other regions that store blobs in the same bucket.
    pub beside: Vec<String>,
    pub read_lease: ReadLease,
    /// The members that have a node.
    pub nodes: Vec<Member>,
    /// The names of the members that wait for a node to join, for example after a recovery.
    pub members_without_node: Vec<String>,
}

/// A member of a region, its node, and the status that the node reported.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Member {
    pub node: u64,
    /// The member's name. It stays the same when the node is replaced.
    #[serde(rename = "member")]
    pub name: String,
    #[serde(rename = "member_id")]
    pub id: u32,
    /// The availability zone.
    pub zone: Option<String>,
    pub peer_address: String,
    pub votes: bool,
    /// The node does not vote yet, but is due to be promoted.
    pub awaits_vote: bool,
    pub state: RegionState,
    pub cordoned: bool,
    /// Background replication to the member is paused.
    pub paused: bool,
    pub registry_url: String,
    /// Blobs that the member has yet to fetch.
    pub backlog_blobs: u64,
    pub backlog_bytes: u64,
    /// The age of the oldest blob in the backlog.
    pub lag_ms: u64,
    pub backfill_blobs_total: u64,
    pub backfill_bytes_total: u64,
    /// Progress of a decommission, in thousandths.
    pub leaving_permille: u32,
    pub read_lease: ReadLease,
    pub status: Option<Node>,
    pub unreachable: Option<String>,
}

impl Member {
    /// True if the node responded, and with the id in its membership record.
    pub fn is_reachable(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.node == self.node)
    }

    /// The time until the backlog is fetched at the current rate. `None` if nothing is being fetched.
    pub fn eta_ms(&self) -> Option<u64> {
        let rate = self.status.as_ref()?.fetch_bytes_per_second;
        let is_fetching = rate >= 1.0 && self.backlog_bytes > 0 && !self.paused;
        is_fetching.then(|| (self.backlog_bytes as f64 * 1000.0 / rate) as u64)
    }
}

/// A member with its region, whether or not it has a node.
#[derive(Clone, Copy, Debug)]
pub struct MemberEntry<'a> {
    pub region: &'a Region,
    pub name: &'a str,
    /// `None` while the member has no node.
    pub member: Option<&'a Member>,
}

impl<'a> MemberEntry<'a> {
    /// The status of the member's node, if it responded.
    pub fn node(self) -> Option<&'a Node> {
        self.member?.status.as_ref()
    }
}

/// A node's self-reported status.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Node {
    pub phase: Phase,
    pub node: u64,
    pub region: String,
    pub member: String,
    /// The availability zone.
    pub zone: Option<String>,
    pub cluster: String,
    pub version: String,
    /// The program's source commit, and the highest format level that it supports.
    pub commit: Option<String>,
    pub format_level_max: Option<u32>,
    pub process_id: u64,
    pub uptime_ms: u64,
    pub registry_url: String,
    pub peer_address: String,
    pub insecure: bool,
    pub keys_in_clear: bool,
    pub profile: String,
    pub timeouts: Option<Timeouts>,
    pub leader: Option<u64>,
    pub is_leader: bool,
    pub quorum_heard: bool,
    pub quorum_lost_ms: Option<u64>,
    /// How far the node's clock is ahead of the answering node's, to within a second.
    pub clock_offset_ms: i64,
    /// The nodes that have not answered this one for several seconds.
    pub unreachable_nodes: Vec<u64>,
    /// The nodes that are running, but to which this one cannot connect directly.
    pub broken_links: Vec<u64>,
    /// The registry's DNS name. Empty unless it has one, and the node checks the health of the regions.
    pub dns_name: String,
    /// The regions that the node leaves out of its DNS answers, each with the reason.
    pub dns_exclusions: std::collections::BTreeMap<String, String>,
    /// The status shows these combined, as `name_checks`.
    #[serde(skip)]
    pub name_report: Option<proto::admin::NameReport>,
    pub term: u64,
    pub applied: u64,
    pub committed: u64,
    pub format_level: u32,
    pub state_hash: String,
    pub state_hash_index: u64,
    pub store_open: bool,
    pub disk_total_bytes: u64,
    pub disk_free_bytes: u64,
    pub disk_reserve_bytes: u64,
    pub fetches: u64,
    pub fetched_bytes: u64,
    pub fetched_blobs: u64,
    pub fetch_failures: u64,
    pub copies_damaged: u64,
    pub fetch_bytes_per_second: f64,
    pub confirm_loss: bool,
    pub scrub: ScrubProgress,
    pub last_log_term: u64,
    pub last_log_index: u64,
    pub impaired: Vec<String>,
    pub links: Vec<PeerLink>,
    pub remarks: Vec<String>,
    /// The entries of `impaired` and `remarks`, with their codes.
    pub problems: Vec<NodeProblem>,
    pub warnings: Vec<NodeProblem>,
    /// Null if the node takes no scheduled backups.
    pub backups: Option<BackupSchedule>,
    /// The cluster has images outside its caches, and the node expects it to have a backup.
    pub needs_backup: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct BackupSchedule {
    pub interval_ms: u64,
    /// The age of the node's newest complete backup.
    pub last_ago_ms: Option<u64>,
    /// False if the backups hold only the metadata.
    pub stores_blobs: bool,
    /// How many backups the node keeps.
    pub keep: Option<u64>,
    /// The blobs that the newest backup may still lack.
    pub pending_blobs: u64,
    pub pending_bytes: u64,
    /// The prefixes whose blobs strict residency keeps out of the backups.
    pub left_out: Vec<String>,
}

impl Region {
    /// The status of the region's first reachable node, if any.
    pub fn node(&self) -> Option<&Node> {
        self.nodes.iter().find_map(|member| member.status.as_ref())
    }

    /// The members that have a node, and then the others.
    pub fn members(&self) -> impl Iterator<Item = MemberEntry<'_>> + Clone {
        let joined = self.nodes.iter().map(|member| (member.name.as_str(), Some(member)));
        let waiting = self.members_without_node.iter().map(|name| (name.as_str(), None));
        joined.chain(waiting).map(move |(name, member)| MemberEntry { region: self, name, member })
    }

    pub fn member(&self, name: &str) -> Option<MemberEntry<'_>> {
        self.members().find(|entry| entry.name == name)
    }

    /// False if the only member has the region's name. Messages and tables then do not mention members.
    pub fn has_named_members(&self) -> bool {
        self.members().any(|entry| entry.name != self.name)
    }

    /// For example `2/3 nodes`: the members that responded, and all members.
    pub fn describe_nodes(&self) -> String {
        let total = self.members().count();
        let up = self.members().filter_map(MemberEntry::node).count();
        format!("{up}/{total} {}", if total == 1 { "node" } else { "nodes" })
    }

    /// The time until the slowest member has fetched its backlog. `None` if nothing is being fetched.
    pub fn eta_ms(&self) -> Option<u64> {
        self.nodes.iter().filter_map(Member::eta_ms).max()
    }

    /// True if the region counts towards the Raft quorum.
    pub fn has_voter(&self) -> bool {
        self.nodes.iter().any(|member| member.votes)
    }
}

impl Cluster {
    /// True while the answering node may not have found every image that cannot be pulled.
    pub fn is_checking_images(&self) -> bool {
        self.availability.as_ref().is_some_and(|status| status.is_checking)
    }

    pub fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    pub fn region_of(&self, node: u64) -> Option<&Region> {
        self.regions.iter().find(|region| region.nodes.iter().any(|member| member.node == node))
    }

    /// The members of all regions.
    pub fn members(&self) -> impl Iterator<Item = MemberEntry<'_>> + Clone {
        self.regions.iter().flat_map(Region::members)
    }

    pub fn member_of(&self, node: u64) -> Option<&Member> {
        self.members().filter_map(|entry| entry.member).find(|member| member.node == node)
    }

    /// The status of every node that responded.
    pub fn reachable_nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.members().filter_map(MemberEntry::node)
    }

    /// True if any region [has named members](Region::has_named_members).
    pub fn has_named_members(&self) -> bool {
        self.regions.iter().any(Region::has_named_members)
    }

    /// True while a node that is up and has the metadata is due to be promoted to a voter.
    pub fn is_vote_pending(&self) -> bool {
        let mut members = self.members().filter_map(|entry| entry.member);
        members.any(|member| member.awaits_vote && member.is_reachable() && member.state != RegionState::Joining)
    }

    pub fn leader_region(&self) -> Option<&Region> {
        self.region_of(self.leader?)
    }

    /// The number of regions with a reachable node.
    pub fn regions_up(&self) -> usize {
        self.regions.iter().filter(|region| region.node().is_some()).count()
    }

    /// True if any reachable node accepts unauthenticated connections on its peer port.
    pub fn has_insecure_node(&self) -> bool {
        self.reachable_nodes().any(|node| node.insecure)
    }
}

/// A member without a name of its own has the name of its region.
pub fn member_name<'a>(region: &'a str, member: &'a str) -> &'a str {
    if member.is_empty() { region } else { member }
}

/// For example `paris (paris-2)`, or only `paris` if the member has that name.
pub fn describe_member(region: &str, member: &str) -> String {
    if member_name(region, member) == region { region.to_owned() } else { format!("{region} ({member})") }
}

/// The options that select a member in `init`, `join` and `longshore-node restore`.
pub fn member_options(region: &str, member: &str) -> String {
    if member == region { format!("--region {region}") } else { format!("--region {region} --member {member}") }
}

/// Abbreviates a cluster id for display.
pub fn short_cluster_id(id: &str) -> String {
    format!("c-{}", id.get(..6).unwrap_or(id))
}
