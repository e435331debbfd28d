//! Tests of the batched replica scan.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use domain::{
    Blake3Root, ClusterId, Coordinates, Durability, JoinAttemptId, MemberName, NodeId, RegionName, ReplicaId,
    RequestId, Revision, StorageKind,
};
use kv::database::{CommitMode, Database};
use state::command::{Command, NewNode, Proposal, ProposalSource, StoreClaim};
use state::outcome::Outcome;
use state::view::Freshness;
use state::{Batch, TABLE, apply};

use super::*;
use crate::paging::decode_cursor;

/// A state that starts with one member and one store.
pub(crate) struct Fixture {
    database: Database,
    index: u64,
}

impl Fixture {
    pub(crate) fn run(&mut self, command: Command) {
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
        let response = apply::apply(&mut batch, self.index, &proposal).unwrap();
        assert!(!matches!(response.outcome, Outcome::Refused(_)), "{:?}", response.outcome);
        batch.set_last_applied(&self.index.to_be_bytes()).unwrap();
        batch.commit(CommitMode::Visible).unwrap();
    }

    /// Admits a member, which has no store yet.
    pub(crate) fn join(&mut self, region: &str, member: &str) {
        self.run(Command::AdmitNode {
            node: new_node(region, member),
            replace: None,
            format_level_max: state::FORMAT_LEVEL,
            join_attempt: JoinAttemptId(u128::from(self.index).to_be_bytes()),
            witness: false,
            token: None,
        });
    }

    /// Opens a store for the member's first node, and records that many blobs in it.
    fn fill(&mut self, member: MemberId, store: StoreId, blobs: u16) {
        let node = NodeId(member.0.into());
        self.run(Command::OpenStore { store, node, member, format_level_max: state::FORMAT_LEVEL, bucket: None });
        let boot = self.view().unwrap().store(store).unwrap().unwrap().boot;
        for number in 0..blobs {
            let mut raw = [0; 32];
            raw[..2].copy_from_slice(&number.to_be_bytes());
            self.run(Command::RecordBlob {
                repository: RepositoryName::parse(&format!("team/{}", number % 30)).unwrap(),
                digest: Digest::Sha256(raw),
                size: u64::from(number),
                root: Blake3Root([1; 32]),
                claim: StoreClaim { store, node, boot },
                replica: ReplicaId([2; 16]),
                is_repair: false,
            });
        }
    }

    pub(crate) fn view(&self) -> Result<View, StateError> {
        Ok(View::new(self.database.read().unwrap(), Revision(self.index), Freshness::Local))
    }

    /// A view, and the number of rows that it has read.
    pub(crate) fn counting_view(&self) -> (View, Arc<AtomicUsize>) {
        let rows = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&rows);
        let database = self.database.with_progress_hook(move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        (View::new(database.read().unwrap(), Revision(self.index), Freshness::Local), rows)
    }
}

fn new_node(region: &str, member: &str) -> NewNode {
    NewNode {
        region: RegionName::parse(region).unwrap(),
        member: MemberName::parse(member).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: String::new(),
        peer_address: format!("{member}.example.com:1"),
        certificate: Vec::new(),
    }
}

pub(crate) fn fixture_with_blobs(blobs: u16) -> Fixture {
    let mut fixture = Fixture { database: Database::in_memory(&[TABLE]).unwrap(), index: 0 };
    let node = new_node("paris", "paris");
    let (cluster, durability) = (ClusterId([9; 16]), Durability::Majority);
    let (mac_key, format_level, login) = ([8; 32], state::FORMAT_LEVEL, false);
    fixture.run(Command::Genesis { cluster, mac_key, node, durability, format_level, login });
    fixture.fill(MemberId(1), StoreId([7; 16]), blobs);
    fixture
}

/// Runs a complete scan with an expired deadline, so that each batch is as small as possible.
fn scan_all(fixture: &Fixture) -> Vec<LeaveResponse> {
    let scope =
        Scope { members: &[MemberId(1)], unreachable: &[], find_sole_replicas: &|all| Ok(BTreeSet::from_iter(all)) };
    let mut batches: Vec<LeaveResponse> = Vec::new();
    loop {
        let cursor = decode_cursor(batches.last().map_or(&[][..], |batch| &batch.next[..])).unwrap();
        batches.push(scan_batch(|| fixture.view(), &scope, cursor, clock::now()).unwrap());
        assert!(batches.len() < 100, "the scan terminates");
        if batches.last().unwrap().next.is_empty() {
            return batches;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn batched_scan_counts_every_replica() {
    let fixture = fixture_with_blobs(1_100);
    let batches = scan_all(&fixture);
    let copies: Vec<u64> = batches.iter().map(|batch| batch.copies).filter(|copies| *copies > 0).collect();
    assert_eq!(copies, [1000, 100], "each batch reads at most one page");
    assert_eq!(batches.iter().map(|batch| batch.last_copies).sum::<u64>(), 1_100);
    assert_eq!(batches.iter().map(|batch| batch.repositories_total).sum::<u64>(), 30);
    assert_eq!(batches[1].examples[0].bytes, 1_099, "largest first");
    let scope =
        Scope { members: &[MemberId(1)], unreachable: &[], find_sole_replicas: &|all| Ok(BTreeSet::from_iter(all)) };
    let single_batch =
        scan_batch(|| fixture.view(), &scope, Cursor::default(), clock::now() + Duration::from_secs(60)).unwrap();
    assert_eq!((single_batch.copies, single_batch.repositories_total, single_batch.next.is_empty()), (1_100, 30, true));
}

#[test]
fn empty_region_needs_one_batch() {
    let batches = scan_all(&fixture_with_blobs(0));
    assert_eq!((batches.len(), batches[0].copies), (1, 0));
    assert!(decode_cursor::<Cursor>(b"nonsense").is_err());
}

#[tokio::test(start_paused = true)]
async fn blob_that_siblings_share_counts_once() {
    let mut fixture = fixture_with_blobs(3);
    fixture.join("paris", "paris-2");
    fixture.fill(MemberId(2), StoreId([8; 16]), 5);
    let members = [MemberId(1), MemberId(2)];
    let scope = Scope { members: &members, unreachable: &[], find_sole_replicas: &|all| Ok(BTreeSet::from_iter(all)) };
    let deadline = clock::now() + Duration::from_secs(3_600);
    let batch = scan_batch(|| fixture.view(), &scope, Cursor::default(), deadline).unwrap();
    assert_eq!((batch.copies, batch.last_copies), (5, 5));
}
