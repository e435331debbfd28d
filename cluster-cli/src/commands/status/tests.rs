//! Tests of the status page, and cluster fixtures shared with other modules.

use health::cluster::{Availability, NodeProblem};
use health::codes::ProblemCode;
use health::fault_tolerance::FaultTolerance;
use health::problems::{Problem, footer_lines, health_problems};
use serde_json::json;

use super::page::{render_links, render_page};
use super::{StatusOutput, check_health};
use crate::cluster::tests::{cluster, cluster_with_siblings, stop};
use crate::cluster::{Cluster, RegionState};
use crate::failure::Exit;

fn problem(message: &str) -> NodeProblem {
    NodeProblem { code: "any".to_owned(), message: message.to_owned() }
}

fn problem_lines(cluster: &Cluster) -> Vec<String> {
    health_problems(cluster).into_iter().map(Problem::into_line).collect()
}

#[test]
fn healthy_cluster_shows_headline_and_regions() {
    let expected = "\
cluster c-7f3a90 · revision 128,417 · 3 of 3 regions up · writes ok
  REGION    STATE  UP    REVISION  LAG  BACKLOG  RATE  DISK FREE
  paris     ready  41 d   128,417  –    –        –     61 %
  virginia  ready  41 d   128,417  –    –        –     61 %
  tokyo     ready  41 d   128,417  –    –        –     61 %
  version 0.1.0 (commit 1a2b3c4, format level 1, supports 10)
";
    assert_eq!(render_page(&cluster(), false, false), expected);
}

#[test]
fn under_replication_is_reported_only_with_lag() {
    let mut cluster = cluster();
    (cluster.regions[0].alone_blobs, cluster.regions[0].alone_bytes) = (12, 3_400_000_000);
    assert_eq!(footer_lines(&cluster), Vec::<String>::new(), "brief under-replication after a push is normal");
    (cluster.regions[2].lag_ms, cluster.regions[2].paused) = (60_000, true);
    let expected = "paris: 12 blobs (3.40 GB) not yet replicated, and would be lost with this region";
    assert_eq!(footer_lines(&cluster), [expected]);
    assert!(render_page(&cluster, false, false).contains("tokyo     ready, paused"));
}

#[test]
fn outdated_node_is_not_shown_as_ready() {
    let mut cluster = cluster();
    let tokyo = cluster.regions[2].nodes[0].status.as_mut().unwrap();
    tokyo.problems.push(NodeProblem { code: "state_outdated".into(), message: "rolled back".into() });
    assert!(render_page(&cluster, false, false).contains("tokyo     outdated"));
}

#[test]
fn links_show_receiver_measurements() {
    let expected = "
  REGION    FETCHES FROM  ROUND TRIP  THROUGHPUT  FETCHED
  paris     virginia         80.4 ms   96.0 MB/s  2.00 MB
  virginia  tokyo            80.4 ms   96.0 MB/s  2.00 MB
  tokyo     paris            80.4 ms   96.0 MB/s  2.00 MB
";
    assert_eq!(String::from("\n") + &render_links(&cluster(), false), expected);
}

#[test]
fn problems_are_reported_per_region() {
    let mut cluster = cluster();
    cluster.writes_ok = false;
    cluster.no_writes = Some("this node's metadata disk has failed or is full".to_owned());
    cluster.regions[0].nodes[0].status = None;
    cluster.regions[0].nodes[0].unreachable = Some("no response within 1 s".to_owned());
    let virginia = &mut cluster.regions[1];
    virginia.state = RegionState::Backfilling;
    (virginia.backlog_blobs, virginia.backlog_bytes, virginia.lag_ms) = (20_118, 668_000_000_000, 800);
    let tokyo = cluster.regions[2].nodes[0].status.as_mut().unwrap();
    tokyo.applied = 128_415;
    tokyo.state_hash_index = 128_415;
    tokyo.fetch_bytes_per_second = 96e6;
    tokyo.problems.push(problem("no uploads: blob storage is full"));
    tokyo.insecure = true;
    tokyo.warnings.push(problem("the registry's TLS certificate expires within 4 days"));
    let expected = "\
cluster c-7f3a90 · revision 128,417 · 2 of 3 regions up · no writes: this node's metadata disk has failed or is full
  REGION    STATE        UP    REVISION  LAG          BACKLOG          RATE       DISK FREE
  paris     down         –            –  –            –                –          –
  virginia  backfilling  41 d   128,417  0.8 s        20,118 · 668 GB  –          61 %
  tokyo     ready        41 d   128,415  2 revisions  –                96.0 MB/s  61 %
  version 0.1.0 (commit 1a2b3c4, format level 1, supports 10)
  paris: node 1 at 127.0.0.1:7001: no response within 1 s
  tokyo: no uploads: blob storage is full
  tokyo: the registry's TLS certificate expires within 4 days
  peers and operators are not authenticated (peer.insecure = true)
";
    assert_eq!(render_page(&cluster, false, false), expected);
}

