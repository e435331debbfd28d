//! Faults of the upstream, of nodes and of storage.

use http::{Method, StatusCode};
use tests::cluster::WAIT_TIMEOUT;
use tests::operator::Operator;
use tests::source_registry::{Auth, Fault, Match};
use tests::wait;

use super::Fixture;

/// The `Range` header of each download.
fn ranges(fixture: &Fixture) -> Vec<String> {
    fixture.source.requests(Match::blobs().get()).iter().map(|request| request.header("range").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_download_resumes_within_the_same_response() {
    let fixture = Fixture::start(1).await;
    fixture.source.inject_times(Match::blobs().get(), 1, Fault::Cut(700_000));
    fixture.pull(0, "hub/app").await;
    let ranges = ranges(&fixture);
    assert!(matches!(&ranges[..], [_, resumed] if resumed.starts_with("bytes=")), "{ranges:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn wrong_bytes_yield_no_complete_body_and_no_row() {
    let fixture = Fixture::start(2).await;
    let short = |body: &'static str| Fault::Respond { status: 200, headers: Vec::new(), body: body.into() };
    for fault in [Fault::Flip(5), Fault::Flip(1_499_999), Fault::Endless, short("short"), short("")] {
        fixture.source.inject(Match::blobs().get(), fault);
        let is_served = async |region, range| {
            let request = fixture.request(Method::GET, "hub/app").header("range", range);
            fixture.cluster.at(region).send(request).await.is_ok_and(|response| response.status.is_success())
        };
        let served =
            tokio::join!(is_served(0, ""), is_served(1, ""), is_served(0, "bytes=0-9"), is_served(0, "bytes=2-"));
        assert_eq!(served, (false, false, false, false));
    }
    assert_eq!([fixture.held(0).await, fixture.held(1).await], [Ok(0), Ok(0)]);
    wait::until("the downloads to be deleted", WAIT_TIMEOUT, || async {
        let left: Vec<_> = fixture.cluster.regions.iter().flat_map(|region| region.files("staging/replica-")).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    fixture.source.clear_faults();
    fixture.pull(1, "hub/app").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn upstream_failure_is_never_reported_as_a_missing_blob() {
    let fixture = Fixture::start(1).await;
    for (upstream, expected) in [(500, 503), (429, 429)] {
        fixture.source.inject(Match::blobs(), Fault::Status(upstream));
        for method in [Method::GET, Method::HEAD] {
            assert_eq!(fixture.status(method, "hub/app").await, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn followers_resume_with_one_request_after_losing_a_fetcher_that_also_led() {
    let mut fixture = Fixture::start(3).await;
    let (leader, gate) = (fixture.cluster.leader().await, fixture.hold());
    drop(fixture.begin_pull(leader, "hub/app").await);
    let [one, other] = [1, 2].map(|step| (leader + step) % 3);
    let pulls = [fixture.begin_pull(one, "hub/app").await, fixture.begin_pull(other, "hub/app").await];
    fixture.cluster.kill(leader);
    drop(gate);
    for pull in pulls {
        pull.finish().await.unwrap();
    }
    fixture.await_held(one, 1).await;
    let ranges = ranges(&fixture);
    assert!(matches!(&ranges[..], [_, resumed] if resumed.starts_with("bytes=")), "{ranges:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn follower_takes_over_the_lease_of_a_killed_fetcher() {
    let mut fixture = Fixture::start(3).await;
    let (fetcher, gate) = (fixture.cluster.follower().await, fixture.hold());
    drop(fixture.begin_pull(fetcher, "hub/app").await);
    let early = fixture.begin_pull((fetcher + 1) % 3, "hub/app").await;
    fixture.cluster.kill(fetcher);
    let late = fixture.begin_pull((fetcher + 2) % 3, "hub/app").await;
    drop(gate);
    assert_eq!((early.finish().await, late.finish().await, fixture.downloads()), (Ok(()), Ok(()), 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blob_whose_only_holder_is_down_is_fetched_again() {
    let mut fixture = Fixture::start(3).await;
    let holder = fixture.cluster.follower().await;
    fixture
        .run(&format!("policy set hub --durability local --placement {} --yes", fixture.cluster.regions[holder].name))
        .await;
    fixture.pull(holder, "hub/app").await;
    fixture.await_held(holder, 1).await;
    fixture.cluster.kill(holder);
    fixture.pull((holder + 1) % 3, "hub/app").await;
    assert_eq!(fixture.downloads(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn response_continues_from_the_upstream_when_the_only_replica_is_corrupt() {
    let fixture = Fixture::start(1).await;
    fixture.pull(0, "hub/app").await;
    fixture.await_held(0, 1).await;
    let mut bytes = fixture.layer.bytes().to_vec();
    bytes[1_400_000] ^= 1;
    std::fs::write(&fixture.cluster.regions[0].files("blobs/data")[0], bytes).unwrap();
    for _ in 0..2 {
        fixture.pull(0, "hub/app").await;
        assert_eq!(fixture.downloads(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_without_a_quorum_serves_a_cold_blob_and_records_nothing() {
    let mut fixture = Fixture::start(3).await;
    (1..3).for_each(|region| fixture.cluster.kill(region));
    wait::until("the quorum to be lost", WAIT_TIMEOUT, || async {
        let status = fixture.cluster.regions[0].status().await?;
        if status.has_quorum { Err(format!("{status:?}")) } else { Ok(()) }
    })
    .await;
    fixture.pull(0, "hub/app").await;
    assert_eq!(fixture.cluster.regions[0].files("blobs/data").len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blob_beyond_the_quota_is_served_without_using_the_disk() {
    let fixture = Fixture::start(1).await;
    fixture.run("policy set hub --quota 100kB").await;
    let gate = fixture.hold();
    let pull = fixture.begin_pull(0, "hub/app").await;
    await_spools(&fixture, 0).await;
    drop(gate);
    pull.finish().await.unwrap();

    fixture.source.inject(Match::blobs(), Fault::Status(500));
    wait::until("the download to be dropped", WAIT_TIMEOUT, || async {
        let status = fixture.status(Method::GET, "hub/app").await;
        if status == StatusCode::SERVICE_UNAVAILABLE { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert_eq!(fixture.cluster.regions[0].files("blobs/data").len(), 0);
}

/// Waits until the regions together have this many downloads in their staging directories.
async fn await_spools(fixture: &Fixture, expected: usize) {
    wait::until("the number of staged downloads", WAIT_TIMEOUT, || async {
        let files = fixture.cluster.regions.iter().flat_map(|region| region.files("staging/stream-cache-"));
        let spools = Vec::from_iter(files.filter(|file| file.extension().is_none()));
        if spools.len() == expected { Ok(()) } else { Err(format!("{spools:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn interrupted_download_is_listed_and_ends_with_its_upstream() {
    let mut fixture = Fixture::start(1).await;
    let _gate = fixture.hold();
    drop(fixture.begin_pull(0, "hub/app").await);
    fixture.cluster.kill(0);
    fixture.cluster.restart(0);
    let cli = Operator(fixture.cluster.regions[0].endpoint());
    wait::until("the download to be listed", WAIT_TIMEOUT, || async {
        let listed = cli.try_run_with("--node", "uploads list").await?;
        if listed.contains("(upstream hub)") { Ok(()) } else { Err(listed) }
    })
    .await;
    fixture.cluster.leader().await;
    fixture.run("upstream remove hub --yes").await;
    await_spools(&fixture, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn running_download_ends_when_residency_bars_its_region() {
    let fixture = Fixture::start(2).await;
    let gate = fixture.hold();
    let pull = fixture.begin_pull(1, "hub/app").await;
    let inside = fixture.cluster.regions[0].name;
    fixture.run(&format!("policy set hub --placement {inside} --residency strict --durability local --yes")).await;
    await_spools(&fixture, 0).await;
    drop(gate);
    assert!(pull.finish().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_with_a_full_disk_proxies_the_blob() {
    let mut fixture = Fixture::start(1).await;
    fixture.cluster.stop(0).await;
    fixture.cluster.configure(0, &[("storage.reserve_bytes", "\"1000TiB\"".to_owned())]);
    fixture.cluster.restart(0);
    let registry = fixture.cluster.at(0);
    wait::until("a pull after the restart", WAIT_TIMEOUT, || async {
        let pulled = registry.pull_blob("hub/app", fixture.layer.digest(), fixture.layer.len()).await;
        pulled.map_err(|error| format!("{error:?}"))
    })
    .await;
    assert_eq!(fixture.cluster.regions[0].files("blobs/data").len(), 0);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn denied_blob_is_not_reported_as_missing() {
    let fixture = Fixture::start(1).await;
    fixture.source.set_auth(Auth::anonymous_bearer());
    fixture.add_upstream("hub", &fixture.source, "--replace").await;
    fixture.source.inject(Match::tokens(), Fault::Status(403));
    for method in [Method::GET, Method::HEAD] {
        assert_eq!(fixture.status(method, "hub/app").await, StatusCode::FORBIDDEN);
    }
}
