//! Jobs run inside a placement, and strict residency keeps layers out of other regions. Tokyo is outside.

use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::sha256;
use tests::image::Image;
use tests::operator::Operator;
use tests::peer_caller::Caller;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::stolen_keys::StolenKeys;
use tests::wait;
use tls::PeerCredentials;

const TOKYO: usize = 2;
const LOOPBACK: &str = "--allow-http --allow-network 127.0.0.0/8";

/// Tokyo leads, and takes the operator's commands.
async fn start(options: Options) -> (Cluster, Operator) {
    let cluster = Cluster::start(3, options).await;
    let operator = Operator(cluster.regions[TOKYO].endpoint());
    wait::until("tokyo to lead", WAIT_TIMEOUT, || operator.try_run("transfer-leader tokyo")).await;
    operator.run("policy set eu --placement paris,virginia --durability local --yes").await;
    (cluster, operator)
}

async fn push(cluster: &Cluster, repository: &str, seed: u64) -> Image {
    let image = Image::new(seed, &[300_000]);
    cluster.at(0).push_image_with_retries(repository, "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    image
}

async fn send(registry: &Registry, method: Method, path: &str) -> HttpResponse {
    registry.send(HttpRequest::new(method, path)).await.expect("a response")
}

fn is_in_tokyo(cluster: &Cluster, image: &Image) -> bool {
    image.blobs.iter().any(|blob| !cluster.regions[TOKYO].files(&blob.digest()["sha256:".len()..]).is_empty())
}

/// Asks paris for a blob as tokyo's node would, if it did not know the policy yet.
async fn tokyo_receives(cluster: &Cluster, digest: &str) -> [bool; 2] {
    let keys = StolenKeys::from_data_dir(&cluster.regions[TOKYO].data()).expect("a member's keys");
    let identity = PeerCredentials::for_node(&keys.key, &keys.certificate, &keys.ca);
    Caller::connect_as(&cluster.regions[0].peer.to_string(), &identity, &keys.ca).await.receives_blob(digest).await
}

async fn await_in_tokyo(cluster: &Cluster, image: &Image, expected: bool) {
    let check =
        || async { if is_in_tokyo(cluster, image) == expected { Ok(()) } else { Err(format!("not {expected}")) } };
    wait::until("tokyo's files", WAIT_TIMEOUT, check).await;
}

async fn await_output(operator: &Operator, command: &str, holds: impl Fn(&str) -> bool) {
    wait::until(command, WAIT_TIMEOUT, || async {
        let output = operator.try_run(command).await?;
        if holds(&output) { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn region_outside_redirects_pulls_and_refuses_uploads() {
    let (cluster, operator) = start(Options { login: true, ..Options::default() }).await;
    let tokyo = cluster.at(TOKYO);
    let early_upload = tokyo.start_upload("eu/app").await.unwrap();
    operator.run("policy set eu --residency strict").await;
    let image = push(&cluster, "eu/app", 1).await;
    let digest = image.blobs[1].digest();
    let path = format!("/v2/eu/app/blobs/{digest}");
    tokyo.manifest("eu/app", "v1").await.unwrap();

    let redirect = send(&tokyo, Method::GET, &path).await;
    assert_eq!(redirect.status, StatusCode::TEMPORARY_REDIRECT);
    let (address, ticket) = redirect.header("location").strip_prefix("http://").unwrap().split_once(&path).unwrap();
    let without_login = Registry::at(address);
    assert_eq!(sha256(&send(&without_login, Method::GET, &format!("{path}{ticket}")).await.body), digest);
    let other_blob = format!("/v2/eu/app/blobs/{}{ticket}", image.blobs[0].digest());
    assert_eq!(send(&without_login, Method::GET, &other_blob).await.status, StatusCode::UNAUTHORIZED);
    assert_eq!(send(&without_login, Method::DELETE, &format!("{path}{ticket}")).await.status, StatusCode::UNAUTHORIZED);

    let forwarded = cluster.at(0).start_upload("eu/app").await.unwrap();
    for (method, path) in [
        (Method::GET, format!("{path}{ticket}")),
        (Method::POST, "/v2/eu/app/blobs/uploads/".to_owned()),
        (Method::POST, format!("/v2/eu/app/blobs/uploads/?digest={digest}")),
        (Method::PUT, format!("{forwarded}?digest={digest}")),
        (Method::PATCH, forwarded),
    ] {
        let response = send(&tokyo, method, &path).await;
        assert_eq!(response.status, StatusCode::FORBIDDEN, "{path}");
        assert!(response.text().contains(address), "{}", response.text());
    }
    let chunk = HttpRequest::new(Method::PATCH, early_upload).payload(Payload::Literal("bytes".into()));
    cluster.at(0).expect(chunk, StatusCode::NOT_FOUND).await.unwrap();

    for (target, status) in [("eu/copy", StatusCode::CREATED), ("team/copy", StatusCode::ACCEPTED)] {
        for from in ["&from=eu/app", ""] {
            let mount = format!("/v2/{target}/blobs/uploads/?mount={digest}{from}");
            assert_eq!(send(&tokyo, Method::POST, &mount).await.status, status, "{mount}");
        }
    }
    assert!(!is_in_tokyo(&cluster, &image));
    assert_eq!(tokyo_receives(&cluster, &image.blobs[0].digest()).await, [false, false]);

    operator.run("policy set eu/open --residency off --yes").await;
    push(&cluster, "eu/open/app", 1).await;
    tokyo.pull_image("eu/open/app", "v1", &image).await.expect("a shared layer follows the open repository");
    assert_eq!(tokyo_receives(&cluster, &image.blobs[0].digest()).await, [true, true]);
    push(&cluster, "team/app", 1).await;
    await_output(&operator, "status --json", |text| text.contains("cluster-cli search sha256:")).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn copies_outside_go_after_a_purge_and_under_strict_residency() {
    let settings = vec![("http.public_url", "\"http://registry.example.com\"".to_owned())];
    let (cluster, operator) = start(Options { settings, ..Options::default() }).await;
    operator.run("policy set eu --trash 1d --yes").await;
    let purged = push(&cluster, "eu/purged", 1).await;
    let cached = push(&cluster, "eu/app", 2).await;
    for (repository, image) in [("eu/purged", &purged), ("eu/app", &cached)] {
        cluster.at(TOKYO).pull_image(repository, "v1", image).await.unwrap();
        await_in_tokyo(&cluster, image, true).await;
    }
    operator.run("repo delete eu/purged --yes").await;
    operator.run("trash purge eu/purged --yes").await;
    await_in_tokyo(&cluster, &purged, false).await;
    let paris = Operator(cluster.regions[0].endpoint());
    await_output(&paris, "image status eu/app:v1", |text| text.contains("tokyo has a cached copy of 2 blobs")).await;

    operator.run("pause virginia").await;
    let stored = Image::new(3, &[1_000]);
    for blob in &stored.blobs {
        cluster.at(TOKYO).push_blob("eu/app", blob).await.unwrap();
    }
    operator.run("policy set eu --residency strict").await;
    await_in_tokyo(&cluster, &cached, false).await;
    await_output(&operator, "status --json", |text| text.contains("residency_pending") && text.contains("blobs: 2"))
        .await;
    let pull = send(&cluster.at(TOKYO), Method::GET, &format!("/v2/eu/app/blobs/{}", stored.blobs[1].digest())).await;
    assert_eq!(pull.status, StatusCode::FORBIDDEN, "the shared URL may lead back here");
    operator.run("resume virginia").await;
    await_output(&operator, "status --json", |text| !text.contains("residency_pending")).await;
    assert!(!is_in_tokyo(&cluster, &stored));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn jobs_run_and_fail_over_inside_the_placement() {
    let (mut cluster, operator) = start(Options { allowed: vec!["mirror_stalled"], ..Options::default() }).await;
    let other = SourceRegistry::in_memory().await;
    let url = other.url();
    let image = Image::new(1, &[300_000]);
    other.push_image("eu/app", "v1", &image).await;
    let region = async |job: &str| operator.json(job).await.unwrap().remove(0)["region"].clone();

    operator.run(&format!("import start old --from {url} --include eu {LOOPBACK} --wait")).await;
    assert_ne!(region("import status old").await, "tokyo");
    operator.run(&format!("mirror create eu {url}/copy {LOOPBACK} --wait")).await;
    assert_ne!(region("mirror status eu").await, "tokyo");
    operator.run(&format!("export eu --output {}/export", cluster.directory().display())).await;
    assert!(!is_in_tokyo(&cluster, &image));

    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    operator.run("policy set eu --residency strict").await;
    operator.run("mirror create eu --replace --via tokyo").await;
    await_output(&operator, "mirror status eu --json", |text| text.contains("paris") || text.contains("virginia"))
        .await;
    let owner = usize::from(region("mirror status eu").await == "virginia");
    let survivor = cluster.regions[1 - owner].name;
    cluster.kill(owner);
    operator.run("import sync old --wait").await;
    assert_eq!(region("import status old").await, survivor);
    await_output(&operator, "mirror status eu --json", |text| text.contains(survivor)).await;
    assert!(!is_in_tokyo(&cluster, &image));
}
