//! `cluster-cli join --member`: tokens with several uses, and the joins that are refused before anything changes.

use serde_json::{Value, json};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::layout::{Member, PARIS, VIRGINIA};
use tests::wait;

use super::{BUCKET, Bucket, await_json, column, member_names, operator};

async fn create_token(cluster: &Cluster, flags: &str) -> String {
    operator(cluster, 0).run(&format!("token create --join --quiet {flags}")).await.trim().to_owned()
}

/// The remaining uses of each token.
async fn uses_left(cluster: &Cluster) -> Value {
    column(&await_json(&operator(cluster, 0), "token list", Value::is_array).await, "/uses_left")
}

async fn start_node(cluster: &mut Cluster, index: usize) {
    cluster.restart(index);
    wait::until("the admin API", WAIT_TIMEOUT, || cluster.regions[index].status()).await;
}

async fn try_join(cluster: &Cluster, index: usize, token: &str, flags: &str) -> Result<String, String> {
    operator(cluster, index).join(&format!("{} --token {token} {flags}", cluster.regions[0].peer)).await
}

async fn join_paris(cluster: &Cluster, index: usize, token: &str) {
    let name = cluster.regions[index].name;
    let printed = try_join(cluster, index, token, &format!("--region paris --member {name} --zone z{index}")).await;
    let printed = printed.unwrap_or_else(|error| panic!("{name} did not join: {error}"));
    assert!(printed.contains(&format!("{name} is ready")), "{printed}");
}

/// Asserts that a join fails with and without the CLI's own checks, and changes neither the cluster nor the node.
async fn assert_refused(cluster: &Cluster, index: usize, token: &str, flags: &str, reason: &str) {
    let before = (member_names(cluster, 0).await, uses_left(cluster).await);
    try_join(cluster, index, token, flags).await.expect_err(flags);
    let error = try_join(cluster, index, token, &format!("{flags} --skip-checks")).await.expect_err(flags);
    assert!(error.contains(reason), "{flags}: {error}");
    assert_eq!((member_names(cluster, 0).await, uses_left(cluster).await), before, "{flags}");
    assert!(cluster.regions[index].status().await.expect("a status").is_unjoined, "{flags}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_admits_five_members_with_distinct_names() {
    let names = ["paris-1", "paris-2", "paris-3", "paris-4", "paris-5", "paris-6"];
    let layout = names.map(|name| Member::new("paris", name)).to_vec();
    let mut cluster = Cluster::start_with_spare(1, 5, Options { layout, ..Options::default() }).await;
    let token = create_token(&cluster, "--region paris --uses 2").await;
    start_node(&mut cluster, 1).await;
    assert_refused(&cluster, 1, &token, "--region paris --member paris-1", "already has node 1").await;
    assert_refused(&cluster, 1, &token, "--region tokyo --member tokyo-1", "token").await;
    join_paris(&cluster, 1, &token).await;
    assert_eq!(uses_left(&cluster).await, json!([1]));

    start_node(&mut cluster, 2).await;
    assert_refused(&cluster, 2, &token, "--region paris --member paris-2 --replace 2 --yes", "token").await;
    join_paris(&cluster, 2, &token).await;
    start_node(&mut cluster, 3).await;
    assert_refused(&cluster, 3, &token, "--region paris --member paris-4", "token").await;

    let token = create_token(&cluster, "--region paris --uses 3").await;
    join_paris(&cluster, 3, &token).await;
    start_node(&mut cluster, 4).await;
    join_paris(&cluster, 4, &token).await;
    start_node(&mut cluster, 5).await;
    assert_refused(&cluster, 5, &token, "--region paris --member paris-6", "at most 5 members").await;
    let any_region = create_token(&cluster, "--ttl 10m").await;
    assert_refused(&cluster, 5, &any_region, "--region tokyo --member paris-2", "already used in region paris").await;

    // Learners that are meant to stay learners are no problem.
    let paris = operator(&cluster, 0);
    let status = await_json(&paris, "status --check", |status| status["fault_tolerance"]["voters"] == 3).await;
    assert_eq!(column(&status["regions"][0]["nodes"], "/zone"), json!([null, "z1", "z2", "z3", "z4"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn siblings_must_have_the_same_storage() {
    const CANDIDATE: usize = 2;
    let Some(bucket) = Bucket::start_or_skip() else { return };
    let layout = vec![PARIS[0], VIRGINIA[0], PARIS[1]];
    let region_settings = [("virginia", bucket.server.settings(BUCKET, "virginia"))].into();
    let mut cluster = Cluster::start_with_spare(2, 1, Options { layout, region_settings, ..Options::default() }).await;
    let token = create_token(&cluster, "--ttl 10m").await;
    let to_bucket = "--region virginia --member virginia-2";

    cluster.configure(CANDIDATE, &bucket.server.settings(BUCKET, "elsewhere"));
    start_node(&mut cluster, CANDIDATE).await;
    assert_refused(&cluster, CANDIDATE, &token, "--region paris --member paris-2", "local disks").await;
    assert_refused(&cluster, CANDIDATE, &token, to_bucket, "same bucket and prefix").await;
    assert!(bucket.server.objects("/elsewhere/STORE").is_empty(), "a refused node claimed its prefix");

    cluster.kill(CANDIDATE);
    cluster.configure(CANDIDATE, &[]);
    start_node(&mut cluster, CANDIDATE).await;
    assert_refused(&cluster, CANDIDATE, &token, to_bucket, "same bucket and prefix").await;
    join_paris(&cluster, CANDIDATE, &token).await;
}
