//! Tests the permission cache against a running node.

use std::time::Duration;

use runtime::clock;
use state::Command;
use state::command::{AuthChange, SetPrincipal};

use crate::Origin;
use crate::tests::single_node::start_single_node;

#[tokio::test]
async fn credentials_expire_without_ticks() {
    const TTL: Duration = Duration::from_secs(100);
    let dir = tempfile::tempdir().expect("a folder");
    let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
    let is_active = || handle.access().expect("state is readable").principal("ci").is_some();
    let robot = SetPrincipal {
        name: "ci".to_owned(),
        credential: Some("sha256:00".to_owned()),
        ttl_ms: Some(TTL.as_secs() * 1000),
        ..SetPrincipal::default()
    };
    let requested = clock::now();
    handle.propose(Origin::system(), Command::Auth(AuthChange::SetPrincipal(robot))).await.expect("agreed");
    let _no_ticks = handle.proposer().tick_mark.lock().await;
    tokio::time::pause();
    let commit_time = requested.elapsed();
    tokio::time::advance(TTL - commit_time - Duration::from_millis(1)).await;
    assert!(is_active(), "the robot expired early");
    tokio::time::advance(2 * commit_time + Duration::from_secs(1)).await;
    assert!(!is_active(), "the robot never expired");
}

#[tokio::test]
async fn lifetime_counts_from_the_request_and_not_from_the_last_tick() {
    const TTL_MS: u64 = 300;
    let dir = tempfile::tempdir().expect("a folder");
    let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
    let access = || handle.access().expect("state is readable");
    // Let the last tick grow older than the lifetime.
    drop(access());
    tokio::time::sleep(Duration::from_millis(2 * TTL_MS)).await;
    let requested = clock::now();
    let robot = SetPrincipal {
        name: "ci".to_owned(),
        credential: Some("sha256:00".to_owned()),
        ttl_ms: Some(TTL_MS),
        ..SetPrincipal::default()
    };
    handle.propose(Origin::system(), Command::Auth(AuthChange::SetPrincipal(robot))).await.expect("agreed");
    while access().principal("ci").is_some() {
        assert!(requested.elapsed() < Duration::from_secs(60), "the robot never expired");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(clock::elapsed_ms(requested) >= TTL_MS, "the robot expired early");
}

#[tokio::test]
async fn lifetime_also_passes_while_no_client_logs_in() {
    let dir = tempfile::tempdir().expect("a folder");
    let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
    let robot = SetPrincipal {
        name: "ci".to_owned(),
        credential: Some("sha256:00".to_owned()),
        ttl_ms: Some(100),
        ..SetPrincipal::default()
    };
    handle.propose(Origin::system(), Command::Auth(AuthChange::SetPrincipal(robot))).await.expect("agreed");
    tokio::time::sleep(Duration::from_millis(150)).await;
    assert!(handle.access().expect("state is readable").principal("ci").is_none());
}

/// Enough changes to hit the race reliably.
const CHANGES: usize = 1200;

/// A request reads its data and is then authorized again. That check must use permissions at least as new as the
/// data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_permissions_are_never_older_than_earlier_read() {
    let dir = tempfile::tempdir().expect("a folder");
    let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
    let changing = handle.clone();
    let (progress, mut checked) = tokio::sync::watch::channel(());
    let change = async move {
        for number in 0..CHANGES {
            // Keeps the checker running beside every change, however the two threads are scheduled.
            checked.changed().await.expect("the cache is never stale");
            let robot = SetPrincipal {
                name: format!("ci-{number}"),
                credential: Some("sha256:00".to_owned()),
                ..SetPrincipal::default()
            };
            changing.propose(Origin::system(), Command::Auth(AuthChange::SetPrincipal(robot))).await.expect("agreed");
        }
    };
    let mut checks = 0;
    let checker = std::thread::spawn(move || {
        loop {
            let read =
                handle.local_view().and_then(|view| view.access()).expect("state is readable").principals().len();
            let cached = handle.access().expect("state is readable").principals().len();
            assert!(
                cached >= read,
                "the cache has {cached} principals, but an earlier read saw {read} (check {checks})"
            );
            checks += 1;
            progress.send_replace(());
            if read == CHANGES {
                return checks;
            }
        }
    });
    change.await;
    let checks = checker.join().expect("the cache is never stale");
    assert!(checks > CHANGES, "{checks} checks are too few to hit the race");
}
