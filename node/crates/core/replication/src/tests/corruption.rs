//! Tests of corrupt replicas: their effect on clients and their repair.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use domain::ByteRange;
use futures_util::StreamExt;

use crate::model::metadata::replica_ref;
use crate::serve::reader;
use crate::tests::fetch::{MIB, collect, content, read, two_nodes, until};

/// Polls a future at most `steps` times and drops it, as a client disconnect would.
async fn poll_then_drop(future: impl Future, steps: usize) {
    let mut future = pin!(future);
    let mut left = steps;
    poll_fn(|context| {
        left -= 1;
        if future.as_mut().poll(context).is_ready() || left == 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// A replica that was quarantined but never reported would count as present forever.
#[tokio::test(flavor = "multi_thread")]
async fn client_disconnect_does_not_interrupt_repair() {
    let (cluster, a, b) = two_nodes().await;
    b.health.confirm_loss();
    let mut copies = Vec::new();
    for steps in 1..=24 {
        let bytes = content(4096, steps);
        let (digest, blob) = a.push(&cluster, &bytes).await;
        b.push(&cluster, &bytes).await;
        let copy = cluster.holder(&b, &digest).unwrap();
        b.corrupt(&digest, copy, 99);
        let range = ByteRange { start: 0, end: blob.size };
        poll_then_drop(reader::read(&b.serve_state, digest, blob.clone(), range), usize::from(steps)).await;
        copies.push(replica_ref(digest, copy, &blob));
    }
    let is_consistent = |copy: &blobs::handle::ReplicaDescriptor| {
        b.replica_path(&copy.digest, copy.copy).exists() || cluster.holder(&b, &copy.digest) != Some(copy.copy)
    };
    until("no row refers to a missing replica", || copies.iter().all(is_consistent)).await;
    let is_any_quarantined = || copies.iter().any(|copy| !b.replica_path(&copy.digest, copy.copy).exists());
    until("at least one read has detected the corruption", is_any_quarantined).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mid_body_corruption_is_invisible_to_client() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(4 * MIB + 5, 50);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    let bad = cluster.holder(&b, &digest).unwrap();
    b.corrupt(&digest, bad, 2 * MIB as u64 + 1);
    assert!(
        read(&b, digest, &blob, 7, bytes.len()).await.unwrap() == bytes[7..],
        "the response continues from the peer"
    );
    b.start_backlog();
    let healed = |rows: &crate::tests::harness::FakeState| {
        rows.holders.get(&(digest, b.id)).is_some_and(|copy| *copy != bad) && rows.wanted.is_empty()
    };
    cluster.until("B holds a new replica", healed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_last_replica_is_kept_and_serves_intact_chunks() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 51);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let last = cluster.holder(&a, &digest).unwrap();
    a.corrupt(&digest, last, MIB as u64 + 5);
    for _ in 0..2 {
        assert!(read(&a, digest, &blob, 0, bytes.len()).await.is_err(), "no region has an intact second chunk");
        assert!(read(&b, digest, &blob, 0, bytes.len()).await.is_err());
    }
    until("the replica is marked corrupt", || a.context.blobs.suspects() == [(digest, last)]).await;
    assert!(read(&a, digest, &blob, 0, MIB).await.unwrap() == bytes[..MIB]);
    assert!(read(&a, digest, &blob, 2 * MIB, 3 * MIB).await.unwrap() == bytes[2 * MIB..]);
    assert!(a.replica_path(&digest, last).exists());
    assert_eq!((cluster.holder(&a, &digest), cluster.rows().reports.len()), (Some(last), 0));

    // Push the blob again in another member.
    b.push(&cluster, &bytes).await;
    a.start_backlog();
    a.health.recheck_last_replicas().await;
    cluster
        .until("A holds a new replica", |rows| rows.holders.get(&(digest, a.id)).is_some_and(|copy| *copy != last))
        .await;
    until("the corruption marker is removed", || a.context.blobs.suspects().is_empty()).await;
    assert!(read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}

/// Each node sees the other's row and reports its own replica lost. The Raft log order decides which was the last.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn one_of_two_corrupt_replicas_stays_in_service() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 52);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    let copies = [&a, &b].map(|node| cluster.holder(node, &digest).unwrap());
    for (node, copy) in [&a, &b].into_iter().zip(copies) {
        node.corrupt(&digest, copy, MIB as u64 + 5);
    }
    cluster.change(|rows| rows.is_partitioned = true);
    for node in [&a, &b] {
        assert!(read(node, digest, &blob, 0, bytes.len()).await.is_err());
    }
    until("both nodes detect the corruption", || [&a, &b].iter().all(|node| node.health.corrupt_count() == 1)).await;
    cluster.change(|rows| rows.is_partitioned = false);
    let marked = || [&a, &b].map(|node| node.context.blobs.suspects().len()).iter().sum::<usize>();
    until("one replica is kept", || marked() == 1).await;
    assert_eq!(cluster.rows().holders.len(), 1);
    let kept = [&a, &b].into_iter().zip(copies).filter(|(node, copy)| node.replica_path(&digest, *copy).exists());
    assert_eq!(kept.count(), 2, "neither file has a confirmed replacement");
    assert!(read(&a, digest, &blob, 0, MIB).await.unwrap() == bytes[..MIB], "intact chunks are still served");
}

#[tokio::test(flavor = "multi_thread")]
async fn marked_replicas_wait_for_loss_confirmation() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(4096, 53);
    let (digest, _) = a.push(&cluster, &bytes).await;
    let marked = cluster.holder(&a, &digest).unwrap();
    assert!(a.context.blobs.mark_suspect(digest, marked).await.unwrap());
    b.push(&cluster, &bytes).await;
    assert!(!a.health.admit_missing(1_000, 1_000), "confirmation is required");
    a.health.recheck_last_replicas().await;
    assert_eq!(cluster.rows().lookups.get(&(digest, a.id)), None, "no rows are read before confirmation");
    a.health.confirm_loss();
    a.health.recheck_last_replicas().await;
    cluster.until("A reports its loss", |rows| !rows.holders.contains_key(&(digest, a.id))).await;
}

/// A push is recorded between the decision to reinstate the corrupt last replica and the application of that report.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_replica_does_not_replace_repairing_push() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(3 * MIB, 54);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    let corrupt = cluster.holder(&a, &digest).unwrap();
    a.corrupt(&digest, corrupt, MIB as u64 + 5);
    cluster.change(|rows| rows.is_partitioned = true);
    assert!(read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    until("the corruption is detected", || a.health.corrupt_count() == 1).await;
    let session = a.upload(&bytes).await;
    let (pushed, _pin) = a.context.blobs.complete(session, digest).await.unwrap();
    cluster.change(|rows| {
        rows.holders.remove(&(digest, b.id));
        (rows.pushed, rows.is_partitioned) = (Some(pushed.copy), false);
    });
    until("the corrupt replica is quarantined", || !a.replica_path(&digest, corrupt).exists()).await;
    assert_eq!((cluster.holder(&a, &digest), a.context.blobs.suspects()), (Some(pushed.copy), vec![]));
    b.server.cancel();
    assert!(read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn direct_read_falls_back_to_new_local_replica() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(16 * MIB, 55);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    // Start far enough into the blob to force a direct read.
    let range = ByteRange { start: 9 * MIB as u64, end: blob.size };
    let mut body = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    let first = body.next().await.unwrap().unwrap();
    b.push(&cluster, &bytes).await;
    cluster.change(|rows| rows.holders.remove(&(digest, a.id)));
    assert!(collect(body).await.unwrap() == bytes[9 * MIB + first.len()..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_switches_from_corrupt_replica_to_new_push() {
    let (cluster, a, _b) = two_nodes().await;
    let bytes = content(8 * MIB, 56);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    a.corrupt(&digest, cluster.holder(&a, &digest).unwrap(), 7 * MIB as u64 + 5);
    let range = ByteRange { start: 0, end: blob.size };
    let mut body = reader::read(&a.serve_state, digest, blob, range).await.unwrap();
    let first = body.next().await.unwrap().unwrap();
    a.push(&cluster, &bytes).await;
    assert!(collect(body).await.unwrap() == bytes[first.len()..]);
}

/// Simulates a crash before the replica was reported, followed by a partition.
#[tokio::test(flavor = "multi_thread")]
async fn unrecorded_local_replica_is_served_as_last_resort() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * MIB, 57);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    b.push(&cluster, &bytes).await;
    cluster.change(|rows| {
        rows.holders.remove(&(digest, b.id));
        rows.addresses.remove(&a.id);
    });
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
}
