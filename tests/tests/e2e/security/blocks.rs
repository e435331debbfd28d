//! One command stops an image in every region, repository and cache, and keeps it out of mirrors and exports.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::registry::in_use::push;

async fn assert_refused(registry: &Registry, repository: &str, reference: &str) {
    let request = |method| HttpRequest::new(method, format!("/v2/{repository}/manifests/{reference}"));
    let refused = registry.expect(request(Method::GET), StatusCode::FORBIDDEN).await.expect(reference);
    assert!(refused.text().contains("incident-42"), "{}", refused.text());
    registry.expect(request(Method::HEAD), StatusCode::FORBIDDEN).await.expect(reference);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn block_applies_in_every_region_and_repository_when_the_command_returns() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let platform = push(&cluster.at(0), "team/app", "amd64", 1).await;
    push(&cluster.at(0), "other/copy", "v1", 1).await;
    let index = Manifest::index(&[&platform.manifest]);
    cluster.at(0).put_manifest("team/app", "v1", &index).await.unwrap();
    cli.run(&format!("gate override team/app@{} --ttl 1h --reason earlier --yes", index.digest)).await;
    cluster.at(1).manifest("team/app", "v1").await.unwrap();
    cluster.make_leader(0).await;
    cluster.stop(2).await;

    let preview = cli.json("block create team/app:v1 --reason incident-42 --dry-run").await.unwrap().remove(0);
    cluster.at(1).manifest("team/app", "v1").await.unwrap();
    let done = cli.run_unapplied("block create team/app:v1 --reason incident-42 --json", "tokyo").await;
    let done: serde_json::Value = serde_json::from_str(&done).unwrap();
    for response in [&preview, &done] {
        assert_eq!([&response["stored_count"], &response["pending_members"]], [&json!(2), &json!(["tokyo"])]);
        assert_eq!(response["stored"][1]["used"][0]["region"], "virginia", "{response}");
    }
    for registry in [cluster.at(1), cluster.at(0)] {
        for (repository, reference) in [("team/app", "v1"), ("team/app", &index.digest), ("other/copy", "v1")] {
            assert_refused(&registry, repository, reference).await;
        }
    }
    assert!(!cli.refusal("gate check team/app:v1").await.is_empty());
    assert!(cli.refusal("tags copy team/app:v1 prod/app:v1").await.contains("incident-42"));

    let unseen = Image::new(2, &[1000]);
    cli.run_unapplied(&format!("block create {} --reason incident-42", unseen.manifest.digest), "tokyo").await;
    let refused = format!("{:?}", cluster.at(1).push_image("new", "v1", &unseen).await.unwrap_err());
    assert!(refused.contains("403") && refused.contains("incident-42"), "{refused}");
    assert_eq!(cli.json("block list").await.unwrap()[0]["items"].as_array().unwrap().len(), 2);
    cli.run(&format!("block remove {} --yes", index.digest)).await;
    cluster.at(1).pull_image("other/copy", "v1", &platform).await.unwrap();
    assert!(cli.run("audit").await.contains("block.remove"));
    cluster.restart(2);
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.await_ready().await;
    assert!(format!("{:?}", cluster.at(2).push_image("new", "v1", &unseen).await).contains("incident-42"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn caches_imports_mirrors_and_exports_leave_a_blocked_image_out() {
    let options = Options { allowed: vec!["mirror_images_failed"], ..Options::default() };
    let (cluster, remote) = (Cluster::start(1, options).await, SourceRegistry::in_memory().await);
    let (cli, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let connection = format!("{} {}", remote.url(), remote.allow_flags());
    let bad = push(&registry, "team/app", "bad", 1).await;
    let good = push(&registry, "team/app", "good", 2).await;
    registry.put_manifest("team/app", "both", &Manifest::index(&[&good.manifest, &bad.manifest])).await.unwrap();
    remote.push_image("vendor/app", "bad", &bad).await;
    remote.push_image("vendor/app", "good", &good).await;
    cli.run(&format!("upstream create hub --url {connection}")).await;
    cli.run("block create team/app:bad --reason incident-42").await;
    assert_refused(&registry, "hub/vendor/app", "bad").await;
    assert_refused(&registry, "hub/vendor/app", &bad.manifest.digest).await;
    assert!(cli.try_run("upstream warm hub/vendor/app:bad").await.unwrap_err().contains("incident-42"));
    let imported = cli.exit_code_and_errors(&format!("import start old --from {connection} --wait")).await;
    assert_eq!(registry.tags("vendor/app").await.unwrap(), ["good"], "{imported:?}");

    let directory = cluster.directory().join("export");
    let (code, warnings) = cli.exit_code_and_errors(&format!("export team --output {}", directory.display())).await;
    assert!(
        code == Some(0) && warnings.contains("2 blocked manifests") && warnings.contains("incident-42"),
        "{warnings}"
    );
    let is_exported = |digest: String| directory.join("blobs").join(digest.replace(':', "/")).exists();
    assert_eq!(
        [bad.manifest.digest.clone(), bad.blobs[1].digest(), good.blobs[1].digest()].map(is_exported),
        [false, false, true]
    );

    cli.run(&format!("mirror create team {connection}")).await;
    wait::until("the mirror to name the blocked image", WAIT_TIMEOUT, || async {
        let status = cli.try_run("mirror status team").await?;
        let is_done = status.contains("incident-42") && remote.digest("team/app", "good").await.is_some();
        if is_done { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!(remote.digest("team/app", &bad.manifest.digest).await, None);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn derived_images_are_found_and_blocked_only_with_consent() {
    let cluster = Cluster::start(1, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let registry = cluster.at(0);
    let layers = [1, 2, 3].map(|seed| Content::new(seed, 500));
    registry.push_image("base", "3", &Image::from_layers(1, &layers[..2])).await.unwrap();
    registry.push_image("shop/api", "v1", &Image::from_layers(2, &layers)).await.unwrap();
    let running = cluster.directory().join("running");
    std::fs::write(&running, format!("{}/shop/api:v1\n", cluster.regions[0].http)).unwrap();
    cli.run(&format!("deployed report prod-eu -f {}", running.display())).await;
    let listed = cli.run("image list --based-on base:3").await;
    assert!(listed.lines().any(|line| line.contains("shop/api@") && line.contains("prod-eu")), "{listed}");

    let command = "block create base:3 --derived --reason incident-42";
    let (code, plan) = cli.exit_code_and_errors(command).await;
    assert!(code == Some(2) && plan.contains("(v1), deployed at prod-eu"), "{plan}");
    registry.manifest("shop/api", "v1").await.unwrap();
    let done = cli.run(&format!("{command} --yes")).await;
    assert!(done.contains(layers[1].digest()) && done.contains("mirror"), "{done}");
    assert_refused(&registry, "shop/api", "v1").await;
    assert!(cli.run("audit").await.contains("base:3"));
    assert_eq!(cli.run("events --kind image-blocked").await.matches("image-blocked").count(), 2);
    cluster.finish().await;
}
