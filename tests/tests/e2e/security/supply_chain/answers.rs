//! Scan results as users ask for them: one image's findings, searches, exceptions and the event.

use domain::Severity;
use http::{Method, StatusCode};
use scans::Finding;
use scans::protocol::Outcome;
use serde_json::{Value, json};
use tests::api::{Api, PASSWORD};
use tests::client::HttpRequest;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::sha256;
use tests::image::{Blob, Image, MANIFEST, Manifest};
use tests::operator::Operator;
use tests::scanning::{Scanner, finding};
use tests::wait;

use crate::access::roles::form;
use crate::management::management_api::fixture::Fixture;

const CRITICAL: &str = "CVE-2099-0001";
const LOW: &str = "CVE-2099-0002";
const ALIAS: &str = "GHSA-2345-6789-cfgh";
const HOSTILE: &str = "\"><marquee>\u{202e}\u{1b}[2J";
const SCAN: &str = "/repositories/team%2Fapi/images/v1/scan";
const IMAGE_PAGE: &str = "/console/image?repository=team/api&reference=v1";

/// A cluster that scans `team`, where team/api:v1 is an index of two platforms without results.
struct Site {
    fixture: Fixture,
    scanner: Scanner,
    /// The admin of `team`.
    lead: Api,
    /// The admin of `other`.
    stranger: Api,
    amd64: String,
    arm64: String,
    index: String,
}

impl Site {
    async fn start(regions: usize) -> Site {
        let settings = vec![("reads.pull_count_interval", quoted("100ms"))];
        let options = Options { login: true, settings, ..Options::default() };
        let (cluster, cli, receiver) = crate::observability::webhooks::start(regions, options).await;
        cli.run("role set tests operate").await;
        let fixture = Fixture { operator: Api(cluster.at(0)), cluster, cli, receiver };
        for (user, namespace) in [("lead", "team"), ("stranger", "other")] {
            fixture.operator.create(&format!("/users/{user}"), json!({ "password": PASSWORD })).await;
            fixture.cli.run(&format!("grant {user} admin {namespace}")).await;
        }
        let scanner = Scanner::start(&fixture.cluster).await;
        fixture.cli.run("policy set team --scan on").await;
        let amd64 = push(&fixture, "team/api", 1).await;
        let arm64 = push(&fixture, "team/api", 2).await;
        let index = Manifest::index(&[&amd64, &arm64]);
        fixture.operator.0.put_manifest("team/api", "v1", &index).await.expect("a push");
        Site {
            lead: fixture.login("lead", PASSWORD),
            stranger: fixture.login("stranger", PASSWORD),
            fixture,
            scanner,
            amd64: amd64.digest,
            arm64: arm64.digest,
            index: index.digest,
        }
    }
}

/// Pushes an image without a tag.
async fn push(fixture: &Fixture, repository: &str, seed: u64) -> Manifest {
    let image = Image::new(seed, &[100]);
    let pushed = fixture.operator.0.push_image_with_retries(repository, &image.manifest.digest, &image, WAIT_TIMEOUT);
    pushed.await.expect("a push");
    image.manifest
}

/// The console's page, once it contains all of `expected`. No page may show `HOSTILE` as it is.
async fn await_page(viewer: &Api, path: &str, expected: &[&str]) {
    wait::until(&format!("{expected:?} on {path}"), WAIT_TIMEOUT, || async {
        let page = viewer.send(HttpRequest::new(Method::GET, path)).await.text();
        assert!(!page.contains("<marquee") && !page.contains(['\u{202e}', '\u{1b}']), "{page}");
        if expected.iter().all(|part| page.contains(part)) { Ok(()) } else { Err(page) }
    })
    .await;
}

/// The result of `scan find`, once `is_expected` accepts it.
async fn await_found(cli: &Operator, arguments: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait::until(arguments, WAIT_TIMEOUT, || async {
        let (code, found) = cli.partial_json(&format!("scan find {arguments}")).await?;
        assert_eq!(code == Some(0), found["partial"] == false, "{found}");
        if is_expected(&found) { Ok(found) } else { Err(found.to_string()) }
    })
    .await
}

