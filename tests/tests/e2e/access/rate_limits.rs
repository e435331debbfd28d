//! Rate limits per identity: what clients see, and the same rules through the CLI, the API and `apply`.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tests::api::request;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError};
use tests::wait;
use tokio::time::Instant;

use crate::access::access_control::{get, token};
use crate::management::apply_file::apply;
use crate::management::management_api::fixture::Fixture;

/// One request per hour, so that no test is slow enough to earn a second one.
const ONE_REQUEST: &str = "--requests 1/h --burst 1";

async fn push_tag(cluster: &Cluster) {
    cluster.at(0).put_manifest("app", "v1", &Manifest::padded_index(1, 100)).await.expect("a push");
}

/// A registry without login that holds app:v1.
async fn start_open(regions: usize) -> (Cluster, Operator) {
    let cluster = Cluster::start(regions, Options::default()).await;
    push_tag(&cluster).await;
    let cli = Operator(cluster.regions[0].endpoint());
    (cluster, cli)
}

/// A registry with login, in which everyone may pull app:v1.
async fn start_with_login() -> Fixture {
    let fixture = Fixture::start(1).await;
    push_tag(&fixture.cluster).await;
    fixture.cli.run("grant * pull app --yes").await;
    fixture
}

async fn count(cluster: &Cluster, subject: &str, outcome: &str) -> u64 {
    let series = format!("longshore_rate_limited_total{{limit=\"{subject}\",outcome=\"{outcome}\"}}");
    metric(&cluster.regions[0], &series).await.unwrap_or(0)
}

/// Reads a manifest twice, and returns the subject that the refusal names. `None` if both reads succeed.
async fn limiting_subject(registry: &Registry) -> Option<String> {
    for _ in 0..2 {
        let response = registry.send(get("/v2/app/manifests/v1")).await.expect("a response");
        if response.status != 200 {
            assert!(response.status == 429 && response.code() == "TOOMANYREQUESTS", "{}", response.text());
            assert!(response.header("retry-after").parse::<u64>().is_ok_and(|seconds| seconds > 10));
            return Some(response.text().split('`').nth(1).expect("a subject").to_owned());
        }
    }
    None
}

