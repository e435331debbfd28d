//! Tests of the tracker and the checker on a real state with one region.

use domain::{
    Blake3Root, ClusterId, Coordinates, Digest, Durability, MemberId, MemberName, RegionName, ReplicaId,
    RepositoryName, RequestId, Revision, StorageKind, StoreId, Tag,
};
use health::images::ImageState;
use kv::database::{CommitMode, Database};
use proto::admin::{AvailabilityStatus, DamagedReplica, ReplicaDamage};
use state::command::{
    Command, ManifestChild, NewNode, Proposal, ProposalSource, PutManifest, ReplicaRef, SetPolicy, StoreClaim,
};
use state::rows::Quota;
use state::view::Freshness;
use state::{Batch, Journal, Outcome, TABLE, View};

use super::content::Checker;
use super::*;
use crate::ProblemCode;

const NODE: NodeId = NodeId(1);
const REPLICA: ReplicaId = ReplicaId([2; 16]);

fn app() -> RepositoryName {
    RepositoryName::parse("team/app").unwrap()
}

fn layer(number: u8) -> Digest {
    Digest::Sha256([number; 32])
}

fn manifest(number: u8) -> Digest {
    Digest::Sha256([number + 128; 32])
}

struct Fixture {
    database: Database,
    index: u64,
    journal: Journal,
    tracker: Tracker,
    availability: Availability,
    status: AvailabilityStatus,
}

impl Fixture {
    fn with_images(count: u8) -> Fixture {
        let mut fixture = Fixture {
            database: Database::in_memory(&[TABLE]).unwrap(),
            index: 0,
            journal: Journal::with_replicas(),
            tracker: Tracker::default(),
            availability: Availability::default(),
            status: AvailabilityStatus::default(),
        };
        let node = NewNode {
            region: RegionName::parse("paris").unwrap(),
            member: MemberName::parse("paris").unwrap(),
            zone: None,
            storage: StorageKind::Disk,
            location: Coordinates::default(),
            public_url: String::new(),
            peer_address: "127.0.0.1:1".to_owned(),
            certificate: Vec::new(),
        };
        fixture.run(Command::Genesis {
            cluster: ClusterId([9; 16]),
            mac_key: [8; 32],
            node,
            durability: Durability::Majority,
            format_level: state::FORMAT_LEVEL,
            login: false,
        });
        fixture.open_store(1);
        (0..count).for_each(|number| fixture.push(number));
        assert_eq!(fixture.settle(), AvailabilityStatus::default());
        fixture
    }

    fn run(&mut self, command: Command) {
        self.index += 1;
        let mut batch = Batch::begin(&self.database).unwrap();
        let proposal = Proposal {
            request: RequestId(u128::from(self.index).to_be_bytes()),
            as_of: Revision(self.index - 1),
            wall_ms: 0,
            actor: "test".to_owned(),
            member: MemberId(1),
            source: ProposalSource::default(),
            command,
        };
        let outcome = state::apply::apply(&mut batch, self.index, &proposal).unwrap().outcome;
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        batch.set_last_applied(&self.index.to_be_bytes()).unwrap();
        self.journal.record(Revision(self.index), &batch);
        batch.commit(CommitMode::Visible).unwrap();
    }

    fn view(&self) -> View {
        View::new(self.database.read().unwrap(), Revision(self.index), Freshness::Local)
    }

    fn open_store(&mut self, id: u8) {
        let format_level_max = state::FORMAT_LEVEL;
        self.run(Command::OpenStore {
            store: StoreId([id; 16]),
            node: NODE,
            member: MemberId(1),
            format_level_max,
            bucket: None,
        });
    }

    fn claim(&self) -> StoreClaim {
        let store = self.view().stores().unwrap().into_iter().find(|store| store.open).unwrap();
        StoreClaim { store: store.id, node: NODE, boot: store.boot }
    }

    fn upload(&mut self, number: u8) {
        self.run(Command::RecordBlob {
            repository: app(),
            digest: layer(number),
            size: 2,
            root: Blake3Root([1; 32]),
            claim: self.claim(),
            replica: REPLICA,
            is_repair: false,
        });
    }

