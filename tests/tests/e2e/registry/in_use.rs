//! No rule deletes an image that clients use, or that a cluster reports as deployed.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::{SourceRegistry, referrer};
use tests::wait;

const APP: &str = "team/app";

pub(crate) async fn push(registry: &Registry, repository: &str, tag: &str, seed: u64) -> Image {
    let image = Image::new(seed, &[1000]);
    registry.push_image_with_retries(repository, tag, &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    image
}

/// Unlike a request for the manifest, this is no use of the image.
pub(crate) async fn exists(cli: &Operator, image: &str) -> bool {
    cli.try_run(&format!("image show {image}")).await.is_ok()
}

/// Keeps calling `client`, and runs retention, until it has deleted the image.
pub(crate) async fn await_deletion(cli: &Operator, image: &str, client: impl AsyncFn()) {
    let deleted = wait::until("retention to delete the image", WAIT_TIMEOUT, || async {
        cli.try_run("gc run").await?;
        if exists(cli, image).await { Err(format!("{image} exists")) } else { Ok(()) }
    });
    let using = async {
        for _ in 0..WAIT_TIMEOUT.as_secs() * 5 {
            client().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = deleted => {}
        () = using => panic!("{image} was not deleted"),
    }
}

pub(crate) async fn report(cluster: &Cluster, arguments: &str, text: &str) -> Result<String, String> {
    let file = cluster.directory().join("report");
    std::fs::write(&file, text).expect("the directory is writable");
    Operator(cluster.regions[0].endpoint()).try_run(&format!("deployed report {arguments} -f {}", file.display())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pulls_by_digest_and_ranges_of_a_layer_keep_an_image_but_copies_do_not() {
    let cluster = Cluster::start(1, Options::default()).await;
    let (cli, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    let old = push(&registry, APP, "v1", 1).await;
    let lazy = push(&registry, APP, "lazy", 2).await;
    let copied = push(&registry, APP, "v1", 3).await;
    registry.manifest(APP, "lazy").await.unwrap();
    let (_, warnings) = cli.exit_code_and_errors("policy set team --retention last=1,untagged=7d --dry-run").await;
    assert!(warnings.contains("clients have used in the last 7 days: team/app:lazy\n"), "{warnings}");

    let get = |path: String| HttpRequest::new(Method::GET, format!("/v2/{APP}/{path}"));
    let clients = async || {
        registry.manifest(APP, &old.manifest.digest).await.unwrap();
        let range = get(format!("blobs/{}", lazy.blobs[1].digest())).header("range", "bytes=10-19");
        registry.expect(range, StatusCode::PARTIAL_CONTENT).await.unwrap();
        registry.send(get("manifests/v1".to_owned()).header("longshore-copy", "1")).await.unwrap();
    };
    // The uses must precede the rule, because a slow machine may have let the pushes expire.
    clients().await;
    cli.run("policy set team --retention pulled=15s,untagged=15s --yes").await;
    await_deletion(&cli, &format!("{APP}@{}", copied.manifest.digest), clients).await;
    registry.pull_image(APP, "lazy", &lazy).await.unwrap();
    registry.pull_image(APP, &old.manifest.digest, &old).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn reported_images_outlast_rules_and_need_force() {
    let cluster = Cluster::start(1, Options::default()).await;
    let (cli, registry, host) = (Operator(cluster.regions[0].endpoint()), cluster.at(0), cluster.regions[0].http);
    let running = push(&registry, APP, "v1", 1).await;
    let signature = referrer(&running.manifest, 2);
    registry.push_image(APP, &signature.manifest.digest, &signature).await.unwrap();
    let platform = push(&registry, APP, "v1", 3).await;
    registry.put_manifest(APP, "v1", &Manifest::index(&[&platform.manifest])).await.unwrap();
    let unused = push(&registry, APP, "old", 4).await;
    let digest = &running.manifest.digest;
    let containers = [format!("lb.example/{APP}:v1"), format!("{host}/{APP}:gone"), "nginx".to_owned()];
    let containers = Vec::from_iter(
        containers.iter().enumerate().map(|(at, image)| json!({"name": at.to_string(), "image": image})),
    );
    let statuses = json!([{"name": "0", "imageID": format!("{host}/{APP}@{digest}")}]);
    let pod = json!({"kind": "Pod", "spec": {"containers": containers}, "status": {"containerStatuses": statuses}})
        .to_string();
    let printed = report(&cluster, "prod-eu", &pod).await.unwrap();
    for expected in ["Protected (2)", "report (1):\n  team/app:gone", "other registries (1)", "3 added"] {
        assert!(printed.contains(expected), "{printed}");
    }
    assert!(report(&cluster, "prod-eu", &pod).await.unwrap().contains("0 added, 0 kept"));
    for text in ["", &pod[..pod.len() - 1], "other.example/nginx:1"] {
        assert!(report(&cluster, "prod-eu", text).await.unwrap_err().contains("nothing was changed"));
    }

    let rules = "policy set team --retention pushed=1s,untagged=1s,size=1KB";
    assert!(cli.run(&format!("{rules} --dry-run")).await.contains("team/app:v1 (prod-eu)"));
    cli.run(&format!("{rules} --yes")).await;
    await_deletion(&cli, &format!("{APP}@{}", unused.manifest.digest), async || ()).await;
    for image in [&running, &signature, &platform] {
        assert!(cli.run(&format!("image show {APP}@{}", image.manifest.digest)).await.contains("prod-eu"));
    }
    for command in
        ["image delete team/app:v1", "tags delete team/app:v1", "repo delete team/app", "namespace remove team"]
    {
        assert!(cli.refusal(&format!("{command} --yes")).await.contains("prod-eu"), "{command}");
    }
    let delete = HttpRequest::new(Method::DELETE, format!("/v2/{APP}/manifests/{digest}"));
    assert!(registry.expect(delete, StatusCode::FORBIDDEN).await.unwrap().text().contains("prod-eu"));

    assert!(report(&cluster, "prod-eu", "team/app:v1").await.unwrap().contains("2 kept for 7 more days"));
    assert!(cli.run("deployed list prod-eu").await.contains("protected for"));
    cli.refusal(&format!("image delete {APP}@{digest} --yes")).await;
    cli.run("policy set team --trash 1d --yes").await;
    cli.run(&format!("image delete {APP}@{digest} --yes --force")).await;
    assert!(report(&cluster, "prod-eu --dry-run --json", &pod).await.unwrap().contains("are in the trash"));
    cli.run("deployed remove prod-eu --yes").await;
    await_deletion(&cli, "team/app:v1", async || ()).await;
    let audit = cli.run("audit").await;
    assert!(audit.contains("reporter.remove") && audit.contains("force"), "{audit}");
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cache_keeps_the_images_that_run_under_their_upstream_names() {
    let (cluster, source) = (Cluster::start(1, Options::default()).await, SourceRegistry::in_memory().await);
    let (cli, registry) = (Operator(cluster.regions[0].endpoint()), cluster.at(0));
    cli.run(&format!("upstream create docker.io --url {} {}", source.url(), source.allow_flags())).await;
    for (seed, tag) in [(1, "running"), (2, "idle")] {
        let image = Image::new(seed, &[1000]);
        source.push_image("library/nginx", tag, &image).await;
        cli.run(&format!("upstream warm docker.io/library/nginx:{tag}")).await;
    }
    let printed = report(&cluster, "prod", "kind: Pod\nspec: {containers: [{image: 'nginx:running'}]}").await.unwrap();
    assert!(printed.contains("Protected (1):\n  docker.io/library/nginx:running"), "{printed}");
    cli.run(&format!(
        "upstream create docker.io --replace --yes --unused 1s --url {} {}",
        source.url(),
        source.allow_flags()
    ))
    .await;
    await_deletion(&cli, "docker.io/library/nginx:idle", async || ()).await;
    assert!(exists(&cli, "docker.io/library/nginx:running").await);
    registry.manifest("docker.io/library/nginx", "running").await.unwrap();
    assert!(cli.refusal("upstream remove docker.io --yes").await.contains("prod"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn report_of_100_000_images_logs_only_its_changes() {
    let cluster = Cluster::start(1, Options::default()).await;
    push(&cluster.at(0), APP, "v1", 1).await;
    let names = |first: u32| {
        let digests = (first..first + 99_999).map(|number| format!("{APP}@sha256:{number:064x}\n"));
        String::from_iter(digests.chain([format!("{APP}:v1")]))
    };
    let revision = async |first| {
        let printed = report(&cluster, "large --json", &names(first)).await.unwrap();
        let response: serde_json::Value = serde_json::from_str(&printed).unwrap();
        ["revision", "added", "released"].map(|field| response[field].as_u64().unwrap())
    };
    let [first, added, _] = revision(0).await;
    let [second, changed @ ..] = revision(5).await;
    assert_eq!((added, changed), (100_000, [5, 5]));
    assert!(second - first < 90, "{first}, {second}");
    let listed = Operator(cluster.regions[0].endpoint()).json("deployed list").await.unwrap();
    assert_eq!(listed[0]["items"][0]["images"], 100_005);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn import_finishes_with_the_images_that_are_deployed_without_a_tag() {
    let (cluster, source) = (Cluster::start(1, Options::default()).await, SourceRegistry::in_memory().await);
    let cli = Operator(cluster.regions[0].endpoint());
    let pinned = Image::new(1, &[1000]);
    source.push_image(APP, "v1", &pinned).await;
    source.push_image(APP, "v1", &Image::new(2, &[1000])).await;
    cli.run(&format!("import start old --from {} {} --prefix old --wait", source.url(), source.allow_flags())).await;
    let names = format!("harbor.example/{APP}@{} harbor.example/{APP}@sha256:{:064}", pinned.manifest.digest, 0);
    report(&cluster, "prod", &names).await.unwrap();
    let (code, _) = cli.exit_code_and_errors("import verify old").await;
    assert_ne!(code, Some(0), "the pinned image is a difference");
    cli.run("import finish old --yes").await;
    cluster.at(0).pull_image(&format!("old/{APP}"), &pinned.manifest.digest, &pinned).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn deployed_image_is_not_unused() {
    let cluster = Cluster::start(1, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    push(&cluster.at(0), APP, "running", 1).await;
    push(&cluster.at(0), APP, "idle", 2).await;
    report(&cluster, "prod", "team/app:running").await.unwrap();
    let listed = wait::until("the idle image to be listed", WAIT_TIMEOUT, || async {
        let listed = cli.try_run("usage team --unused 1s").await?;
        if listed.contains("idle") { Ok(listed) } else { Err(listed) }
    });
    assert!(!listed.await.contains("running"));
    cluster.finish().await;
}
