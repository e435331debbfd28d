//! Rows of the replicated state as the rest of the house sees them (design §3). Their encoding is `state`'s business.

mod access;
mod audit;
mod certificate;
mod dns;
mod events;
mod quota;
mod retention;
mod sharing;
mod trust;

use std::collections::BTreeSet;
use std::fmt;

use domain::{
    BirthId, Blake3Root, Boot, ClusterId, CopyId, Digest, Durability, NodeId, Place, RegionId, RegionName,
    RepositoryName, Revision, StoreId, Tag,
};

pub use access::{Actions, Allowed, Grant, Principal, Tags};
pub use audit::{Audited, Chain, Keep};
pub use certificate::Certificate;
pub use dns::{DnsKey, DnsRegion, DnsZone, Served};
pub use events::{Attempt, Cause, Deliveries, Egress, Event, EventLog, Fact, Progress, Subscription, Webhook};
pub use quota::{Counting, Quota, QuotaRow, Usage};
pub use retention::{Removal, Removed, Retention, RetentionRow};
pub use sharing::{Places, Way};
pub use trust::{Appointment, Authority, Invitation, Operator, Purpose};

/// The cluster's own facts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Incarnation, from 1.
    pub incarnation: u32,
    /// Format level in force.
    pub format_level: u32,
    /// Cluster time. Unit: milliseconds.
    pub cluster_time_ms: u64,
    /// Requests with `as_of` below are too old.
    pub horizon: Revision,
    /// Next region id to mint.
    pub next_region: u32,
    /// Next node id to mint.
    pub next_node: u64,
    /// Key of session MACs.
    pub mac_key: [u8; 32],
    /// How long what nothing refers to is kept. Unit: milliseconds of cluster time.
    pub gc_grace_ms: u64,
}

impl Meta {
    /// Facts of a cluster that is being born.
    pub fn new(cluster: ClusterId, mac_key: [u8; 32], format_level: u32, gc_grace_ms: u64) -> Self {
        Meta {
            cluster,
            incarnation: 1,
            format_level,
            cluster_time_ms: 0,
            horizon: Revision(0),
            next_region: 2,
            next_node: 2,
            mac_key,
            gc_grace_ms,
        }
    }
}

/// Life of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionState {
    /// Minted; its node catches up with the log.
    Joining,
    /// A voter that fetches what is missing.
    Backfilling,
    /// Counts for durability, is in DNS.
    Ready,
    /// On its way out.
    Leaving,
}

impl fmt::Display for RegionState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            RegionState::Joining => "joining",
            RegionState::Backfilling => "backfilling",
            RegionState::Ready => "ready",
            RegionState::Leaving => "leaving",
        })
    }
}

/// A region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// Id.
    pub id: RegionId,
    /// Name.
    pub name: RegionName,
    /// Where it stands.
    pub place: Place,
    /// Registry URL.
    pub public_url: String,
    /// State.
    pub state: RegionState,
    /// Takes no new responsibilities.
    pub cordoned: bool,
    /// Backfill position: everything up to and including this digest is held or has a wanted row. None = beginning.
    pub backfill_cursor: Option<Digest>,
    /// Blobs beyond the cursor still to be considered.
    pub backfill_blobs: u64,
    /// Their bytes.
    pub backfill_bytes: u64,
    /// Blobs considered when the backfill began, for progress.
    pub backfill_blobs_total: u64,
    /// Their bytes.
    pub backfill_bytes_total: u64,
    /// Rows in the region's wanted backlog.
    pub wanted_blobs: u64,
    /// Their bytes.
    pub wanted_bytes: u64,
    /// How far it is looked through for last copies, while it shall leave.
    pub departure: Option<Departure>,
    /// It votes, and keeps no blobs.
    pub witness: bool,
}

impl Region {
    /// Whether its copies count for durability: not those of a region that shall leave, and a witness has none.
    pub fn counts(&self) -> bool {
        self.state == RegionState::Ready && self.departure.is_none() && !self.witness
    }
}

/// A region that shall leave, and is looked through for last copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departure {
    /// First blob that is not judged yet: the region holds the last copy of no blob before it. None = the beginning.
    pub next: Option<Digest>,
    /// Regions whose copies count for nothing, in order: they did not answer at some time of the departure.
    pub silent: Vec<RegionId>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Id.
    pub id: NodeId,
    /// Its region.
    pub region: RegionId,
    /// `host:port` of its peer door.
    pub peer_address: String,
    /// Id of the key that it proves itself with; empty where nodes prove nothing.
    pub certificate: Vec<u8>,
    /// Newest format level it has reported.
    pub format_level_max: u32,
    /// Its birth.
    pub birth: BirthId,
    /// Removed from the cluster; the row stays so that the id is never reused.
    pub removed: bool,
}

/// A blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// Id.
    pub id: StoreId,
    /// Its region.
    pub region: RegionId,
    /// The node that keeps it.
    pub node: NodeId,
    /// Boot of the keeper.
    pub boot: Boot,
    /// Open, or lost.
    pub open: bool,
}

