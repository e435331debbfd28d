//! Tests of a region with several members, which count the bytes that it gets from the origin in another region.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::{Digest, NodeId, RegionId, RepositoryName};
use futures_util::future::join_all;
use state::rows;

use super::eager::{await_staged, digest_of, upload};
use super::fetch::{MIB, content, read, received, two_nodes, until};
use super::harness::{FakeState, NEVER_MS, Node, TestCluster};
use crate::eager::UploadRequest;
use crate::model::config::Config;
use crate::model::metadata::replica_ref;
use crate::model::order::chain_position;
use crate::peers::network::SourceError;

const MEMBERS: [u64; 3] = [2, 3, 4];
const LARGE: usize = 2 * MIB + 7;

/// The origin, which is node 1, and the members of another region.
struct Fixture {
    cluster: Arc<TestCluster>,
    origin: Node,
    members: Vec<Node>,
}

impl Fixture {
    async fn without_members() -> Self {
        let cluster = TestCluster::new();
        cluster.change(|rows| rows.regions = MEMBERS.map(|node| (NodeId(node), RegionId(2))).into());
        Fixture { origin: Node::start(&cluster, 1).await, cluster, members: Vec::new() }
    }

    /// No member takes over because the machine is slow.
    async fn start() -> Self {
        let mut fixture = Fixture::without_members().await;
        fixture.add(&MEMBERS, |config| config.progress_ms_max = NEVER_MS).await;
        fixture
    }

    async fn add(&mut self, nodes: &[u64], change: fn(&mut Config)) {
        for node in nodes {
            self.members.push(Node::with_config(&self.cluster, *node, change).await);
        }
    }

    /// Pushes a blob at the origin, and sorts the members by their position in its chain.
    async fn push(&mut self, bytes: &Bytes) -> (Digest, rows::Blob) {
        let (digest, blob) = self.origin.push(&self.cluster, bytes).await;
        self.members.sort_by_key(|member| chain_position(&digest, member.id));
        (digest, blob)
    }

    /// Pushes blobs that are batched, blobs that are not, and a blob with chunk hashes. All members want them.
    async fn push_backlog(&mut self) -> u64 {
        let mut total = 0;
        for (seed, size) in (0..).zip([900, 901, 902, 903, 904, 905, 906, 907, 300_000, 300_001, LARGE]) {
            let (digest, blob) = self.push(&content(size, seed)).await;
            self.want(digest);
            total += blob.size;
        }
        total
    }

    fn want(&self, digest: Digest) {
        self.cluster.change(|rows| rows.wanted.extend(self.members.iter().map(|member| (member.id, digest))));
    }

    fn share_bucket(&self) {
        self.cluster.change(|rows| rows.bucket = MEMBERS.map(NodeId).into());
    }

    async fn run_backlogs(&self) {
        self.members.iter().for_each(Node::start_backlog);
        let is_member = |node: &NodeId| self.members.iter().any(|member| member.id == *node);
        let is_done = |rows: &FakeState| !rows.wanted.iter().any(|(node, _)| is_member(node));
        self.cluster.until("the backlogs are empty", is_done).await;
    }

    async fn pull_everywhere(&self, digest: Digest, blob: &rows::Blob, bytes: &Bytes) {
        for got in join_all(self.members.iter().map(|member| read(member, digest, blob, 0, bytes.len()))).await {
            assert!(got.unwrap() == *bytes);
        }
    }

    /// The bytes that each member got from the origin, once all fetches have ended.
    async fn entered(&self) -> Vec<u64> {
        let is_idle = |member: &Node| member.fetcher.inflight.digests().is_empty();
        until("all fetches have ended", || self.members.iter().all(is_idle)).await;
        self.members.iter().map(|member| received(member, 1)).collect()
    }

