//! Tests of replication during an upload, using real blob stores.

use blobs::handle::{BodyFault, ByteStream, SessionKey, TenantId, UploadError};
use bytes::Bytes;
use domain::{Digest, RepositoryName};
use futures_util::stream;
use state::rows;

use crate::eager::{EagerUpload, UploadRequest};
use crate::model::time_budget::TimeBudget;
use crate::tests::fetch::{content, read, until};
use crate::tests::harness::{DEADLINE, Node, TestCluster};

const LENGTH: usize = 5 * 1024 * 1024 + 17;

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Never(!);

impl BodyFault for Never {}

fn body(bytes: &Bytes) -> ByteStream<Never> {
    let chunks: Vec<_> = bytes.chunks(64 * 1024).map(|chunk| Ok(bytes.slice_ref(chunk))).collect();
    Box::pin(stream::iter(chunks))
}

pub(super) fn patient_budget() -> TimeBudget {
    let budget = TimeBudget::new(None);
    budget.set_limit(DEADLINE, true);
    budget
}

/// Uploads `bytes` with replication, and waits until the receivers have them.
pub(super) async fn upload(node: &Node, bytes: &Bytes, digest: Option<Digest>) -> (SessionKey, EagerUpload) {
    let repository = RepositoryName::parse("team/app").unwrap();
    let session = node.context.blobs.create_upload(repository.clone()).await.unwrap();
    let length = Some(bytes.len() as u64);
    let budget = patient_budget();
    let body = budget.track(body(bytes));
    let request = UploadRequest { session, repository, offset: 0, length, digest, budget };
    let replication = node.eager.begin(request).await;
    node.context.blobs.append(session, None, None, replication.throttle(body)).await.unwrap();
    replication.catch_up().await;
    (session, replication)
}

pub(super) async fn digest_of(node: &Node, bytes: &Bytes) -> Digest {
    let session = node.context.blobs.create_upload(RepositoryName::parse("team/app").unwrap()).await.unwrap();
    match node.context.blobs.append_and_complete(session, None, None, body(bytes), Digest::Sha256([0; 32])).await {
        Err(UploadError::DigestMismatch { actual, .. }) => actual,
        other => panic!("{other:?}"),
    }
}

fn staged_bytes(node: &Node) -> u64 {
    let files = std::fs::read_dir(node.root.join("staging")).unwrap().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

pub(super) async fn await_staged(node: &Node, length: usize) {
    until("the staging file has the expected length", || staged_bytes(node) == length as u64).await;
}

async fn fetch(cluster: &TestCluster, node: &Node, digest: Digest, blob: &rows::Blob) -> Bytes {
    cluster.want(node, digest);
    node.start_backlog();
    until("the blob is held", || {
        node.context.cluster.blob_info(&digest).is_ok_and(|info| info.local_replica.is_some())
    })
    .await;
    read(node, digest, blob, 0, LENGTH).await.unwrap().into()
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_sent_during_the_upload_are_not_fetched_again() {
    let cluster = TestCluster::new();
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    let bytes = content(LENGTH, 1);
    let digest = digest_of(&origin, &bytes).await;
    let _running = upload(&origin, &bytes, Some(digest)).await;
    await_staged(&receiver, LENGTH).await;
    assert!(
        receiver.context.blobs.inventory(None, 1).await.unwrap().is_empty(),
        "staged bytes must not be in the inventory"
    );

    let (_, blob) = origin.push(&cluster, &bytes).await;
    assert!(fetch(&cluster, &receiver, digest, &blob).await == bytes);
    assert_eq!(receiver.peers.fetched_bytes(), 0);
    await_staged(&receiver, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_under_a_claimed_digest_are_replaced() {
    let cluster = TestCluster::new();
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    let bytes = content(LENGTH, 2);
    let (digest, blob) = origin.push(&cluster, &bytes).await;
    let _running = upload(&origin, &content(LENGTH, 3), Some(digest)).await;
    await_staged(&receiver, LENGTH).await;

    assert!(fetch(&cluster, &receiver, digest, &blob).await == bytes);
    assert_eq!(receiver.peers.fetched_bytes(), LENGTH as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_upload_leaves_nothing_at_the_receiver() {
    let cluster = TestCluster::new();
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    for digest in [None, Some(Digest::Sha256([7; 32]))] {
        let (session, _replication) = upload(&origin, &content(LENGTH, 4), digest).await;
        await_staged(&receiver, LENGTH).await;
        origin.eager.end(session);
        await_staged(&receiver, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_receiver_is_replaced() {
    let cluster = TestCluster::new();
    let origin = Node::start(&cluster, 1).await;
    drop(Node::start(&cluster, 2).await);
    let alive = Node::start(&cluster, 3).await;
    let _running = upload(&origin, &content(LENGTH, 5), None).await;
    await_staged(&alive, LENGTH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn background_stream_takes_no_slot_of_an_awaited_one() {
    let cluster = TestCluster::new();
    let origin = Node::start(&cluster, 1).await;
    let awaited = Node::start(&cluster, 2).await;
    let background = Node::start(&cluster, 3).await;
    let last = Node::start(&cluster, 4).await;
    let reserved = awaited.serve_state.awaited_slots.available_permits();
    for node in [&awaited, &background] {
        node.serve_state.background_slots.forget_permits(usize::MAX);
    }
    let _running = upload(&origin, &content(LENGTH, 8), None).await;
    await_staged(&awaited, LENGTH).await;
    await_staged(&last, LENGTH).await;
    assert_eq!(staged_bytes(&background), 0);
    assert_eq!(background.serve_state.awaited_slots.available_permits(), reserved);
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_beyond_the_stream_limit_is_not_streamed() {
    let cluster = TestCluster::new();
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    origin.eager.slots.lock().set_capacity(1);
    let (first, _running) = upload(&origin, &content(LENGTH, 6), None).await;
    await_staged(&receiver, LENGTH).await;
    let _unstreamed = upload(&origin, &content(LENGTH, 7), None).await;
    assert_eq!(staged_bytes(&receiver), LENGTH as u64);
    origin.eager.end(first);
    until("the slot is free", || origin.eager.slots.lock().can_acquire(&TenantId::default())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_is_streamed_although_another_tenant_took_all_the_slots_it_could() {
    let cluster = TestCluster::new();
    let (origin, receiver) = (Node::start(&cluster, 1).await, Node::start(&cluster, 2).await);
    let busy = TenantId::of("busy");
    while origin.eager.slots.lock().can_acquire(&busy) {
        origin.eager.slots.lock().acquire(&busy);
    }
    let _running = upload(&origin, &content(LENGTH, 6), None).await;
    await_staged(&receiver, LENGTH).await;
}