/// A blob whose bytes were recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// Unit: bytes.
    pub size: u64,
    /// blake3 root.
    pub root: Blake3Root,
    /// Links with present = true.
    pub references: u64,
    /// Cluster time since when nothing refers to it; none while referenced. Unit: milliseconds.
    pub unreferenced_since_ms: Option<u64>,
}

/// A region that has the bytes of a blob. There is one for each region that reads a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The store that the copy lies in.
    pub store: StoreId,
    /// The region that reads it there.
    pub region: RegionId,
    /// The node of that region.
    pub node: NodeId,
    /// How it comes to it.
    pub way: Way,
    /// The copy.
    pub copy: CopyId,
    /// Cluster time at which it was recorded. Unit: milliseconds.
    pub since_ms: u64,
}

impl Holder {
    /// Whether it is this region, with a copy in its own store.
    pub fn is_own(&self, region: RegionId) -> bool {
        self.region == region && self.way == Way::Own
    }
}

/// A row of a region's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The blob.
    pub digest: Digest,
    /// Unit: bytes.
    pub size: u64,
    /// Cluster time. Unit: milliseconds.
    pub since_ms: u64,
}

/// A copy to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condemned {
    /// The blob it was.
    pub digest: Digest,
    /// The copy.
    pub copy: CopyId,
    /// Log index of the condemnation.
    pub index: Revision,
}

/// A blob's link into a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// False for what a sparse manifest named and nobody pushed.
    pub present: bool,
    /// Manifests of the repository that name it.
    pub references: u64,
    /// Cluster time since when no manifest names it. Unit: milliseconds.
    pub unreferenced_since_ms: Option<u64>,
}

/// What is told of a stored manifest; its bytes are read apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Media type.
    pub media_type: String,
    /// Length of its body. Unit: bytes.
    pub size: u64,
    /// Subject.
    pub subject: Option<Digest>,
    /// Derived artifact type.
    pub artifact_type: Option<String>,
    /// Revision at which it was stored.
    pub revision: Revision,
    /// Wall time at the proposer. Unit: milliseconds since the Unix epoch.
    pub pushed_at_ms: u64,
    /// Who.
    pub actor: String,
    /// Where.
    pub region: RegionId,
}

/// What a manifest names: a blob, another manifest, or bytes that are both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Child {
    /// Its digest.
    pub digest: Digest,
    /// A manifest of the repository.
    pub manifest: bool,
    /// A blob.
    pub blob: bool,
    /// Nothing was there when the manifest was put.
    pub missing: bool,
}

/// A tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagRow {
    /// What it names.
    pub digest: Digest,
    /// Log index of its last move.
    pub revision: Revision,
    /// Wall time. Unit: milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Who.
    pub actor: String,
    /// Where.
    pub region: RegionId,
}

/// One entry of a tag's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagMove {
    /// Log index.
    pub revision: Revision,
    /// What it named from then on; none = deleted.
    pub digest: Option<Digest>,
    /// Wall time. Unit: milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Who.
    pub actor: String,
    /// Where.
    pub region: RegionId,
}

/// A referrer of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Referrer {
    /// The referring manifest.
    pub digest: Digest,
    /// Its media type.
    pub media_type: String,
    /// Its size. Unit: bytes.
    pub size: u64,
    /// Derived artifact type.
    pub artifact_type: Option<String>,
    /// Its annotations as it has them: a JSON object whose values are texts. None when there are none.
    pub annotations: Option<String>,
}

/// A policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Durability.
    pub durability: Durability,
    /// Sparse manifests accepted.
    pub sparse: bool,
    /// Globs of tags that never move.
    pub immutable_tags: Vec<String>,
}

impl Policy {
    /// Where the policy of a repository may stand: the first of these prefixes that has one. Longest first.
    pub fn prefixes(name: &str) -> impl Iterator<Item = &str> {
        let shorter = name.rmatch_indices('/').map(|(at, _)| &name[..at]);
        std::iter::once(name).chain(shorter).chain((!name.is_empty()).then_some(""))
    }
}

/// Which regions keep the blobs of a repository. The others fetch them through.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placement {
    /// All that keep blobs.
    #[default]
    Everywhere,
    /// These.
    Regions(BTreeSet<RegionId>),
}

impl Placement {
    /// Whether it names a region.
    pub fn includes(&self, region: RegionId) -> bool {
        match self {
            Placement::Everywhere => true,
            Placement::Regions(regions) => regions.contains(&region),
        }
    }
}

/// A placement that is being carried out: each link moves on to the new one in its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The prefix whose placement changed.
    pub prefix: String,
    /// The placement that was in force for it.
    pub before: Placement,
    /// The last link that was looked at; none at the beginning.
    pub last: Option<(RepositoryName, Digest)>,
}

/// A repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    /// Revision at which it came to be.
    pub created: Revision,
    /// Manifests.
    pub manifests: u64,
    /// Tags.
    pub tags: u64,
    /// Links.
    pub links: u64,
}

/// Tags with their rows, a page.
pub type TagPage = Vec<(Tag, TagRow)>;
