//! Integration tests on in-process clusters: writes, linearizable reads, leadership transfers, restarts, snapshots and
//! divergence.

mod corruption;
mod crash_consistency;
mod decommission;
mod leases;
mod no_majority;
mod random_commands;
mod recover;
mod siblings;
mod ticks;
mod timing;
mod upgrades;

use std::collections::BTreeSet;

use bytes::Bytes;
use domain::{Algorithm, Digest, Durability, MemberId, NodeId, RepositoryName, RequestId, Revision, Tag, limits};
use futures_util::FutureExt;
use kv::database::{CommitMode, Database};
use state::command::{ManifestChild, Proposal, ProposalSource, PutManifest};
use state::view::Freshness;
use state::{Command, wire};
use tokio::task::JoinSet;

use crate::tests::single_node::start_single_node;
use crate::tests::support::network::{PeerClient, ProposeResponse, vote_request};
use crate::tests::support::{TIMEOUT, TestNode, change_timing, cluster, leader, origin, until};
use crate::{AppliedProposal, DivergenceStatus, Origin, ProposeError, ReadConsistency, ReadError, TransferError};

fn put(number: u64, tag: &str, body: usize) -> Command {
    let mut raw = [0; 32];
    raw[..8].copy_from_slice(&number.to_be_bytes());
    Command::PutManifest(Box::new(PutManifest {
        repository: RepositoryName::parse("team/api").unwrap(),
        digest: Digest::from_raw(Algorithm::Sha256, &raw).unwrap(),
        media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
        body: Bytes::from(vec![b'x'; body]),
        children: Vec::new(),
        subject: None,
        artifact_type: None,
        annotations: None,
        tags: vec![Tag::parse(tag).unwrap()],
        precondition: None,
    }))
}

/// Proposes a command and retries definite failures, because elections can be slow on a busy machine.
async fn write(node: &TestNode, command: Command) -> AppliedProposal {
    let mut done = None;
    until("the write is acknowledged", async || {
        match node.handle().propose(origin(), command.clone()).await {
            Ok(applied) => done = Some(applied),
            Err(error) => assert!(error.is_retryable() && error.has_no_side_effects(), "{error}"),
        }
        done.is_some()
    })
    .await;
    done.expect("acknowledged above")
}

/// Proposes a write that must fail however long it waits, and therefore does not let it wait.
async fn refused_write(node: &TestNode, origin: Origin) -> ProposeError {
    let handle = node.handle();
    let usual = handle.timing().failover_wait;
    change_timing(handle, |timing| timing.failover_wait = std::time::Duration::ZERO);
    let refused = handle.propose(origin, put(900, "refused", 10)).await;
    change_timing(handle, |timing| timing.failover_wait = usual);
    refused.expect_err("writes are refused")
}

async fn read_tag(node: &TestNode, tag: &str) -> Option<Digest> {
    let mut view = None;
    until("a quorum confirms the read", async || {
        view = node.handle().view(ReadConsistency::Linearizable, None).await.ok();
        view.is_some()
    })
    .await;
    let view = view.expect("confirmed above");
    assert_eq!(view.freshness(), Freshness::Linearizable);
    view.tag(&RepositoryName::parse("team/api").unwrap(), &Tag::parse(tag).unwrap()).unwrap().map(|row| row.digest)
}

