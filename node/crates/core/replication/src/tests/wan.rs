//! Tests of high-latency peers and paused replication.

use std::time::Duration;

use consensus::ChannelClass;

use crate::tests::fetch::{MIB, content, read, two_nodes};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn distant_large_blob_uses_several_connections() {
    let (cluster, a, b) = two_nodes().await;
    cluster.change(|rows| {
        rows.connections = Some(Default::default());
        rows.round_trips.insert(a.id, Duration::from_millis(400));
    });
    let bytes = content(45 * MIB + 7, 61);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    cluster.want(&b, digest);
    b.start_backlog();
    cluster.until("the blob is fetched", |rows| rows.wanted.is_empty()).await;
    assert!(read(&b, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    let rows = cluster.rows();
    let used = |class| {
        rows.connections.iter().flatten().any(|((_, to, channel_class), _)| *to == a.id && *channel_class == class)
    };
    let connections =
        (0..ChannelClass::BULK_CONNECTIONS).filter(|index| used(ChannelClass::bulk_connection(*index))).count();
    assert!(connections > 1, "{connections}");
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_member_fetches_only_prioritized_blobs() {
    let (cluster, a, b) = two_nodes().await;
    cluster.change(|rows| rows.paused = true);
    let (pulled, blob) = a.push(&cluster, &content(9 * MIB, 62)).await;
    let (prioritized, _) = a.push(&cluster, &content(1000, 63)).await;
    let (other, _) = a.push(&cluster, &content(1000, 64)).await;
    for digest in [pulled, prioritized, other] {
        cluster.want(&b, digest);
    }
    b.start_backlog();
    assert_eq!(read(&b, pulled, &blob, 0, 9 * MIB).await.unwrap().len(), 9 * MIB, "fetch-through works while paused");
    b.fetcher.prioritize(&[prioritized]);
    cluster.until("both prioritized blobs are fetched", |rows| rows.wanted.len() == 1).await;
    assert!(cluster.rows().wanted.contains(&(b.id, other)));
    cluster.change(|rows| rows.paused = false);
    cluster.until("the backlog resumes", |rows| rows.wanted.is_empty()).await;
}
