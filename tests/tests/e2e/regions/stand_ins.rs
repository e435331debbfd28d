//! Another region holds the replicas of one that cannot store them, until it can.

use std::process::Stdio;
use std::time::Duration;

use http::Method;
use tests::bucket::MinioServer;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::Member;
use tests::operator::Operator;
use tests::wait;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::availability::await_problem;

const MIB: u64 = 1024 * 1024;
const PARIS: usize = 0;
const VIRGINIA: usize = 1;
const STAND_IN: usize = 2;

/// The layers take each route: a stream, a single push, and a batch.
fn image(seed: u64) -> Image {
    Image::new(seed, &[3 * MIB, MIB / 2, 1000])
}

async fn start(third: Member) -> (Cluster, Operator) {
    start_with(third, Options::default()).await
}

async fn start_with(third: Member, options: Options) -> (Cluster, Operator) {
    let layout = vec![Member::plain("paris"), Member::plain("virginia"), third];
    let cluster = Cluster::start(3, Options { layout, ..options }).await;
    cluster.await_newest_level().await;
    cluster.make_leader(PARIS).await;
    let operator = Operator(cluster.regions[PARIS].endpoint());
    (cluster, operator)
}

fn stored(cluster: &Cluster, region: usize, image: &Image) -> usize {
    let files = cluster.regions[region].files("data");
    let is_stored = |digest: String| files.iter().any(|file| file.to_string_lossy().contains(&digest[7..]));
    image.blobs.iter().filter(|blob| is_stored(blob.digest())).count()
}

async fn fill_disk(cluster: &mut Cluster, region: usize) {
    cluster.stop(region).await;
    cluster.configure(region, &[("storage.reserve_bytes", (1_u64 << 50).to_string())]);
    cluster.restart(region);
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}

/// Waits until `count` of the regions have the whole image, and returns them.
async fn await_holders(cluster: &Cluster, regions: &[usize], image: &Image, count: usize) -> Vec<usize> {
    wait::until("the copies", WAIT_TIMEOUT, || async {
        let mut holders = regions.to_vec();
        holders.retain(|region| stored(cluster, *region, image) == image.blobs.len());
        if holders.len() >= count { Ok(holders) } else { Err(format!("{holders:?}")) }
    })
    .await
}