fn column(response: &Value, field: &str) -> Value {
    response["items"].as_array().expect("items").iter().map(|item| item[field].clone()).collect()
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn image_shows_its_findings_and_exceptions_only_to_its_tenant() {
    let mut site = Site::start(1).await;
    check_statuses(&mut site).await;
    check_visibility(&site).await;
    check_doubt(&site).await;
    check_sbom(&site).await;
    check_exceptions(&site).await;
    check_import(&site).await;
    site.fixture.cluster.finish().await;
}

async fn check_statuses(site: &mut Site) {
    let status = |scan: Value| json!([scan["status"], scan["clean"]]);
    site.scanner.report(&site.amd64, &[]).await;
    let child = SCAN.replace("v1", &site.amd64);
    assert_eq!(status(site.lead.get(&child).await), json!(["scanned", true]));
    assert_eq!(status(site.lead.get(SCAN).await), json!(["pending", false]));
    await_page(&site.lead, "/console/repository?name=team/api", &["Scan pending"]).await;

    let empty = push(&site.fixture, "team/empty", 3).await.digest;
    site.scanner.report_problem(&empty, Outcome::NoPackages, HOSTILE).await;
    let scan = site.lead.get(&format!("/repositories/team%2Fempty/images/{empty}/scan")).await;
    assert_eq!(status(scan), json!(["no_packages", false]));
    let page = format!("/console/image?repository=team/empty&reference={empty}");
    await_page(&site.lead, &page, &["No packages recognized"]).await;
    let unscanned = push(&site.fixture, "other/web", 4).await.digest;
    let scan = site.stranger.get(&format!("/repositories/other%2Fweb/images/{unscanned}/scan")).await;
    assert_eq!(status(scan), json!(["not_scanned", false]));

    let low = Finding { title: HOSTILE.to_owned(), ..finding(LOW, "zlib", Severity::Low) };
    let critical = Finding { aliases: vec![ALIAS.to_owned()], ..finding(CRITICAL, "demo", Severity::Critical) };
    site.scanner.report(&site.arm64, &[low, critical]).await;
    let scan = site.lead.get(SCAN).await;
    assert_eq!(column(&scan, "advisory"), json!([CRITICAL, LOW]));
    assert_eq!(scan["items"][0]["platforms"], json!(["linux/arm64"]));
    assert!(scan["database"]["built_at_ms"].as_u64() > Some(0), "{scan}");
    assert_eq!(status(scan), json!(["scanned", false]));
    let first = site.lead.get(&format!("{SCAN}?limit=1")).await;
    let second = site.lead.get(&format!("{SCAN}?limit=1&after={}", first["next"].as_str().expect("a cursor"))).await;
    assert_eq!((column(&second, "advisory"), &second["next"]), (json!([LOW]), &Value::Null));
    let text = site.fixture.cli.run("scan show team/api:v1").await;
    assert!(text.contains("1 critical, 1 low") && !text.contains(['\u{202e}', '\u{1b}']), "{text}");
    await_page(&site.lead, "/console/repository?name=team/api", &["1 critical, 1 low"]).await;
    await_page(&site.lead, IMAGE_PAGE, &[CRITICAL, "&lt;marquee&gt;", "Generated SBOM"]).await;
}

async fn check_visibility(site: &Site) {
    let search = format!("/scan/findings?advisory={CRITICAL}");
    let counts = |found: Value| json!([found["total"], found["coverage"]["searched"], found["coverage"]["unscanned"]]);
    assert_eq!(counts(site.lead.get(&search).await), json!([1, 2, 1]));
    assert_eq!(counts(site.stranger.get(&search).await), json!([0, 0, 1]));
    assert_eq!(counts(site.stranger.get(&format!("{search}&prefix=team")).await), json!([0, 0, 0]));
    assert_eq!(counts(site.fixture.anonymous().get(&search).await), json!([0, 0, 0]));
    site.stranger.call(404, &format!("GET {SCAN}"), Value::Null).await;
    site.lead.call(409, "GET /scan/findings?advisory=", Value::Null).await;
    let tab = format!("/console/namespace/vulnerabilities?name=team&advisory={CRITICAL}");
    await_page(&site.lead, &tab, &["1 matching image", "Searched 2 images"]).await;
}

/// A search finds an alias, and fails where an empty list would prove nothing.
async fn check_doubt(site: &Site) {
    let cli = &site.fixture.cli;
    let found = cli.json(&format!("scan find {ALIAS} --prefix team/api")).await.expect("a complete answer").remove(0);
    assert_eq!(
        json!([column(&found, "digest"), found["items"][0]["packages"][0]["advisory"]]),
        json!([[site.arm64], CRITICAL])
    );
    let descriptor = json!({ "mediaType": "application/vnd.example.chart", "digest": sha256(b"{}"), "size": 2 });
    let body = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor, "layers": [] });
    let chart =
        Image { blobs: vec![Blob::Literal("{}".into())], manifest: Manifest::new(MANIFEST, body.to_string().into()) };
    site.fixture.operator.0.push_image("team/api/chart", "v1", &chart).await.expect("a push");
    cli.run("scan find CVE-2099-9999 --prefix team/api").await;
    for (command, cause) in [
        ("scan find GHSA-jjjj-jjjj-jjjj --prefix team/api", "CVE id"),
        ("scan find CVE-2099-0001 --prefix team/api --deployed", "no cluster reports"),
        ("scan find CVE-2099-9999", "no complete scan of 2 images"),
        ("scan find CVE-2099-0001 --prefix taem", "no image under"),
    ] {
        let (code, errors) = cli.exit_code_and_errors(command).await;
        assert!(code != Some(0) && errors.contains(cause), "{command}: {errors}");
    }
    let tab = "/console/namespace/vulnerabilities?name=team&advisory=";
    await_page(&site.lead, &format!("{tab}CVE-2099-9999"), &["The search is incomplete"]).await;
    await_page(&site.lead, &format!("{tab}GHSA-jjjj-jjjj-jjjj"), &["Cannot tell whether"]).await;
}