#[tokio::test]
#[ignore = "runs by area"]
async fn burst_completes_through_queueing() {
    let (cluster, cli) = start_open(1).await;
    cli.run("limit set anonymous --requests 10/s --burst 1").await;
    let registry = cluster.at(0);
    let started = Instant::now();
    for result in join_all((0..20).map(|_| registry.manifest("app", "v1"))).await {
        result.expect("the request waits for its turn");
    }
    assert!(started.elapsed() >= Duration::from_millis(1500));
    assert!(count(&cluster, "anonymous", "delayed").await > 0);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn flooding_account_is_refused_while_another_is_not_queued() {
    let fixture = start_with_login().await;
    let flooding = fixture.add_robot("flooding").await;
    let quiet = fixture.add_robot("quiet").await;
    fixture.cli.run("group set ci flooding quiet").await;
    fixture.cli.run(&format!("limit set @ci {ONE_REQUEST}")).await;
    assert_eq!(limiting_subject(&flooding.0).await.as_deref(), Some("@ci"));
    quiet.0.manifest("app", "v1").await.expect("each member has a bucket of its own");
    assert_eq!(count(&fixture.cluster, "@ci", "refused").await, 1);
    assert_eq!(count(&fixture.cluster, "@ci", "delayed").await, 0);
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn most_specific_rule_applies_to_a_token_that_was_issued_earlier() {
    let fixture = start_with_login().await;
    let robot = fixture.add_robot("ci").await;
    fixture.cli.run("user groups ci slow fast").await;
    let bearer = token(&robot.0, None, &["repository:app:pull"]).await;
    let client = fixture.anonymous().0.with_authorization(bearer);
    for (command, expected) in [
        ("set * --requests 1/h --burst 1", Some("*")),
        ("set @fast --requests 2/h --burst 1", Some("@fast")),
        ("set @slow --requests 1/h --burst 1", Some("@fast")),
        ("set ci --unlimited", None),
        ("set ci --requests 1/h --burst 1", Some("ci")),
        ("remove ci", Some("@fast")),
    ] {
        fixture.cli.run(&format!("limit {command}")).await;
        assert_eq!(limiting_subject(&client).await.as_deref(), expected, "{command}");
    }
    assert_eq!(fixture.cli.json("limit list --account ci").await.expect("a rule")[0]["subject"], "@fast");
    assert_eq!(limiting_subject(&fixture.anonymous().0).await.as_deref(), Some("*"));
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn observed_rule_only_counts() {
    let (cluster, cli) = start_open(1).await;
    cli.run(&format!("limit set * {ONE_REQUEST} --observe")).await;
    assert_eq!(limiting_subject(&cluster.at(0)).await, None);
    assert_eq!(count(&cluster, "*", "observed").await, 1);
    cluster.finish().await;
}

#[tokio::test]
async fn only_their_own_limit_refuses_manifest_pushes() {
    let (cluster, cli) = start_open(1).await;
    let registry = cluster.at(0);
    cli.run(&format!("limit set * {ONE_REQUEST}")).await;
    assert!(limiting_subject(&registry).await.is_some());
    push_tag(&cluster).await;
    cli.run("limit set * --manifest-pushes 1/h --clear requests").await;
    push_tag(&cluster).await;
    let refused = registry.put_manifest("app", "v2", &Manifest::padded_index(2, 100)).await;
    assert!(matches!(&refused, Err(RegistryError::Unavailable(text)) if text.contains("1/h manifest")), "{refused:?}");
    assert_eq!(registry.tags("app").await.expect("a listing"), ["v1"]);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn blobs_are_paced_in_both_directions() {
    let (cluster, cli) = start_open(1).await;
    cli.run("limit set * --bandwidth 200kB/s").await;
    let registry = cluster.at(0);
    // The first second's worth is free, which leaves one second.
    let image = Image::new(1, &[400_000]);
    let duration_min = Duration::from_millis(900);
    let started = Instant::now();
    registry.push_image("app", "large", &image).await.expect("a slow push");
    assert!(started.elapsed() >= duration_min);
    let started = Instant::now();
    registry.pull_image("app", "large", &image).await.expect("a slow pull");
    assert!(started.elapsed() >= duration_min);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn rule_applies_in_another_region_with_separate_counters() {
    let (cluster, cli) = start_open(2).await;
    cli.run(&format!("limit set anonymous {ONE_REQUEST}")).await;
    let other = cluster.at(1);
    let is_limited = async || limiting_subject(&other).await.ok_or(String::new());
    wait::until("the rule to apply in the other region", WAIT_TIMEOUT, is_limited).await;
    cluster.at(0).manifest("app", "v1").await.expect("this region's bucket is still full");
    cluster.finish().await;
}

/// A subject, and its rule as options of `limit set`, as the body of a PUT, and as the keys of a file.
type Case = (&'static str, &'static str, Value, &'static str);

const FRONT_ENDS: [&str; 3] = ["cli", "api", "apply"];

/// Returns the error, if the front end refuses the rule as invalid.
async fn set(fixture: &Fixture, front_end: &str, (subject, options, body, keys): &Case) -> Option<String> {
    match front_end {
        "cli" => fixture.cli.try_run(&format!("limit set {subject} {options}")).await.err(),
        "api" => {
            let response = fixture.operator.send(request(&format!("PUT /limits/{subject}"), body)).await;
            assert!([201, 400, 409].contains(&response.status.as_u16()), "{}", response.text());
            (response.status != 201).then(|| response.text())
        }
        _ => {
            let (code, printed) = apply(&fixture.cli, &format!("[[limit]]\nsubject = '{subject}'\n{keys}"), "").await;
            assert!([0, 2].contains(&code), "{printed}");
            (code != 0).then_some(printed)
        }
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_front_end_stores_the_same_rule() {
    let fixture = Fixture::start(1).await;
    let cases: [Case; 3] = [
        (
            "@ci",
            "--requests 50/s --burst 500 --bandwidth 200MB/s",
            json!({ "requests_per_hour": 180_000, "burst": 500, "bytes_per_second": 200_000_000 }),
            "requests = '3000/min'\nburst = 500\nbandwidth = '0.2GB/s'",
        ),
        (
            "anonymous",
            "--manifest-pushes 100/min --observe",
            json!({ "manifest_pushes_per_hour": 6000, "observe": true }),
            "manifest_pushes = '100/min'\nobserve = true",
        ),
        ("tests", "--unlimited", json!({}), "unlimited = true"),
    ];
    for case @ (subject, _, body, _) in &cases {
        let mut expected = json!({
            "subject": subject, "requests_per_hour": null, "burst": null, "manifest_pushes_per_hour": null,
            "bytes_per_second": null, "observe": false,
        });
        for (name, value) in body.as_object().expect("an object") {
            expected[name] = value.clone();
        }
        for front_end in FRONT_ENDS {
            assert_eq!(set(&fixture, front_end, case).await, None);
            assert_eq!(fixture.cli.json("limit list").await, Ok(vec![expected.clone()]), "{front_end}");
            fixture.operator.call(200, &format!("DELETE /limits/{subject}"), Value::Null).await;
        }
    }
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_front_end_explains_bad_input_and_stores_nothing() {
    let fixture = Fixture::start(1).await;
    let for_subject = |subject| (subject, "--requests 1/h", json!({ "requests_per_hour": 1 }), "requests = '1/h'");
    let cases: [(Case, &str); 9] = [
        (("*", "--requests 0/s", json!({ "requests_per_hour": 0 }), "requests = '0/s'"), "requests"),
        (("*", "--requests -5/s", json!({ "requests_per_hour": -5 }), "requests = '-5/s'"), "requests"),
        (("*", "--requests 50", json!({ "requests_per_hour": "50" }), "requests = 50"), "requests"),
        (("*", "--bandwidth 9TB/s", json!({ "bytes_per_second": 9e12 }), "bandwidth = '9TB/s'"), "must be"),
        (("*", "--burst 0", json!({ "burst": 0 }), "burst = 0"), "must be"),
        (("*", "--burst 5", json!({ "burst": 5 }), "burst = 5"), "rate"),
        (("*", "--observe", json!({ "observe": true }), "observe = true"), "rate or bandwidth"),
        (for_subject("default"), "no user or robot `default`"),
        (for_subject("web-dev+ci"), "robots"),
    ];
    for (case, explanation) in &cases {
        for front_end in FRONT_ENDS {
            let error = set(&fixture, front_end, case).await.unwrap_or_default();
            assert!(error.contains(explanation), "{front_end}, {case:?}: {error}");
        }
    }
    assert!(fixture.cli.try_run("limit set *").await.is_err_and(|error| error.contains("--unlimited")));
    assert!(fixture.cli.try_run("limit remove *").await.is_err_and(|error| error.contains("no rate limit")));
    assert_eq!(fixture.cli.json("limit list").await, Ok(Vec::new()));
    fixture.cluster.finish().await;
}
