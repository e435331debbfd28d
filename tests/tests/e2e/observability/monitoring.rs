//! The metrics of a running node, and the dashboards and alert rules that use them. `tests/monitoring/run` evaluates
//! those files with Prometheus.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use http::Method;
use test_support::skip::skip_if_portable;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, HttpTransport, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::metrics::metric;
use tests::{binaries, wait};

const ALERTS: &str = "config/monitoring/alerts.yml";

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).expect(path)
}

fn cli(cluster: &Cluster, arguments: &[&str]) {
    let endpoint = cluster.regions[0].endpoint();
    let run = binaries::cli().args(arguments).args(["--endpoint", &endpoint]).output().expect("cluster-cli runs");
    assert!(run.status.success(), "{arguments:?}: {run:?}");
}

async fn scrape(cluster: &Cluster) -> String {
    let client = Client::new(cluster.regions[0].operator.to_string());
    client.send(HttpRequest::new(Method::GET, "/metrics")).await.expect("the node responds").text()
}

/// The name and text of each rule.
fn alerts() -> Vec<(String, String)> {
    let file = read(ALERTS);
    let rules = file.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n'));
    let rules: Vec<_> = rules.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
    assert!(!rules.is_empty(), "{ALERTS} has no rules");
    rules
}

#[test]
fn every_alert_has_a_delay_a_severity_and_a_runbook_section() {
    let page = read("docs/operating/troubleshooting.md");
    for (name, rule) in alerts() {
        assert!(page.contains(&format!("\n### {name}\n")), "troubleshooting.md has no section for {name}");
        for part in [" for: ", " severity: ", &format!("troubleshooting.md#{}\n", name.to_lowercase())] {
            assert!(rule.contains(part), "{name} lacks {part:?}");
        }
    }
}

#[test]
fn every_alert_has_a_firing_and_a_silent_promtool_test() {
    let tests = read("config/monitoring/alerts.test.yml");
    for (name, _) in alerts() {
        for expectation in ["exp_alerts:\n", "exp_alerts: []"] {
            let case = format!("alertname: {name}\n        {expectation}");
            assert!(tests.contains(&case), "alerts.test.yml lacks {case:?}");
        }
    }
}

#[tokio::test]
async fn node_exports_every_metric_of_the_dashboards_and_alerts() {
    let cluster = Cluster::start(1, Options { transport: HttpTransport::Https, ..Options::default() }).await;
    let text = scrape(&cluster).await;
    let mut exported = BTreeSet::new();
    for (name, kind) in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        let suffixes: &[&str] = match kind {
            "counter" => &["_total"],
            "histogram" => &["_bucket", "_count", "_sum"],
            _ => &[""],
        };
        exported.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
    }
    if skip_if_portable("the metrics of the process's memory and CPU time are read from /proc") {
        for name in ["process_resident_memory_bytes", "process_cpu_seconds_total"] {
            assert!(exported.insert(name.to_owned()), "the node exports {name}, so it does not use the fallbacks");
        }
    }
    let dashboards =
        ["overview", "replication", "node"].map(|name| format!("config/monitoring/dashboards/{name}.json"));
    for path in dashboards.iter().map(String::as_str).chain([ALERTS, "docs/operating/monitoring.md"]) {
        let file = read(path);
        let words = file.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let used: Vec<_> =
            words.filter(|word| word.starts_with("longshore_") || word.starts_with("process_")).collect();
        let missing: Vec<_> = used.iter().filter(|name| !exported.contains(**name)).collect();
        assert!(!used.is_empty() && missing.is_empty(), "{path} uses unknown metrics: {missing:?}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn build_info_agrees_with_the_version_flag() {
    let text = scrape(&Cluster::start(1, Options::default()).await).await;
    let line = text.lines().find(|line| line.starts_with("longshore_build_info{")).expect("the metric exists");
    let parts: Vec<&str> = line.split('"').collect();
    let ["longshore_build_info{version=", version, ",commit=", commit, ",format_level=", level, "} 1"] = parts[..]
    else {
        panic!("unexpected labels: {line}");
    };
    let printed = tests::environment::node_command().arg("--version").output().expect("the node runs").stdout;
    let printed = String::from_utf8_lossy(&printed);
    assert!(printed.contains(&format!("{version} (commit {commit}, format level {level})")), "{printed}: {line}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn error_series_exist_before_the_first_error() {
    let cluster = Cluster::start(1, Options::default()).await;
    let series = r#"longshore_http_requests_total{method="PUT",route="manifests",code="500"}"#;
    assert_eq!(metric(&cluster.regions[0], series).await, Ok(0));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn registry_wide_quota_is_exported_with_its_usage() {
    let cluster = Cluster::start(1, Options::default()).await;
    cli(&cluster, &["policy", "set", "", "--quota", "tags=7"]);
    cluster.at(0).push_image("team/app", "v1", &Image::new(1, &[100])).await.expect("the image fits");
    wait::until("the tag to be counted", WAIT_TIMEOUT, || async {
        let used = metric(&cluster.regions[0], r#"longshore_quota_used{prefix="/",resource="tags"}"#).await?;
        if used == 1 { Ok(()) } else { Err(format!("{used} tags")) }
    })
    .await;
    assert_eq!(metric(&cluster.regions[0], r#"longshore_quota_limit{prefix="/",resource="tags"}"#).await, Ok(7));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn robot_expiry_is_a_unix_time() {
    let cluster = Cluster::start(1, Options::default()).await;
    cli(&cluster, &["robot", "create", "ci", "--ttl", "30d"]);
    let series = r#"longshore_robot_expiry_timestamp_seconds{robot="ci"}"#;
    let expiry = wait::until("the robot", WAIT_TIMEOUT, || metric(&cluster.regions[0], series)).await;
    let expected = UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs() + 30 * 86_400;
    assert!(expiry.abs_diff(expected) < 3_600, "{expiry} is not near {expected}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_counts_the_pushed_blobs_that_only_it_has() {
    let cluster = Cluster::start(2, Options { durability: "local", ..Options::default() }).await;
    cli(&cluster, &["pause", cluster.regions[1].name]);
    let mut pushed = 0;
    // The pause itself starts a scan, which may count the first push.
    for seed in [100, 200, 300] {
        let image = Image::new(seed, &[100]);
        cluster.at(0).push_image("team/app", "v1", &image).await.expect("one replica is enough");
        let before = pushed;
        pushed = wait::until("the new blobs to be counted", WAIT_TIMEOUT, || async {
            let count = metric(&cluster.regions[0], "longshore_alone_blobs").await?;
            if count > before { Ok(count) } else { Err(format!("still {count}")) }
        })
        .await;
    }
}