async fn await_output(operator: &Operator, command: &str, expected: &str) {
    wait::until(expected, WAIT_TIMEOUT, || async {
        let output = operator.try_run(command).await?;
        if output.contains(expected) { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn witness_holds_the_layers_of_a_dead_region_and_outlives_their_origin() {
    let (mut cluster, operator) = start(Member::witness("oslo")).await;
    let [healthy, first, later] = [10, 20, 30].map(image);
    cluster.at(PARIS).push_image("app", "healthy", &healthy).await.unwrap();
    cluster.kill(VIRGINIA);
    cluster.at(PARIS).push_image("app", "first", &first).await.expect("a push waits for its stand-in");
    cluster.at(PARIS).push_image("app", "later", &later).await.unwrap();
    assert_eq!([&healthy, &first, &later].map(|image| stored(&cluster, STAND_IN, image)), [0, 4, 4]);
    await_output(&operator, "status", "stands in for virginia").await;
    await_output(&operator, "usage", "oslo holds 8 blobs").await;
    assert!(!operator.run("status").await.contains("pushes fail"));
    wait::until("the console to show it", WAIT_TIMEOUT, || async {
        let page = cluster.at(PARIS).send(HttpRequest::new(Method::GET, "/console/regions")).await.unwrap().text();
        let texts = ["Pushes and pulls work in paris.", "oslo holds 8 blobs"];
        if texts.iter().all(|text| page.contains(text)) && !page.contains("deferred") { Ok(()) } else { Err(page) }
    })
    .await;

    cluster.destroy(PARIS);
    cluster.restart(VIRGINIA);
    for (tag, image) in [("first", &first), ("later", &later)] {
        cluster.at(VIRGINIA).pull_image_with_retries("app", tag, image, WAIT_TIMEOUT).await.expect("nothing is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn idle_region_stands_in_where_the_policy_allows_and_hands_back() {
    let (mut cluster, operator) = start(Member::plain("tokyo")).await;
    for (prefix, flags) in [("eu", ""), ("every", " --durability all"), ("strict", " --residency strict")] {
        operator.run(&format!("policy set {prefix} --placement paris,virginia{flags} --yes")).await;
    }
    cluster.kill(VIRGINIA);
    let [held, every, strict] = [10, 20, 30].map(image);
    let paris = cluster.at(PARIS);
    let (pushed, every_pushed, strict_pushed) = tokio::join!(
        paris.push_image("eu/app", "v1", &held),
        paris.push_image("every/app", "v1", &every),
        paris.push_image("strict/app", "v1", &strict),
    );
    assert!(pushed.is_ok() && every_pushed.is_err() && strict_pushed.is_err(), "{pushed:?}");
    assert_eq!([&held, &every, &strict].map(|image| stored(&cluster, STAND_IN, image)), [4, 0, 0]);
    await_problem(&operator, "pushes_blocked", "`strict`").await;
    assert!(!operator.run("status").await.contains("`eu`"));

    cluster.restart(VIRGINIA);
    wait::until("tokyo to delete its copies", WAIT_TIMEOUT, || async {
        let counts = [STAND_IN, VIRGINIA].map(|region| stored(&cluster, region, &held));
        assert!(counts[0] + counts[1] >= 4, "a copy went too early: {counts:?}");
        if counts == [0, 4] { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_that_hangs_briefly_causes_no_extra_copy() {
    let (cluster, _) = start(Member::witness("oslo")).await;
    let image = image(10);
    cluster.regions[VIRGINIA].process().pause();
    let paris = cluster.at(PARIS);
    let (pushed, ()) = tokio::join!(paris.push_image("app", "v1", &image), async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.regions[VIRGINIA].process().resume();
    });
    pushed.unwrap();
    assert_eq!([VIRGINIA, STAND_IN].map(|region| stored(&cluster, region, &image)), [4, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn full_stand_in_keeps_its_reserve_and_status_says_why_pushes_fail() {
    let (mut cluster, operator) = start(Member::witness("oslo")).await;
    fill_disk(&mut cluster, STAND_IN).await;
    cluster.kill(VIRGINIA);
    let image = image(10);
    let error = cluster.at(PARIS).push_image("app", "v1", &image).await.expect_err("no second region has space");
    assert!(format!("{error:?}").contains("because virginia is down, oslo is full"), "{error:?}");
    assert_eq!(stored(&cluster, STAND_IN, &image), 0);
    await_problem(&operator, "pushes_blocked", "virginia is down, oslo is full").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn witness_leads_while_the_link_between_the_regions_is_broken() {
    let (cluster, operator) = start_with(Member::witness("oslo"), Options::meshed()).await;
    for (seed, links) in [(10, &[(PARIS, VIRGINIA), (VIRGINIA, PARIS)][..]), (30, &[(VIRGINIA, PARIS)][..])] {
        links.iter().for_each(|(from, to)| cluster.links().block(*from, *to));
        await_output(&operator, "status", "is broken").await;
        for (from, to) in [(PARIS, VIRGINIA), (VIRGINIA, PARIS)] {
            let image = image(seed + 10 * from as u64);
            let tag = format!("{seed}-{from}");
            cluster.at(from).push_image_with_retries("app", &tag, &image, WAIT_TIMEOUT).await.unwrap();
            assert!(stored(&cluster, to, &image) + stored(&cluster, STAND_IN, &image) >= 4);
            cluster.at(to).pull_image_with_retries("app", &tag, &image, WAIT_TIMEOUT).await.unwrap();
        }
        assert_eq!(cluster.leader().await, STAND_IN);
        cluster.heal(PARIS);
        wait::until("the witness to hand back", WAIT_TIMEOUT, || async {
            operator.try_run("status --check").await?;
            if cluster.leader().await == STAND_IN { Err("it leads".to_owned()) } else { Ok(()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn witness_stands_in_for_a_bucket_that_hangs_or_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let region_settings = [("virginia", server.settings("registry", "virginia"))].into();
    let (cluster, operator) =
        start_with(Member::witness("oslo"), Options { region_settings, ..Options::default() }).await;
    let [hung, stopped] = [10, 20].map(image);
    server.set_paused(true);
    cluster.at(PARIS).push_image("app", "hung", &hung).await.unwrap();
    server.kill();
    cluster.at(PARIS).push_image("app", "stopped", &stopped).await.unwrap();
    assert_eq!([&hung, &stopped].map(|image| stored(&cluster, STAND_IN, image)), [4, 4]);
    await_output(&operator, "status", "stands in for virginia").await;
    await_output(&operator, "status", "pushes fail in virginia").await;
    assert!(!operator.run("status").await.contains("--durability"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn witness_stands_in_for_a_full_region_and_keeps_its_copies_after_a_forced_leave() {
    let (mut cluster, operator) = start(Member::witness("oslo")).await;
    fill_disk(&mut cluster, VIRGINIA).await;
    let image = image(10);
    cluster.at(PARIS).push_image("app", "v1", &image).await.unwrap();
    assert_eq!(stored(&cluster, STAND_IN, &image), 4);
    await_output(&operator, "status", "stands in for virginia, which is full").await;

    cluster.destroy(VIRGINIA);
    let (code, errors) = operator.exit_code_and_errors("leave virginia --force --yes").await;
    assert!(code == Some(0) && errors.contains("every layer has only one replica"), "{errors}");
    await_output(&operator, "status", "only paris stores blobs").await;
    await_output(&operator, "status", "the deletion of 4 files").await;
    assert_eq!(stored(&cluster, STAND_IN, &image), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_during_the_backfill_of_a_replaced_region_gets_two_copies() {
    let (mut cluster, _) = start(Member::witness("oslo")).await;
    cluster.at(PARIS).push_image("app", "old", &Image::new(10, &[20 * MIB])).await.unwrap();
    cluster.destroy(VIRGINIA);
    cluster.configure(VIRGINIA, &[("replication.bandwidth", tests::config::quoted("20kB/s"))]);
    cluster.rejoin(VIRGINIA, PARIS).await;
    let image = image(20);
    cluster.at(PARIS).push_image("app", "new", &image).await.unwrap();
    assert_eq!(stored(&cluster, STAND_IN, &image), 4);
    assert_eq!(stored(&cluster, STAND_IN, &Image::new(10, &[20 * MIB])), 0, "the backfill gets no stand-in");
}

/// Five regions. Virginia is down, and `eu` is placed in paris and virginia. Returns the region that stands in.
async fn push_without_virginia(image: &Image) -> (Cluster, Operator, usize) {
    let mut cluster = Cluster::start(5, Options::default()).await;
    cluster.await_newest_level().await;
    cluster.make_leader(PARIS).await;
    let operator = Operator(cluster.regions[PARIS].endpoint());
    operator.run("policy set eu --placement paris,virginia").await;
    cluster.kill(VIRGINIA);
    cluster.at(PARIS).push_image("eu/app", "v1", image).await.unwrap();
    let stand_in = await_holders(&cluster, &[2, 3, 4], image, 1).await[0];
    (cluster, operator, stand_in)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn idle_region_replaces_a_destroyed_stand_in() {
    let image = image(10);
    let (mut cluster, _, stand_in) = push_without_virginia(&image).await;
    cluster.destroy(stand_in);
    let idle = Vec::from_iter((2..5).filter(|region| *region != stand_in));
    await_holders(&cluster, &idle, &image, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_leaves_only_once_a_further_stand_in_has_its_copy() {
    let image = image(10);
    let (cluster, _, stand_in) = push_without_virginia(&image).await;
    let operator = Operator(cluster.regions[stand_in].endpoint());
    operator.run("leave paris --yes").await;
    let copies: usize = (2..5).map(|region| stored(&cluster, region, &image)).sum();
    assert!(copies >= 8, "{copies}");
    await_output(&operator, "status", "once virginia has stored its backlog").await;
    assert!(!operator.run("status").await.contains("replica, in virginia"));
}

/// Pushes while virginia is full, and expects the third region's `leave` to wait with its copy.
async fn assert_leave_waits_for_full_region(mut cluster: Cluster, operator: Operator, third: &str) {
    fill_disk(&mut cluster, VIRGINIA).await;
    cluster.at(PARIS).push_image("app", "v1", &image(10)).await.unwrap();
    let mut command = tokio::process::Command::from(tests::binaries::cli());
    command.args(["leave", third, "--yes", "--endpoint", &operator.0]).stderr(Stdio::piped()).kill_on_drop(true);
    let mut leave = command.stdout(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(leave.stderr.take().unwrap()).lines();
    let is_named = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line == format!("waiting for virginia to store blobs that {third} still holds") {
                return true;
            }
        }
        false
    };
    assert_eq!(tokio::time::timeout(WAIT_TIMEOUT, is_named).await, Ok(true));
    assert_eq!(stored(&cluster, STAND_IN, &image(10)), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leave_of_a_stand_in_says_what_it_waits_for() {
    let (cluster, operator) = start(Member::witness("oslo")).await;
    assert_leave_waits_for_full_region(cluster, operator, "oslo").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_with_the_second_copy_does_not_leave_while_another_is_full() {
    // The leader learns of the full disk while the clients drain, which takes twice this default.
    let region_settings = [("paris", vec![("shutdown.lame_duck", tests::config::quoted("5s"))])].into();
    let (cluster, operator) =
        start_with(Member::plain("tokyo"), Options { region_settings, ..Options::default() }).await;
    assert_leave_waits_for_full_region(cluster, operator, "tokyo").await;
}