async fn wait_for_same_state(nodes: &[TestNode]) {
    until("all nodes have the same state", async || {
        let mut seen = Vec::new();
        for node in nodes {
            let view = node.handle().local_view().unwrap();
            seen.push((view.revision(), view.state_hash().unwrap()));
        }
        seen.windows(2).all(|pair| pair[0] == pair[1])
    })
    .await;
    for node in nodes {
        let view = node.handle().local_view().unwrap();
        assert_eq!(view.recompute_hash().unwrap(), view.state_hash().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn linearizable_read_sees_writes_from_other_nodes() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 3).await;
    for round in 0..60_u64 {
        let writer = &nodes[usize::try_from(round % 3).unwrap()];
        let reader = &nodes[usize::try_from((round + 1) % 3).unwrap()];
        let applied = write(writer, put(round, "latest", 100)).await;
        let mut raw = [0; 32];
        raw[..8].copy_from_slice(&round.to_be_bytes());
        assert_eq!(read_tag(reader, "latest").await, Some(Digest::Sha256(raw)), "round {round}");
        assert!(applied.revision.0 > round);
    }
    wait_for_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_to_named_node() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 3).await;
    let mut old = 0;
    until("the transfer succeeds, and its target leads", async || {
        old = leader(&nodes).await;
        let target = nodes[(old + 1) % 3].handle();
        let to = target.identity().node;
        nodes[old].handle().transfer_leadership(Some(to)).await == Ok(to) && target.quorum().is_leader
    })
    .await;
    write(&nodes[old], put(1, "latest", 10)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_transfer_returns_error() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let id = |at: usize| nodes[at % 3].handle().identity().node;
    until("a follower reports the leader", async || {
        let leading = leader(&nodes).await;
        let refused = nodes[(leading + 1) % 3].handle().transfer_leadership(Some(id(leading + 2))).await;
        refused == Err(TransferError::NotLeader(Some(id(leading))))
    })
    .await;
    until("an unknown target is refused", async || {
        let refused = nodes[leader(&nodes).await].handle().transfer_leadership(Some(NodeId(99))).await;
        refused == Err(TransferError::NotVoter(NodeId(99)))
    })
    .await;
    let leading = leader(&nodes).await;
    let to = id(leading + 2);
    let handle = nodes[leading].handle().clone();
    for at in [leading + 1, leading + 2] {
        nodes[at % 3].stop().await;
    }
    until("quorum is lost", async || !handle.quorum().has_quorum).await;
    assert_eq!(handle.transfer_leadership(Some(to)).await, Err(TransferError::NoQuorum));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_wait_fails_fast_after_long_outage() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let leading = leader(&nodes).await;
    let (handle, others) = (nodes[(leading + 1) % 3].handle().clone(), [leading, (leading + 2) % 3]);
    for at in others {
        nodes[at].stop().await;
    }
    until("quorum is lost", async || !handle.quorum().has_quorum).await;
    // Wait twice, because the first wait may start just before the loss is recorded.
    assert!(!handle.wait_for_quorum().await && !handle.wait_for_quorum().await);
    assert_eq!(handle.wait_for_quorum().now_or_never(), Some(false), "should return immediately");
    nodes[others[0]].start().await;
    until("quorum returns", async || handle.wait_for_quorum().await).await;
}

/// The load exceeds the per-node limit but not the leader's limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_over_node_limit_wait() {
    let root = tempfile::tempdir().unwrap();
    let (handle, _tasks) = start_single_node(root.path(), |_| {}).await;
    let writes = (0..5_u64).map(|number| {
        let handle = handle.clone();
        async move { handle.propose(origin(), put(number, "latest", 4 * 1024 * 1024 - 1024)).await }
    });
    let results = futures_util::future::join_all(writes).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

/// Each command looks up thousands of children, so forwarded proposals arrive faster than the leader applies them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn proposals_over_leader_limit_are_refused_as_busy() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 1).await;
    let clients: Vec<PeerClient> = (0..8).map(|_| PeerClient::for_node(&nodes[0])).collect();
    let bytes = 4 * 1024 * 1024 - 1024;
    let count = 3 * limits::PROPOSAL_BYTES_LEADER_MAX / bytes;
    let mut forwarded = JoinSet::new();
    for number in 0..count {
        let mut command = put(number as u64, "latest", bytes);
        if let Command::PutManifest(put) = &mut command {
            let child = |child: usize| ManifestChild {
                digest: Digest::from_raw(Algorithm::Sha256, &[child.to_be_bytes(); 4].concat()).unwrap(),
                size: 0,
                exempt: false,
                may_be_manifest: true,
            };
            put.children = (0..limits::MANIFEST_CHILDREN_MAX).map(child).collect();
        }
        let proposal = Proposal {
            request: RequestId((number as u128).to_be_bytes()),
            as_of: nodes[0].handle().quorum().applied,
            wall_ms: 0,
            actor: "test".to_owned(),
            member: MemberId(1),
            source: ProposalSource::default(),
            command,
        };
        let (client, proposal) = (clients[number % clients.len()].clone(), wire::encode_proposal(&proposal));
        // Use a long timeout. Cancelling requests while 192 MiB are in transit would remove the load under test.
        forwarded.spawn(async move { client.propose_within(proposal, std::time::Duration::from_mins(2)).await });
    }
    let (mut busy, mut decided) = (0, 0);
    while let Some(response) = forwarded.join_next().await {
        match response.unwrap() {
            ProposeResponse::Busy => busy += 1,
            ProposeResponse::Applied { .. } => decided += 1,
            // The request timed out.
            ProposeResponse::NotLeader(_) | ProposeResponse::Unknown => {}
        }
    }
    println!("{busy} of {count} busy, {decided} decided");
    assert!(busy > 0, "{busy} of {count} busy, {decided} decided");
}

