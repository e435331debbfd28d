//! Runs random commands through real Raft on real disks. All nodes must reach the same state despite refusals, stale
//! requests, retries across leader changes, restarts and snapshots.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use domain::{MemberId, Revision};
use state::command::{Proposal, ProposalSource};
use state::outcome::Refusal;
use state::{Command, Outcome, wire};
use tokio::task::JoinSet;

use super::wait_for_same_state;
use crate::command_generator::{ClusterModel, KINDS, SeededRng, kind, random_command};
use crate::tests::support::network::{PeerClient, ProposeResponse};
use crate::tests::support::{TIMEOUT, TestNode, cluster_with, leader, scaled, seed, until};

/// Number of concurrent writers.
const WRITERS: u64 = 8;
/// Number of applied commands that are resubmitted to each new leader.
const REPEATED: usize = 40;

/// A proposal and its outcome.
struct JournalEntry {
    proposal: Bytes,
    as_of: Revision,
    revision: Revision,
    outcome: Outcome,
}

/// State shared by the writers.
struct Workload {
    clients: Vec<PeerClient>,
    /// Position of the last known leader in `clients`.
    leader: AtomicUsize,
    /// The highest acknowledged log index.
    index: AtomicU64,
    model: Mutex<ClusterModel>,
    journal: Mutex<Vec<JournalEntry>>,
    /// Accepted and refused commands, by kind.
    counts: Mutex<BTreeMap<&'static str, (u64, u64)>>,
    /// Commands that had an unknown outcome on one node and then completed on another.
    retried: AtomicU64,
    too_old: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Workload {
    fn completed(&self) -> u64 {
        lock(&self.journal).len() as u64
    }

    /// Resubmits the same bytes until the outcome is known, as a forwarding node does.
    async fn propose_with_retries(&self, proposal: &Bytes) -> (Revision, Outcome) {
        let deadline = runtime::clock::now() + TIMEOUT;
        let mut first_unknown = None;
        loop {
            let at = self.leader.load(Ordering::Relaxed);
            match self.clients[at].propose(proposal.clone()).await {
                ProposeResponse::Applied { index, revision, outcome } => {
                    self.index.fetch_max(index.0, Ordering::Relaxed);
                    self.retried
                        .fetch_add(u64::from(first_unknown.is_some_and(|first| first != at)), Ordering::Relaxed);
                    return (revision, outcome);
                }
                ProposeResponse::Unknown => {
                    first_unknown.get_or_insert(at);
                    self.leader.store((at + 1) % self.clients.len(), Ordering::Relaxed);
                }
                ProposeResponse::NotLeader(node) => {
                    // Node ids are allocated in join order, starting at 1.
                    let next =
                        usize::try_from(node.0).unwrap().checked_sub(1).filter(|next| *next < self.clients.len());
                    self.leader.store(next.unwrap_or((at + 1) % self.clients.len()), Ordering::Relaxed);
                }
                ProposeResponse::Busy => {}
            }
            assert!(runtime::clock::now() < deadline, "timed out waiting for a command's outcome");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn step(&self, rng: &mut SeededRng) {
        let command = random_command(rng, &lock(&self.model));
        self.submit(rng, command).await;
    }

    /// Submits only the commands of a decommission, until each was accepted. Among all other commands, they rarely
    /// arrive before the leader has finished the decommission itself.
    async fn start_with_decommissions(&self, rng: &mut SeededRng) {
        let kinds = ["admit node", "remove member", "cancel decommission", "advance decommission"];
        let is_accepted = |kind: &&str| lock(&self.counts).get(kind).is_some_and(|(accepted, _)| *accepted > 0);
        for _ in 0..20_000 {
            let command = random_command(rng, &lock(&self.model));
            if kinds.contains(&kind(&command)) && !kinds.iter().all(is_accepted) {
                self.submit(rng, command).await;
            }
        }
    }

    async fn submit(&self, rng: &mut SeededRng, command: Command) {
        let index = self.index.load(Ordering::Relaxed);
        let back = if rng.once_in(40) { rng.below(4000) } else { 0 };
        let as_of = Revision(index.saturating_sub(back));
        let member = MemberId(u32::try_from(rng.below(3)).unwrap() + 1);
        let actor = "chaos".to_owned();
        let (request, source) = (rng.request(), ProposalSource::default());
        let proposal = Proposal { request, as_of, wall_ms: 0, actor, member, source, command };
        let encoded = wire::encode_proposal(&proposal);
        let (revision, outcome) = self.propose_with_retries(&encoded).await;
        lock(&self.model).observe(&proposal.command, &outcome);
        let refused = matches!(outcome, Outcome::Refused(_));
        self.too_old.fetch_add(u64::from(outcome == Outcome::Refused(Refusal::TooOld)), Ordering::Relaxed);
        {
            let mut counts = lock(&self.counts);
            let count = counts.entry(kind(&proposal.command)).or_default();
            if refused { count.1 += 1 } else { count.0 += 1 }
        }
        lock(&self.journal).push(JournalEntry { proposal: encoded, as_of, revision, outcome });
    }

    fn accepted_kinds(&self) -> usize {
        count_accepted_kinds(&lock(&self.counts))
    }

    /// Resubmits recent commands, and checks that the current leader returns their original outcomes.
    async fn check_deduplication(&self, nodes: &[TestNode]) {
        let newest: Vec<_> = {
            let journal = lock(&self.journal);
            let newest = journal.iter().rev().take(REPEATED);
            newest.map(|entry| (entry.proposal.clone(), entry.as_of, entry.revision, entry.outcome.clone())).collect()
        };
        let mut same = 0;
        for (proposal, as_of, revision, outcome) in newest {
            let again = self.propose_with_retries(&proposal).await;
            if again.1 == Outcome::Refused(Refusal::TooOld) && again.1 != outcome {
                let meta = nodes[leader(nodes).await].handle().local_view().unwrap().meta().unwrap().unwrap();
                assert!(
                    as_of < meta.dedup_horizon,
                    "{as_of} is inside the deduplication window, which starts at {}",
                    meta.dedup_horizon
                );
            } else if outcome != Outcome::Refused(Refusal::TooOld) {
                assert_eq!(again, (revision, outcome), "a retry was applied twice");
                same += 1;
            }
        }
        assert!(same > 0, "no retry was recent enough");
    }
}

/// Spawns writers that run until `target` commands have completed in total.
fn write_until(workload: &Arc<Workload>, seed: u64, target: u64) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (workload, mut rng) =
            (workload.clone(), SeededRng(seed.wrapping_mul(131).wrapping_add(target << 8).wrapping_add(writer)));
        writers.spawn(async move {
            while workload.completed() < target {
                workload.step(&mut rng).await;
            }
        });
    }
    writers
}

async fn join_writers(mut writers: JoinSet<()>) {
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
}

/// Transfers leadership to the other running node while writes continue.
async fn change_leader(nodes: &[TestNode], stopped: usize) {
    let old = leader(nodes).await;
    let next = (0..nodes.len()).find(|at| *at != old && *at != stopped).unwrap();
    let to = nodes[next].handle().identity().node;
    until("leadership is transferred", async || {
        // The transfer fails while the target lags, so retry.
        drop(nodes[old].handle().transfer_leadership(Some(to)).await);
        nodes[next].handle().quorum().is_leader
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn nodes_converge_under_random_commands() {
    let seed = seed("random commands through raft");
    let total = scaled(2_000, 10_000);
    let root = tempfile::tempdir().unwrap();
    let retained = total / 40;
    let set = |config: &mut crate::Config| (config.log_entries_kept, config.snapshot_every) = (retained, retained);
    let mut nodes = cluster_with(root.path(), 3, set).await;
    let workload = Arc::new(Workload {
        clients: nodes.iter().map(PeerClient::for_node).collect(),
        leader: AtomicUsize::new(0),
        index: AtomicU64::new(nodes[0].handle().quorum().applied.0),
        model: Mutex::default(),
        journal: Mutex::default(),
        counts: Mutex::new(BTreeMap::from([("genesis", (1, 0))])),
        retried: AtomicU64::new(0),
        too_old: AtomicU64::new(0),
    });
    lock(&workload.model).claims = nodes.iter().filter_map(|node| node.handle().claim()).collect();
    workload.start_with_decommissions(&mut SeededRng(seed)).await;
    let mut installed = 0;
    for victim in [0_usize, 1, 2] {
        let behind = nodes[victim].handle().quorum().applied;
        nodes[victim].stop().await;
        let writers = write_until(&workload, seed, workload.completed() + total / 4);
        let half = workload.completed() + total / 8;
        until("half of the writes complete", async || workload.completed() >= half).await;
        change_leader(&nodes, victim).await;
        workload.check_deduplication(&nodes).await;
        join_writers(writers).await;
        let purged = |at: usize| nodes[at].handle().log_purged() > behind;
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        until("the log is purged past the stopped node", async || others.into_iter().all(purged)).await;
        nodes[victim].start().await;
        wait_for_same_state(&nodes).await;
        installed += nodes[victim].handle().snapshot_stats().installed;
    }
    // Rolling restart under load.
    let end = workload.completed() + total / 4;
    let writers = write_until(&workload, seed, end);
    for victim in [0_usize, 1, 2] {
        nodes[victim].stop().await;
        let next = workload.completed() + total / 16;
        until("writes complete without the node", async || workload.completed() >= next.min(end)).await;
        nodes[victim].start().await;
        until("the node follows", async || nodes[victim].handle().quorum().has_quorum).await;
    }
    join_writers(writers).await;
    // Some kinds are rare and usually refused, so continue until each has succeeded.
    while workload.accepted_kinds() < KINDS && workload.completed() < 3 * total {
        join_writers(write_until(&workload, seed, workload.completed() + total / 8)).await;
    }
    workload.check_deduplication(&nodes).await;
    wait_for_same_state(&nodes).await;
    report(&workload, installed, nodes[0].handle().quorum().applied);
}

/// Counts the command kinds that were accepted at least once.
fn count_accepted_kinds(counts: &BTreeMap<&'static str, (u64, u64)>) -> usize {
    counts.values().filter(|(done, _)| *done > 0).count()
}

fn report(workload: &Workload, installed: u64, index: Revision) {
    let counts = lock(&workload.counts);
    let (retried, too_old) = (workload.retried.load(Ordering::Relaxed), workload.too_old.load(Ordering::Relaxed));
    println!("converged at index {index} after {} commands and {installed} snapshot installs", workload.completed());
    println!("{retried} retried on another node, {too_old} too old; accepted and refused by kind: {counts:?}");
    let done = count_accepted_kinds(&counts);
    assert_eq!(done, KINDS, "every kind should be accepted at least once: {counts:?}");
    let refused: u64 = counts.values().map(|(_, refused)| refused).sum();
    assert!(refused > 0 && counts["genesis"].1 > 0, "some commands should be refused: {counts:?}");
    assert!(installed >= 3, "only {installed} snapshot installs");
    assert!(too_old > 0, "no request was too old");
}
