//! Generates random commands. It learns about the state only from command outcomes.
//!
//! Built only for this crate's tests and for the simulation.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use bytes::Bytes;
use domain::manifest::Subject;
use domain::{
    Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, JoinAttemptId, KeyId, MemberId, MemberName, NodeId,
    RegionId, RegionName, ReplicaId, RepositoryName, RequestId, Revision, Role, StorageKind, StoreId, Tag,
};
use state::command::{
    AuthChange, ExpireRequest, ManifestChild, NewNode, Precondition, PutManifest, ReplicaRef, SetPolicy, StoreClaim,
};
use state::rows::{MemberState, Placement, Quota, Retention};
use state::{Command, FORMAT_LEVEL, Outcome};

/// The number of command kinds that are generated. A new command fails to compile until [`kind`] lists it.
pub const KINDS: usize = 30;
const REPOSITORIES: [&str; 3] = ["a", "team/api", "team/web"];
const TAGS: [&str; 4] = ["latest", "v1", "v2", "rc"];
/// Regions that exist only in the metadata. Their nodes never run.
const PHANTOMS: [&str; 3] = ["p1", "p2", "p3"];

pub fn kind(command: &Command) -> &'static str {
    match command {
        Command::Genesis { .. } => "genesis",
        Command::Tick { .. } => "tick",
        Command::AdmitNode { .. } => "admit node",
        Command::OpenStore { .. } => "open store",
        Command::RecordBlob { .. } => "record blob",
        Command::ReplicasStored { .. } => "replicas stored",
        Command::ReplicasRecovered { .. } => "replicas recovered",
        Command::ReleaseReplicas { .. } => "release replicas",
        Command::ReplicasLost { .. } => "replicas lost",
        Command::ReplicasDeleted { .. } => "replicas deleted",
        Command::MountBlob { .. } => "mount blob",
        Command::DeleteBlobEntry { .. } => "unlink blob",
        Command::PutManifest(_) => "put manifest",
        Command::DeleteManifest { .. } => "delete manifest",
        Command::DeleteTag { .. } => "delete tag",
        Command::CollectGarbage { .. } => "collect garbage",
        Command::AdvanceBackfill { .. } => "advance backfill",
        Command::SetMemberState { .. } => "set member state",
        Command::SetCordoned { .. } => "set cordoned",
        Command::RemoveMember { .. } => "remove member",
        Command::AdvanceDecommission { .. } => "advance decommission",
        Command::ForgetStore { .. } => "forget store",
        Command::SetPolicy(_) => "set policy",
        Command::SetNodeAddress { .. } => "set node address",
        Command::RaiseFormat { .. } => "raise format",
        Command::CancelDecommission { .. } => "cancel decommission",
        Command::AdvancePlacementMove { .. } => "advance placement move",
        Command::Recover { .. } => "recover",
        Command::CountUsage { .. } => "count usage",
        Command::Expire(_) => "expire",
        Command::CountPulls(_) => "count pulls",
        Command::RecordPulls { .. } => "record pulls",
        Command::SetPaused { .. } => "set paused",
        Command::SetRegionFlag { .. } => "set region flag",
        Command::MergeRegion { .. } => "merge region",
        Command::Auth(_) => "auth",
        Command::Trash(_) => "trash",
        Command::Remote(_) => "remote",
        Command::Team(_) => "team",
        Command::Gate(_) => "gate",
        Command::ReportDeployments(_) => "report_deployments",
        Command::Scan(_) => "scan",
        Command::Consensus(_) => "consensus",
        Command::Dns(_) => "dns",
        Command::SetCertificate(_) => "set certificate",
        Command::Events(_) => "events",
    }
}

/// A SplitMix64 generator, which gives the same sequence on every platform.
pub struct SeededRng(pub u64);

impl SeededRng {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    pub fn once_in(&mut self, sides: u64) -> bool {
        self.below(sides) == 0
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        let at = usize::try_from(self.below(from.len().max(1) as u64)).unwrap();
        from.get(at).cloned()
    }

    pub fn request(&mut self) -> RequestId {
        RequestId(((u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())).to_be_bytes())
    }

    fn repository(&mut self) -> RepositoryName {
        RepositoryName::parse(self.pick(&REPOSITORIES).unwrap()).unwrap()
    }

    fn tag(&mut self) -> Tag {
        Tag::parse(self.pick(&TAGS).unwrap()).unwrap()
    }

