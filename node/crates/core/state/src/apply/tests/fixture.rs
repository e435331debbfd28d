//! An in-memory state machine for tests, with helpers that build ids and commands from small numbers.

use bytes::Bytes;
use domain::manifest::Subject;
use domain::{
    Blake3Root, Boot, ClusterId, Coordinates, Digest, Durability, JoinAttemptId, MemberId, MemberName, NodeId,
    RegionName, ReplicaId, RepositoryName, RequestId, Revision, StorageKind, StoreId, Tag,
};
use kv::database::{CommitMode, Database};

use crate::apply::{CommandResponse, apply};
use crate::command::{
    Command, ManifestChild, NewNode, Precondition, Proposal, ProposalSource, PutManifest, ReplicaRef, SetPolicy,
    StoreClaim,
};
use crate::level::FORMAT_LEVEL;
use crate::outcome::{Outcome, Refusal};
use crate::rows::MemberState;
use crate::table::{Batch, ChangeSummary, TABLE};
use crate::view::{Freshness, View};

pub(crate) struct Fixture {
    pub(crate) database: Database,
    pub(crate) index: u64,
    pub(crate) requests: u64,
    /// The origin member of subsequent commands.
    pub(crate) member: MemberId,
    pub(crate) last_changes: ChangeSummary,
    /// The most row changes that any one entry has made.
    pub(crate) changes_max: u64,
    /// All proposals so far, starting with `Genesis`.
    pub(crate) log: Vec<Proposal>,
}

pub(crate) fn is_refused(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(_))
}

pub(crate) fn repo(name: &str) -> RepositoryName {
    RepositoryName::parse(name).unwrap()
}

pub(crate) fn tag(name: &str) -> Tag {
    Tag::parse(name).unwrap()
}

/// Returns a digest whose bytes all equal `number`.
pub(crate) fn digest(number: u8) -> Digest {
    Digest::Sha256([number; 32])
}

pub(crate) fn replica_id(number: u64) -> ReplicaId {
    ReplicaId((u128::from(number) << 32).to_be_bytes())
}

pub(crate) fn store_id(number: u8) -> StoreId {
    StoreId([number; 16])
}

/// Returns the size of test content. Numbers from 100 are manifests, whose size matches the body that `put` builds.
pub(crate) fn size(digest: &Digest) -> u64 {
    match digest.raw()[0] {
        100.. => 10,
        blob => 1000 + u64::from(blob),
    }
}

/// Returns a blob descriptor with the correct size.
pub(crate) fn child(number: u8) -> ManifestChild {
    let digest = digest(number);
    ManifestChild { digest, size: size(&digest), exempt: false, may_be_manifest: false }
}

/// Returns a subject descriptor with the correct size.
pub(crate) fn subject(number: u8) -> Option<Subject> {
    let digest = digest(number);
    Some(Subject { digest, size: size(&digest) })
}

pub(crate) fn new_node(region: &str) -> NewNode {
    NewNode {
        region: RegionName::parse(region).unwrap(),
        member: MemberName::parse(region).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates { latitude_micros: 52_500_000, longitude_micros: -13_400_000 },
        public_url: format!("https://{region}.example.com"),
        peer_address: format!("{region}.example.com:7001"),
        certificate: Vec::new(),
    }
}

/// A node for a member that has a name of its own.
pub(crate) fn sibling(region: &str, member: &str) -> NewNode {
    NewNode { region: RegionName::parse(region).unwrap(), ..new_node(member) }
}

/// Builds a join command. Each distinct `join_attempt` represents a different node.
pub(crate) fn admit(region: &str, replace: Option<u64>, join_attempt: u8) -> Command {
    admit_as(new_node(region), replace, join_attempt)
}

pub(crate) fn admit_as(node: NewNode, replace: Option<u64>, join_attempt: u8) -> Command {
    let replace = replace.map(NodeId);
    let join_attempt = JoinAttemptId([join_attempt; 16]);
    Command::AdmitNode { node, replace, format_level_max: FORMAT_LEVEL, join_attempt, witness: false, token: None }
}

/// Returns a policy update with no fields set.
pub(crate) fn policy(prefix: &str) -> SetPolicy {
    SetPolicy { prefix: prefix.to_owned(), ..SetPolicy::default() }
}

/// Builds a push of manifest `number`, without a subject or precondition.
pub(crate) fn put(repository: &str, number: u8, children: &[u8], tags: &[&str]) -> PutManifest {
    PutManifest {
        repository: repo(repository),
        digest: digest(number),
        media_type: "application/vnd.oci.image.manifest.v1+json".to_owned(),
        body: Bytes::from(vec![number; 10]),
        children: children.iter().map(|number| child(*number)).collect(),
        subject: None,
        artifact_type: None,
        annotations: None,
        tags: tags.iter().map(|name| tag(name)).collect(),
        precondition: None,
    }
}

