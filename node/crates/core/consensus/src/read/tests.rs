//! Tests of the stale-read fallback.

use std::time::Duration;

use domain::MemberId;
use futures_util::FutureExt as _;
use runtime::TaskKind;
use state::command::Command;
use state::view::Freshness;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::model::{Origin, ReadConsistency};

const READ_WAIT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The read index cannot be applied. Pulls wait or fail until the log counts as stalled, and then no longer wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_region_delays_only_first_pull() {
    let dir = tempfile::tempdir().expect("folder");
    let strict_wait_ms_max = Some(u64::try_from(READ_WAIT.as_millis()).expect("small"));
    let (handle, tasks) = crate::tests::single_node::start_single_node(dir.path(), |config| {
        config.strict_wait_ms_max = strict_wait_ms_max;
    })
    .await;
    let (raft_node, reader) = (handle.raft_node().clone(), handle.reads.reader.clone());
    let caught_up = async {
        while reader.is_catching_up() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, caught_up).await.expect("a new node catches up");
    // Holding the write transaction blocks the state machine.
    let database = raft_node.state_file.database();
    let transaction = runtime::spawn_blocking(move || database.write()).await.expect("runs").expect("begins");
    let writer = handle.clone();
    let (written, writing) = oneshot::channel();
    tasks.spawn(TaskKind::Request, "write", async move {
        let command = Command::SetCordoned { member: MemberId(1), cordoned: true };
        drop(written.send(writer.propose(Origin::new("test"), command).await));
    });
    let committed = async {
        while raft_node.quorum.status().committed <= raft_node.applied() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, committed).await.expect("the write is committed, but not applied");
    let first_answer = async {
        loop {
            if let Ok(view) = reader.view(ReadConsistency::Pull, None).await {
                break view;
            }
        }
    };
    // A busy machine can pause the process, after which the node waits a minute for its log.
    let first = timeout(TIMEOUT * 3, first_answer).await.expect("the wait is bounded");
    assert_eq!(first.freshness(), Freshness::Stale);
    assert!(handle.leader_link().is_log_stalled(), "no pull is stale while the node may still catch up");
    // A successful round must not end the fallback while the index is unapplied.
    let successful_round = async {
        loop {
            let (sender, receiver) = oneshot::channel();
            reader.waiters.send(super::Waiter { reply: sender, span: None }).await.expect("rounds run");
            if let Ok(index) = receiver.await.expect("answered") {
                break index;
            }
        }
    };
    assert!(timeout(TIMEOUT, successful_round).await.expect("a round succeeds") > raft_node.applied());
    let second = reader.view(ReadConsistency::Pull, None).now_or_never().expect("no second wait").expect("reads");
    assert_eq!(second.freshness(), Freshness::Stale);
    drop(transaction);
    timeout(TIMEOUT, writing).await.expect("the write resumes").expect("runs").expect("applied");
    let recovered = async {
        while reader.view(ReadConsistency::Pull, None).await.expect("reads").freshness() != Freshness::Linearizable {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, recovered).await.expect("linearizable reads resume");
    handle.shutdown().await;
    tasks.cancel();
}