    fn blob(&mut self) -> Digest {
        Digest::Sha256([u8::try_from(self.below(60)).unwrap(); 32])
    }

    fn manifest(&mut self) -> u8 {
        100 + u8::try_from(self.below(20)).unwrap()
    }
}

/// The generator's knowledge of the cluster, gathered from outcomes.
#[derive(Default)]
pub struct ClusterModel {
    /// The newest claim of every store that was opened.
    pub claims: Vec<StoreClaim>,
    /// Nodes of phantom regions.
    admitted: Vec<(NodeId, MemberId)>,
    /// The member being decommissioned, until a decommission step is proposed.
    decommission: Option<MemberId>,
    /// Recorded replicas, with the claims of their stores.
    replicas: Vec<(StoreClaim, ReplicaRef)>,
}

impl ClusterModel {
    pub fn observe(&mut self, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (Command::AdmitNode { .. }, Outcome::NodeAdmitted { node, member }) => self.admitted.push((*node, *member)),
            (Command::OpenStore { store, node, .. }, Outcome::StoreOpened { boot }) => {
                self.claims.retain(|claim| claim.store != *store);
                self.claims.push(StoreClaim { store: *store, node: *node, boot: *boot });
            }
            (Command::RemoveMember { member, force: false }, Outcome::Done) => self.decommission = Some(*member),
            (Command::AdvanceDecommission { .. }, _) => self.decommission = None,
            (Command::RecordBlob { digest, claim, replica: copy, .. }, Outcome::Done) => {
                self.replicas.push((*claim, ReplicaRef { digest: *digest, replica: *copy }));
            }
            (Command::ReplicasStored { claim, replicas }, Outcome::Done) => {
                self.replicas.extend(replicas.iter().map(|copy| (*claim, *copy)));
            }
            _ => {}
        }
    }

    fn claim(&self, rng: &mut SeededRng) -> StoreClaim {
        let placeholder = StoreClaim { store: StoreId([0; 16]), node: NodeId(1), boot: Boot(0) };
        let mut claim = rng.pick(&self.claims).unwrap_or(placeholder);
        if rng.once_in(30) {
            claim.boot = Boot(claim.boot.0.saturating_sub(1));
        }
        claim
    }

    /// Picks a recently admitted phantom node. Older ones have been removed or replaced.
    fn phantom(&self, rng: &mut SeededRng) -> (NodeId, MemberId) {
        let newest = &self.admitted[self.admitted.len().saturating_sub(PHANTOMS.len())..];
        rng.pick(newest).unwrap_or((NodeId(900), MemberId(900)))
    }
}

/// Generates a command that has a reasonable chance of being accepted.
pub fn random_command(rng: &mut SeededRng, model: &ClusterModel) -> Command {
    match rng.below(100) {
        0..=17 => record(rng, model),
        18..=24 => Command::ReplicasStored { claim: model.claim(rng), replicas: vec![replica(rng), replica(rng)] },
        25 => replica_report(rng, model, |claim, replicas| Command::ReplicasRecovered { claim, replicas }),
        26..=28 => replica_report(rng, model, |claim, replicas| Command::ReplicasLost { claim, replicas }),
        29..=31 => replica_report(rng, model, |claim, replicas| Command::ReplicasDeleted { claim, replicas }),
        32..=35 => {
            let from = rng.once_in(2).then(|| rng.repository());
            Command::MountBlob { from, to: rng.repository(), digest: rng.blob() }
        }
        36..=38 => Command::DeleteBlobEntry { repository: rng.repository(), digest: rng.blob() },
        39..=57 => put(rng),
        58..=61 => {
            let digest = Digest::Sha256([rng.manifest(); 32]);
            Command::DeleteManifest { repository: rng.repository(), digest }
        }
        62..=65 => {
            let precondition = precondition(rng);
            Command::DeleteTag { repository: rng.repository(), tag: rng.tag(), precondition }
        }
        66 if rng.once_in(2) => expire(rng),
        66..=69 => Command::Tick { elapsed_ms: rng.below(60_000), hash_index: Revision(0), hash: [0; 32] },
        70..=74 => {
            let blob_entries = (0..8).map(|_| (rng.repository(), rng.blob())).collect();
            Command::CollectGarbage { blob_entries, blobs: (0..8).map(|_| rng.blob()).collect() }
        }
        _ => random_cluster_command(rng, model),
    }
}

