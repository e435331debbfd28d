//! The migration from cc11a46 when it is interrupted or fails, and data of a newer release.

use std::fs;
use std::path::Path;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::wait;

use crate::release::{self, FIRST, FOURTH, assert_serves};

/// The renames of a migration, in order: file, from, to.
const MOVES: [(&str, &str, &str); 5] = [
    ("state.redb", ".", "before-migration"),
    ("state.redb", "migration", "."),
    ("raft.redb", ".", "before-migration"),
    ("raft.redb", "migration", "."),
    ("identity", "migration", "."),
];

/// Takes a migrated directory back to where a crash after `done` renames leaves it.
fn rewind(data: &Path, done: usize) -> std::io::Result<()> {
    fs::create_dir(data.join("migration"))?;
    for (name, from, to) in MOVES[done..].iter().rev() {
        fs::rename(data.join(to).join(name), data.join(from).join(name))?;
    }
    if done < MOVES.len() {
        fs::copy(data.join("before-migration/identity"), data.join("identity"))?;
    }
    if done == 0 {
        fs::write(data.join("migration/raft.redb"), "half written, or outdated because the old release ran again")?;
    }
    Ok(())
}

async fn start_and_kill(cluster: &mut Cluster, index: usize) {
    cluster.restart(index);
    wait::until("the node to open its data", WAIT_TIMEOUT, || async {
        let status = cluster.regions[index].status().await?;
        if status.is_member { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    cluster.kill(index);
}

/// Starts the first region, which has to fail, and returns what it printed.
async fn refusal(cluster: &mut Cluster) -> String {
    fs::write(cluster.regions[0].log(), "").expect("a writable directory");
    cluster.restart(0);
    assert!(!cluster.take_process(0).await_exit(WAIT_TIMEOUT).await.success());
    fs::read_to_string(cluster.regions[0].log()).expect("a log")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn migration_survives_a_crash_at_every_step() {
    for steps in [[0, 1, 2], [3, 4, 5]] {
        let mut cluster = release::stopped_cluster(FIRST, Options::default()).await;
        for (index, done) in steps.into_iter().enumerate() {
            start_and_kill(&mut cluster, index).await;
            rewind(&cluster.regions[index].data(), done).unwrap();
        }
        release::start(&mut cluster).await;
        for index in 0..3 {
            assert_serves(FIRST, &cluster.at(index)).await;
        }
        cluster.assert_same_state(WAIT_TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_migration_keeps_the_old_data() {
    let mut cluster = release::stopped_cluster(FIRST, Options::default()).await;
    // The migration fails at its last write, after it has converted both files.
    let obstacle = cluster.regions[0].data().join("before-migration/identity");
    fs::create_dir_all(&obstacle).unwrap();
    let printed = refusal(&mut cluster).await;
    assert!(printed.contains("The old data is unchanged"), "{printed}");
    fs::remove_dir(obstacle).unwrap();
    // Without the second region, only the first one has the latest writes.
    cluster.restart(0);
    cluster.restart(2);
    assert_serves(FIRST, &cluster.at(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_newer_release_are_refused_and_left_alone() {
    let mut cluster = release::stopped_cluster(FOURTH, Options::default()).await;
    let data = cluster.regions[0].data();
    for name in ["identity", "keys", "state.redb", "raft.redb", "blobs/STORE"] {
        let original = fs::read(data.join(name)).unwrap();
        let mut newer = original.clone();
        // redb has its version in both commit slots. A text file has it at the end of its first line.
        let line_end = original.iter().position(|byte| *byte == b'\n').unwrap();
        for offset in if original.starts_with(b"redb") { vec![64, 192] } else { vec![line_end - 1] } {
            newer[offset] += 1;
        }
        fs::write(data.join(name), &newer).unwrap();
        let printed = refusal(&mut cluster).await;
        assert!(printed.contains("install a newer release") && !printed.contains("corrupt"), "{name}: {printed}");
        assert!(fs::read(data.join(name)).unwrap() == newer, "{name} was changed");
        fs::write(data.join(name), original).unwrap();
    }
}
