//! Tests of regions with a bandwidth limit, and of paused replication.

use std::sync::Arc;

use runtime::clock;

use crate::model::metadata::DurabilityRequirement;
use crate::tests::eager::{await_staged, upload};
use crate::tests::fetch::{MIB, content, read, two_nodes, until};
use crate::tests::harness::{DEADLINE, Node, TestCluster};

/// An origin, a region with a bandwidth limit that would be chosen first without it, and another region.
async fn with_limited_region() -> (Arc<TestCluster>, [Node; 3]) {
    let cluster = TestCluster::new();
    let origin = Node::with_config(&cluster, 1, |config| config.durability_stall_ms = 30_000).await;
    let limited = Node::with_config(&cluster, 2, |config| config.bandwidth = Some(1000)).await;
    let other = Node::start(&cluster, 3).await;
    until("the origin knows the limit", || origin.context.is_limited(limited.id)).await;
    (cluster, [origin, limited, other])
}

#[tokio::test(flavor = "multi_thread")]
async fn region_with_a_limit_comes_last_and_reads_only_one_chunk_ahead_of_it() {
    let (_cluster, [origin, limited, other]) = with_limited_region().await;
    let _running = upload(&origin, &content(3 * MIB, 60), None).await;
    await_staged(&other, 3 * MIB).await;
    await_staged(&limited, MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_is_lifted_only_if_no_other_region_will_do() {
    let (cluster, [origin, limited, other]) = with_limited_region().await;
    let (digest, _) = origin.push(&cluster, &content(3 * MIB, 61)).await;
    cluster.want(&limited, digest);
    cluster.want(&other, digest);
    let digests = [digest];
    let wait =
        |count| origin.durability.wait(&digests, DurabilityRequirement::any_regions(count), clock::now() + DEADLINE);
    let (is_durable, ()) = tokio::join!(wait(2), async {
        until("the other region is asked", || other.fetcher.is_urgent(&digest)).await;
        other.start_backlog();
    });
    assert!(is_durable && !limited.fetcher.is_urgent(&digest));
    limited.start_backlog();
    assert!(wait(3).await, "within its limit, the region would need an hour");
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
