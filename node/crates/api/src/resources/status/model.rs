//! The JSON form of the cluster's status.

use health::cluster::{self, Cluster, LeaderPlacement, Member, PeerLink, RegionState, TimingSetting};
use health::leases::ReadLease;
use health::verdict::Verdict;
use schemars::JsonSchema;
use serde::Serialize;

/// The health of the cluster. Figures need the role `view`, unless the registry requires no login.
#[derive(Serialize, JsonSchema)]
pub struct Status {
    pub verdict: Verdict,
    /// The verdict in one sentence.
    pub summary: String,
    pub writes_ok: bool,
    #[serde(flatten)]
    pub figures: Option<ClusterFigures>,
    pub regions: Vec<Region>,
    /// The findings that make the verdict other than `ok`.
    pub problems: Vec<Problem>,
    pub warnings: Vec<Problem>,
    /// Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availability: Option<cluster::Availability>,
}

#[derive(Serialize, JsonSchema)]
pub struct ClusterFigures {
    pub cluster: String,
    pub revision: u64,
    /// The id of the node that answered.
    pub answered_by: u64,
    /// Why writes are unavailable.
    pub no_writes: Option<String>,
    /// The id of the leader's node.
    pub leader: Option<u64>,
    pub format_level: u32,
    /// Null until all nodes support it.
    pub timing: Option<TimingSetting>,
    /// Null until all nodes support it.
    pub leader_placement: Option<LeaderPlacement>,
}

#[derive(Serialize, JsonSchema)]
pub struct Problem {
    /// A stable identifier. The texts may change.
    pub code: String,
    pub region: Option<String>,
    pub title: &'static str,
    /// The cause.
    pub message: String,
    pub next_step: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub struct Region {
    pub name: String,
    pub state: RegionState,
    /// New clients are routed to other regions.
    pub cordoned: bool,
    /// Background replication to the region is paused.
    pub paused: bool,
    /// The region votes, but stores no blobs.
    pub witness: bool,
    pub is_leader: bool,
    /// The region has a problem, other than that it is still joining.
    pub degraded: bool,
    /// Whether the answering region reaches it. Null until the first check.
    pub reachable: Option<bool>,
    /// Unix time of the first check that failed.
    pub unreachable_since_ms: Option<u64>,
    /// The outage may have begun earlier, for example before the answering node started.
    pub outage_start_unknown: bool,
    /// The age of `reachable`, `nodes`, `links` and the rate.
    pub checked_ago_ms: Option<u64>,
    pub registry_url: String,
    pub location: Option<Location>,
    /// The version of `cordoned` and `paused`.
    pub etag: Option<String>,
    #[serde(flatten)]
    pub figures: Option<RegionFigures>,
    /// Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<Member>>,
}

/// In degrees.
#[derive(Clone, Copy, Serialize, JsonSchema)]
pub struct Location {
    pub latitude: f64,
    pub longitude: f64,
    /// The region has no configured location, but is named after a city or a cloud region.
    pub guessed: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct RegionFigures {
    pub id: u32,
    /// Blobs that the region has yet to fetch.
    pub backlog_blobs: u64,
    pub backlog_bytes: u64,
    /// The age of the oldest blob in the backlog.
    pub lag_ms: u64,
    /// Null while the region is unreachable.
    pub fetch_bytes_per_second: Option<f64>,
    /// The time until the backlog is fetched at that rate. Null if nothing is being fetched.
    pub eta_ms: Option<u64>,
    pub backfill_blobs_total: u64,
    pub backfill_bytes_total: u64,
    /// Blobs that the region needs and that no region has.
    pub lost_blobs: u64,
    pub lost_bytes: u64,
    /// Some of their digests.
    pub lost: Vec<String>,
    /// Progress of a decommission, in thousandths.
    pub leaving_permille: u32,
    /// Blobs that only this region holds, and that other regions have yet to fetch.
    pub alone_blobs: u64,
    pub alone_bytes: u64,
    /// Other regions that store blobs in the same bucket.
    pub beside: Vec<String>,
    pub read_lease: ReadLease,
    pub links: Vec<RegionLink>,
}

/// What a region has measured of its connection to another.
#[derive(Serialize, JsonSchema)]
pub struct RegionLink {
    pub region: String,
    /// Null without recent contact.
    pub round_trip_us: Option<u64>,
    /// The throughput of the last downloads from that region.
    pub bytes_per_second: f64,
    /// Bytes fetched from that region since the node started.
    pub bytes: u64,
}

impl RegionFigures {
    pub(super) fn of(cluster: &Cluster, region: &cluster::Region) -> RegionFigures {
        let link = |&PeerLink { node, round_trip_us, bytes_per_second, bytes }| {
            Some(RegionLink { region: cluster.region_of(node)?.name.clone(), round_trip_us, bytes_per_second, bytes })
        };
        RegionFigures {
            id: region.id,
            backlog_blobs: region.backlog_blobs,
            backlog_bytes: region.backlog_bytes,
            lag_ms: region.lag_ms,
            fetch_bytes_per_second: region.node().map(|node| node.fetch_bytes_per_second),
            eta_ms: region.eta_ms(),
            backfill_blobs_total: region.backfill_blobs_total,
            backfill_bytes_total: region.backfill_bytes_total,
            lost_blobs: region.lost_blobs,
            lost_bytes: region.lost_bytes,
            lost: region.lost.clone(),
            leaving_permille: region.leaving_permille,
            alone_blobs: region.alone_blobs,
            alone_bytes: region.alone_bytes,
            beside: region.beside.clone(),
            read_lease: region.read_lease.clone(),
            links: region.node().into_iter().flat_map(|node| &node.links).filter_map(link).collect(),
        }
    }
}

impl Status {
    pub fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }
}

impl Region {
    /// What the region's node reports, if it is reachable and the caller may see it.
    pub fn node(&self) -> Option<&cluster::Node> {
        self.nodes.iter().flatten().find_map(|member| member.status.as_ref())
    }
}
