//! `cluster-cli lease`, `timing` and `leader`, and how the status reports read leases.

use http::Method;
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::wait;

use crate::management::overview::get_when;

fn operator(cluster: &Cluster, index: usize) -> Operator {
    Operator(cluster.regions[index].endpoint())
}

/// Repeats a command until it succeeds and prints `expected`.
async fn await_output(operator: &Operator, command: &str, expected: &str) {
    wait::until(expected, WAIT_TIMEOUT, || async {
        let printed = operator.try_run(command).await?;
        if printed.contains(expected) { Ok(()) } else { Err(printed) }
    })
    .await;
}

async fn json(operator: &Operator, command: &str) -> Value {
    operator.json(command).await.expect(command).remove(0)
}

/// A cluster in which paris leads, even after an election on a busy machine.
async fn start(regions: usize, mut options: Options) -> Cluster {
    options.settings.push(("raft.leader_placement_window", "\"1s\"".to_owned()));
    let cluster = Cluster::start(regions, options).await;
    await_output(&operator(&cluster, 0), "leader pin paris", "pinned to paris").await;
    cluster
}

#[tokio::test]
#[ignore = "runs by area"]
async fn exclusion_is_reported_everywhere_until_it_is_undone() {
    let cluster = start(3, Options::default()).await;
    let virginia = operator(&cluster, 1);
    await_output(&virginia, "lease exclude tokyo", "tokyo is excluded").await;
    let lines = "virginia · every write waits for virginia\n  no read lease in tokyo: an operator excluded it\n";
    for index in 0..3 {
        await_output(&operator(&cluster, index), "status --check", lines).await;
    }
    get_when(&cluster.at(1), "/regions/tokyo", |region| region["read_lease"]["state"] == "excluded").await;
    wait::until("the console and the metrics", WAIT_TIMEOUT, || async {
        let page = cluster.at(1).send(HttpRequest::new(Method::GET, "/console")).await.expect("a page").text();
        let held = metric(&cluster.regions[2], "longshore_read_lease_held").await?;
        let granted = metric(&cluster.regions[0], "longshore_read_lease_granted{peer=\"tokyo\"}").await?;
        let seen = (page.contains("an operator excluded it"), held, granted);
        if seen == (true, 0, 0) { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;
    await_output(&virginia, "lease include tokyo", "tokyo may hold").await;
    await_output(&virginia, "lease list --json", r#"{"region":"tokyo","held":true,"state":"held""#).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn status_names_the_setting_that_declines_a_lease() {
    let last_region_settings = vec![("reads.lease", "\"leader\"".to_owned())];
    let cluster = start(2, Options { last_region_settings, ..Options::default() }).await;
    await_output(&operator(&cluster, 0), "status --check", "virginia: its node has reads.lease = \"leader\"").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn fixed_timing_changes_the_reported_timeouts() {
    let cluster = Cluster::start(1, Options { profile: "auto", ..Options::default() }).await;
    let paris = operator(&cluster, 0);
    paris.run("timing fixed 300ms").await;
    await_output(&paris, "timing show", "1,800 ms").await;
    let shown = json(&paris, "timing show").await;
    assert_eq!((&shown["mode"], &shown["round_trip_ms"]), (&json!("fixed"), &json!(300)));
    assert_eq!(shown["regions"][0]["timeouts"]["read_lease_ms"], 1_800);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn changes_are_audited() {
    let cluster = Cluster::start(1, Options { profile: "auto", ..Options::default() }).await;
    let paris = operator(&cluster, 0);
    for (command, action, target) in [
        ("lease include paris", "lease.include", "paris"),
        ("timing auto", "timing.set", "auto"),
        ("leader off", "leader.placement", "off"),
        ("leader pin paris", "leader.placement", "pinned"),
    ] {
        let response = json(&paris, command).await;
        let record = json(&paris, &format!("audit --action {action} --limit 1")).await;
        assert_eq!((&record["revision"], &record["target"]), (&response["revision"], &json!(target)));
    }
}