/// Generates a retention command with arbitrary candidates, which `apply` validates.
fn expire(rng: &mut SeededRng) -> Command {
    let digest = Digest::Sha256([rng.manifest(); 32]);
    if rng.once_in(3) {
        return Command::RecordPulls { manifests: vec![(rng.repository(), digest)] };
    }
    let newest = vec![rng.tag(), rng.tag(), rng.tag()];
    let tags = vec![(rng.tag(), Revision(rng.below(5_000)))];
    Command::Expire(ExpireRequest { repository: rng.repository(), newest, tags, untagged: vec![digest] })
}

fn random_cluster_command(rng: &mut SeededRng, model: &ClusterModel) -> Command {
    let (node, member) = model.phantom(rng);
    match rng.below(32) {
        0..=2 => Command::AdvanceBackfill { member, from: None },
        3..=7 => {
            let state = if rng.once_in(4) { MemberState::Ready } else { MemberState::Backfilling };
            Command::SetMemberState { member, state }
        }
        8 if rng.once_in(2) => Command::SetPaused { member, paused: rng.once_in(2) },
        8 => Command::SetCordoned { member, cordoned: rng.once_in(2) },
        9 => Command::RemoveMember { member, force: !rng.once_in(4) },
        10 | 11 => Command::ForgetStore { store: model.claim(rng).store },
        12..=14 => policy(rng),
        15 => Command::SetNodeAddress { node, peer_address: closed_address(rng.below(9)) },
        16..=18 => {
            let replace = rng.once_in(4).then_some(node);
            let (node, attempt) = (phantom(rng.pick(&PHANTOMS).unwrap()), JoinAttemptId(rng.request().0));
            let (format_level_max, witness) = (FORMAT_LEVEL, rng.once_in(8));
            Command::AdmitNode { node, replace, format_level_max, join_attempt: attempt, witness, token: None }
        }
        19..=23 => {
            let existing = model.claims.iter().find(|claim| claim.node == node && !rng.once_in(4));
            let fresh = StoreId(*rng.request().0.first_chunk().unwrap());
            Command::OpenStore {
                store: existing.map_or(fresh, |claim| claim.store),
                node,
                member,
                format_level_max: FORMAT_LEVEL,
                bucket: None,
            }
        }
        31 if rng.once_in(2) => {
            let (key, role) = (KeyId([u8::try_from(rng.below(9)).unwrap(); 32]), Role::View);
            Command::Auth(AuthChange::AddOperator { key, name: "ada".to_owned(), role })
        }
        30 => Command::CountUsage { prefix: String::new() },
        27 => Command::RaiseFormat { level: 1 + u32::try_from(rng.below(3)).unwrap() },
        24..=26 => decommission(rng, model, member),
        // `AdvancePlacementMove` is not generated, because the leader proposes it after a placement change.
        28 | 29 => Command::CancelDecommission { member },
        _ => Command::Genesis {
            cluster: ClusterId([1; 16]),
            mac_key: [1; 32],
            node: phantom("p9"),
            durability: Durability::Local,
            format_level: FORMAT_LEVEL,
            login: false,
        },
    }
}

/// Starts decommissioning a phantom member, or advances a decommission in progress.
fn decommission(rng: &mut SeededRng, model: &ClusterModel, member: MemberId) -> Command {
    match model.decommission {
        Some(member) => {
            let blobs = 1 + u32::try_from(rng.below(99)).unwrap();
            Command::AdvanceDecommission { member, from: None, blobs, unreachable: Vec::new() }
        }
        None => Command::RemoveMember { member, force: false },
    }
}

/// The address of a node that does not exist. The leader dials it, so the port stays reserved and closed.
#[cfg(test)]
fn closed_address(index: u64) -> String {
    use std::sync::LazyLock;
    static CLOSED: LazyLock<test_support::ports::Ports> = LazyLock::new(|| test_support::ports::Ports::reserve(18));
    CLOSED.address(usize::try_from(index).expect("a small index")).to_string()
}

/// The address of a node that does not exist. Only the simulated network sees it.
#[cfg(not(test))]
fn closed_address(index: u64) -> String {
    if index < 9 { format!("127.0.0.1:{}", index + 1) } else { format!("127.0.0.{}:9", index - 8) }
}

fn phantom(region: &str) -> NewNode {
    NewNode {
        region: RegionName::parse(region).unwrap(),
        member: MemberName::parse(region).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: format!("http://{region}.example.com"),
        // Each phantom needs its own address, or a newer one would replace an older one.
        peer_address: closed_address(8 + region.trim_start_matches('p').parse::<u64>().unwrap()),
        certificate: Vec::new(),
    }
}

