//! A command applies to one member with `--member`, and to the whole region without it.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::{Member, PARIS};
use tests::operator::Operator;
use tests::wait;

use super::{REMOVAL_LOG_CODES, await_json, await_success, column, member_names, operator, pull, push};

const VIRGINIA: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn commands_select_a_member_or_its_whole_region() {
    let layout = [&PARIS[..], &[Member::plain("virginia"), Member::witness("oslo")]].concat();
    let options = Options { layout, allowed: REMOVAL_LOG_CODES.to_vec(), ..Options::default() };
    let mut cluster = Cluster::start(5, options).await;
    let virginia = operator(&cluster, VIRGINIA);
    // Paris had all three votes before the other regions joined.
    await_json(&virginia, "status --check", |status| status["fault_tolerance"]["critical_regions"] == json!([])).await;
    check_flag(&virginia, "cordon", "uncordon", "/cordoned").await;
    check_flag(&virginia, "pause", "resume", "/paused").await;
    check_flag(&virginia, "lease exclude", "lease include", "/read_lease/excluded").await;
    check_only_the_cordoned_member_is_not_ready(&cluster, &virginia).await;
    for command in ["cordon virginia", "pause virginia", "lease exclude virginia", "leave virginia --yes"] {
        let error = virginia.try_run(&format!("{command} --member paris-2")).await.expect_err(command);
        assert!(error.contains("has no member"), "{command}: {error}");
    }
    check_leave(&mut cluster, &virginia).await;
    cluster.finish().await;
}

/// A region has a flag if all its members do. `pointer` finds it in the status of both.
async fn check_flag(operator: &Operator, set: &str, clear: &str, pointer: &str) {
    for (command, expected) in [
        (format!("{set} paris --member paris-2"), [false, true, false]),
        (format!("{set} paris"), [true; 3]),
        (format!("{clear} paris --member paris-2"), [true, false, true]),
        (format!("{clear} paris"), [false; 3]),
    ] {
        await_success(operator, &command).await;
        let regions = &await_json(operator, "status", |status| status["regions"].is_array()).await["regions"];
        assert_eq!(column(&regions[0]["nodes"], pointer), json!(expected), "{command}");
        assert_eq!(column(regions, pointer), json!([expected == [true; 3], false, false]), "{command}");
    }
}

async fn check_only_the_cordoned_member_is_not_ready(cluster: &Cluster, operator: &Operator) {
    await_success(operator, "cordon paris --member paris-2").await;
    for (index, status) in [(1, StatusCode::SERVICE_UNAVAILABLE), (0, StatusCode::OK), (2, StatusCode::OK)] {
        wait::until(&format!("{} to answer {status}", cluster.regions[index].name), WAIT_TIMEOUT, || async {
            let response = cluster.at(index).expect(HttpRequest::new(Method::GET, "/readyz"), status).await;
            response.map_err(|error| format!("{error:?}"))
        })
        .await;
    }
    await_success(operator, "uncordon paris --member paris-2").await;
}

async fn check_leave(cluster: &mut Cluster, virginia: &Operator) {
    let regions_left = async || virginia.json("events --kind region-left").await.expect("the events").len();
    let image = Image::new(1, &[1_000]);
    push(cluster, 1, "team/app", "v1", &image).await;
    virginia.run("leave paris --member paris-2 --yes").await;
    cluster.kill(1);
    let remaining = [vec!["paris-1", "paris-3"], vec!["virginia"], vec!["oslo"]];
    assert_eq!(member_names(cluster, VIRGINIA).await, remaining);
    assert_eq!(regions_left().await, 0);

    // The sender of a request that names only the region would report success after the first member.
    let mut admin = cluster.regions[VIRGINIA].admin().await.expect("the node runs");
    let error = admin.leave("paris").await.expect_err("paris has two members");
    assert!(error.starts_with("FailedPrecondition"), "{error}");
    await_success(virginia, "policy set home --placement paris").await;
    let error = virginia.refusal("leave paris --yes").await;
    assert!(error.contains("no member of paris was removed"), "{error}");
    assert_eq!(member_names(cluster, VIRGINIA).await, remaining);

    await_success(virginia, "policy set home --placement everywhere --yes").await;
    await_success(virginia, "leave paris --yes").await;
    cluster.kill(0);
    cluster.kill(2);
    assert_eq!(member_names(cluster, VIRGINIA).await, remaining[1..]);
    push(cluster, VIRGINIA, "team/app", "v2", &Image::new(2, &[1_000])).await;
    pull(cluster, VIRGINIA, "team/app", "v1", &image).await;
    assert_eq!(regions_left().await, 1);
}
