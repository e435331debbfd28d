//! What is inside an image, and the description of a repository, in the API, the console and the CLI.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Method;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD, json_of, request};
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::sha256;
use tests::image::{Blob, INDEX, Image, MANIFEST, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::{binaries, wait};

use crate::access::roles::{cookie, form};
use crate::management::management_api::fixture::Fixture;

const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const SECRET: &str = "only-for-those-who-pull";
const HOSTILE: &str = "\"><marquee>\u{202e}\u{1b}[2J";
const HOSTILE_MARKDOWN: &str = "# Orders\n\n<marquee>a</marquee>\n\n![logo](https://example.com/logo.png) \
                                [run](javascript:alert(1)) **bold**";

/// An image of literal blobs with their media types, the config first. `fields` are added to its manifest.
fn artifact(blobs: &[(&str, &[u8])], mut fields: Value) -> Image {
    let describe =
        |(kind, bytes): &(&str, &[u8])| json!({ "mediaType": kind, "digest": sha256(bytes), "size": bytes.len() });
    fields["schemaVersion"] = json!(2);
    fields["mediaType"] = json!(MANIFEST);
    fields["config"] = describe(&blobs[0]);
    fields["layers"] = blobs[1..].iter().map(describe).collect();
    Image {
        blobs: blobs.iter().map(|(_, bytes)| Blob::Literal(Bytes::copy_from_slice(bytes))).collect(),
        manifest: Manifest::new(MANIFEST, fields.to_string().into()),
    }
}

fn descriptor(manifest: &Manifest) -> Value {
    json!({ "mediaType": manifest.media_type, "digest": manifest.digest, "size": manifest.body.len() })
}

fn application(labels: Value) -> Image {
    let environment = [format!("KEY={SECRET}")];
    let config = json!({
        "os": "linux", "architecture": "amd64", "created": "2026-03-01T10:00:00Z",
        "config": { "User": "orders", "Entrypoint": ["/bin/orders"], "Env": environment, "Labels": labels },
        "history": [
            { "created_by": "ADD base /" },
            { "created_by": "USER orders", "empty_layer": true },
            { "created_by": "RUN make install" },
        ],
    });
    artifact(&[(CONFIG, config.to_string().as_bytes()), (LAYER, b"base"), (LAYER, b"program")], json!({}))
}

fn chart(files: &[(&str, &str)]) -> Image {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for (path, text) in files {
        encoder.write_all(&archive::tarball::member(path, text.as_bytes()).expect("a path")).expect("memory");
    }
    let layer = encoder.finish().expect("memory");
    let config = "application/vnd.cncf.helm.config.v1+json";
    artifact(&[(config, b"{}"), ("application/vnd.cncf.helm.chart.content.v1.tar+gzip", &layer)], json!({}))
}

async fn push(registry: &Registry, name: &str, image: &Image) {
    let (repository, tag) = name.split_once(':').unwrap_or((name, &image.manifest.digest));
    registry.push_image_with_retries(repository, tag, image, WAIT_TIMEOUT).await.expect("a push");
}

/// Describes `REPOSITORY:TAG` once its contents have this state.
async fn shown(caller: &Api, name: &str, state: &str) -> Value {
    let line = format!("GET /repositories/{}", name.replace(':', "/images/"));
    wait::until(&format!("{name} to be {state}"), WAIT_TIMEOUT, || async {
        let shown = json_of(&caller.send(request(&line, &Value::Null)).await);
        if shown["contents"]["state"] == state { Ok(shown) } else { Err(shown.to_string()) }
    })
    .await
}

async fn get(caller: &Api, path: &str) -> HttpResponse {
    caller.send(HttpRequest::new(Method::GET, path)).await
}

async fn image_page(caller: &Api, name: &str) -> String {
    get(caller, &format!("/console/image?repository={}", name.replace(':', "&reference="))).await.text()
}

#[track_caller]
fn assert_text(text: &str, expected: &[&str], forbidden: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "no {part} in {text}");
    }
    for part in forbidden {
        assert!(!text.contains(part), "{part} in {text}");
    }
}

