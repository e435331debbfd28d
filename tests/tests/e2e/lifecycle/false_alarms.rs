//! Retries, crashes and routine releases set off no guard in a nearly empty registry. `Cluster::finish` also fails on
//! the warning that a guard logs.

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;

const SERVICES: [&str; 4] = ["team/a", "team/b", "team/c", "team/d"];
const GUARD_CODES: [&str; 6] = [
    "deletion_deferred",
    "paused_after_restore",
    "repair_paused",
    "restore_unconfirmed",
    "state_diverged",
    "state_outdated",
];

/// Pushes every image twice, like a pipeline that is run again. Returns the names of the layers' files.
async fn release(cluster: &Cluster, version: u64) -> Vec<String> {
    let mut layers = Vec::new();
    for (seed, service) in (version * 10..).zip(SERVICES) {
        let image = Image::new(seed, &[1000]);
        for _ in 0..2 {
            let tag = format!("v{version}");
            cluster
                .at(0)
                .push_image_with_retries(service, &tag, &image, WAIT_TIMEOUT)
                .await
                .expect("the push succeeds");
        }
        layers.push(image.blobs[1].digest().replace("sha256:", ""));
    }
    layers
}

async fn check_tags(registry: &Registry, version: u64) -> Result<(), String> {
    for service in SERVICES {
        let tags = registry.tags(service).await.map_err(|error| format!("{error:?}"))?;
        if tags != [format!("v{version}")] {
            return Err(format!("{service} has {tags:?}"));
        }
    }
    Ok(())
}

async fn release_and_crash(regions: usize) {
    let allowed = vec!["mirror_stalled", "mirror_failing"];
    let mut cluster = Cluster::start(regions, Options { allowed, ..Options::default() }).await;
    let target = SourceRegistry::in_memory().await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set team --retention last=1,untagged=1s --trash off --yes").await;
    operator.run(&format!("mirror create team {} {} --prune", target.url(), target.allow_flags())).await;
    let old_layers = release(&cluster, 1).await;
    wait::until("the first release at the target", WAIT_TIMEOUT, || async { check_tags(&target.direct(), 1).await })
        .await;
    release(&cluster, 2).await;
    (0..regions).for_each(|region| cluster.kill(region));
    (0..regions).for_each(|region| cluster.restart(region));
    cluster.await_ready().await;
    wait::until("the old release to go everywhere", WAIT_TIMEOUT, || async {
        operator.try_run("policy set / --gc-grace 1s --yes").await?;
        operator.try_run("gc run").await?;
        check_tags(&cluster.at(0), 2).await?;
        check_tags(&target.direct(), 2).await?;
        let mut files = cluster.regions.iter().flat_map(|region| old_layers.iter().flat_map(|name| region.files(name)));
        files.next().map_or(Ok(()), |file| Err(format!("{file:?} remains")))
    })
    .await;
    let status = operator.run("status --json").await;
    assert!(GUARD_CODES.iter().all(|code| !status.contains(&format!(r#""code":"{code}""#))), "{status}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn no_guard_fires_on_a_single_node() {
    release_and_crash(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn no_guard_fires_in_three_regions() {
    release_and_crash(3).await;
}
