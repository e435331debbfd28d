//! Tests of blobs that are pushed while their record is being committed. No backlog runs unless a test starts it.

use blobs::handle::{CommittedBlob, SessionKey};
use bytes::Bytes;
use consensus::ChannelClass;
use domain::{Digest, NodeId, RegionId, RepositoryName};
use futures_util::future::join_all;
use futures_util::stream;
use proto::blobs::PushRequest;
use tonic::Code;

use super::eager::{digest_of, upload};
use super::fetch::{content, two_nodes, until};
use super::harness::{DEADLINE, Node, TestCluster};
use crate::peers::{network, wire};

const MIB: usize = 1024 * 1024;

/// Stores a blob at `origin`, with its record in the log but not applied.
async fn log_upload(cluster: &TestCluster, origin: &Node, bytes: &Bytes) -> CommittedBlob {
    let (digest, row) = origin.push(cluster, bytes).await;
    let blob = CommittedBlob { digest, size: row.size, root: row.root, copy: cluster.holder(origin, &digest).unwrap() };
    cluster.change(|rows| {
        rows.blobs.remove(&digest);
        rows.logged.insert(digest, (row, origin.id));
    });
    blob
}

fn push(origin: &Node, session: SessionKey, blob: CommittedBlob) {
    origin.eager.push(session, &RepositoryName::parse("team/app").unwrap(), blob).detach();
}

async fn push_raw(origin: &Node, to: &Node, digest: Digest, data: Bytes) -> Result<(), Code> {
    let first = PushRequest { digest: wire::digest_to_wire(&digest), ..PushRequest::default() };
    let messages = stream::iter([first, PushRequest { data, ..PushRequest::default() }]);
    let mut client = network::client(&origin.context, to.id, ChannelClass::Bulk).unwrap();
    client.push(messages).await.map(drop).map_err(|status| status.code())
}

async fn is_empty(node: &Node) -> bool {
    node.context.blobs.inventory(None, 1).await.unwrap().is_empty()
}

/// Pushes new blobs until `node` holds one.
async fn push_until_held_by(cluster: &TestCluster, origin: &Node, node: NodeId) {
    let session = origin.upload(&content(1, 0)).await;
    for length in 100..300 {
        push(origin, session, log_upload(cluster, origin, &content(length, u8::try_from(node.0).unwrap())).await);
        tokio::time::sleep(DEADLINE / 200).await;
        if cluster.rows().holders.keys().any(|(_, holder)| *holder == node) {
            return;
        }
    }
    panic!("node {node} received no blob");
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_of_any_size_is_stored_without_a_request_to_the_origin() {
    let (cluster, origin, receiver) = two_nodes().await;
    origin.server.cancel();
    for length in [0, 1, MIB, 3 * MIB] {
        let bytes = content(length, 1);
        let (session, _running) = upload(&origin, &bytes, Some(digest_of(&origin, &bytes).await)).await;
        let blob = log_upload(&cluster, &origin, &bytes).await;
        push(&origin, session, blob);
        until("the replica is recorded", || cluster.holder(&receiver, &blob.digest).is_some()).await;
        let path = receiver.replica_path(&blob.digest, cluster.holder(&receiver, &blob.digest).unwrap());
        assert!(std::fs::read(path).unwrap() == bytes);
    }
    assert_eq!(cluster.rows().reports.len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_without_a_record_is_not_stored() {
    let (cluster, bytes) = (TestCluster::new(), content(1000, 2));
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::with_timeout(&cluster, 2, DEADLINE / 300).await);
    let digest = digest_of(&origin, &bytes).await;
    assert_eq!(push_raw(&origin, &receiver, digest, bytes).await, Err(Code::DeadlineExceeded));
    assert!(is_empty(&receiver).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_with_wrong_bytes_is_refused_and_fetched_later() {
    let (cluster, origin, receiver) = two_nodes().await;
    let digest = log_upload(&cluster, &origin, &content(1000, 3)).await.digest;
    for (length, code) in [(999, Code::InvalidArgument), (1001, Code::InvalidArgument), (1000, Code::Unavailable)] {
        assert_eq!(push_raw(&origin, &receiver, digest, content(length, 40)).await, Err(code));
    }
    assert!(is_empty(&receiver).await && cluster.rows().reports.is_empty());
    origin.push(&cluster, &content(1000, 3)).await;
    cluster.want(&receiver, digest);
    receiver.start_backlog();
    until("the blob is fetched", || cluster.holder(&receiver, &digest).is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_or_throttled_member_refuses_pushes() {
    let (cluster, origin, receiver) = two_nodes().await;
    let digest = log_upload(&cluster, &origin, &content(1000, 4)).await.digest;
    let refused = Err(Code::FailedPrecondition);
    for (is_paused, rate, expected) in [(true, None, refused), (false, Some(1), refused), (false, None, Ok(()))] {
        cluster.rows().paused = is_paused;
        receiver.fetcher.rate_limiter.set_rate(rate);
        assert_eq!(push_raw(&origin, &receiver, digest, content(1000, 4)).await, expected);
        assert_eq!(is_empty(&receiver).await, expected.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_copy_is_pushed_to_a_sibling_despite_its_bandwidth_limit() {
    let cluster = TestCluster::new();
    cluster.change(|rows| rows.regions = [1, 2, 3].map(|node| (NodeId(node), RegionId(1))).into());
    let members =
        join_all([1, 2, 3].map(|id| Node::with_config(&cluster, id, |config| config.bandwidth = Some(1)))).await;
    let session = members[0].upload(&content(1, 0)).await;
    push(&members[0], session, log_upload(&cluster, &members[0], &content(1000, 5)).await);
    cluster.until("a sibling holds it", |rows| rows.holders.len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_in_a_bucket_with_siblings_accepts_pushes() {
    let (cluster, origin, receiver) = two_nodes().await;
    let sibling = Node::start(&cluster, 3).await;
    cluster.change(|rows| {
        rows.regions.insert(sibling.id, RegionId(2));
        rows.bucket = [receiver.id, sibling.id].into();
    });
    let digest = log_upload(&cluster, &origin, &content(1000, 6)).await.digest;
    assert_eq!(push_raw(&origin, &receiver, digest, content(1000, 6)).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn next_region_replaces_one_that_does_not_answer() {
    let cluster = TestCluster::new();
    let (origin, far) = (Node::with_timeout(&cluster, 1, DEADLINE / 60).await, Node::start(&cluster, 3).await);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.rows().addresses.insert(NodeId(2), silent.local_addr().unwrap());
    cluster.rows().round_trips.insert(far.id, DEADLINE);
    push_until_held_by(&cluster, &origin, far.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_refused_gets_pushes_again_later() {
    let (cluster, origin, near) = two_nodes().await;
    let far = Node::start(&cluster, 3).await;
    cluster.rows().round_trips.insert(far.id, DEADLINE);
    near.fetcher.rate_limiter.set_rate(Some(1));
    push_until_held_by(&cluster, &origin, far.id).await;
    near.fetcher.rate_limiter.set_rate(None);
    push_until_held_by(&cluster, &origin, near.id).await;
}
