//! A one-node site that follows a central registry.

mod accidents;
mod uses;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::proxy::Proxy;
use tests::source_registry::referrer;
use tests::wait;

const APP: &str = "fleet/app";

struct Fleet {
    central: Cluster,
    site: Cluster,
    link: Proxy,
}

fn cli(cluster: &Cluster) -> Operator {
    Operator(cluster.regions[0].endpoint())
}

/// Waits until the command's JSON has `expected` at `pointer`, and returns it all.
async fn await_json(cluster: &Cluster, command: &str, pointer: &str, expected: Value) -> Value {
    wait::until(&format!("{pointer} of `{command}` to be {expected}"), WAIT_TIMEOUT, || async {
        let output = cli(cluster).json(command).await?.remove(0);
        if output.pointer(pointer) == Some(&expected) { Ok(output) } else { Err(output.to_string()) }
    })
    .await
}

impl Fleet {
    /// The site starts to follow before the central registry has any image.
    async fn start() -> Fleet {
        let central = Cluster::start(1, Options { login: true, ..Options::default() }).await;
        Fleet::follow(central, "--follow --prune --prune-max 70").await
    }

    async fn follow(central: Cluster, flags: &str) -> Fleet {
        let allowed = vec!["import_failed", "source_went_backwards"];
        let site = Cluster::start(1, Options { allowed, ..Options::default() }).await;
        let link = Proxy::listen().await.expect("a loopback port is free");
        link.set_target(central.regions[0].http.to_string());
        let secret = site.directory().join("secret");
        std::fs::write(&secret, cli(&central).run("robot create ship").await.trim()).expect("a file");
        cli(&central).run("grant ship pull fleet").await;
        let source = format!("--from http://{} --allow-http --allow-network 127.0.0.1", link.address());
        let login = format!("--username ship --password-file {}", secret.display());
        cli(&site).run(&format!("import start central {source} {login} {flags} --wait")).await;
        Fleet { central, site, link }
    }

    async fn push(&self, tag: &str, seed: u64) -> Image {
        let image = Image::new(seed, &[1000]);
        self.central.at(0).push_image(APP, tag, &image).await.expect("the push succeeds");
        image
    }

    async fn await_image(&self, reference: &str, image: &Image) {
        let site = self.site.at(0);
        let pull = || async { site.pull_image(APP, reference, image).await.map_err(|error| format!("{error:?}")) };
        wait::until(reference, WAIT_TIMEOUT, pull).await;
    }

    async fn await_gone(&self, image: &Image) {
        let site = self.site.at(0);
        let path = format!("/v2/{APP}/manifests/{}", image.manifest.digest);
        wait::until("the image to be pruned", WAIT_TIMEOUT, || async {
            let response = site.expect(HttpRequest::new(Method::GET, &path), StatusCode::NOT_FOUND).await;
            response.map(drop).map_err(|error| format!("{error:?}"))
        })
        .await;
    }

    async fn await_status(&self, pointer: &str, expected: Value) -> Value {
        await_json(&self.site, "import status central", pointer, expected).await
    }

    async fn await_listed(&self, field: &str, expected: Value) {
        await_json(&self.central, "site list", &format!("/items/0/{field}"), expected).await;
    }
}

async fn follows_tags_and_referrers(fleet: &Fleet) {
    let first = fleet.push("v1", 1).await;
    fleet.await_image("v1", &first).await;
    let request = HttpRequest::new(Method::GET, "/v2/_events?kind=region-ready&wait=50s");
    let events = fleet.site.at(0).expect(request, StatusCode::OK).await.expect("a page").text();
    assert!(events.contains(&first.manifest.digest), "{events}");

    let signature = referrer(&first.manifest, 2);
    let digest = &signature.manifest.digest;
    fleet.central.at(0).push_image(APP, digest, &signature).await.expect("the push succeeds");
    fleet.await_image(digest, &signature).await;
    cli(&fleet.central).run(&format!("image delete {APP}@{digest} --yes")).await;
    fleet.await_gone(&signature).await;

    let second = fleet.push("v1", 3).await;
    fleet.await_image("v1", &second).await;
    fleet.await_gone(&first).await;
}

async fn catches_up_after_a_crash_in_an_outage(fleet: &mut Fleet) {
    let deleted = fleet.push("old", 4).await;
    fleet.await_image("old", &deleted).await;
    fleet.link.partition();
    let added = fleet.push("v2", 5).await;
    cli(&fleet.central).run(&format!("tags delete {APP} old")).await;
    fleet.site.kill(0);
    fleet.site.restart(0);
    fleet.await_image("old", &deleted).await;
    fleet.link.heal();
    fleet.await_image("v2", &added).await;
    fleet.await_gone(&deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn site_follows_the_feed_and_reports_its_progress() {
    let mut fleet = Fleet::start().await;
    follows_tags_and_referrers(&fleet).await;
    catches_up_after_a_crash_in_an_outage(&mut fleet).await;
    let status = fleet.await_status("/state", json!("following")).await;
    assert_eq!([&status["passes"], &status["problems"]], [&json!(1), &json!([])], "the feed brought every change");
    fleet.await_listed("name", status["feed"]["site"].clone()).await;
    fleet.await_listed("lag_ms", json!(0)).await;

    // No event announces what was pushed before the grant.
    let base = Image::new(6, &[1000]);
    fleet.central.at(0).push_image("base", "v1", &base).await.unwrap();
    cli(&fleet.central).run("grant ship pull base").await;
    fleet.await_status("/passes", json!(2)).await;
    fleet.site.at(0).pull_image("base", "v1", &base).await.unwrap();

    cli(&fleet.site).run("import pause central").await;
    fleet.await_listed("state", json!("paused")).await;
    for repository in [APP, "base"] {
        cli(&fleet.central).run(&format!("repo delete {repository} --yes")).await;
    }
    cli(&fleet.site).run("import start central --replace --follow --prune --prune-max 30 --yes").await;
    cli(&fleet.site).run("import resume central --yes").await;
    fleet.await_listed("state", json!("failing")).await;
    let status = fleet.await_status("/state", json!("failing")).await;
    assert!(status["last_error"].to_string().contains("--prune-max"), "{status}");
    assert_eq!(fleet.site.at(0).tags(APP).await.unwrap(), ["v1", "v2"]);
    fleet.site.finish().await;
    fleet.central.finish().await;
}