/// A follower needs the leader for a read index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_follower_refuses_linearizable_read() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write(&nodes[0], put(1, "latest", 10)).await;
    let follower = (leader(&nodes).await + 1) % 3;
    assert!(read_tag(&nodes[follower], "latest").await.is_some());
    for at in [(follower + 1) % 3, (follower + 2) % 3] {
        nodes[at].stop().await;
    }
    // Until its lease expires, the follower can still prove that its state is current.
    until("linearizable reads fail without a leader", async || {
        let read = nodes[follower].handle().view(ReadConsistency::Linearizable, None).await;
        matches!(read, Err(ReadError::Unavailable { .. }))
    })
    .await;
    let pull = nodes[follower].handle().view(ReadConsistency::Pull, None).await.unwrap();
    assert_eq!(pull.freshness(), Freshness::Stale);
}

/// The wait is configurable and can be arbitrarily long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_interrupts_wait_for_revision() {
    let root = tempfile::tempdir().unwrap();
    let (mut node, listener) = TestNode::uninitialized(root.path(), "paris").await;
    node.config.failover_wait_ms_max = Some(u64::from(u32::MAX));
    node.init(listener, Durability::Local).await;
    let handle = node.handle().clone();
    let reading = async move { handle.view(ReadConsistency::Local, Some(Revision(1_000_000))).await.map(|_view| ()) };
    let both = async { tokio::join!(reading, node.stop()) };
    let (read, ()) = tokio::time::timeout(TIMEOUT, both).await.expect("shutdown interrupts the read");
    assert!(matches!(read, Err(ReadError::Unavailable { .. })), "{read:?}");
}

/// A leader may still rely on a vote lease that the node granted before the restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_lease_survives_restart() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let leading = leader(&nodes).await;
    let id = |at: usize| nodes[at % 3].handle().identity().node;
    let (old, other) = (id(leading), id(leading + 1));
    let at = (leading + 2) % 3;
    // Stop the node under test first, so that it sees no other leader.
    for at in [at, leading, (leading + 1) % 3] {
        nodes[at].stop().await;
    }
    // This profile has a four-second lease.
    nodes[at].config.profile = crate::Profile::Wan;
    let mut responses = (None, None);
    // Responses after the lease are inconclusive, so repeat a slow attempt.
    until("both responses arrive within the lease", async || {
        nodes[at].stop().await;
        let before_start = runtime::clock::now();
        nodes[at].start().await;
        let client = PeerClient::for_node(&nodes[at]);
        responses = (client.votes(vote_request(other)).await, client.votes(vote_request(old)).await);
        before_start.elapsed() < std::time::Duration::from_secs(4)
    })
    .await;
    assert_eq!(responses, (None, Some(true)), "only the previous leader may get a vote");
    let client = PeerClient::for_node(&nodes[at]);
    until("the vote lease expires", async || client.would_vote_for(other).await.is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_is_replaced_and_catches_up() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write(&nodes[0], put(1, "a", 10)).await;
    let old = leader(&nodes).await;
    nodes[old].stop().await;
    let other = (old + 1) % 3;
    write(&nodes[other], put(2, "b", 10)).await;
    nodes[old].start().await;
    assert!(read_tag(&nodes[old], "b").await.is_some());
    assert!(read_tag(&nodes[old], "a").await.is_some());
    wait_for_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_behind_purged_log_catches_up_by_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let behind = (leader(&nodes).await + 1) % 3;
    nodes[behind].stop().await;
    for (at, node) in nodes.iter_mut().enumerate() {
        if at != behind {
            node.stop().await;
            node.config.log_entries_kept = 20;
            node.config.snapshot_every = 20;
        }
    }
    for (at, node) in nodes.iter_mut().enumerate() {
        if at != behind {
            node.start().await;
        }
    }
    let up = (behind + 1) % 3;
    for number in 0..200 {
        write(&nodes[up], put(number, &format!("t{number}"), 1000)).await;
    }
    until("the log is purged", async || nodes[up].handle().log_bytes() < 150_000).await;
    nodes[behind].start().await;
    assert!(read_tag(&nodes[behind], "t199").await.is_some());
    assert!(read_tag(&nodes[behind], "t0").await.is_some());
    wait_for_same_state(&nodes).await;
    write(&nodes[behind], put(999, "after", 10)).await;
    nodes[behind].stop().await;
    nodes[behind].start().await;
    assert!(read_tag(&nodes[behind], "after").await.is_some());
}

