//! The centre learns what a site uses, and the site learns the centre's blocks.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::registry::Registry;
use tests::wait;

use super::{APP, Fleet, cli};
use crate::registry::in_use::{await_deletion, exists, push, report};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn use_at_a_site_keeps_an_image_even_while_its_link_is_down() {
    let fleet = Fleet::start().await;
    let (central, site) = (cli(&fleet.central), fleet.site.at(0));
    fleet.push("idle", 1).await;
    let used = fleet.push("used", 2).await;
    fleet.await_image("used", &used).await;
    // The site has reported once it has confirmed a block.
    let unknown = format!("block create sha256:{:064} --reason test", 0);
    super::await_json(&fleet.central, &unknown, "/pending_sites", json!([])).await;
    fleet.link.partition();
    push(&fleet.central.at(0), "outside", "idle", 3).await;
    central.run("policy set / --retention pulled=5s --yes").await;
    let client = async || drop(site.manifest(APP, "used").await.unwrap());
    await_deletion(&central, "outside:idle", client).await;
    assert!(exists(&central, "fleet/app:idle").await && exists(&central, "fleet/app:used").await);

    fleet.link.heal();
    let full_passes = async || {
        client().await;
        drop(cli(&fleet.site).try_run("import sync central").await);
    };
    await_deletion(&central, "fleet/app:idle", full_passes).await;
    assert!(exists(&central, "fleet/app:used").await);
    fleet.site.finish().await;
    fleet.central.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn site_follows_a_block_and_keeps_it_offline() {
    let mut fleet = Fleet::start().await;
    let image = fleet.push("v1", 1).await;
    fleet.await_image("v1", &image).await;
    let await_status = async |site: Registry, status| {
        wait::until("the site to follow", WAIT_TIMEOUT, || async {
            let request = HttpRequest::new(Method::GET, format!("/v2/{APP}/manifests/v1"));
            site.expect(request, status).await.map_err(|error| format!("{error:?}"))
        })
        .await
    };
    cli(&fleet.central).run("block create fleet/app:v1 --reason incident-42").await;
    assert!(await_status(fleet.site.at(0), StatusCode::FORBIDDEN).await.text().contains("incident-42"));
    fleet.link.partition();
    fleet.site.kill(0);
    fleet.site.restart(0);
    let removed = cli(&fleet.central).json("block remove fleet/app:v1 --yes").await.unwrap().remove(0);
    assert!(removed["pending_sites"][0].as_str().unwrap().starts_with("ship/"), "{removed}");
    await_status(fleet.site.at(0), StatusCode::FORBIDDEN).await;
    fleet.link.heal();
    await_status(fleet.site.at(0), StatusCode::OK).await;
    fleet.site.finish().await;
    fleet.central.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn site_keeps_and_copies_the_images_that_are_deployed_at_the_centre() {
    let fleet = Fleet::start().await;
    let running = fleet.push("v1", 1).await;
    let idle = fleet.push("v2", 2).await;
    fleet.await_image("v1", &running).await;
    fleet.await_image("v2", &idle).await;
    let untagged = tests::image::Image::new(3, &[1000]);
    fleet.central.at(0).push_image(APP, &untagged.manifest.digest, &untagged).await.unwrap();
    let digests = format!("{} {}", running.blobs[0].digest(), untagged.manifest.digest);
    report(&fleet.central, "prod", &digests).await.unwrap();
    for (tag, seed) in [("v1", 4), ("v2", 5)] {
        fleet.await_image(tag, &fleet.push(tag, seed).await).await;
    }
    let site = cli(&fleet.site);
    await_deletion(&site, &format!("{APP}@{}", idle.manifest.digest), async || ()).await;
    site.run("import sync central --wait").await;
    for image in [&running, &untagged] {
        fleet.site.at(0).pull_image(APP, &image.manifest.digest, image).await.unwrap();
    }
    fleet.site.finish().await;
    fleet.central.finish().await;
}