    fn replicas_in_region(&self) -> usize {
        self.cluster.rows().holders.keys().filter(|(_, node)| *node != self.origin.id).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_enters_a_region_once_and_its_members_share_the_work() {
    let mut region = Fixture::start().await;
    let total = region.push_backlog().await;
    region.run_backlogs().await;
    let entered = region.entered().await;
    assert_eq!(entered.iter().sum::<u64>(), total);
    assert!(entered.iter().all(|bytes| *bytes < total), "{entered:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn siblings_in_a_bucket_store_each_blob_once() {
    let mut region = Fixture::start().await;
    region.share_bucket();
    let total = region.push_backlog().await;
    region.run_backlogs().await;
    assert_eq!(region.entered().await.iter().sum::<u64>(), total);
    assert_eq!(region.replicas_in_region(), region.cluster.rows().blobs.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_in_a_bucket_region_is_stored_only_by_the_first_member() {
    let mut region = Fixture::start().await;
    region.share_bucket();
    let bytes = content(LARGE, 1);
    let (digest, blob) = region.push(&bytes).await;
    region.want(digest);
    // No report commits, so every member still wants the blob when its pull ends.
    region.cluster.change(|rows| rows.is_partitioned = true);
    region.pull_everywhere(digest, &blob, &bytes).await;
    let has_ended = |member: &Node| member.fetcher.inflight.get(&digest).is_none();
    until("the other members have stored nothing", || region.members[1..].iter().all(has_ended)).await;
    region.cluster.change(|rows| rows.is_partitioned = false);
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
    assert_eq!(region.replicas_in_region(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_at_all_members_share_one_transfer_also_outside_the_placement() {
    for is_wanted in [true, false] {
        let mut region = Fixture::start().await;
        let bytes = content(LARGE, 2);
        let (digest, blob) = region.push(&bytes).await;
        if is_wanted {
            region.want(digest);
        }
        region.pull_everywhere(digest, &blob, &bytes).await;
        assert_eq!(region.entered().await, [blob.size, 0, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_starts_the_fetch_of_the_first_member_and_later_pulls_use_any_cache() {
    let mut region = Fixture::start().await;
    let bytes = content(LARGE, 3);
    let (digest, blob) = region.push(&bytes).await;
    assert!(read(&region.members[2], digest, &blob, 0, LARGE).await.unwrap() == bytes);
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
    region.members[0].context.blobs.evict_cached(digest).await.unwrap();
    region.pull_everywhere(digest, &blob, &bytes).await;
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_read_goes_through_the_first_member_and_starts_no_fetch() {
    const START: usize = 9 * MIB;
    let mut region = Fixture::start().await;
    let bytes = content(START + 100, 4);
    let (digest, blob) = region.push(&bytes).await;
    assert!(read(&region.members[2], digest, &blob, START, bytes.len()).await.unwrap() == bytes[START..]);
    assert_eq!(region.entered().await, [100, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_received_an_upload_goes_first() {
    let mut region = Fixture::without_members().await;
    let bytes = content(LARGE, 5);
    let digest = digest_of(&region.origin, &bytes).await;
    let mut nodes = MEMBERS;
    nodes.sort_by_key(|node| chain_position(&digest, NodeId(*node)));
    region.add(&nodes[2..], |_| ()).await;
    let _running = upload(&region.origin, &bytes, Some(digest)).await;
    await_staged(&region.members[0], LARGE).await;
    region.add(&nodes[..2], |_| ()).await;
    region.push(&bytes).await;
    region.want(digest);
    region.members[0].start_backlog();
    let first = region.members[0].id;
    region.cluster.until("the first member has it", |rows| rows.holders.contains_key(&(digest, first))).await;
    assert_eq!(region.entered().await, [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_copies_from_its_sibling_without_the_bandwidth_limit() {
    let mut region = Fixture::without_members().await;
    region.add(&MEMBERS[..1], |_| ()).await;
    region.push_backlog().await;
    region.run_backlogs().await;
    region.add(&MEMBERS[1..2], |config| (config.bandwidth, config.fetches_max) = (Some(1), 1)).await;
    let digests: Vec<Digest> = region.cluster.rows().blobs.keys().copied().collect();
    let new = &region.members[1];
    digests.into_iter().for_each(|digest| region.cluster.want(new, digest));
    new.start_backlog();
    region.cluster.until("the backfill is complete", |rows| rows.wanted.is_empty()).await;
    assert_eq!(region.entered().await[1], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_fetches_do_not_delay_a_copy_from_a_sibling() {
    let mut region = Fixture::without_members().await;
    region.add(&MEMBERS[..2], |config| (config.bandwidth, config.fetches_max) = (Some(1), 1)).await;
    let (distant, _) = region.push(&content(LARGE, 6)).await;
    let (member, sibling) = (&region.members[0], &region.members[1]);
    region.cluster.want(member, distant);
    member.start_backlog();
    until("the only slot is taken", || member.fetcher.inflight.get(&distant).is_some()).await;
    let (near, _) = sibling.push(&region.cluster, &content(1000, 7)).await;
    region.cluster.want(member, near);
    region.cluster.until("it is copied", |rows| rows.holders.contains_key(&(near, member.id))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_stream_from_a_throttled_sibling_and_a_client_lifts_its_limit() {
    let mut region = Fixture::start().await;
    let bytes = content(LARGE, 8);
    let (digest, blob) = region.push(&bytes).await;
    region.members[0].fetcher.rate_limiter.set_rate(Some(1));
    region.want(digest);
    region.members.iter().for_each(Node::start_backlog);
    let has_chunk = |member: &Node| member.fetcher.inflight.get(&digest).is_some_and(|fetch| fetch.written() > 0);
    until("every member has the first chunk", || region.members.iter().all(has_chunk)).await;
    assert!(read(&region.members[2], digest, &blob, 0, LARGE).await.unwrap() == bytes);
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_member_takes_over_a_running_transfer_from_one_that_stops() {
    let mut region = Fixture::start().await;
    let (digest, blob) = region.push(&content(LARGE, 9)).await;
    region.members[0].fetcher.rate_limiter.set_rate(Some(1));
    region.want(digest);
    region.members.iter().for_each(Node::start_backlog);
    let has_chunk = |member: &Node| member.fetcher.inflight.get(&digest).is_some_and(|fetch| fetch.written() > 0);
    until("every member has the first chunk", || region.members.iter().all(has_chunk)).await;
    let first = region.members[0].id;
    region.cluster.change(|rows| rows.cut_links = MEMBERS.map(|node| (NodeId(node), first)).into());
    drop(region.members.remove(0));
    region.cluster.until("the others have it", |rows| rows.wanted.len() == 1).await;
    assert_eq!(region.entered().await, [blob.size - MIB as u64, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_member_takes_over_from_one_that_cannot_reach_the_origin() {
    let mut region = Fixture::start().await;
    let bytes = content(LARGE, 10);
    let (digest, blob) = region.push(&bytes).await;
    region.cluster.change(|rows| rows.cut_links.insert((region.members[0].id, region.origin.id)));
    assert!(read(&region.members[2], digest, &blob, 0, LARGE).await.unwrap() == bytes);
    assert_eq!(region.entered().await, [0, blob.size, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_member_takes_over_from_one_that_never_starts() {
    let mut region = Fixture::without_members().await;
    region.add(&MEMBERS[..2], |config| config.progress_ms_max = 300).await;
    let (digest, _) = region.push(&content(1000, 11)).await;
    region.want(digest);
    let _idle = region.members.remove(0);
    region.run_backlogs().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_passes_over_a_frozen_sibling() {
    let mut region = Fixture::without_members().await;
    let member = Node::with_timeout(&region.cluster, MEMBERS[0], Duration::from_secs(2)).await;
    let bytes = content(1000, 12);
    let (digest, blob) = region.push(&bytes).await;
    // Accepts connections but never responds.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    region.cluster.change(|rows| rows.addresses.insert(NodeId(MEMBERS[1]), frozen.local_addr().unwrap()));
    assert!(read(&member, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    assert!(member.peers.sources()[&NodeId(MEMBERS[1])].failures > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_each_expect_another_to_go_first_do_not_deadlock() {
    let mut region = Fixture::without_members().await;
    region.add(&MEMBERS, |config| config.first_byte_ms_max = NEVER_MS).await;
    region.cluster.change(|rows| rows.lagging_rows = MEMBERS.map(NodeId).into());
    let bytes = content(LARGE, 13);
    let (digest, blob) = region.push(&bytes).await;
    region.pull_everywhere(digest, &blob, &bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_range_far_ahead_shares_the_transfer_of_the_whole_blob() {
    const START: usize = 9 * MIB;
    let mut region = Fixture::start().await;
    let bytes = content(START + MIB, 14);
    let (digest, blob) = region.push(&bytes).await;
    for member in region.members.iter().rev() {
        assert!(read(member, digest, &blob, START, bytes.len()).await.unwrap() == bytes[START..]);
        assert_eq!(region.entered().await, [blob.size, 0, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_waits_for_a_sibling_that_has_restarted_and_answers_late() {
    let mut region = Fixture::start().await;
    let bytes = content(LARGE, 15);
    let (digest, blob) = region.push(&bytes).await;
    let first = &region.members[0];
    let second = &region.members[1];
    let refuse = |_: Duration| async { Err::<(), _>(SourceError::Unreachable("connection refused".to_owned())) };
    assert!(second.peers.ask_sibling(first.id, &digest, refuse).await.is_none());
    // Accepts connections but never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    region.cluster.change(|rows| rows.addresses.insert(first.id, silent.local_addr().unwrap()));
    let recover = async {
        until("a query has timed out", || second.peers.is_slow(first.id)).await;
        region.cluster.change(|rows| rows.addresses.insert(first.id, first.address));
    };
    let (got, ()) = tokio::join!(read(second, digest, &blob, 0, LARGE), recover);
    assert!(got.unwrap() == bytes);
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_knows_the_digest_before_a_chunked_upload_is_recorded() {
    let region = Fixture::start().await;
    let bytes = content(LARGE, 16);
    let digest = digest_of(&region.origin, &bytes).await;
    let (session, _chunk) = upload(&region.origin, &bytes, None).await;
    let closing = UploadRequest {
        session,
        repository: RepositoryName::parse("team/app").unwrap(),
        offset: LARGE as u64,
        length: Some(0),
        digest: Some(digest),
        budget: super::eager::patient_budget(),
    };
    region.origin.eager.begin(closing).await.catch_up().await;
    assert!(region.members.iter().any(|member| member.fetcher.replicas.contains(&digest)));
}

#[tokio::test(flavor = "multi_thread")]
async fn first_member_does_not_wait_for_a_sibling_that_follows_its_cache_download() {
    let mut region = Fixture::start().await;
    let bytes = content(LARGE, 17);
    let (digest, blob) = region.push(&bytes).await;
    let _following = region.members[2].fetcher.defer(&region.members[2].fetcher.deferred_in_region, digest);
    assert!(read(&region.members[0], digest, &blob, 0, LARGE).await.unwrap() == bytes);
    assert_eq!(region.entered().await, [blob.size, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_from_a_cache_download_or_the_pull_cache_is_not_requested_again() {
    let (cluster, origin, member) = two_nodes().await;
    for size in [1000, LARGE] {
        let bytes = content(size, 18);
        let (digest, blob) = origin.push(&cluster, &bytes).await;
        let copy = cluster.holder(&origin, &digest).unwrap();
        let hashes = match size {
            LARGE => origin.context.blobs.chunk_hashes(replica_ref(digest, copy, &blob)).await.unwrap(),
            _ => Bytes::copy_from_slice(blob.root.as_bytes()),
        };
        let mut staged = member.context.blobs.receive_blob(digest, blob.size, blob.root, hashes).await.unwrap();
        for chunk in bytes.chunks(MIB) {
            staged.write_chunk(Bytes::copy_from_slice(chunk)).await.unwrap();
        }
        if size == LARGE {
            staged.move_to_cache().await;
        } else {
            drop(staged);
            drop(member.fetcher.defer(&member.fetcher.deferred, digest));
        }
        // Any request for data now fails.
        origin.corrupt(&digest, copy, 0);
        cluster.want(&member, digest);
        assert!(read(&member, digest, &blob, 0, size).await.unwrap() == bytes);
        cluster.until("the member holds it", |rows| rows.holders.contains_key(&(digest, member.id))).await;
    }
}