#[track_caller]
fn assert_safe_markdown(page: &str) {
    let expected = ["<h3>Orders</h3>", "<strong>bold</strong>", "<a href=\"https://example.com/logo.png\""];
    assert_text(page, &expected, &["<marquee", "src=\"https:", "href=\"javascript:"]);
}

/// A user who may push under `team`, and a robot that has only a role.
async fn start() -> (Fixture, Api, Api) {
    let fixture = Fixture::start(1).await;
    fixture.operator.create("/users/dev", json!({ "password": PASSWORD })).await;
    let auditor = fixture.add_robot("auditor").await;
    for command in ["grant dev push team", "role set auditor view"] {
        fixture.cli.run(command).await;
    }
    let developer = fixture.login("dev", PASSWORD);
    (fixture, developer, auditor)
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn contents_are_shown_only_to_those_who_may_pull() {
    let (fixture, developer, auditor) = start().await;
    let image = application(json!({
        "org.opencontainers.image.source": "git@github.com:acme/orders.git",
        "org.label-schema.vcs-ref": "0123abc",
    }));
    push(&fixture.operator.0, "team/app:v1", &image).await;
    check_configuration(&fixture, &developer, &image).await;
    check_role_alone(&fixture, &auditor).await;
    check_hostile_images(&fixture, &developer).await;
    check_chart(&fixture, &developer).await;
    check_downloads(&fixture, &developer, &image).await;
    check_buildkit_sbom(&fixture, &developer, &image).await;
}

async fn check_configuration(fixture: &Fixture, developer: &Api, image: &Image) {
    let commit = "https://github.com/acme/orders/commit/0123abc";
    let index = Manifest::index(&[&image.manifest]);
    fixture.operator.0.put_manifest("team/app", "index", &index).await.expect("a push");
    for name in ["team/app:v1", "team/app:index"] {
        let shown = shown(developer, name, "ready").await;
        assert_eq!(shown["contents"]["build"]["commit_url"], commit);
        assert_eq!(shown["manifests"][0]["layers"][1]["command"], "RUN make install");
        let expected = [commit, "2026-03-01", "/bin/orders", SECRET, "RUN make install", "org.label-schema.vcs-ref"];
        assert_text(&image_page(developer, name).await, &expected, &[]);
        assert_text(&fixture.cli.run(&format!("image show {name}")).await, &expected, &[]);
    }
}

async fn check_role_alone(fixture: &Fixture, auditor: &Api) {
    assert_text(&shown(auditor, "team/app:v1", "denied").await.to_string(), &["linux/amd64"], &[SECRET, "RUN make"]);
    assert_text(&image_page(auditor, "team/app:v1").await, &["The contents are hidden"], &[SECRET, "RUN make"]);
    for file in ["manifest", "sbom"] {
        auditor.call(403, &format!("GET /repositories/team/app/images/v1/{file}"), Value::Null).await;
    }
    let token = fixture.cli.run("operator invite ada --role view").await;
    let peer = fixture.cluster.regions[0].peer.to_string();
    let home = fixture.cluster.directory().join("ada");
    let run = async |arguments: &[&str]| {
        let mut cli = tokio::process::Command::from(binaries::cli());
        let output = cli.env("LONGSHORE_HOME", &home).args(arguments).output().await.expect("cluster-cli runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    run(&["login", &peer, token.trim()]).await;
    assert_text(&run(&["image", "show", "team/app:v1", "--endpoint", &peer]).await, &["`operate`"], &[SECRET]);
}

async fn check_hostile_images(fixture: &Fixture, developer: &Api) {
    let registry = &fixture.operator.0;
    let labels = json!({ HOSTILE: HOSTILE, "org.opencontainers.image.source": "javascript:alert(1)" });
    push(registry, "team/app:hostile", &application(labels)).await;
    shown(developer, "team/app:hostile", "ready").await;
    let page = image_page(developer, "team/app:hostile").await;
    assert_text(&page, &["&lt;marquee&gt;"], &["<marquee", "href=\"javascript:", "\u{202e}", "\u{1b}"]);
    assert_text(&fixture.cli.run("image show team/app:hostile").await, &["<marquee>"], &["\u{202e}", "\u{1b}"]);

    push(registry, "team/app:malformed", &artifact(&[(CONFIG, b"[[[")], json!({}))).await;
    shown(developer, "team/app:malformed", "unreadable").await;

    // The node has parsed this config for another repository.
    let foreign = application(json!({ "owner": "another team" }));
    push(registry, "other/app:v1", &foreign).await;
    shown(&fixture.operator, "other/app:v1", "ready").await;
    let mut admin = fixture.cluster.regions[0].admin().await.expect("a connection");
    admin.set_sparse("team/sparse", true).await.expect("a policy");
    registry.put_manifest("team/sparse", "v1", &foreign.manifest).await.expect("a push");
    let sparse = developer.get("/repositories/team/sparse/images/v1").await.to_string();
    assert_text(&sparse, &["does not have the blob"], &["another team"]);
}

async fn check_chart(fixture: &Fixture, developer: &Api) {
    let files = [
        ("c/charts/db/values.yaml", "subchart: 1"),
        ("c/values.yaml", "replicas: 3"),
        ("c/README.md", HOSTILE_MARKDOWN),
    ];
    push(&fixture.operator.0, "team/chart:1.0.0", &chart(&files)).await;
    assert_eq!(shown(developer, "team/chart:1.0.0", "ready").await["contents"]["chart"]["values"], "replicas: 3");
    let page = image_page(developer, "team/chart:1.0.0").await;
    assert_safe_markdown(&page);
    assert_text(&page, &["replicas: 3"], &["subchart: 1"]);
    assert_text(&fixture.cli.run("image show team/chart:1.0.0").await, &["# Orders", "replicas: 3"], &[]);
}

async fn check_downloads(fixture: &Fixture, developer: &Api, image: &Image) {
    const PATH: &str = "/api/v1/repositories/team%2Fapp/images/v1";
    assert_eq!(get(developer, &format!("{PATH}/manifest")).await.body, image.manifest.body);
    let page = get(developer, "/console/image/manifest?repository=team/app&reference=v1").await.text();
    assert_text(&page, &["schemaVersion", &sha256(b"program")], &[]);
    assert_eq!(get(developer, &format!("{PATH}/sbom")).await.status, 404);

    let cyclonedx = "application/vnd.cyclonedx+json";
    let referrer = json!({ "artifactType": cyclonedx, "subject": descriptor(&image.manifest) });
    let referrer = artifact(&[("application/vnd.oci.empty.v1+json", b"{}"), (LAYER, b"<html>")], referrer);
    push(&fixture.operator.0, "team/app", &referrer).await;
    let tag = format!("team/app:{}.sbom", image.manifest.digest.replace(':', "-"));
    push(&fixture.operator.0, &tag, &artifact(&[(CONFIG, b"{}"), ("text/spdx+json", b"spdx")], json!({}))).await;

    let browser = fixture.anonymous();
    let session = cookie(&browser.send(form("/console/login", &[("username", "dev"), ("password", PASSWORD)])).await);
    let page = image_page(developer, "team/app:v1").await;
    let links = page.split("href=\"").filter_map(|rest| rest.split('"').next()).filter(|url| url.contains("/sbom?"));
    let mut files = Vec::new();
    for url in links {
        let response = browser.send(HttpRequest::new(Method::GET, url).header(session.0, &session.1)).await;
        assert!(response.header("content-disposition").starts_with("attachment; filename=\"team_app-"));
        assert_eq!(response.header("content-type"), "application/octet-stream");
        assert_text(response.header("content-security-policy"), &["sandbox"], &[]);
        files.push(response.text());
        assert_eq!(get(&browser, url).await.status, 404, "without a session");
    }
    assert_eq!(files, ["spdx", "<html>"]);
    assert_eq!(get(developer, &format!("{PATH}/sbom?digest={}", sha256(b"program"))).await.status, 404);
}

async fn check_buildkit_sbom(fixture: &Fixture, developer: &Api, image: &Image) {
    let registry = &fixture.operator.0;
    let statement = "application/vnd.in-toto+json";
    let mut attestation = artifact(&[(CONFIG, b"{}"), (statement, b"provenance"), (statement, b"packages")], json!({}));
    let mut body: Value = serde_json::from_slice(&attestation.manifest.body).expect("JSON");
    for (position, predicate) in ["https://slsa.dev/provenance/v1", "https://spdx.dev/Document"].iter().enumerate() {
        body["layers"][position]["annotations"] = json!({ "in-toto.io/predicate-type": predicate });
    }
    attestation.manifest = Manifest::new(MANIFEST, body.to_string().into());
    push(registry, "team/built", image).await;
    push(registry, "team/built", &attestation).await;
    let mut entry = descriptor(&attestation.manifest);
    entry["annotations"] = json!({
        "vnd.docker.reference.type": "attestation-manifest", "vnd.docker.reference.digest": image.manifest.digest,
    });
    let index = json!({ "schemaVersion": 2, "manifests": [descriptor(&image.manifest), entry] });
    registry.put_manifest("team/built", "v1", &Manifest::new(INDEX, index.to_string().into())).await.expect("a push");
    assert_eq!(get(developer, "/api/v1/repositories/team/built/images/v1/sbom").await.text(), "packages");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn description_is_set_by_those_who_may_push_and_shown_as_safe_markdown() {
    let (fixture, developer, auditor) = start().await;
    push(&fixture.operator.0, "team/app:v1", &application(json!({}))).await;
    let body = json!({ "description": HOSTILE_MARKDOWN });
    auditor.call(403, "PUT /descriptions/team/app", body.clone()).await;
    developer.call(404, "PUT /descriptions/team/unknown", body.clone()).await;
    developer.create("/descriptions/team/app", body.clone()).await;
    assert_eq!(developer.call(200, "PUT /descriptions/team/app", body).await["changed"], false);
    developer.call(400, "PUT /descriptions/team/app", json!({ "description": "x".repeat(20_000) })).await;

    assert_eq!(auditor.get("/descriptions/team/app").await["description"], HOSTILE_MARKDOWN);
    assert_safe_markdown(&get(&auditor, "/console/repository?name=team/app").await.text());
    assert_eq!(developer.get("/v1/search?q=app").await["results"][0]["description"], "Orders");
    let preview = form("/console/repository/describe?repository=team/app", &[("description", "*new*")]);
    assert_text(&developer.send(preview).await.text(), &["<em>new</em>", "Save description"], &[]);

    fixture.cli.run("repo describe team/app --text Invoices").await;
    assert_text(&fixture.cli.run("repo show team/app").await, &["Invoices"], &["Orders"]);
    fixture.cli.run("repo describe team/app --clear").await;
    assert_eq!(developer.get("/descriptions/team/app").await["description"], "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn contents_follow_replication_placement_and_residency() {
    let cluster = Cluster::start(2, Options { durability: "local", ..Options::default() }).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let paris = cluster.at(0);
    let virginia = Api(cluster.at(1));
    let has_config = |image: &Image| !cluster.regions[1].files(&image.blobs[0].digest()["sha256:".len()..]).is_empty();

    cli.run("policy set eu --placement paris --durability local --yes").await;
    let placed = application(json!({ "zone": "eu" }));
    push(&paris, "eu/app:v1", &placed).await;
    shown(&virginia, "eu/app:v1", "ready").await;
    assert!(!has_config(&placed), "a copy was left outside the placement");

    wait::until("the policy", WAIT_TIMEOUT, || cli.try_run("policy set eu --residency strict")).await;
    let refused = shown(&virginia, "eu/app:v1", "unavailable").await.to_string();
    assert_text(&refused, &["strict residency"], &[SECRET]);

    cli.run("pause virginia").await;
    let delayed = application(json!({ "zone": "any" }));
    push(&paris, "app:v1", &delayed).await;
    shown(&virginia, "app:v1", "loading").await;
    assert_text(&image_page(&virginia, "app:v1").await, &["Loading the contents"], &[SECRET]);
    assert!(!has_config(&delayed), "the page replicated into a paused region");
    cli.run("resume virginia").await;
    shown(&virginia, "app:v1", "ready").await;
    cluster.finish().await;
}