async fn check_sbom(site: &Site) {
    let path = format!("{}/sbom", SCAN.replace("v1", &site.arm64));
    let sbom = site.lead.get(&path).await;
    assert_eq!(sbom["bomFormat"], "CycloneDX");
    let printed = site.fixture.cli.run(&format!("scan show team/api@{} --sbom", site.arm64)).await;
    assert_eq!(serde_json::from_str::<Value>(&printed).expect("JSON"), sbom);
    assert!(site.fixture.cli.refusal("scan show team/api:v1 --sbom").await.contains(&site.arm64));
    let auditor = site.fixture.add_robot("auditor").await;
    site.fixture.cli.run("role set auditor view").await;
    auditor.call(403, &format!("GET {path}"), Value::Null).await;
}

async fn check_exceptions(site: &Site) {
    let Fixture { cli, operator, .. } = &site.fixture;
    cli.run("gate set team --tags prod-* --deny critical").await;
    await_page(&site.lead, IMAGE_PAGE, &["<bdi>Refused</bdi>", "has the vulnerability CVE-2099-0001"]).await;
    let scope = format!("team/api@{}", site.index);
    let exception = json!({ "advisory": "cve-2099-0001", "scope": scope, "reason": HOSTILE, "ttl_ms": 3_600_000 });
    site.lead.call(403, "POST /scan/exceptions", exception.clone()).await;
    operator.call(200, "POST /scan/exceptions", exception).await;

    let scan = site.lead.get(SCAN).await;
    assert_eq!(column(&scan, "advisory"), json!([LOW, CRITICAL]));
    assert_eq!(json!([scan["counts"]["critical"], scan["excepted"], scan["clean"]]), json!([0, 1, false]));
    assert_eq!(scan["items"][1]["exception"]["author"], "tests (robot)");
    let found = site.lead.get(&format!("/scan/findings?advisory={CRITICAL}")).await;
    assert_eq!(found["items"][0]["packages"][0]["excepted"], true);
    await_page(&site.lead, IMAGE_PAGE, &["<bdi>Allowed</bdi>", "Critical, excepted"]).await;
    await_page(&site.lead, "/console/namespace/vulnerabilities?name=team", &[CRITICAL, "prod-*"]).await;
    assert_eq!(column(&site.lead.get("/scan/exceptions").await, "scope"), json!([scope]));
    assert_eq!(site.stranger.get("/scan/exceptions").await["items"], json!([]));

    let removal = format!("scan exception remove {CRITICAL} {scope}");
    cli.run(&removal).await;
    assert!(cli.try_run(&removal).await.is_err());
    cli.run(&format!("scan exception create {CRITICAL} team --package zlib --ttl 1h --reason unrelated --yes")).await;
    assert_eq!(site.lead.get(SCAN).await["excepted"], 0);
    let (code, _) =
        cli.exit_code_and_errors(&format!("scan exception create {LOW} team/api:v1 --ttl 1h --reason x")).await;
    assert_eq!(code, Some(2));
    let fields = [("advisory", LOW), ("scope", "team"), ("reason", "planned"), ("ttl", "30d")];
    let preview = operator.send(form("/console/exception/new?namespace=team", &fields)).await.text();
    assert!(preview.contains("scan exception create CVE-2099-0002 team --ttl 30d --reason planned"), "{preview}");
}

