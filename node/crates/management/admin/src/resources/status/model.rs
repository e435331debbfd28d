//! The JSON form of the cluster's status.

use health::cluster::{self, Cluster, LeaderPlacement, Member, PeerLink, RegionState, TimingSetting};
use health::fault_tolerance::FaultTolerance;
use health::leases::ReadLease;
use health::links::BrokenLink;
use health::pushes::Pushes;
use health::verdict::Verdict;
use schemars::JsonSchema;
use serde::Serialize;

/// The health of the cluster. Figures need the role `view`, unless the registry requires no login.
#[derive(Serialize, JsonSchema)]
pub struct Status {
    pub verdict: Verdict,
    /// The verdict in one sentence.
    pub summary: String,
    /// Whether this node serves pulls, in one sentence.
    pub pulls: &'static str,
    /// Where pushes and pulls work, in one sentence, for the console. It assumes a quorum.
    #[serde(skip)]
    pub service: String,
    /// The node can change metadata. A push needs more: see `pushes_ok`.
    pub writes_ok: bool,
    #[serde(flatten)]
    pub pushes: Pushes,
    pub broken_links: Vec<BrokenLink>,
    #[serde(flatten)]
    pub figures: Option<ClusterFigures>,
    /// The cause of the problem `no_quorum`, for a page that already says that writes are unavailable.
    #[serde(skip)]
    pub no_quorum_cause: &'static str,
    /// This node has no quorum, but can see that other nodes have one.
    #[serde(skip)]
    pub is_cut_off: bool,
    pub regions: Vec<Region>,
    /// The findings that make the verdict other than `ok`.
    pub problems: Vec<Problem>,
    pub warnings: Vec<Problem>,
    /// Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availability: Option<cluster::Availability>,
    /// How clients meet the registry's DNS name. Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name_checks: Option<Vec<health::name::NameCheck>>,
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
    pub fault_tolerance: FaultTolerance,
}

#[derive(Serialize, JsonSchema)]
pub struct Problem {
    /// A stable identifier. The texts may change.
    pub code: String,
    pub region: Option<String>,
    /// The member that has the problem. Null if the region's only member has the region's name.
    pub member: Option<String>,
    pub title: &'static str,
    /// The cause.
    pub message: String,
    pub next_step: String,
}

#[derive(Serialize, JsonSchema)]
pub struct Region {
    pub name: String,
    pub state: RegionState,
    /// Every member is cordoned, so new clients are routed to other regions.
    pub cordoned: bool,
    /// DNS sends clients here. Null for a witness, and if the cluster does not route by DNS.
    pub in_rotation: Option<bool>,
    /// Background replication to every member is paused.
    pub paused: bool,
    /// The region votes, and stores blobs only as a stand-in.
    pub witness: bool,
    pub is_leader: bool,
    /// The region or one of its members has a problem, other than that it is still joining.
    pub degraded: bool,
    /// Whether the answering node reaches any member. Null until the first check.
    pub reachable: Option<bool>,
    /// Unix time of the first check that failed.
    pub unreachable_since_ms: Option<u64>,
    /// The outage may have begun earlier, for example before the answering node started.
    pub outage_start_unknown: bool,
    /// The age of `reachable`, `nodes`, `links` and the rate.
    pub checked_ago_ms: Option<u64>,
    pub registry_url: String,
    pub location: Option<Location>,
    /// The version of `cordoned` and `paused` of all members.
    pub etag: Option<String>,
    /// All members, including those without a node.
    pub members: Vec<MemberSummary>,
    #[serde(flatten)]
    pub figures: Option<RegionFigures>,
    /// Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<Member>>,
    /// The names of the members that wait for a node to join. Needs the role `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members_without_node: Option<Vec<String>>,
}