/// Losing another region would stop writes, so `--check` must fail.
#[test]
fn ready_region_without_voter_is_unhealthy() {
    let mut cluster = cluster();
    assert_eq!(problem_lines(&cluster), [""; 0]);
    cluster.regions[2].nodes[0].votes = false;
    assert_eq!(problem_lines(&cluster), ["tokyo: the node is not a voter yet and does not count towards quorum"]);
    let page = render_page(&cluster, true, false);
    assert!(["leader", "voter", "learner"].iter().all(|role| page.contains(role)), "{page}");
    cluster.regions[2].state = RegionState::Joining;
    assert_eq!(problem_lines(&cluster), [""; 0], "a joining region is not expected to vote");
}

#[test]
fn blobs_without_replicas_are_reported_lost() {
    let mut cluster = cluster();
    let problems = vec![ProblemCode::BlobsLost.with("3 blobs are lost")];
    cluster.availability = Some(Availability { problems, ..Availability::default() });
    assert_eq!(footer_lines(&cluster), ["3 blobs are lost"]);
}

#[test]
fn write_outage_shows_the_reported_cause() {
    let mut cluster = cluster();
    cluster.writes_ok = false;
    cluster.no_writes = Some("metadata has diverged and no majority agrees".to_owned());
    let paris = cluster.regions[0].nodes[0].status.as_mut().unwrap();
    paris.problems.push(problem("no pushes: metadata has diverged"));
    let page = render_page(&cluster, false, false);
    assert!(page.contains("3 of 3 regions up · no writes: metadata has diverged"), "{page}");
    assert!(page.contains("  paris: no pushes: metadata has diverged\n"), "{page}");
}

#[test]
fn state_divergence_is_reported() {
    let mut cluster = cluster();
    cluster.regions[2].nodes[0].status.as_mut().unwrap().state_hash = "ffff".to_owned();
    assert!(
        render_page(&cluster, false, false).contains("the metadata of paris and tokyo has diverged at revision 128417")
    );
}

#[test]
fn verbose_adds_a_line_per_node() {
    let page = render_page(&cluster(), true, false);
    let line =
        "     1  paris     127.0.0.1:7001  0.1.0       3  128,417    128,417  01234567… 128417  3 d ago   leader\n";
    assert!(page.contains(line), "{page}");
}

#[test]
fn shared_bucket_is_reported_once() {
    let mut cluster = cluster();
    let names: Vec<String> = cluster.regions.iter().map(|region| region.name.clone()).collect();
    cluster.regions[0].beside = vec![names[2].clone()];
    cluster.regions[2].beside = vec![names[0].clone()];
    let expected = format!("{}, {}: these regions share a bucket and count as one replica", names[0], names[2]);
    assert_eq!(footer_lines(&cluster), [expected]);
}

#[test]
fn check_fails_when_cluster_is_degraded() {
    assert_eq!(check_health(&cluster()), Ok(()));
    let problems_after = |change: &dyn Fn(&mut Cluster)| {
        let mut cluster = cluster();
        change(&mut cluster);
        let failure = check_health(&cluster).unwrap_err();
        assert_eq!(failure.exit, Exit::Unavailable);
        failure.details.join("; ")
    };
    let down = problems_after(&|cluster| {
        cluster.regions[1].nodes[0].status = None;
        cluster.regions[1].nodes[0].unreachable = Some("no response within 1 s".to_owned());
    });
    assert_eq!(down, "virginia: node 2 at 127.0.0.1:7002: no response within 1 s");
    assert_eq!(problems_after(&|cluster| cluster.regions[1].nodes.clear()), "virginia: the region has no node");
    let no_writes = problems_after(&|cluster| (cluster.writes_ok, cluster.no_writes) = (false, Some("why".to_owned())));
    assert_eq!(no_writes, "no writes: why");
    let full = problems_after(&|cluster| {
        let node = cluster.regions[2].nodes[0].status.as_mut().unwrap();
        node.problems.push(problem("no uploads"));
    });
    assert_eq!(full, "tokyo: no uploads");
}

