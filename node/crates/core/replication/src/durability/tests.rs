//! Tests of the wait for replicas.

use super::*;
use crate::tests::fetch::{content, read, two_nodes, until};
use crate::tests::harness::{DEADLINE, Node, TestCluster};

/// The progress counters that `node` collects for one blob.
async fn progress_for(node: &Node, digest: Digest) -> (u64, u64) {
    prioritize_everywhere(&node.fetcher, BTreeSet::from([digest]), &[], &BTreeMap::new())
        .await
        .counters(&[digest], false)
}

/// An earlier backlog entry may take longer than the stall timeout, so its bytes must count as progress.
#[tokio::test(flavor = "multi_thread")]
async fn backlog_bytes_count_as_progress_while_blob_is_missing() {
    let (cluster, a, b) = two_nodes().await;
    let (waited, _) = a.push(&cluster, &content(1000, 30)).await;
    let before = content(2 * 1024 * 1024, 31);
    let (first, blob) = a.push(&cluster, &before).await;
    cluster.want(&b, waited);
    let (bytes, blobs) = progress_for(&a, waited).await;
    assert_eq!(blobs, 1, "A holds it, B does not");
    // Fetch-through of a blob that B does not want is not progress.
    assert!(read(&b, first, &blob, 0, before.len()).await.unwrap() == before);
    until("the fetch has finished", || b.fetcher.inflight.get(&first).is_none()).await;
    assert_eq!(progress_for(&a, waited).await, (bytes, blobs));
    b.context.blobs.evict_cached(first).await.unwrap();
    cluster.want(&b, first);
    assert!(read(&b, first, &blob, 0, before.len()).await.unwrap() == before);
    assert_eq!(progress_for(&a, waited).await.0, bytes + before.len() as u64);
    // Once B holds all pending blobs, its traffic no longer counts.
    until("B holds it", || b.context.cluster.blob_info(&first).is_ok_and(|info| info.local_replica.is_some())).await;
    assert_eq!(progress_for(&a, first).await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn local_fetches_count_as_progress() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(2 * 1024 * 1024, 32);
    let (digest, blob) = b.push(&cluster, &bytes).await;
    let (waited, _) = b.push(&cluster, &content(1000, 33)).await;
    cluster.want(&a, digest);
    cluster.want(&a, waited);
    let before = progress_for(&a, waited).await;
    assert!(a.fetcher.is_urgent(&waited));
    assert!(read(&a, digest, &blob, 0, bytes.len()).await.unwrap() == bytes);
    assert_eq!(progress_for(&a, waited).await.0, before.0 + bytes.len() as u64);
}

/// Row reads and priority requests must not grow with the number of waiters.
#[tokio::test(flavor = "multi_thread")]
async fn waiters_share_lookups_and_requests() {
    let cluster = TestCluster::new();
    let a = Node::with_config(&cluster, 1, |config| config.durability_stall_ms = 15_000).await;
    let b = Node::start(&cluster, 2).await;
    let (digest, _) = a.push(&cluster, &content(1000, 34)).await;
    cluster.want(&b, digest);
    let deadline = clock::now() + DEADLINE;
    let digests = [digest];
    let waits = (0..100).map(|_| a.durability.wait(&digests, DurabilityRequirement::any_regions(2), deadline));
    let changing = async {
        // Simulate constant changes to the holders of other blobs.
        until("B received four priority requests", || {
            cluster.change(|_| ());
            cluster.rows().lookups.get(&(digest, b.id)).copied().unwrap_or(0) >= 4
        })
        .await;
        assert!(cluster.rows().durability_checks < 1_000, "{} holder lookups", cluster.rows().durability_checks);
        b.start_backlog();
    };
    let (outcome, ()) = tokio::join!(join_all(waits), changing);
    assert_eq!(outcome, [true; 100]);
    let lookups = cluster.rows().lookups[&(digest, b.id)];
    assert!(lookups < 30, "B made {lookups} lookups");
}

#[test]
fn backlog_of_one_tenant_does_not_keep_another_from_being_prioritized() {
    let digest = |number: u16| domain::Algorithm::Sha256.digest(&number.to_be_bytes());
    let backlog: Vec<_> = (0..1000).map(|number| (TenantId::of("busy"), digest(number))).collect();
    assert_eq!(select_priorities(backlog.iter().copied()).len(), limits::REPORT_DIGESTS_MAX);
    let selected = select_priorities(backlog.into_iter().chain([(TenantId::of("other"), digest(1000))]));
    assert!(selected.contains(&digest(0)) && selected.contains(&digest(1000)));
    assert_eq!(selected.len(), SHARED_PRIORITIES_MAX + 1);
}

#[test]
fn any_progress_resets_stall_timer() {
    let start = clock::now();
    let at = |ms| start + Duration::from_millis(ms);
    let mut stall = StallDetector { limit: Duration::from_millis(100), seen: (usize::MAX, 0, 0), since: start };
    let mut idle_ms = |seen, ms| stall.idle_time(seen, at(ms)).as_millis();
    assert_eq!([idle_ms((2, 0, 0), 0), idle_ms((2, 0, 0), 99)], [0, 99]);
    assert_eq!(idle_ms((2, 1, 0), 150), 0, "a byte arrived");
    assert_eq!(idle_ms((1, 0, 1), 240), 0, "a blob is durable");
    assert_eq!(idle_ms((1, 0, 1), 340), 100);
}

/// The second at which a wait that is due after 15 s responds, and its response. `received` gives the bytes that
/// the other member reports at each second, or `None` if it does not respond.
fn response(is_extended: bool, received: impl Fn(u64) -> Option<u64>) -> Option<(u64, DurabilityStatus)> {
    response_with(is_extended, received, |_| false)
}

/// Like [`response`]. `lacks_space` says at which seconds too few regions have space.
fn response_with(
    is_extended: bool,
    received: impl Fn(u64) -> Option<u64>,
    lacks_space: impl Fn(u64) -> bool,
) -> Option<(u64, DurabilityStatus)> {
    let start = clock::now();
    let at = |second| start + Duration::from_secs(second);
    let digest = Digest::Sha256([1; 32]);
    let (done, mut outcome) = oneshot::channel();
    let mut wait = Wait {
        tenant: TenantId::default(),
        requirement: DurabilityRequirement::any_regions(2),
        pending: vec![digest],
        respond_by: ResponseDeadline::extended_while(at(15), move || is_extended),
        deadline: at(900),
        stall: StallDetector { limit: Duration::from_secs(15), seen: (usize::MAX, 0, 0), since: start },
        needs_limited_regions: false,
        handoffs: BTreeMap::new(),
        full_since: None,
        done: Some(done),
        span: None,
    };
    (0..=900).find_map(|second| {
        let member = |bytes| MemberProgress { is_ready: true, bytes, missing: BTreeSet::from([digest]) };
        let members = received(second).map(member).into_iter().collect();
        let progress = ClusterProgress { requested: BTreeSet::from([digest]), members };
        let without_space = BTreeSet::from_iter(lacks_space(second).then_some(digest));
        wait.evaluate(&Shortfall { without_space, ..Shortfall::default() }, &progress, at(second));
        Some((second, outcome.try_recv().ok()?))
    })
}

#[test]
fn extended_wait_continues_while_bytes_arrive() {
    assert_eq!(response(false, Some), Some((15, DurabilityStatus::Replicating)));
    assert_eq!(response(true, Some), Some((900, DurabilityStatus::Stalled)));
    assert_eq!(response(true, |second| Some(second / 30)), Some((900, DurabilityStatus::Stalled)), "a slow link");
}

#[test]
fn extended_wait_ends_when_replication_stalls() {
    assert_eq!(response(true, |_| None), Some((15, DurabilityStatus::Stalled)), "the region is down");
    assert_eq!(response(true, |_| Some(0)), Some((40, DurabilityStatus::Stalled)));
}

#[test]
fn wait_ends_early_only_if_the_disks_stay_full() {
    assert_eq!(response_with(true, Some, |_| true), Some((3, DurabilityStatus::Stalled)));
    assert_eq!(response_with(false, Some, |second| second < 2), Some((15, DurabilityStatus::Replicating)));
}
