//! A site keeps its images when the central registry goes backwards or deletes too much.

use serde_json::{Value, json};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::environment;
use tests::image::Image;
use tests::source_registry::referrer;
use tests::volume::{Snapshot, Volume};
use tests::wait;

use super::{APP, Fleet, cli};

async fn restart(cluster: &mut Cluster) {
    cluster.restart(0);
    cluster.await_pushable(&cluster.regions[0]).await;
}

fn revert(cluster: &mut Cluster, snapshot: &Snapshot) {
    cluster.kill(0);
    cluster.regions[0].revert(snapshot, Volume::Both);
}

impl Fleet {
    async fn with_flags(flags: &str) -> Fleet {
        Fleet::follow(Cluster::start(1, Options { login: true, ..Options::default() }).await, flags).await
    }

    async fn release(&self, tag: &str, seed: u64) -> Image {
        let image = self.push(tag, seed).await;
        self.await_image(tag, &image).await;
        image
    }

    async fn await_report(&self, command: &str, text: &str) {
        wait::until(text, WAIT_TIMEOUT, || async {
            let output = Value::from(cli(&self.site).json(command).await?).to_string();
            if output.contains(text) { Ok(()) } else { Err(output) }
        })
        .await;
    }

    async fn finish(self) {
        self.site.finish().await;
        self.central.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn reverted_centre_that_has_passed_its_old_revision_only_adds_tags_until_resume() {
    let mut fleet = Fleet::with_flags("--follow --prune").await;
    let old = fleet.release("prod", 1).await;
    let snapshot = fleet.central.regions[0].snapshot();
    let new = fleet.release("prod", 2).await;
    let lost = fleet.release("lost", 3).await;
    fleet.await_status("/state", json!("following")).await;
    fleet.site.kill(0);
    revert(&mut fleet.central, &snapshot);
    restart(&mut fleet.central).await;
    let mut later = Vec::new();
    for seed in 4..10 {
        later.push((format!("v{seed}"), fleet.push(&format!("v{seed}"), seed).await));
    }
    fleet.site.restart(0);
    for (tag, image) in &later {
        fleet.await_image(tag, image).await;
    }
    fleet.await_report("status", "source_went_backwards").await;
    fleet.await_status("/progress/conflicts", json!(2)).await;
    fleet.release("latest", 10).await;
    fleet.await_listed("state", json!("failing")).await;
    let preview = cli(&fleet.site).run("import resume central --dry-run --json").await;
    assert!(preview.contains("moves fleet/app:prod") && preview.contains("deletes fleet/app:lost"), "{preview}");
    fleet.await_image("prod", &new).await;
    fleet.await_image("lost", &lost).await;

    cli(&fleet.site).run("import resume central --yes").await;
    fleet.await_image("prod", &old).await;
    fleet.await_gone(&lost).await;
    fleet.await_status("/state", json!("following")).await;
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn scheduled_import_continues_once_its_recovered_source_has_the_lost_image_again() {
    let central = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    central.at(0).push_image(APP, "prod", &Image::new(1, &[1000])).await.unwrap();
    let mut fleet = Fleet::follow(central, "--every 1s --prune").await;
    let snapshot = fleet.central.regions[0].snapshot();
    let new = fleet.release("prod", 2).await;
    revert(&mut fleet.central, &snapshot);
    let config = fleet.central.regions[0].data().with_file_name("node.toml");
    let output = environment::node_command().args(["recover", "--yes", "--config"]).arg(config).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    restart(&mut fleet.central).await;
    fleet.await_report("import status central", "it stays as it is").await;
    fleet.await_image("prod", &new).await;

    fleet.push("prod", 2).await;
    fleet.await_status("/source_went_backwards", json!(false)).await;
    fleet.release("prod", 3).await;
    fleet.site.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn stale_node_moves_no_tag_back_and_raises_no_alarm() {
    let central = Cluster::start(3, Options { login: true, ..Options::meshed().with_short_failover_wait() }).await;
    central.make_leader(0).await;
    let mut fleet = Fleet::follow(central, "--follow --prune").await;
    let old = fleet.release("prod", 1).await;
    fleet.central.at(2).pull_image_with_retries(APP, "prod", &old, WAIT_TIMEOUT).await.unwrap();
    fleet.central.partition(2);
    let new = Image::new(2, &[1000]);
    fleet.central.at(0).push_image_with_retries(APP, "prod", &new, WAIT_TIMEOUT).await.unwrap();
    fleet.await_image("prod", &new).await;

    fleet.site.kill(0);
    fleet.link.set_target(fleet.central.regions[2].http.to_string());
    restart(&mut fleet.site).await;
    cli(&fleet.site).run("import sync central").await;
    fleet.await_status("/feed/state", json!("disconnected")).await;
    let preview = cli(&fleet.site).run("import resume central --dry-run --json").await;
    assert!(preview.contains("incomplete") && !preview.contains("backwards"), "{preview}");
    fleet.await_image("prod", &new).await;
    fleet.central.heal(2);
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_site_catches_up() {
    let mut fleet = Fleet::start().await;
    fleet.release("prod", 1).await;
    let snapshot = fleet.site.regions[0].snapshot();
    let new = fleet.release("prod", 2).await;
    revert(&mut fleet.site, &snapshot);
    fleet.site.restart(0);
    fleet.await_image("prod", &new).await;
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn single_deletions_share_a_budget_that_survives_a_crash() {
    let mut fleet = Fleet::with_flags("--follow --prune").await;
    let first = fleet.release("a", 1).await;
    let second = fleet.release("b", 2).await;
    let signature = referrer(&second.manifest, 3);
    let digest = &signature.manifest.digest;
    fleet.central.at(0).push_image(APP, digest, &signature).await.unwrap();
    fleet.await_image(digest, &signature).await;
    cli(&fleet.central).run(&format!("tags delete {APP} a")).await;
    fleet.await_gone(&first).await;
    fleet.site.kill(0);
    cli(&fleet.central).run(&format!("image delete {APP}@{} --yes", second.manifest.digest)).await;
    fleet.site.restart(0);
    fleet.await_report("status", "`cluster-cli import resume central`").await;
    fleet.await_image("b", &second).await;
    fleet.await_image(digest, &signature).await;

    cli(&fleet.site).run("import resume central --yes").await;
    fleet.await_gone(&second).await;
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn old_release_stays_until_the_new_one_fits() {
    let fleet = Fleet::with_flags("--follow --prune").await;
    let old = fleet.release("v1", 1).await;
    cli(&fleet.site).run("policy set fleet --quota 20kB").await;
    let new = Image::new(2, &[50_000]);
    fleet.central.at(0).push_image(APP, "v2", &new).await.unwrap();
    cli(&fleet.central).run(&format!("tags delete {APP} v1")).await;
    fleet.await_report("import status central", "it stays until `v2` is copied").await;
    fleet.await_image("v1", &old).await;

    cli(&fleet.site).run("policy set fleet --quota none").await;
    cli(&fleet.site).run("import sync central").await;
    fleet.await_gone(&old).await;
    // A replacement does not use up the budget.
    fleet.release("v3", 3).await;
    cli(&fleet.central).run(&format!("tags delete {APP} v2")).await;
    fleet.await_gone(&new).await;
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn services_that_are_released_together_are_pruned_also_after_a_crash() {
    let services = ["fleet/a", "fleet/b", "fleet/c", "fleet/d"];
    let release = async |central: &Cluster, version: u64| {
        for service in services {
            central.at(0).push_image(service, &format!("v{version}"), &Image::new(version, &[1000])).await.unwrap();
        }
    };
    let await_tags = async |site: &Cluster, versions: std::ops::RangeInclusive<u64>| {
        let expected: Vec<String> = versions.map(|version| format!("v{version}")).collect();
        for service in services {
            wait::until(&format!("{service} to have {expected:?}"), WAIT_TIMEOUT, || async {
                let tags = site.at(0).tags(service).await.map_err(|error| format!("{error:?}"))?;
                if tags == expected { Ok(()) } else { Err(format!("{tags:?}")) }
            })
            .await;
        }
    };
    let central = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    release(&central, 1).await;
    release(&central, 2).await;
    let mut fleet = Fleet::follow(central, "--follow --prune").await;
    for version in 3..=4 {
        release(&fleet.central, version).await;
        // The pipeline is run again.
        release(&fleet.central, version).await;
        await_tags(&fleet.site, version - 2..=version).await;
        if version == 4 {
            fleet.site.kill(0);
            fleet.site.restart(0);
            fleet.central.kill(0);
            restart(&mut fleet.central).await;
        }
        for service in services {
            cli(&fleet.central).run(&format!("tags delete {service} v{}", version - 2)).await;
        }
        await_tags(&fleet.site, version - 1..=version).await;
    }
    fleet.await_status("/state", json!("following")).await;
    fleet.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn site_keeps_a_block_that_the_restored_centre_lacks() {
    let mut fleet = Fleet::with_flags("--follow").await;
    let image = fleet.release("prod", 1).await;
    let block = format!("block create {} --reason incident-42 --yes", image.blobs[1].digest());
    let unblock = format!("block remove {} --yes", image.blobs[1].digest());
    let await_sites = async |central: &Cluster, command: &str| {
        super::await_json(central, command, "/pending_sites", json!([])).await;
    };
    await_sites(&fleet.central, &block).await;
    cli(&fleet.central).run(&unblock).await;
    let snapshot = fleet.central.regions[0].snapshot();
    await_sites(&fleet.central, &block).await;

    revert(&mut fleet.central, &snapshot);
    let config = fleet.central.regions[0].data().with_file_name("node.toml");
    let output = environment::node_command().args(["recover", "--yes", "--config"]).arg(config).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    restart(&mut fleet.central).await;
    // The site has read the restored centre's blocks once it confirms a new one.
    await_sites(&fleet.central, &format!("block create sha256:{:064} --reason test", 0)).await;
    let refused = fleet.site.at(0).manifest(APP, "prod").await;
    assert!(format!("{refused:?}").contains("incident-42"), "{refused:?}");

    cli(&fleet.central).run(&block).await;
    cli(&fleet.central).run(&unblock).await;
    fleet.await_image("prod", &image).await;
    fleet.site.finish().await;
}