async fn check_import(site: &Site) {
    let statement = |advisory: &str, status: &str, repository: &str| {
        let product = format!("pkg:oci/api?repository_url={}/{repository}", site.fixture.cluster.regions[0].http);
        json!({ "vulnerability": { "name": advisory }, "status": status, "products": [{ "@id": product }] })
    };
    let statements = [
        statement(LOW, "not_affected", "team/api"),
        statement(LOW, "fixed", "other/api"),
        statement(CRITICAL, "affected", "team/api"),
    ];
    let document = json!({ "@context": "https://openvex.dev/ns/v0.2.0", "statements": statements });
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), document.to_string()).expect("a write");
    let command = format!("scan exception import {} team --ttl 1h --yes", file.path().display());
    site.fixture.cli.partial_json(&format!("{command} --dry-run")).await.expect("a preview");
    assert_eq!(site.lead.get(SCAN).await["excepted"], 0);
    let (code, imported) = site.fixture.cli.partial_json(&command).await.expect("an import");
    assert_eq!(json!([code, imported["skipped"]]), json!([1, 2]));
    assert_eq!(imported["imported"], json!([{ "advisory": LOW, "scope": "team/api@*", "package": "" }]));
    assert_eq!(imported["warnings"].to_string().matches("skipped ").count(), 2, "{imported}");
    assert_eq!(site.lead.get(SCAN).await["summary"], "1 critical, 1 excepted");
    let first = site.lead.get("/scan/exceptions?limit=1").await;
    let second = format!("/scan/exceptions?limit=1&after={}", first["next"].as_str().expect("a cursor"));
    let scopes = [column(&first, "scope"), column(&site.lead.get(&second).await, "scope")];
    assert_eq!(scopes, [json!(["team"]), json!(["team/api@*"])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn search_names_the_regions_that_used_an_image() {
    let mut site = Site::start(3).await;
    let paris = site.fixture.cli.clone();
    let tokyo = Operator(site.fixture.cluster.regions[2].endpoint());
    let critical = finding(CRITICAL, "demo", Severity::Critical);
    let idle = push(&site.fixture, "team/idle", 3).await.digest;
    site.scanner.report(&site.amd64, &[]).await;
    for digest in [&site.arm64, &idle] {
        site.scanner.report(digest, std::slice::from_ref(&critical)).await;
    }
    let all = await_found(&tokyo, "cve-2099-0001", |found| found["total"] == 2).await;
    assert_eq!(column(&all, "digest"), json!([site.arm64, idle]));
    assert_eq!(column(&all, "used"), json!([[], []]));

    // A client that has the image only checks its index.
    let check = HttpRequest::new(Method::HEAD, "/v2/team/api/manifests/v1");
    site.fixture.cluster.at(2).expect(check, StatusCode::OK).await.expect("a check");
    let used = await_found(&paris, "CVE-2099-0001 --used 7d", |found| found["total"] == 1).await;
    let image = &used["items"][0];
    assert_eq!(
        json!([image["digest"], image["tags"], image["used"][0]["region"]]),
        json!([site.arm64, ["v1"], "tokyo"])
    );
    for (arguments, total) in [
        ("CVE-2099-0001 --region tokyo", 1),
        ("CVE-2099-0001 --region paris", 0),
        ("CVE-2099-0001 --prefix team/idle", 1),
        ("--package DEMO", 2),
        ("--package demo==v1.0", 2),
        ("--package demo@2.0.0", 0),
    ] {
        await_found(&paris, arguments, |found| found["total"] == total).await;
    }
    let first = site.lead.get("/scan/findings?package=image&limit=2").await;
    let second = format!("/scan/findings?package=image&limit=2&after={}", first["next"].as_str().unwrap());
    let second = site.lead.get(&second).await;
    assert_eq!(json!([column(&second, "digest"), second["total"], second["next"]]), json!([[idle], 3, null]));

    check_new_advisory(&mut site, &idle, critical).await;
    check_unused_image(&mut site).await;

    paris.run("policy set eu --placement paris,virginia --scan on").await;
    let european = push(&site.fixture, "eu/api", 4).await.digest;
    site.scanner.report(&european, &[finding(CRITICAL, "european", Severity::Critical)]).await;
    await_found(&paris, "CVE-2099-0001 --prefix eu", |found| found["total"] == 1).await;
    let partial = await_found(&tokyo, "CVE-2099-0001 --prefix eu", |found| found["coverage"]["unavailable"] == 1).await;
    assert_eq!(partial["warnings"].as_array().map(Vec::len), Some(1));
    site.fixture.cluster.finish().await;
}

/// A new database adds an advisory to two images, of which only the one in use is announced.
async fn check_new_advisory(site: &mut Site, idle: &str, known: Finding) {
    let Fixture { cli, receiver, .. } = &site.fixture;
    cli.run(&format!("webhook create security {}/security --kind vulnerability-found", receiver.url)).await;
    let findings = [known, finding(LOW, "demo", Severity::Low)];
    site.scanner.rescan(&[(site.arm64.as_str(), findings.as_slice()), (idle, findings.as_slice())]).await;
    await_found(cli, LOW, |found| found["total"] == 2).await;
    let delivered =
        wait::until("the event", WAIT_TIMEOUT, || async { receiver.events("/security").pop().ok_or_else(String::new) })
            .await;
    let fields = ["repository", "tag", "digest", "advisory", "severity"].map(|name| &delivered[name]);
    assert_eq!(json!(fields), json!(["team/api", "v1", site.index, LOW, "low"]));
    let feed = "/events?kind=vulnerability-found";
    assert_eq!(column(&site.lead.get(feed).await, "advisory"), json!([LOW]));
    assert_eq!(site.stranger.get(feed).await["items"], json!([]));
}

/// An unused image is left out, although another one in its repository is in use.
async fn check_unused_image(site: &mut Site) {
    let paris = site.fixture.cli.clone();
    let unused = push(&site.fixture, "team/api", 5).await.digest;
    site.scanner.report(&unused, &[finding(CRITICAL, "unused", Severity::Critical)]).await;
    await_found(&paris, "CVE-2099-0001 --prefix team/api", |found| found["total"] == 2).await;
    let used = await_found(&paris, "CVE-2099-0001 --prefix team/api --used 7d", |_| true).await;
    assert_eq!(column(&used, "digest"), json!([site.arm64]));
    // With as many images in use as package sets, the search starts from the sets.
    let check = HttpRequest::new(Method::HEAD, format!("/v2/team/api/manifests/{}", site.amd64));
    site.fixture.cluster.at(2).expect(check, StatusCode::OK).await.expect("a check");
    let amd64 = format!("image show team/api@{}", site.amd64);
    wait::until("the check to be counted", WAIT_TIMEOUT, || async {
        let image = paris.json(&amd64).await?.remove(0);
        let mut regions = image["regions"].as_array().into_iter().flatten();
        regions.find(|region| region["pulls"]["checks"] == 1).map(drop).ok_or_else(|| image.to_string())
    })
    .await;
    let used = await_found(&paris, "CVE-2099-0001 --prefix team/api --used 7d", |_| true).await;
    assert_eq!(column(&used, "digest"), json!([site.arm64]));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn raised_severity_is_announced_before_pulls_are_refused() {
    let mut site = Site::start(1).await;
    let Fixture { cli, receiver, operator, .. } = &site.fixture;
    cli.run("gate set team --deny high --pulls").await;
    cli.run(&format!("webhook create notice {}/notice --kind pull-refusal-scheduled", receiver.url)).await;
    site.scanner.report(&site.amd64, &[]).await;
    site.scanner.report(&site.arm64, &[finding(CRITICAL, "demo", Severity::Unknown)]).await;
    let raised = [finding(CRITICAL, "demo", Severity::Critical)];
    site.scanner.rescan(&[(site.arm64.as_str(), raised.as_slice())]).await;

    let delivered = || async { receiver.events("/notice").pop().ok_or_else(String::new) };
    let event = wait::until("the event", WAIT_TIMEOUT, delivered).await;
    let reason = "CVE-2099-0001 (critical)";
    assert_eq!(json!(["tag", "digest", "reason"].map(|name| &event[name])), json!(["v1", site.arm64, reason]));
    assert!(event["refused_at"].as_str() > event["time"].as_str(), "{event}");
    let pull = HttpRequest::new(Method::GET, "/v2/team/api/manifests/v1");
    assert_eq!(site.lead.send(pull).await.status, StatusCode::OK);
    for command in ["status --json", "scan status"] {
        let output = cli.run(command).await;
        assert!(output.contains(reason), "{output}");
    }
    await_page(&site.lead, IMAGE_PAGE, &["Pulls will be refused in"]).await;
    await_page(operator, "/console/admin/scanning", &["Pulls will be refused", reason]).await;
    site.fixture.cluster.finish().await;
}
