//! A cache fetches what its gates need, and `gate check` says what a client gets.

use domain::Severity;
use http::{Method, StatusCode};
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::{Image, Manifest};
use tests::scanning::{Scanner, finding};
use tests::signing::Form;
use tests::source_registry::SourceRegistry;
use tests::wait;

use super::{API, Gated, assert_refused, assert_success, image_with_attestation_layer, manifest_request, send};

/// The upstream's name for [`API`].
const REMOTE: &str = "api";

async fn start(regions: usize) -> (Gated, SourceRegistry) {
    let settings = vec![("writes.response_max", quoted("6s"))];
    let test =
        Gated::start(regions, Options { settings, allowed: vec!["upstream_failed"], ..Options::default() }).await;
    let upstream = SourceRegistry::in_memory().await;
    let connection = format!("--url {} {}", upstream.url(), upstream.allow_flags());
    test.cli.run(&format!("upstream create team --ttl 0s --negative-ttl 0s {connection}")).await;
    (test, upstream)
}

/// Publishes an index with two platforms.
async fn publish(upstream: &SourceRegistry, tag: &str, seed: u64) -> (Manifest, [Image; 2]) {
    let images = [seed, seed + 100].map(|seed| Image::new(seed, &[100]));
    for image in &images {
        upstream.push_image(REMOTE, &image.manifest.digest, image).await;
    }
    let index = Manifest::index(&[&images[0].manifest, &images[1].manifest]);
    upstream.put_manifest(REMOTE, tag, &index).await;
    (index, images)
}

async fn sign(test: &Gated, upstream: &SourceRegistry, subject: &Manifest, form: Form) {
    let signature = test.key.sign(subject, form);
    upstream.push_image(REMOTE, &signature.reference, &signature.image).await;
}

/// Repeats only a temporary failure.
async fn assert_passes(test: &Gated, command: &str) {
    let (code, errors) = wait::until(command, WAIT_TIMEOUT, || async {
        let (code, errors) = test.cli.exit_code_and_errors(command).await;
        if code == Some(3) { Err(errors) } else { Ok((code, errors)) }
    })
    .await;
    assert_eq!(code, Some(0), "{command}: {errors}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pull_gate_fetches_signatures_in_every_form() {
    let (test, upstream) = start(1).await;
    test.cli.run("gate set team --tags * --signed-by release --pulls").await;
    for (seed, form) in (1..).zip(Form::ALL) {
        let (index, images) = publish(&upstream, "v1", seed).await;
        assert!(test.cli.refusal("gate check team/api:v1").await.contains("`release`"));
        assert_refused(&test.get("v1").await, "unsigned");
        sign(&test, &upstream, &index, form).await;
        // A client that has the index asks only for its platform.
        assert_success(&test.get(&images[0].manifest.digest).await);
        assert_success(&test.get("v1").await);
        assert_passes(&test, "gate check team/api:v1").await;
    }
    upstream.push_image(REMOTE, "disguised", &image_with_attestation_layer()).await;
    assert_refused(&test.get(&image_with_attestation_layer().manifest.digest).await, "unsigned");
    publish(&upstream, "unsigned", 9).await;
    assert_refused(&test.get("unsigned").await, "unsigned");

    upstream.set_down(true);
    assert_success(&test.get("v1").await);
    assert_passes(&test, "gate check team/api:v1").await;
    let undecided = test.cluster.at(0).send(manifest_request(Method::GET, "unsigned")).await.expect("a response");
    assert_eq!(undecided.status, StatusCode::SERVICE_UNAVAILABLE, "{}", undecided.text());
    test.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cached_platforms_are_scanned_before_they_are_served() {
    let (test, upstream) = start(1).await;
    let mut worker = Scanner::start(&test.cluster).await;
    test.cli.run("gate set team --deny critical --allow-unscanned --pulls --yes").await;
    let (_, images) = publish(&upstream, "v1", 1).await;
    let [clean, critical] = images.map(|image| image.manifest.digest);
    assert_success(&test.get("v1").await);
    assert_refused(&test.get(&clean).await, "scan_pending");
    worker.report(&clean, &[]).await;
    assert_success(&test.get(&clean).await);

    // After a HEAD, only the background task fetches the layers.
    assert_success(&send(&test.cluster.at(0), manifest_request(Method::HEAD, &critical)).await);
    worker.report(&critical, &[finding("CVE-2099-0001", "demo", Severity::Critical)]).await;
    assert_refused(&test.get(&critical).await, "vulnerable");
    let refusal = test.cli.refusal("gate check team/api:v1").await;
    assert!(refusal.contains(&critical[..19]) && refusal.contains("only the named platforms"), "{refusal}");
    assert_success(&test.get("v1").await);
    assert_passes(&test, &format!("gate check {API}@{clean}")).await;
    test.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn promotion_from_a_cache_fetches_platforms_and_signatures() {
    let (test, upstream) = start(1).await;
    test.cli.run("gate set prod --signed-by release").await;
    let (index, images) = publish(&upstream, "v1", 1).await;
    let promote = "tags copy team/api:v1 prod/api:v1";
    assert!(test.cli.refusal(promote).await.contains("`release`"));
    sign(&test, &upstream, &index, Form::Tag).await;
    assert_passes(&test, promote).await;
    for image in &images {
        test.cluster.at(0).pull_image("prod/api", &image.manifest.digest, image).await.expect("a whole platform");
    }

    // A tag that does not move passes.
    test.cli.run("signer remove release --yes").await;
    test.cli.refusal("gate check prod/api:v1 --tag v2").await;
    assert_passes(&test, "gate check prod/api:v1 --tag v1").await;
    assert_passes(&test, promote).await;
    test.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pull_outside_a_strict_placement_has_its_signature_fetched_inside() {
    let (test, upstream) = start(2).await;
    let placement = "policy set team --placement virginia --residency strict";
    wait::until("the policy", WAIT_TIMEOUT, || test.cli.try_run(placement)).await;
    test.cli.run("gate set team --signed-by release --pulls").await;
    let (index, _) = publish(&upstream, "v1", 1).await;
    sign(&test, &upstream, &index, Form::Bundle).await;
    test.await_get("v1", StatusCode::OK).await;
    assert_passes(&test, "gate check team/api:v1").await;
    test.cluster.finish().await;
}
