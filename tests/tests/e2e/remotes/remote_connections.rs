//! How a node reaches and logs in to another registry.

use std::os::unix::fs::PermissionsExt as _;

use tests::cluster::{Cluster, Options};
use tests::image::Image;
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::source_registry::{Auth, Fault, Match, SourceRegistry};

async fn start() -> (Cluster, SourceRegistry) {
    tokio::join!(Cluster::start(1, Options::default()), SourceRegistry::start())
}

async fn run(cluster: &Cluster, command: &str) -> Result<String, String> {
    Operator(cluster.regions[0].endpoint()).try_run(command.trim()).await
}

async fn add(cluster: &Cluster, source: &SourceRegistry, flags: &str) -> Result<String, String> {
    run(cluster, &format!("upstream create hub --url {} {} {flags}", source.url(), source.allow_flags())).await
}

/// The source accepts only the password `s3cret`.
async fn add_with_password(cluster: &Cluster, source: &SourceRegistry, password: &str) -> Result<String, String> {
    source.set_auth(Auth::bearer("ci:s3cret"));
    let file = cluster.directory().join("password");
    std::fs::write(&file, password).expect("the test directory is writable");
    add(cluster, source, &format!("--include * --username ci --password-file {}", file.display())).await
}

async fn pull_new_image(cluster: &Cluster, source: &SourceRegistry, seed: u64) {
    let (image, tag) = (Image::new(seed, &[1000 + seed]), format!("v{seed}"));
    source.push_image("app", &tag, &image).await;
    cluster.at(0).pull_image("hub/app", &tag, &image).await.expect("the image is served");
}

async fn restart_with(cluster: &mut Cluster, variable: &str, value: &str) {
    cluster.kill(0);
    cluster.regions[0].start_with(&[(variable, value)]);
    cluster.await_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn expired_token_is_renewed_once() {
    let (cluster, source) = start().await;
    add_with_password(&cluster, &source, "s3cret").await.unwrap();
    source.clear_log();
    pull_new_image(&cluster, &source, 1).await;
    source.expire_tokens();
    pull_new_image(&cluster, &source, 2).await;
    assert_eq!(source.count(Match::tokens()), 2);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn redirect_target_receives_no_credentials() {
    let (cluster, source) = start().await;
    add_with_password(&cluster, &source, "s3cret").await.unwrap();
    source.inject(Match::blobs(), Fault::Redirect);
    pull_new_image(&cluster, &source, 1).await;
    let redirected = source.requests(Match::redirected());
    assert!(!redirected.is_empty() && redirected.iter().all(|request| request.header("authorization").is_empty()));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn unusable_upstream_is_refused_with_advice() {
    let (cluster, source) = start().await;
    let error = run(&cluster, &format!("upstream create hub --url {}", source.url())).await.unwrap_err();
    assert!(error.contains("--allow-http --allow-network 127.0.0.1") && source.count(Match::any()) == 0, "{error}");
    let error = add_with_password(&cluster, &source, "outdated").await.unwrap_err();
    assert!(error.contains("check the user name") && !error.contains("outdated"), "{error}");
    run(&cluster, "webhook allow --http --network 127.0.0.0/8").await.unwrap();
    let error =
        run(&cluster, &format!("upstream create hub --url http://{}", cluster.regions[0].http)).await.unwrap_err();
    assert!(error.contains("leads back to this cluster"), "{error}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn private_ca_is_trusted_only_when_given() {
    let cluster = Cluster::start(1, Options::default()).await;
    let file = cluster.directory().join("source.crt");
    let source = SourceRegistry::with_tls(&file).await;
    assert!(add(&cluster, &source, "").await.unwrap_err().contains("certificate"));
    add(&cluster, &source, &format!("--ca-file {}", file.display())).await.unwrap();
    pull_new_image(&cluster, &source, 1).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn credential_helper_runs_only_if_the_node_lists_it() {
    let (mut cluster, source) = start().await;
    source.set_auth(Auth::basic("ci:s3cret"));
    let program = cluster.directory().join("docker-credential-test");
    std::fs::write(&program, "#!/bin/sh\necho '{\"Username\":\"ci\",\"Secret\":\"s3cret\"}'\n").unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    assert!(
        add(&cluster, &source, "--include * --credential-helper test")
            .await
            .unwrap_err()
            .contains("credential_helpers")
    );
    restart_with(&mut cluster, "LONGSHORE_UPSTREAM_CREDENTIAL_HELPERS", &program.to_string_lossy()).await;
    add(&cluster, &source, "--include * --credential-helper test").await.unwrap();
    pull_new_image(&cluster, &source, 1).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_go_through_the_proxy() {
    let (mut cluster, source) = start().await;
    let proxy = Receiver::plain([127, 0, 0, 1].into()).await;
    restart_with(&mut cluster, "HTTP_PROXY", &proxy.url).await;
    add(&cluster, &source, "").await.unwrap();
    assert!(proxy.connections() > 0 && source.count(Match::any()) == 0);
    cluster.finish().await;
}