    /// Stores `manifest(number)` under the tag `vNUMBER`.
    fn put(&mut self, number: u8, child: Digest) {
        self.run(Command::PutManifest(Box::new(PutManifest {
            repository: app(),
            digest: manifest(number),
            media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
            body: "{}".into(),
            children: vec![ManifestChild { digest: child, size: 2, exempt: false, may_be_manifest: true }],
            subject: None,
            artifact_type: None,
            annotations: None,
            tags: vec![Tag::parse(&format!("v{number}")).unwrap()],
            precondition: None,
        })));
    }

    fn push(&mut self, number: u8) {
        self.upload(number);
        self.put(number, layer(number));
    }

    fn set_policy(&mut self, change: SetPolicy) {
        self.run(Command::SetPolicy(SetPolicy { prefix: "team".to_owned(), ..change }));
    }

    fn step(&mut self) -> AvailabilityStatus {
        let changes = self.journal.take(Revision(self.index));
        self.journal.subscribe();
        if let Some(report) = self.tracker.step(&self.view(), self.availability.conditions(), changes).unwrap() {
            self.status = report.status;
        }
        self.status.clone()
    }

    fn settle(&mut self) -> AvailabilityStatus {
        (0..100).map(|_| self.step()).find(|status| !status.is_checking).expect("the scans end")
    }

    /// Also checks that a node that has just started finds the same.
    fn unavailable(&mut self) -> Vec<String> {
        let followed = self.settle();
        self.tracker = Tracker::default();
        self.journal = Journal::with_replicas();
        assert_eq!(self.settle(), followed);
        followed.images
    }

    fn state(&self, number: u8) -> ImageState {
        Checker::new(&self.view(), &self.availability.conditions(), &app()).unwrap().image(manifest(number)).unwrap()
    }
}

#[test]
fn lost_layer_names_its_image_and_index_until_it_is_uploaded() {
    let mut fixture = Fixture::with_images(20);
    fixture.put(50, manifest(19));
    fixture.settle();
    let replicas = vec![ReplicaRef { digest: layer(19), replica: REPLICA }];
    fixture.run(Command::ReplicasLost { claim: fixture.claim(), replicas });
    assert_eq!(fixture.unavailable(), ["team/app:v19", "team/app:v50"]);
    assert_eq!(fixture.status.problems[0].code, "blobs_lost");
    assert_eq!([fixture.state(50), fixture.state(0)], [ImageState::Unavailable, ImageState::Available]);
    fixture.upload(19);
    assert_eq!(fixture.settle(), AvailabilityStatus::default());
}

#[test]
fn loss_beyond_the_limits_is_reported_until_its_last_blob_is_back() {
    let mut fixture = Fixture::with_images(40);
    fixture.open_store(2);
    assert!(fixture.settle().is_truncated);
    (0..39).for_each(|number| fixture.upload(number));
    assert_eq!(fixture.unavailable(), ["team/app:v39"]);
}

#[test]
fn deleting_a_lost_image_ends_the_loss() {
    let mut fixture = Fixture::with_images(1);
    fixture.open_store(2);
    assert_eq!(fixture.settle().lost_blobs, 1);
    fixture.run(Command::DeleteManifest { repository: app(), digest: manifest(0) });
    assert_eq!(fixture.settle().lost_blobs, 0);
}

#[test]
fn pushes_and_deletions_start_no_scan() {
    let mut fixture = Fixture::with_images(40);
    fixture.push(41);
    fixture.run(Command::DeleteManifest { repository: app(), digest: manifest(0) });
    assert_eq!(fixture.step(), AvailabilityStatus::default());
}

#[test]
fn deleted_platform_breaks_its_index_even_where_sparse_images_are_accepted() {
    let mut fixture = Fixture::with_images(1);
    fixture.set_policy(SetPolicy { sparse: Some(true), ..SetPolicy::default() });
    fixture.put(1, manifest(0));
    fixture.settle();
    fixture.run(Command::DeleteManifest { repository: app(), digest: manifest(0) });
    assert_eq!(fixture.unavailable(), ["team/app:v1"]);
    assert_eq!(fixture.state(1), ImageState::MissingLayers);
    fixture.push(0);
    assert!(fixture.unavailable().is_empty());
}

