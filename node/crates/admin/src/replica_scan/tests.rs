//! Tests of the batched replica scan.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use domain::{Blake3Root, ClusterId, Coordinates, Durability, NodeId, RegionName, ReplicaId, RequestId, Revision};
use kv::database::{CommitMode, Database};
use state::command::{Command, NewNode, Proposal, ProposalSource, StoreClaim};
use state::outcome::Outcome;
use state::view::Freshness;
use state::{Batch, TABLE, apply};

use super::*;
use crate::paging::decode_cursor;

/// A state of one region with one store.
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
            region: RegionId(1),
            source: ProposalSource::default(),
            command,
        };
        let response = apply::apply(&mut batch, self.index, &proposal).unwrap();
        assert!(!matches!(response.outcome, Outcome::Refused(_)), "{:?}", response.outcome);
        batch.set_last_applied(&self.index.to_be_bytes()).unwrap();
        batch.commit(CommitMode::Visible).unwrap();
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

pub(crate) fn fixture_with_blobs(blobs: u16) -> Fixture {
    let mut fixture = Fixture { database: Database::in_memory(&[TABLE]).unwrap(), index: 0 };
    let node = NewNode {
        region: RegionName::parse("paris").unwrap(),
        location: Coordinates::default(),
        public_url: String::new(),
        peer_address: "127.0.0.1:1".to_owned(),
        certificate: Vec::new(),
    };
    let (cluster, durability) = (ClusterId([9; 16]), Durability::Majority);
    let (mac_key, format_level, login) = ([8; 32], state::FORMAT_LEVEL, false);
    fixture.run(Command::Genesis { cluster, mac_key, node, durability, format_level, login });
    let (store, node, region) = (StoreId([7; 16]), NodeId(1), RegionId(1));
    fixture.run(Command::OpenStore { store, node, region, format_level_max: state::FORMAT_LEVEL, bucket: None });
    let boot = fixture.view().unwrap().store(store).unwrap().unwrap().boot;
    for number in 0..blobs {
        let mut raw = [0; 32];
        raw[..2].copy_from_slice(&number.to_be_bytes());
        fixture.run(Command::RecordBlob {
            repository: RepositoryName::parse(&format!("team/{}", number % 30)).unwrap(),
            digest: Digest::Sha256(raw),
            size: u64::from(number),
            root: Blake3Root([1; 32]),
            claim: StoreClaim { store, node, boot },
            replica: ReplicaId([2; 16]),
            is_repair: false,
        });
    }
    fixture
}

/// Runs a complete scan with an expired deadline, so that each batch is as small as possible.
fn scan_all(fixture: &Fixture) -> Vec<LeaveResponse> {
    let scope =
        Scope { region: RegionId(1), unreachable: &[], find_sole_replicas: &|all| Ok(BTreeSet::from_iter(all)) };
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

#[test]
fn batched_scan_counts_every_replica() {
    let fixture = fixture_with_blobs(1_100);
    let batches = scan_all(&fixture);
    let copies: Vec<u64> = batches.iter().map(|batch| batch.copies).filter(|copies| *copies > 0).collect();
    assert_eq!(copies, [1000, 100], "each batch reads at most one page");
    assert_eq!(batches.iter().map(|batch| batch.last_copies).sum::<u64>(), 1_100);
    assert_eq!(batches.iter().map(|batch| batch.repositories_total).sum::<u64>(), 30);
    assert_eq!(batches[1].examples[0].bytes, 1_099, "largest first");
    let scope =
        Scope { region: RegionId(1), unreachable: &[], find_sole_replicas: &|all| Ok(BTreeSet::from_iter(all)) };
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