/// Key of the state hash row. Its value is a version byte, the hash, and the hashes of recent ticks.
const HASH_KEY: &[u8] = &[0x02];

/// Flips bits in one byte of a row in a stopped node's state, without updating the state hash.
fn corrupt_row(node: &TestNode, key: &[u8], byte: impl Fn(usize) -> usize, mask: u8) {
    let database = Database::open(&node.config.data.join("state.redb"), 1 << 20, &["rows", "stamp"]).unwrap();
    let write = database.write().unwrap();
    {
        let mut rows = write.table("rows").unwrap();
        let mut value = rows.get(key).unwrap().expect("the row is there");
        let at = byte(value.len());
        value[at] ^= mask;
        rows.put(key, &value).unwrap();
    }
    write.commit(CommitMode::Durable).unwrap();
}

/// Simulates a nondeterministic `apply`: gives each `diverged` node a different tag row and a matching state hash.
/// Stops all nodes first, so that no tick detects one change before the next is made.
async fn inject_divergence(nodes: &mut [TestNode], diverged: &[usize], tag: &str) {
    wait_for_same_state(nodes).await;
    for node in nodes.iter_mut() {
        node.stop().await;
    }
    for (mask, &at) in (1..).zip(diverged) {
        // The last byte is part of the id of the region that set the tag.
        corrupt_row(&nodes[at], &tag_key(tag), |length| length - 1, mask << 2);
        rehash_state(&nodes[at]);
    }
    for node in nodes.iter_mut() {
        node.start().await;
    }
}

/// Key of a tag's row.
fn tag_key(tag: &str) -> Vec<u8> {
    [b"\x14team/api\0", tag.as_bytes()].concat()
}

/// Updates a stopped node's stored state hash to match its rows.
fn rehash_state(node: &TestNode) {
    let database = Database::open(&node.config.data.join("state.redb"), 1 << 20, &["rows", "stamp"]).unwrap();
    let view = state::View::new(database.read().unwrap(), Revision(0), Freshness::Local);
    let hash = view.recompute_hash().unwrap();
    drop(view);
    let write = database.write().unwrap();
    {
        let mut rows = write.table("rows").unwrap();
        let mut value = rows.get(HASH_KEY).unwrap().expect("the row is there");
        value[1..33].copy_from_slice(&hash);
        rows.put(HASH_KEY, &value).unwrap();
    }
    write.commit(CommitMode::Durable).unwrap();
}

/// Forces the hash comparison that normally runs every ten seconds. The first tick records hashes, and the second
/// carries the leader's.
async fn compare_hashes(nodes: &[TestNode]) {
    for _ in 0..2 {
        until("a tick is acknowledged", async || {
            let leading = nodes[leader(nodes).await].handle();
            let recorded = leading.local_view().unwrap().recorded_hashes().unwrap().pop();
            let (hash_index, hash) = recorded.unwrap_or_default();
            leading.propose(origin(), Command::Tick { elapsed_ms: 1, hash_index, hash }).await.is_ok()
        })
        .await;
    }
}

/// Transfers leadership to a node, with retries.
async fn make_leader(nodes: &[TestNode], at: usize) {
    let to = nodes[at].handle().identity().node;
    until("the node leads", async || {
        let leading = leader(nodes).await;
        if leading != at {
            // The transfer fails while the target is catching up.
            drop(nodes[leading].handle().transfer_leadership(Some(to)).await);
        }
        leading == at
    })
    .await;
}

fn is_in_sync(node: &TestNode) -> bool {
    node.handle().divergence_status() == DivergenceStatus::InSync
}

/// On a busy machine, a node may report `NoMajority` first, until all voters have responded.
fn has_diverged(node: &TestNode) -> bool {
    matches!(node.handle().divergence_status(), DivergenceStatus::Diverged { .. })
}

