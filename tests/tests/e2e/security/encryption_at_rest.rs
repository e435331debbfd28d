//! With `peer.seal_key_file` set, a copy of a node's disk reveals no cluster keys.

use std::fs;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn node_keys_are_sealed_on_disk() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("seal");
    let [old_key, new_key] = ["1", "2"].map(|digit| digit.repeat(64));
    fs::write(&file, &old_key).expect("written");
    let settings = vec![("peer.seal_key_file", format!("{:?}", file.display().to_string()))];
    let mut cluster =
        Cluster::start(2, Options { settings, allowed: vec!["secret_sealing_failed"], ..Options::default() }).await;
    let assert_sealed = |cluster: &Cluster| {
        for region in &cluster.regions {
            let keys = fs::read_to_string(region.data().join("keys")).expect("a member has keys");
            assert!(keys.starts_with("longshore sealed 1\n") && !keys.contains(" = "), "{keys}");
            assert!(!region.data().join("join.key").exists(), "the join key was not deleted");
        }
    };
    assert_sealed(&cluster);
    // With the wrong key, the node refuses to start, logs the reason, and keeps its data.
    cluster.stop(1).await;
    fs::write(&file, &new_key).expect("written");
    cluster.regions[1].start();
    let status = cluster.regions[1].process_mut().await_exit(WAIT_TIMEOUT).await;
    let log = fs::read_to_string(cluster.regions[1].log()).expect("a log");
    assert!(!status.success() && log.contains("not sealed with a key from peer.seal_key_file"), "{log}");
    // To rotate, start once with both keys. After that, the new key is sufficient.
    cluster.kill(1);
    fs::write(&file, format!("{new_key}\n{old_key}\n")).expect("written");
    cluster.restart(1);
    cluster.await_ready().await;
    cluster.stop(1).await;
    fs::write(&file, &new_key).expect("written");
    cluster.restart(1);
    cluster.await_ready().await;
    assert_sealed(&cluster);
    cluster.finish().await;
}