/// What every account may know about a member. The region's `nodes` have the details.
#[derive(Serialize, JsonSchema)]
pub struct MemberSummary {
    pub name: String,
    /// Null while the member has no node.
    pub state: Option<RegionState>,
    pub cordoned: bool,
    pub paused: bool,
    pub is_leader: bool,
    /// The member has a problem, other than that it is still joining.
    pub degraded: bool,
    /// Whether the answering node reaches it. Null until the first check.
    pub reachable: Option<bool>,
    /// Unix time of the first check that failed.
    pub unreachable_since_ms: Option<u64>,
    /// The outage may have begun earlier, for example before the answering node started.
    pub outage_start_unknown: bool,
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
    /// Blobs that the region has yet to fetch: the largest backlog of any member.
    pub backlog_blobs: u64,
    pub backlog_bytes: u64,
    /// The age of the oldest blob in the backlog.
    pub lag_ms: u64,
    /// The highest rate of any member. Null while the region is unreachable.
    pub fetch_bytes_per_second: Option<f64>,
    /// The time until every member has fetched its backlog. Null if nothing is being fetched.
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

/// What the members of a region have measured of their connections to another region.
#[derive(Serialize, JsonSchema)]
pub struct RegionLink {
    pub region: String,
    /// The shortest round trip. Null without recent contact.
    pub round_trip_us: Option<u64>,
    /// The highest throughput of the last downloads from that region.
    pub bytes_per_second: f64,
    /// Bytes fetched from that region since the nodes started.
    pub bytes: u64,
    /// The highest speed towards that region, when a link was last saturated. 0 until then.
    pub send_bytes_per_second: f64,
    /// TCP's congestion control on that link, such as `bbr`. Empty if it is unknown.
    pub congestion_control: String,
    /// The part of its bytes that TCP sent again. Null until it has sent 1 MiB.
    pub retransmitted_percent: Option<f64>,
    /// What would make sending faster. Null if only more bandwidth would.
    pub advice: Option<String>,
}

impl RegionFigures {
    pub(super) fn of(cluster: &Cluster, region: &cluster::Region) -> RegionFigures {
        RegionFigures {
            id: region.id,
            backlog_blobs: region.backlog_blobs,
            backlog_bytes: region.backlog_bytes,
            lag_ms: region.lag_ms,
            fetch_bytes_per_second: reports(region).map(|node| node.fetch_bytes_per_second).reduce(f64::max),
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
            links: links(cluster, region),
        }
    }
}

fn reports(region: &cluster::Region) -> impl Iterator<Item = &cluster::Node> {
    region.members().filter_map(cluster::MemberEntry::node)
}

/// One link for each other region that a member has measured.
fn links(cluster: &Cluster, region: &cluster::Region) -> Vec<RegionLink> {
    let link_to = |other: &cluster::Region| {
        let is_to_other = |link: &&PeerLink| other.nodes.iter().any(|member| member.node == link.node);
        let measured: Vec<_> = reports(region).flat_map(|node| &node.links).filter(is_to_other).collect();
        let fastest = measured.iter().max_by(|a, b| a.send_bytes_per_second.total_cmp(&b.send_bytes_per_second))?;
        Some(RegionLink {
            region: other.name.clone(),
            round_trip_us: measured.iter().filter_map(|link| link.round_trip_us).min(),
            bytes_per_second: measured.iter().map(|link| link.bytes_per_second).reduce(f64::max)?,
            bytes: measured.iter().map(|link| link.bytes).sum(),
            send_bytes_per_second: fastest.send_bytes_per_second,
            congestion_control: fastest.congestion_control.clone(),
            retransmitted_percent: fastest.retransmitted_percent,
            advice: measured.iter().copied().find_map(crate::cluster::links::advice),
        })
    };
    cluster.regions.iter().filter(|other| other.id != region.id).filter_map(link_to).collect()
}

impl Status {
    pub fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// True if any region [has named members](Region::has_named_members).
    pub fn has_named_members(&self) -> bool {
        self.regions.iter().any(Region::has_named_members)
    }
}

impl Region {
    /// What the region's first reachable node reports, if the caller may see it.
    pub fn node(&self) -> Option<&cluster::Node> {
        self.nodes.iter().flatten().find_map(|member| member.status.as_ref())
    }

    pub fn member(&self, name: &str) -> Option<&MemberSummary> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The details of a member, if it has a node and the caller may see them.
    pub fn details_of(&self, member: &MemberSummary) -> Option<&Member> {
        self.nodes.iter().flatten().find(|details| details.name == member.name)
    }

    /// False if the only member has the region's name. Pages then do not mention members.
    pub fn has_named_members(&self) -> bool {
        self.members.iter().any(|member| member.name != self.name)
    }

    /// The members that pages list below the region.
    pub fn named_members(&self) -> &[MemberSummary] {
        if self.has_named_members() { &self.members } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, member};

    #[test]
    fn region_has_one_link_to_each_other_region_and_none_to_itself() {
        let mut cluster = cluster(&[("paris", &["paris-1", "paris-2"]), ("tokyo", &["tokyo-1", "tokyo-2"])]);
        let link = |node, round_trip_us, bytes| PeerLink { node, round_trip_us, bytes, ..PeerLink::default() };
        member(&mut cluster, "paris-1").status.as_mut().unwrap().links =
            vec![link(2, Some(1), 100), link(3, Some(90), 1), link(4, None, 2)];
        member(&mut cluster, "paris-2").status.as_mut().unwrap().links = vec![link(4, Some(80), 4)];
        let links = links(&cluster, &cluster.regions[0]);
        let found: Vec<_> = links.iter().map(|link| (link.region.as_str(), link.round_trip_us, link.bytes)).collect();
        assert_eq!(found, [("tokyo", Some(80), 7)]);
    }
}