/// Asserts that a diverged node refuses all requests and states the remedy.
async fn assert_out_of_service(node: &TestNode, majority: &[&TestNode]) {
    let handle = node.handle();
    let majority: BTreeSet<NodeId> = majority.iter().map(|node| node.handle().identity().node).collect();
    assert!(
        matches!(handle.divergence_status(), DivergenceStatus::Diverged { majority: found, .. } if found == majority)
    );
    for consistency in [ReadConsistency::Local, ReadConsistency::Pull, ReadConsistency::Linearizable] {
        let refused = handle.view(consistency, None).await.err().expect("reads are refused").to_string();
        let remedy =
            format!("`cluster-cli join --replace {} ADDRESS --region NAME --token TOKEN`", handle.identity().node);
        assert!(refused.contains(&remedy), "{refused}");
    }
    assert!(!handle.quorum().has_quorum, "a diverged node must not report quorum");
    let error = refused_write(node, origin()).await;
    assert!(error.is_retryable() && error.has_no_side_effects(), "{error}");
    assert!(error.to_string().contains("join --replace"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_follower_stops_serving_until_replaced() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let diverged = (leader(&nodes).await + 1) % 3;
    write(&nodes[0], put(1, "moves", 10)).await;
    inject_divergence(&mut nodes, &[diverged], "moves").await;
    compare_hashes(&nodes).await;
    until("the follower detects its divergence", async || has_diverged(&nodes[diverged])).await;
    let majority: Vec<usize> = (0..3).filter(|at| *at != diverged).collect();
    assert_out_of_service(&nodes[diverged], &[&nodes[majority[0]], &nodes[majority[1]]]).await;
    for &at in &majority {
        write(&nodes[at], put(10 + at as u64, "goes-on", 10)).await;
        assert!(read_tag(&nodes[at], "goes-on").await.is_some());
        assert!(is_in_sync(&nodes[at]));
    }

    nodes[diverged].stop().await;
    nodes[diverged].start().await;
    assert_out_of_service(&nodes[diverged], &[&nodes[majority[0]], &nodes[majority[1]]]).await;

    let lost = nodes[diverged].handle().identity().node;
    nodes[diverged].stop().await;
    nodes[diverged] =
        replace_node(&nodes[majority[0]], &root.path().join("replacement"), &nodes[diverged].region, lost).await;
    compare_hashes(&nodes).await;
    wait_for_same_state(&nodes).await;
    write(&nodes[diverged], put(20, "replacement", 10)).await;
    assert!(nodes.iter().all(is_in_sync));
}

/// Replaces `lost` with an empty node, and waits until that node is a voter.
async fn replace_node(peer: &TestNode, root: &std::path::Path, region: &str, lost: NodeId) -> TestNode {
    let (mut node, listener) = TestNode::uninitialized(root, region).await;
    node.join(listener, peer.address, Some(lost)).await;
    until("the new node votes", async || node.handle().is_voter()).await;
    until("its store is open", async || node.handle().claim().is_some()).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn diverged_leader_steps_down_and_majority_continues() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write(&nodes[0], put(1, "a", 10)).await;
    let diverged = 1;
    inject_divergence(&mut nodes, &[diverged], "a").await;
    make_leader(&nodes, diverged).await;
    let to = nodes[diverged].handle().identity().node;
    compare_hashes(&nodes).await;
    until("the leader detects its divergence", async || has_diverged(&nodes[diverged])).await;
    until("another node is the leader", async || {
        let leading = leader(&nodes).await;
        leading != diverged && nodes[leading].handle().quorum().has_quorum
    })
    .await;
    assert_out_of_service(&nodes[diverged], &[&nodes[0], &nodes[2]]).await;
    for at in [0, 2] {
        write(&nodes[at], put(10 + at as u64, "goes-on", 10)).await;
        assert!(read_tag(&nodes[at], "goes-on").await.is_some());
        assert!(is_in_sync(&nodes[at]), "the majority must stay in service");
    }
    // The diverged node refuses an explicit transfer too.
    let leading = leader(&nodes).await;
    let refused = nodes[leading].handle().transfer_leadership(Some(to)).await;
    assert_eq!(refused, Err(TransferError::TimedOut(to)));
    write(&nodes[0], put(20, "still", 10)).await;
    assert_ne!(leader(&nodes).await, diverged);
}
