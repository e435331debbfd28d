//! Cluster status types. `status` and `regions` print them as JSON, so the field names must stay stable.

use serde::Serialize;

/// Lifecycle state of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RegionState {
    /// The region's node is catching up on metadata.
    Joining,
    /// The region is fetching the blobs it lacks.
    Backfilling,
    /// In full service.
    Ready,
    /// The region is being decommissioned.
    Leaving,
    /// A state this release does not know.
    Unknown,
}

impl RegionState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            RegionState::Joining => "joining",
            RegionState::Backfilling => "backfilling",
            RegionState::Ready => "ready",
            RegionState::Leaving => "leaving",
            RegionState::Unknown => "unknown",
        }
    }
}

/// Lifecycle phase of a node process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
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
pub(crate) struct Cluster {
    pub(crate) cluster: String,
    pub(crate) revision: u64,
    pub(crate) answered_by: u64,
    pub(crate) writes_ok: bool,
    /// Why writes are unavailable, or `None` if they are available.
    pub(crate) no_writes: Option<String>,
    /// The code of `no_writes`. Older nodes do not send it.
    #[serde(skip)]
    pub(crate) no_writes_code: Option<String>,
    pub(crate) leader: Option<u64>,
    pub(crate) format_level: u32,
    pub(crate) regions: Vec<Region>,
}

/// A region's state, replication backlog and nodes.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Region {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) state: RegionState,
    pub(crate) cordoned: bool,
    pub(crate) registry_url: String,
    pub(crate) backlog_blobs: u64,
    pub(crate) backlog_bytes: u64,
    pub(crate) lag_ms: u64,
    pub(crate) backfill_blobs_total: u64,
    pub(crate) backfill_bytes_total: u64,
    pub(crate) lost_blobs: u64,
    pub(crate) lost_bytes: u64,
    pub(crate) lost: Vec<String>,
    pub(crate) witness: bool,
    /// Progress of the decommission scan for last replicas, in thousandths.
    pub(crate) leaving_permille: u32,
    /// Under-replicated blobs: only this region holds them, and other regions have yet to fetch them.
    pub(crate) alone_blobs: u64,
    pub(crate) alone_bytes: u64,
    /// Whether background replication to this region is paused.
    pub(crate) paused: bool,
    /// Other regions that store blobs in the same bucket.
    pub(crate) beside: Vec<String>,
    pub(crate) nodes: Vec<Member>,
}

/// A node's membership record and self-reported status.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Member {
    pub(crate) node: u64,
    pub(crate) peer_address: String,
    pub(crate) votes: bool,
    pub(crate) status: Option<Node>,
    pub(crate) unreachable: Option<String>,
}

impl Member {
    /// True if the node responded, and with the id in its membership record.
    pub(crate) fn is_reachable(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.node == self.node)
    }
}

/// A node's self-reported status.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Node {
    pub(crate) phase: Phase,
    pub(crate) node: u64,
    pub(crate) region: String,
    pub(crate) cluster: String,
    pub(crate) version: String,
    /// The program's source commit, and the highest format level that it supports. Older nodes send neither.
    pub(crate) commit: Option<String>,
    pub(crate) format_level_max: Option<u32>,
    pub(crate) process_id: u64,
    pub(crate) uptime_ms: u64,
    pub(crate) registry_url: String,
    pub(crate) peer_address: String,
    pub(crate) insecure: bool,
    pub(crate) keys_in_clear: bool,
    pub(crate) profile: String,
    pub(crate) leader: Option<u64>,
    pub(crate) is_leader: bool,
    pub(crate) quorum_heard: bool,
    pub(crate) quorum_lost_ms: Option<u64>,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    pub(crate) committed: u64,
    pub(crate) format_level: u32,
    pub(crate) state_hash: String,
    pub(crate) state_hash_index: u64,
    pub(crate) store_open: bool,
    pub(crate) disk_total_bytes: u64,
    pub(crate) disk_free_bytes: u64,
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) fetches: u64,
    pub(crate) fetched_bytes: u64,
    pub(crate) fetched_blobs: u64,
    pub(crate) fetch_failures: u64,
    pub(crate) copies_damaged: u64,
    pub(crate) fetch_bytes_per_second: f64,
    pub(crate) confirm_loss: bool,
    pub(crate) scrub: ScrubProgress,
    pub(crate) last_log_term: u64,
    pub(crate) last_log_index: u64,
    pub(crate) impaired: Vec<String>,
    pub(crate) links: Vec<PeerLink>,
    pub(crate) remarks: Vec<String>,
    /// The entries of `impaired` and `remarks`, with their codes. Older nodes send only the texts.
    pub(crate) problems: Vec<NodeProblem>,
    pub(crate) warnings: Vec<NodeProblem>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct NodeProblem {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// Latency and throughput that a node measured to one peer.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct PeerLink {
    pub(crate) node: u64,
    /// `None` if there was no recent contact with the peer.
    pub(crate) round_trip_us: Option<u64>,
    pub(crate) bytes_per_second: f64,
    pub(crate) bytes: u64,
}

/// Progress of a node's scrub, which rereads every replica to detect corruption.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct ScrubProgress {
    /// Progress of the current pass in thousandths, or `None` between passes.
    pub(crate) permille: Option<u32>,
    /// Time since the last complete pass.
    pub(crate) finished_ago_ms: Option<u64>,
    pub(crate) copies: u64,
    pub(crate) damaged: u64,
}

impl Region {
    /// The status of the region's first reachable node, if any.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.nodes.iter().find_map(|member| member.status.as_ref())
    }

    /// True if the region counts towards the Raft quorum.
    pub(crate) fn has_voter(&self) -> bool {
        self.nodes.iter().any(|member| member.votes)
    }
}

impl Cluster {
    pub(crate) fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    pub(crate) fn region_of(&self, node: u64) -> Option<&Region> {
        self.regions.iter().find(|region| region.nodes.iter().any(|member| member.node == node))
    }

    /// The number of regions with a reachable node.
    pub(crate) fn regions_up(&self) -> usize {
        self.regions.iter().filter(|region| region.node().is_some()).count()
    }

    /// True if any reachable node accepts unauthenticated connections on its peer port.
    pub(crate) fn has_insecure_node(&self) -> bool {
        let members = self.regions.iter().flat_map(|region| &region.nodes);
        members.filter_map(|member| member.status.as_ref()).any(|node| node.insecure)
    }
}

/// Abbreviates a cluster id for display.
pub(crate) fn short_cluster_id(id: &str) -> String {
    format!("c-{}", id.get(..6).unwrap_or(id))
}

#[cfg(test)]
pub(crate) mod tests;