pub(crate) fn only_if(mut put: PutManifest, condition: Precondition) -> PutManifest {
    put.precondition = Some(condition);
    put
}

impl Fixture {
    pub(crate) fn uninitialized() -> Self {
        let database = Database::in_memory(&[TABLE]).unwrap();
        Fixture {
            database,
            index: 0,
            requests: 0,
            member: MemberId(1),
            last_changes: ChangeSummary::default(),
            changes_max: 0,
            log: Vec::new(),
        }
    }

    /// One region `a`, ready, with node 1 and store 1 open.
    pub(crate) fn one_region() -> Self {
        Fixture::one_region_at(FORMAT_LEVEL)
    }

    fn one_region_at(format_level: u32) -> Self {
        let mut fixture = Fixture::initialized_at(format_level);
        fixture.open(1, 1, 1);
        fixture
    }

    /// Initializes a single-node cluster at a format level, without opening a store.
    pub(crate) fn initialized_at(format_level: u32) -> Self {
        let mut fixture = Fixture::uninitialized();
        fixture.run_ok(Command::Genesis {
            cluster: ClusterId([9; 16]),
            mac_key: [8; 32],
            node: new_node("a"),
            durability: Durability::Majority,
            format_level,
            login: false,
        });
        fixture
    }

    /// Regions `a`, `b` and `c` (1, 2, 3), all ready, each with the node and store of its number.
    pub(crate) fn three_regions() -> Self {
        Fixture::three_regions_at(FORMAT_LEVEL)
    }

    /// Like `three_regions`, at the given format level.
    pub(crate) fn three_regions_at(format_level: u32) -> Self {
        let mut fixture = Fixture::one_region_at(format_level);
        for (number, name) in [(2, "b"), (3, "c")] {
            let admitted = fixture.run(admit(name, None, number as u8));
            assert_eq!(admitted, Outcome::NodeAdmitted { node: NodeId(number), member: MemberId(number as u32) });
            fixture.open(number as u8, number, number as u32);
            fixture.set_state(number as u32, MemberState::Backfilling);
            fixture.set_state(number as u32, MemberState::Ready);
        }
        fixture
    }

    /// Region `a` with the ready members `a`, `a-2` and `a-3` on disks.
    pub(crate) fn three_siblings() -> Self {
        let mut fixture = Fixture::one_region();
        fixture.add_member(sibling("a", "a-2"));
        fixture.add_member(sibling("a", "a-3"));
        fixture
    }

    /// Adds a ready member whose node and store have its number. No node may have been replaced before.
    pub(crate) fn add_member(&mut self, node: NewNode) {
        let member = self.view().meta().unwrap().unwrap().next_member;
        let number = u8::try_from(member).unwrap();
        let bucket = if let StorageKind::Bucket { root } = node.storage { root.map(|root| root.0[0]) } else { None };
        self.run_ok(admit_as(node, None, 100 + number));
        assert!(!is_refused(&self.open_in(number, member.into(), member, bucket)));
        self.set_state(member, MemberState::Backfilling);
        self.finish_backfill(member);
    }

    pub(crate) fn finish_backfill(&mut self, member: u32) {
        self.run_ok(Command::AdvanceBackfill { member: MemberId(member), from: None });
        self.set_state(member, MemberState::Ready);
    }

    pub(crate) fn proposal(&mut self, command: Command) -> Proposal {
        self.requests += 1;
        Proposal {
            request: RequestId(u128::from(self.requests).to_be_bytes()),
            as_of: Revision(self.index),
            wall_ms: 1_700_000_000_000 + self.index,
            actor: "anonymous".to_owned(),
            member: self.member,
            source: ProposalSource::default(),
            command,
        }
    }

    pub(crate) fn propose(&mut self, proposal: &Proposal) -> CommandResponse {
        self.index += 1;
        self.log.push(proposal.clone());
        let mut batch = Batch::begin(&self.database).unwrap();
        let response = apply(&mut batch, self.index, proposal).unwrap();
        self.changes_max = self.changes_max.max(batch.changes());
        batch.set_last_applied(&self.index.to_be_bytes()).unwrap();
        self.last_changes = batch.commit(CommitMode::Visible).unwrap();
        response
    }

    pub(crate) fn run(&mut self, command: Command) -> Outcome {
        let proposal = self.proposal(command);
        self.propose(&proposal).outcome
    }

    pub(crate) fn run_ok(&mut self, command: Command) {
        let text = format!("{command:?}");
        let outcome = self.run(command);
        assert!(!is_refused(&outcome), "{text}: {outcome:?}");
    }