fn replica_id(rng: &mut SeededRng) -> ReplicaId {
    ReplicaId(rng.request().0)
}

fn replica(rng: &mut SeededRng) -> ReplicaRef {
    ReplicaRef { digest: rng.blob(), replica: replica_id(rng) }
}

fn record(rng: &mut SeededRng, model: &ClusterModel) -> Command {
    let digest = rng.blob();
    let number = digest.raw()[0];
    // Occasionally use a size that conflicts with the recorded one.
    let size = if rng.once_in(50) { 1 } else { 1000 + u64::from(number) };
    let root = Blake3Root([number; 32]);
    Command::RecordBlob {
        repository: rng.repository(),
        digest,
        size,
        root,
        claim: model.claim(rng),
        replica: replica_id(rng),
        is_repair: false,
    }
}

fn replica_report(
    rng: &mut SeededRng,
    model: &ClusterModel,
    make: impl FnOnce(StoreClaim, Vec<ReplicaRef>) -> Command,
) -> Command {
    let newest = &model.replicas[model.replicas.len().saturating_sub(200)..];
    match rng.pick(newest) {
        Some((claim, copy)) => make(claim, vec![copy, replica(rng)]),
        None => make(model.claim(rng), vec![replica(rng)]),
    }
}

fn placement(rng: &mut SeededRng) -> Placement {
    let regions: BTreeSet<RegionId> = (0..rng.below(3)).map(|_| RegionId(1 + rng.below(3) as u32)).collect();
    if regions.is_empty() { Placement::Everywhere } else { Placement::Regions(regions) }
}

fn policy(rng: &mut SeededRng) -> Command {
    let durabilities = [Durability::Local, Durability::Local, Durability::Majority, Durability::AtLeast(9)];
    Command::SetPolicy(SetPolicy {
        remove: false,
        trash_ms: None,
        schema1: None,
        strict_residency: None,
        scan: None,
        expire: None,
        inherit: Default::default(),
        prefix: (*rng.pick(&["", "team", "a", "no such/"]).unwrap()).to_owned(),
        durability: rng.pick(&durabilities),
        sparse: Some(rng.once_in(3)),
        immutable_tags: Some(if rng.once_in(4) { vec!["rc".to_owned()] } else { Vec::new() }),
        gc_grace_ms: rng.once_in(2).then_some(30_000),
        placement: rng.once_in(4).then(|| placement(rng)),
        quota: rng.once_in(4).then(|| Quota { tags: Some(rng.below(20)), ..Quota::default() }),
        retention: rng.once_in(3).then(|| Retention {
            last: Some(1 + u32::try_from(rng.below(3)).unwrap()),
            untagged_ms: Some(1 + rng.below(60_000)),
            ..Retention::default()
        }),
    })
}

fn precondition(rng: &mut SeededRng) -> Option<Precondition> {
    let current = |rng: &mut SeededRng| vec![Digest::Sha256([rng.manifest(); 32])];
    match rng.below(12) {
        0 => Some(Precondition::Absent),
        1 => Some(Precondition::Matches(current(rng))),
        2 => Some(Precondition::Differs(current(rng))),
        _ => None,
    }
}

fn put(rng: &mut SeededRng) -> Command {
    let number = rng.manifest();
    // Derive the children from the digest, as in a real manifest.
    let mut manifest_rng = SeededRng(u64::from(number));
    let mut children: Vec<ManifestChild> = Vec::new();
    for _ in 0..manifest_rng.below(3) {
        let digest = manifest_rng.blob();
        if children.iter().all(|child| child.digest != digest) {
            let size = 1000 + u64::from(digest.raw()[0]);
            children.push(ManifestChild { digest, size, exempt: false, may_be_manifest: false });
        }
    }
    let precondition = precondition(rng);
    let mut tags: Vec<Tag> = (0..rng.below(3)).map(|_| rng.tag()).collect();
    tags.dedup();
    Command::PutManifest(Box::new(PutManifest {
        repository: rng.repository(),
        digest: Digest::Sha256([number; 32]),
        media_type: "application/vnd.oci.image.manifest.v1+json".to_owned(),
        body: Bytes::from(vec![number; 300]),
        children,
        subject: number.is_multiple_of(5).then(|| Subject { digest: Digest::Sha256([number - 3; 32]), size: 300 }),
        artifact_type: None,
        annotations: None,
        tags,
        precondition,
    }))
}