#[test]
fn json_has_coded_problems_and_the_existing_fields() {
    let mut cluster = cluster();
    (cluster.writes_ok, cluster.no_writes, cluster.no_writes_code) =
        (false, Some("why".into()), Some("no_quorum".into()));
    cluster.regions[1].nodes.clear();
    let tokyo = cluster.regions[2].nodes[0].status.as_mut().unwrap();
    tokyo.problems.push(NodeProblem { code: "disk_full".into(), message: "full".into() });
    tokyo.warnings.push(NodeProblem { code: "future".into(), message: "new".into() });
    let mut expected = json!(cluster);
    expected["pushes_ok"] = json!(false);
    expected["no_pushes"] = json!("pushes fail: writes are unavailable");
    expected["broken_links"] = json!([]);
    expected["name_checks"] = json!([]);
    expected["fault_tolerance"] = json!(FaultTolerance::of(&cluster));
    expected["problems"] = json!([
        { "code": "no_quorum", "region": null, "member": null, "message": "no writes: why" },
        { "code": "region_without_node", "region": "virginia", "member": null, "message": "the region has no node" },
        { "code": "disk_full", "region": "tokyo", "member": null, "message": "full" },
    ]);
    expected["warnings"] = json!([{ "code": "future", "region": "tokyo", "member": null, "message": "new" }]);
    assert_eq!(json!(StatusOutput::new(&cluster)), expected);
}

#[test]
fn backups_appear_in_the_status_and_when_their_region_leaves() {
    let mut cluster = cluster();
    let schedule = health::cluster::BackupSchedule { interval_ms: 3_600_000, ..Default::default() };
    cluster.regions[0].nodes[0].status.as_mut().unwrap().backups = Some(schedule);
    assert!(render_page(&cluster, false, false).contains("backups: paris every"));
    assert!(health::backups::leave_warning(&cluster, "paris", None).is_some());
    assert_eq!(health::backups::leave_warning(&cluster, "tokyo", None), None);
}

#[test]
fn members_appear_below_their_region_with_the_failures_that_stop_writes() {
    let mut cluster = cluster_with_siblings();
    let paris = &mut cluster.regions[0];
    paris.nodes[0].zone = Some("a".to_owned());
    paris.nodes[1].cordoned = true;
    stop(&mut paris.nodes[2]);
    let expected = "\
cluster c-7f3a90 · revision 128,417 · 3 of 3 regions up · 4 of 5 nodes up · writes ok
  REGION     STATE            UP         REVISION  LAG  BACKLOG  RATE  DISK FREE  ROLE     ZONE
  paris      ready            2/3 nodes   128,417  –    –
    paris-1  ready            41 d        128,417  –    –        –     61 %       leader   a
    paris-2  ready, cordoned  41 d        128,417  –    –        –     61 %       learner  –
    paris-3  down             –                 –  –    –        –     –          learner  –
  virginia   ready            41 d        128,417  –    –        –     61 %       voter    –
  tokyo      ready            41 d        128,417  –    –        –     61 %       voter    –
  writes survive the loss of any one node, or of any one zone, or of any one region; \
losing any 2 voters would stop writes
  version 0.1.0 (commit 1a2b3c4, format level 1, supports 10)
  paris-3: node 5 at 127.0.0.1:7005: connection refused
";
    assert_eq!(render_page(&cluster, false, false), expected);
}

#[test]
fn check_fails_when_a_member_is_down_although_its_region_is_up() {
    let mut cluster = cluster_with_siblings();
    assert_eq!(check_health(&cluster), Ok(()));
    stop(&mut cluster.regions[0].nodes[2]);
    assert_eq!(check_health(&cluster).unwrap_err().exit, Exit::Unavailable);
}

#[test]
fn json_has_one_entry_per_region_with_its_members_in_nodes() {
    let status = json!(StatusOutput::new(&cluster_with_siblings()));
    assert_eq!(status["regions"].as_array().unwrap().len(), 3);
    assert_eq!(status["regions"][0]["nodes"][1]["member"], "paris-2");
    assert_eq!(status["fault_tolerance"]["spare_voters"], 1);
}

#[test]
fn upgrade_shows_which_members_run_which_version() {
    let mut cluster = cluster_with_siblings();
    cluster.regions[0].nodes[1].status.as_mut().unwrap().version = "0.2.0".to_owned();
    assert!(render_page(&cluster, false, false).contains("supports 10): paris-2\n"));
}