    pub(crate) fn run_refused(&mut self, command: Command) -> Refusal {
        let text = format!("{command:?}");
        match self.run(command) {
            Outcome::Refused(refusal) => refusal,
            other => panic!("{text} was not refused: {other:?}"),
        }
    }

    pub(crate) fn view(&self) -> View {
        View::new(self.database.read().unwrap(), Revision(self.index), Freshness::Local)
    }

    /// Whether a team owns the setting with this prefix, kind and name.
    pub(crate) fn is_of_team(&self, setting: &[String; 3]) -> bool {
        let view = self.view();
        let mut owners = view.setting_owners(&setting[0], setting.each_ref().map(String::as_str)).unwrap();
        let (first, is_team) = owners.next().unwrap().unwrap();
        assert_eq!(&first, setting);
        is_team
    }

    pub(crate) fn tick(&mut self, elapsed_ms: u64) -> Outcome {
        self.run(Command::Tick { elapsed_ms, hash_index: Revision(0), hash: [0; 32] })
    }

    /// Sets the garbage collection grace period.
    pub(crate) fn set_grace(&mut self, grace_ms: u64) {
        self.run_ok(Command::SetPolicy(SetPolicy { gc_grace_ms: Some(grace_ms), ..policy("") }));
    }

    /// Makes deletions permanent.
    pub(crate) fn turn_trash_off(&mut self) {
        self.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(0), ..policy("") }));
    }

    /// Advances cluster time in ticks of at most 60 s.
    pub(crate) fn advance_time(&mut self, mut elapsed_ms: u64) {
        while elapsed_ms > 0 {
            let step = elapsed_ms.min(60_000);
            assert_eq!(self.tick(step), Outcome::Done);
            elapsed_ms -= step;
        }
    }

    pub(crate) fn open(&mut self, store: u8, node: u64, member: u32) -> Outcome {
        self.open_in(store, node, member, None)
    }

    /// Opens a store, optionally in the shared bucket whose root store is `bucket`.
    pub(crate) fn open_in(&mut self, store: u8, node: u64, member: u32, bucket: Option<u8>) -> Outcome {
        self.run(Command::OpenStore {
            store: store_id(store),
            node: NodeId(node),
            member: MemberId(member),
            format_level_max: FORMAT_LEVEL,
            bucket: bucket.map(store_id),
        })
    }

    pub(crate) fn set_state(&mut self, member: u32, state: MemberState) {
        self.run_ok(Command::SetMemberState { member: MemberId(member), state });
    }

    /// Returns the currently valid claim for a store.
    pub(crate) fn claim(&self, store: u8) -> StoreClaim {
        let row = self.view().store(store_id(store)).unwrap().unwrap();
        StoreClaim { store: row.id, node: row.node, boot: row.boot }
    }

    pub(crate) fn record_command(&self, repository: &str, number: u8, store: u8, replica_number: u64) -> Command {
        let digest = digest(number);
        let claim = if self.view().store(store_id(store)).unwrap().is_some() {
            self.claim(store)
        } else {
            StoreClaim { store: store_id(store), node: NodeId(99), boot: Boot(0) }
        };
        Command::RecordBlob {
            repository: repo(repository),
            digest,
            size: size(&digest),
            root: Blake3Root([number; 32]),
            claim,
            replica: replica_id(replica_number),
            is_repair: false,
        }
    }

    /// Records an upload of blob `number`, with the log index as its replica id.
    pub(crate) fn record(&mut self, repository: &str, number: u8, store: u8) {
        let command = self.record_command(repository, number, store, self.index);
        self.run_ok(command);
    }

    pub(crate) fn replicate_command(&self, store: u8, numbers: &[u8], replica_number: u64) -> Command {
        let to_replica = |number: &u8| ReplicaRef { digest: digest(*number), replica: replica_id(replica_number) };
        Command::ReplicasStored { claim: self.claim(store), replicas: numbers.iter().map(to_replica).collect() }
    }

    /// Reports that a store has fetched these blobs.
    pub(crate) fn replicate(&mut self, store: u8, numbers: &[u8]) {
        let command = self.replicate_command(store, numbers, self.index);
        self.run_ok(command);
    }

    pub(crate) fn put(&mut self, put: PutManifest) -> Outcome {
        self.run(Command::PutManifest(Box::new(put)))
    }

    /// Pushes a manifest, expects success and returns its revision.
    pub(crate) fn put_ok(&mut self, put: PutManifest) -> Revision {
        match self.put(put) {
            Outcome::ManifestPut { revision } => revision,
            other => panic!("the put failed: {other:?}"),
        }
    }

    /// Pushes a manifest and returns the expected refusal.
    pub(crate) fn put_refused(&mut self, put: PutManifest) -> Refusal {
        self.run_refused(Command::PutManifest(Box::new(put)))
    }
}
