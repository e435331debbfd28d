//! `cluster-cli bench` against a running region.

use serde_json::Value;
use test_support::skip::skip_if_portable;
use tests::cluster::{Cluster, Options};
use tokio::process::Command;

async fn bench(cluster: &Cluster, arguments: &str) -> Vec<Value> {
    let mut cli = Command::from(tests::binaries::cli());
    cli.arg("bench").args(arguments.split(' ')).arg(format!("http://{}", cluster.regions[0].http));
    let output = cli.args(["--no-machine", "--json"]).output().await.expect("cluster-cli runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[tokio::test]
#[ignore = "runs by area"]
async fn time_limit_ends_pushes_early_and_only_pushed_tags_are_read() {
    let cluster = Cluster::start(1, Options::default()).await;
    let results = bench(&cluster, "manifests --count 10000 --gets 10000 --connections 1 --time-limit 100ms").await;
    assert!(results[0]["count"].as_u64().is_some_and(|count| count < 10_000), "{results:?}");
    assert_eq!(results[1]["what"], "tag gets");
    cluster.finish().await;
}

#[tokio::test]
async fn server_cpu_time_is_reported_only_with_a_process_id() {
    if skip_if_portable("the CPU time of a process is read from /proc") {
        return;
    }
    let cluster = Cluster::start(1, Options::default()).await;
    let (heads, pid) = ("pull --head --size 1KiB --distinct 1 --count 4", cluster.regions[0].process().id());
    assert_eq!(bench(&cluster, heads).await[0].get("server_cpu_ms"), None);
    assert!(bench(&cluster, &format!("{heads} --server-pid {pid}")).await[0]["server_cpu_ms"].is_f64());
    cluster.finish().await;
}
