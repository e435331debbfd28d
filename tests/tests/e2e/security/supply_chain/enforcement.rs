//! Gates decide every tag move and every pull, with signatures and findings that arrive just before.

mod caches;

use bytes::Bytes;
use domain::Severity;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse, Payload, basic};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::{Image, MANIFEST, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::registry::{Registry, retry_until};
use tests::scanning::{Scanner, finding};
use tests::signing::{Attachment, Form, SigningKey, disguised_image};
use tests::source_registry::SourceRegistry;
use tests::wait;
use tokio::time::Instant;

const API: &str = "team/api";

struct Gated {
    cluster: Cluster,
    cli: Operator,
    /// The key of the signer `release`.
    key: SigningKey,
}

impl Gated {
    async fn start(regions: usize, options: Options) -> Gated {
        let cluster = Cluster::start(regions, options).await;
        let test = Gated { cli: Operator(cluster.regions[0].endpoint()), cluster, key: SigningKey::generate() };
        test.add_signer("release", &test.key).await;
        test
    }

    async fn add_signer(&self, name: &str, key: &SigningKey) {
        let file = self.cluster.directory().join(format!("{name}.pub"));
        std::fs::write(&file, key.public_pem()).expect("the test directory is writable");
        self.cli.run(&format!("signer create {name} --key-file {}", file.display())).await;
    }

    async fn push(&self, repository: &str, reference: &str, image: &Image) {
        let registry = self.cluster.at(0);
        registry.push_image_with_retries(repository, reference, image, WAIT_TIMEOUT).await.expect(reference);
    }

    /// Pushes a new image by its digest.
    async fn image(&self, repository: &str, seed: u64) -> Manifest {
        let image = Image::new(seed, &[100]);
        self.push(repository, &image.manifest.digest, &image).await;
        image.manifest
    }

    async fn attach(&self, repository: &str, attachment: &Attachment) {
        self.push(repository, &attachment.reference, &attachment.image).await;
    }

    /// Points a tag of [`API`] to the manifest, through the last region.
    async fn tag(&self, tag: &str, manifest: &Manifest) -> HttpResponse {
        let request = manifest_request(Method::PUT, tag).header("content-type", manifest.media_type);
        let registry = self.cluster.at(self.cluster.regions.len() - 1);
        send(&registry, request.payload(Payload::Literal(manifest.body.clone()))).await
    }

    async fn get(&self, reference: &str) -> HttpResponse {
        send(&self.cluster.at(0), manifest_request(Method::GET, reference)).await
    }

    async fn await_get(&self, reference: &str, expected: StatusCode) {
        wait::until(reference, WAIT_TIMEOUT, || async {
            let response = self.get(reference).await;
            if response.status == expected { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }

    async fn pull_decisions(&self, result: &str) -> u64 {
        let name = format!("longshore_gate_decisions_total{{kind=\"pull\",result=\"{result}\"}}");
        metric(&self.cluster.regions[0], &name).await.expect("the node exports it")
    }
}

fn manifest_request(method: Method, reference: &str) -> HttpRequest {
    HttpRequest::new(method, format!("/v2/{API}/manifests/{reference}"))
}

/// Repeats a request while the node is overloaded or undecided.
async fn send(registry: &Registry, request: HttpRequest) -> HttpResponse {
    wait::until(&request.path, WAIT_TIMEOUT, || async {
        let response = registry.send(request.clone()).await.map_err(|error| format!("{error:?}"))?;
        if [429, 503, 504].contains(&response.status.as_u16()) { Err(response.text()) } else { Ok(response) }
    })
    .await
}

#[track_caller]
fn assert_refused(response: &HttpResponse, cause: &str) {
    assert_eq!((response.status, response.code().as_str()), (StatusCode::FORBIDDEN, "DENIED"), "{}", response.text());
    let body: Value = serde_json::from_slice(&response.body).expect("an error body");
    assert_eq!(body["errors"][0]["detail"]["causes"][0]["cause"], cause, "{body}");
}

#[track_caller]
fn assert_success(response: &HttpResponse) {
    assert!(response.status.is_success(), "{}: {}", response.status, response.text());
}

/// A `.sig` manifest whose only valid signature is behind more invalid ones than a request verifies.
fn buried_signature(key: &SigningKey, subject: &Manifest) -> Attachment {
    let mut attachment = key.sign(subject, Form::Tag);
    let mut body: Value = serde_json::from_slice(&attachment.image.manifest.body).expect("a manifest");
    let mut invalid = body["layers"][0].clone();
    invalid["annotations"] = json!({"dev.cosignproject.cosign/signature": "AAAA"});
    body["layers"].as_array_mut().expect("a list").extend(std::iter::repeat_n(invalid, 200));
    attachment.image.manifest = Manifest::new(MANIFEST, body.to_string().into());
    attachment
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn only_a_verified_signature_moves_a_guarded_tag() {
    let test = Gated::start(2, Options::default()).await;
    test.cli.run("gate set team --tags prod-* --signed-by release").await;
    let mut signatures = Vec::new();
    for (seed, form) in (1..).zip(Form::ALL) {
        let image = test.image(API, seed).await;
        assert_refused(&test.tag("prod-1", &image).await, "unsigned");
        let signature = test.key.sign(&image, form);
        test.attach(API, &signature).await;
        assert_success(&test.tag("prod-1", &image).await);
        signatures.push(signature);
    }
    let previous = manifest_request(Method::DELETE, signatures[1].digest());
    assert_success(&send(&test.cluster.at(0), previous).await);
    assert!(test.cli.refusal("tags rollback team/api:prod-1").await.contains("`release`"));

    let image = test.image(API, 10).await;
    for attachment in [
        SigningKey::generate().sign(&image, Form::Bundle),
        test.key.attest(&image, "https://openvex.dev/ns"),
        Attachment::new(&image, Form::Bundle, Bytes::from_static(b"{"), ""),
        Attachment::new(&image, Form::Bundle, vec![b' '; (1 << 20) + 1].into(), ""),
    ] {
        test.attach(API, &attachment).await;
    }
    assert_success(&test.tag("latest", &image).await);
    assert_refused(&test.tag("prod-2", &image).await, "unsigned");
    test.attach(API, &buried_signature(&test.key, &image)).await;
    assert_success(&test.tag("prod-2", &image).await);

    let built = test.image("builds/web", 11).await;
    let promote = format!("tags copy builds/web@{} team/web:prod-1", built.digest);
    assert!(test.cli.refusal(&promote).await.contains("`release`"));
    assert!(test.cluster.at(0).tags("team/web").await.is_err(), "a refused promotion copies nothing");
    let next_key = SigningKey::generate();
    for key in [&test.key, &next_key] {
        test.attach("builds/web", &key.sign(&built, Form::Bundle)).await;
    }
    test.cli.run(&promote).await;

    // The image is in the trash when the gate learns of the signer.
    test.cli.run("policy set team/web --trash 1h --yes").await;
    test.cli.run("image delete team/web:prod-1 --yes").await;
    test.add_signer("next", &next_key).await;
    test.cli.run("gate set team/web --tags prod-* --signed-by next --yes").await;
    test.cli.run("trash restore team/web:prod-1").await;
    assert_eq!(test.cluster.at(0).tags("team/web").await.expect("it exists"), ["prod-1"]);
    test.cluster.finish().await;
}

/// A runnable image whose layer has the media type of an attestation.
fn image_with_attestation_layer() -> Image {
    let mut image = Image::new(20, &[600]);
    let mut body: Value = serde_json::from_slice(&image.manifest.body).expect("a manifest");
    body["layers"][0]["mediaType"] = "application/vnd.in-toto+json".into();
    image.manifest = Manifest::new(MANIFEST, body.to_string().into());
    image
}

async fn check_pull_gate(test: &Gated, scanner: &Registry) {
    let child = test.image(API, 1).await;
    let index = Manifest::index(&[&child]);
    assert_success(&test.tag("signed", &index).await);
    let signature = test.key.sign(&index, Form::Tag);
    test.attach(API, &signature).await;
    let unsigned = test.image(API, 2).await;
    assert_success(&test.tag("unsigned", &unsigned).await);
    test.cli.run("gate set team --tags prod-* --signed-by release --pulls --observe --yes").await;
    assert_success(&test.get("unsigned").await);
    assert_eq!(test.pull_decisions("observed").await, 1);

    test.cli.run("gate remove team --yes").await;
    test.cli.run("gate set team --tags prod-* --signed-by release --pulls").await;
    test.await_get("unsigned", StatusCode::FORBIDDEN).await;
    for reference in ["signed", &child.digest, &signature.reference] {
        assert_success(&test.get(reference).await);
    }
    assert_success(&send(&test.cluster.at(0), manifest_request(Method::HEAD, "unsigned")).await);
    assert_success(&send(scanner, manifest_request(Method::GET, "unsigned")).await);
    let disguised = [disguised_image(21, &index).image, image_with_attestation_layer()];
    for image in &disguised {
        test.push(API, &image.manifest.digest, image).await;
        assert_refused(&test.get(&image.manifest.digest).await, "unsigned");
    }
    assert_refused(&test.get(&unsigned.digest).await, "unsigned");
    test.cli.run("grant tests all,bypass team").await;
    assert_success(&test.get("unsigned").await);
    test.cli.run("grant tests all team").await;
    assert_success(&test.get("signed").await);
    test.cli.run("signer remove release --yes").await;
    assert_refused(&test.get("signed").await, "unsigned");
    test.cli.run("gate remove team --yes").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cached_pull_gate_applies_only_to_its_repository() {
    const UNGATED: &str = "other/api";
    let test = Gated::start(1, Options::default()).await;
    let digest = test.image(API, 1).await.digest;
    test.image(UNGATED, 1).await;
    assert_success(&test.get(&digest).await);
    test.cli.run("gate set team --signed-by release --pulls --yes").await;
    let ungated = HttpRequest::new(Method::GET, format!("/v2/{UNGATED}/manifests/{digest}"));
    // Each commit empties the cache, so a single pair of requests might not share it.
    for _ in 0..10 {
        assert_success(&send(&test.cluster.at(0), ungated.clone()).await);
        assert_refused(&test.get(&digest).await, "unsigned");
    }
    test.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_and_promotions_follow_signers_findings_and_exceptions() {
    let settings = vec![("writes.response_max", quoted("6s")), ("reads.pull_count_interval", quoted("100ms"))];
    let test = Gated::start(1, Options { settings, login: true, ..Options::default() }).await;
    let mut worker = Scanner::start(&test.cluster).await;
    let scanner = Registry::at(test.cluster.regions[0].http.to_string()).with_authorization(basic(&worker.login));
    check_pull_gate(&test, &scanner).await;

    test.cli.run("gate set team --tags prod-* --deny critical --pulls --yes").await;
    let image = Image::new(30, &[100]);
    let registry = test.cluster.at(0);
    for blob in &image.blobs {
        let push = || registry.push_blob(API, blob);
        retry_until(Instant::now() + WAIT_TIMEOUT, push).await.expect("the upload succeeds");
    }
    let digest = &image.manifest.digest;
    let pending = test.tag("prod-1", &image.manifest).await;
    assert_refused(&pending, "scan_pending");
    assert!(pending.text().contains(&format!("wait --for scanned={API}@{digest}")), "{}", pending.text());
    assert_success(&send(&scanner, manifest_request(Method::GET, digest)).await);
    assert_success(&send(&test.cluster.at(0), manifest_request(Method::HEAD, digest)).await);
    let pulls = wait::until("the HEAD to be counted", WAIT_TIMEOUT, || async {
        let pulls = test.cli.json(&format!("image show {API}@{digest}")).await?[0]["regions"][0]["pulls"].clone();
        if pulls["checks"].as_u64() >= Some(1) { Ok(pulls) } else { Err(pulls.to_string()) }
    });
    assert_eq!(pulls.await["pulls"], 0, "the scanner's read is no pull");

    worker.report(digest, &[finding("CVE-2099-0001", "demo", Severity::Critical)]).await;
    assert_refused(&test.tag("prod-1", &image.manifest).await, "vulnerable");
    test.await_get(digest, StatusCode::FORBIDDEN).await;
    test.cli.run("scan exception create CVE-2099-0001 team/api --ttl 1h --reason unreachable --yes").await;
    test.await_get(digest, StatusCode::OK).await;
    assert_success(&test.tag("prod-1", &image.manifest).await);
    test.cli.run("scan exception create CVE-2099-0001 team/api --ttl 1s --reason ending --yes").await;
    wait::until("the grace period", WAIT_TIMEOUT, || async {
        assert_success(&test.get(digest).await);
        let images = metric(&test.cluster.regions[0], "longshore_gate_grace_images").await?;
        if images == 1 { Ok(()) } else { Err(images.to_string()) }
    })
    .await;
    assert_refused(&test.tag("prod-2", &image.manifest).await, "vulnerable");
    test.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn import_and_its_fallback_move_a_guarded_tag_only_after_its_signature() {
    let test = Gated::start(1, Options::default()).await;
    test.cli.run("gate set team --tags prod-* --signed-by release --yes").await;
    let source = SourceRegistry::in_memory().await;
    let sign = async |image: &Image, form: Form| {
        let signature = test.key.sign(&image.manifest, form);
        source.push_image(API, &signature.reference, &signature.image).await;
    };
    let [signed, late, unsigned, new] = [1, 2, 3, 4].map(|seed| Image::new(seed, &[100]));
    source.push_image(API, "prod-signed", &signed).await;
    source.push_image(API, "prod-late", &late).await;
    sign(&signed, Form::Tag).await;
    // One at a time, the signed tag has its turn before the tag of its signature.
    let start = format!("import start old --concurrency 1 --from {} {}", source.url(), source.allow_flags());
    test.cli.run(start.trim()).await;
    let status = wait::until("the pass to end", WAIT_TIMEOUT, || async {
        let status = test.cli.json("import status old").await?.remove(0);
        if status["busy"] == false { Ok(status) } else { Err(status.to_string()) }
    });
    let problems = status.await["problems"].clone();
    assert_eq!(Vec::from_iter(problems.as_array().expect("a list").iter().map(|row| &row["reference"])), ["prod-late"]);
    assert_success(&test.get("prod-signed").await);
    sign(&late, Form::Bundle).await;
    test.cli.run("import sync old --wait").await;
    assert_success(&test.get("prod-late").await);

    test.cli.run("import cutover old").await;
    source.push_image(API, "prod-unsigned", &unsigned).await;
    source.push_image(API, "prod-signed", &unsigned).await;
    source.push_image(API, "prod-new", &new).await;
    sign(&new, Form::Tag).await;
    test.await_get("prod-new", StatusCode::OK).await;
    assert_refused(&test.get("prod-unsigned").await, "unsigned");
    assert_eq!(test.get("prod-signed").await.body, signed.manifest.body);
    test.cluster.finish().await;
}