#[test]
fn sparse_image_is_a_problem_only_once_its_policy_refuses_such_images() {
    let mut fixture = Fixture::with_images(0);
    fixture.set_policy(SetPolicy { sparse: Some(true), ..SetPolicy::default() });
    fixture.put(0, layer(0));
    assert!(fixture.unavailable().is_empty());
    assert_eq!(fixture.state(0), ImageState::Sparse);
    fixture.set_policy(SetPolicy { sparse: Some(false), ..SetPolicy::default() });
    assert_eq!(fixture.unavailable(), ["team/app:v0"]);
}

#[test]
fn paused_repair_affects_the_listed_replicas_or_all_if_the_list_is_incomplete() {
    let mut fixture = Fixture::with_images(2);
    let replicas = vec![DamagedReplica { digest: layer(1).to_string(), replica: REPLICA.as_bytes().to_vec().into() }];
    let listed = |has_more| Some(ReplicaDamage { replicas: replicas.clone(), has_more });
    for (damage, images) in [(listed(false), 1), (listed(true), 2)] {
        let status = NodeStatusResponse { confirm_loss: true, damage, ..Default::default() };
        fixture.availability.observe(NODE, Some(&status));
        assert_eq!(fixture.unavailable().len(), images);
        assert!(fixture.status.problems[0].message.contains("sync --confirm-loss --node 127.0.0.1:1"));
    }
}

#[test]
fn storage_faults_stop_pushes_and_only_read_faults_stop_pulls() {
    let mut fixture = Fixture::with_images(1);
    for (code, expected) in [
        (ProblemCode::BucketUnreadable, (1, 1)),
        (ProblemCode::BucketUnwritable, (0, 1)),
        (ProblemCode::StorageFull, (0, 1)),
        (ProblemCode::BackupFailing, (0, 0)),
    ] {
        let status = NodeStatusResponse { problems: vec![code.with("")], ..Default::default() };
        fixture.availability.observe(NODE, Some(&status));
        let status = fixture.settle();
        assert_eq!((status.unavailable_images, status.blocked_prefixes), expected, "{code:?}");
    }
}

#[test]
fn blob_without_a_replica_is_lost_unless_a_working_restore_supplies_it() {
    let mut fixture = Fixture::with_images(1);
    let replicas = vec![ReplicaRef { digest: layer(0), replica: REPLICA }];
    fixture.run(Command::ReplicasLost { claim: fixture.claim(), replicas });
    let running = NodeStatusResponse { warnings: vec![ProblemCode::RestoreRunning.with("")], ..Default::default() };
    let failing = NodeStatusResponse { problems: vec![ProblemCode::RestoreFailing.with("")], ..running.clone() };
    for (status, images) in [(&running, 0), (&failing, 1), (&running, 0), (&NodeStatusResponse::default(), 1)] {
        fixture.availability.observe(NODE, Some(status));
        assert_eq!(fixture.settle().unavailable_images, images, "{status:?}");
    }
}

#[test]
fn exhausted_quota_blocks_pushes_unless_it_closes_the_prefix() {
    let mut fixture = Fixture::with_images(2);
    for (quota, blocked) in [
        (Quota { tags: Some(2), ..Quota::default() }, 1),
        (Quota { tags: Some(3), ..Quota::default() }, 0),
        (Quota { bytes: Some(100), ..Quota::default() }, 1),
        (Quota { bytes: Some(0), ..Quota::default() }, 0),
        (Quota { repositories: Some(1), ..Quota::default() }, 0),
    ] {
        fixture.set_policy(SetPolicy { quota: Some(quota), ..SetPolicy::default() });
        assert_eq!(fixture.settle().blocked_prefixes, blocked, "{quota:?}");
    }
}
