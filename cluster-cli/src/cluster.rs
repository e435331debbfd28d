//! A cluster as operators see it. Also the JSON of `status` and `regions`: field names are stable.

use serde::Serialize;

/// Life of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RegionState {
    /// Its node catches up with the metadata.
    Joining,
    /// It fetches what is missing.
    Backfilling,
    /// In full service.
    Ready,
    /// On its way out.
    Leaving,
    /// A state this release does not know.
    Unknown,
}

impl RegionState {
    pub(crate) fn word(self) -> &'static str {
        match self {
            RegionState::Joining => "joining",
            RegionState::Backfilling => "backfilling",
            RegionState::Ready => "ready",
            RegionState::Leaving => "leaving",
            RegionState::Unknown => "unknown",
        }
    }
}

/// Life of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// Belongs to no cluster yet.
    Unjoined,
    /// Opens its rooms.
    Starting,
    /// In service.
    Member,
    /// Stops.
    Draining,
}

/// The cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Cluster {
    pub(crate) cluster: String,
    pub(crate) revision: u64,
    pub(crate) answered_by: u64,
    pub(crate) writes_ok: bool,
    /// Why they are not; none while they are.
    pub(crate) no_writes: Option<String>,
    pub(crate) leader: Option<u64>,
    pub(crate) format_level: u32,
    pub(crate) regions: Vec<Region>,
}

/// A region: its row, its backlog, its nodes.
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
    /// How much of all blobs it was looked through for while it leaves, in thousandths.
    pub(crate) leaving_permille: u32,
    /// Blobs that it alone holds, and others are yet to fetch: they go with it.
    pub(crate) alone_blobs: u64,
    pub(crate) alone_bytes: u64,
    /// It fetches nothing for its backlog.
    pub(crate) paused: bool,
    /// Regions whose blobs lie in the same bucket.
    pub(crate) beside: Vec<String>,
    pub(crate) nodes: Vec<Member>,
}

/// A node: its row, and what it says of itself.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Member {
    pub(crate) node: u64,
    pub(crate) peer_address: String,
    pub(crate) votes: bool,
    pub(crate) status: Option<Node>,
    pub(crate) unreachable: Option<String>,
}

impl Member {
    /// Whether the node answers, as the one it is in the rows.
    pub(crate) fn answers(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.node == self.node)
    }
}

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Node {
    pub(crate) phase: Phase,
    pub(crate) node: u64,
    pub(crate) region: String,
    pub(crate) cluster: String,
    pub(crate) version: String,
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
    pub(crate) scrub: Scrub,
    pub(crate) last_log_term: u64,
    pub(crate) last_log_index: u64,
    pub(crate) impaired: Vec<String>,
    pub(crate) links: Vec<Link>,
    pub(crate) remarks: Vec<String>,
}

/// What a node measured of another one.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Link {
    pub(crate) node: u64,
    /// None when it was not heard lately.
    pub(crate) round_trip_us: Option<u64>,
    pub(crate) bytes_per_second: f64,
    pub(crate) bytes: u64,
}

/// How far every copy of a node was read again.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Scrub {
    /// None between two rounds.
    pub(crate) permille: Option<u32>,
    /// Age of the last whole round.
    pub(crate) finished_ago_ms: Option<u64>,
    pub(crate) copies: u64,
    pub(crate) damaged: u64,
}

impl Region {
    /// The node that answers for the region, if one does.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.nodes.iter().find_map(|member| member.status.as_ref())
    }

    /// Whether a majority is counted with it.
    pub(crate) fn votes(&self) -> bool {
        self.nodes.iter().any(|member| member.votes)
    }
}

impl Cluster {
    /// The region of that name.
    pub(crate) fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// Regions of which a node answered.
    pub(crate) fn regions_up(&self) -> usize {
        self.regions.iter().filter(|region| region.node().is_some()).count()
    }

    /// Some door is open to whoever reaches it.
    pub(crate) fn insecure(&self) -> bool {
        self.regions
            .iter()
            .flat_map(|region| &region.nodes)
            .filter_map(|member| member.status.as_ref())
            .any(|node| node.insecure)
    }
}

/// Last copies, and repositories, that are named.
const NAMED_MAX: usize = 20;

/// What leaving would take along.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Departure {
    pub(crate) revision: u64,
    pub(crate) copies: u64,
    pub(crate) bytes: u64,
    pub(crate) last_copies: u64,
    pub(crate) last_copy_bytes: u64,
    pub(crate) examples: Vec<(String, u64)>,
    /// Repositories that link them: the first by name.
    pub(crate) repositories: Vec<String>,
    pub(crate) repositories_total: u64,
    /// It was begun, and has not ended.
    #[serde(skip)]
    pub(crate) under_way: bool,
    /// The region is out, and its node must run on: a majority needs its vote.
    #[serde(skip)]
    pub(crate) vote_needed: bool,
    /// Where the next part of a count begins; empty at the end.
    #[serde(skip)]
    pub(crate) next: Vec<u8>,
}

impl Departure {
    /// Adds the next part of a count.
    pub(crate) fn add(&mut self, part: Departure) {
        #[rustfmt::skip]
        let Departure {
            revision, copies, bytes, last_copies, last_copy_bytes, examples, repositories, repositories_total,
            under_way: _, vote_needed: _, next,
        } = part;
        self.revision = revision;
        self.copies += copies;
        self.bytes += bytes;
        self.last_copies += last_copies;
        self.last_copy_bytes += last_copy_bytes;
        self.examples.extend(examples);
        // The largest of all.
        self.examples.sort_by(|one, other| (other.1, &other.0).cmp(&(one.1, &one.0)));
        self.examples.truncate(NAMED_MAX);
        self.repositories.extend(repositories);
        self.repositories.truncate(NAMED_MAX);
        self.repositories_total += repositories_total;
        self.next = next;
    }
}
