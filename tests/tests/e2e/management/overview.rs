//! The status and regions of the management API: agreement with the CLI, outages, data at risk, cordon and pause.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Blob, Image, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;

/// Waits until the answer to a GET passes `check`.
pub(crate) async fn get_when(registry: &Registry, path: &str, check: impl Fn(&Value) -> bool) -> Value {
    wait::until(path, WAIT_TIMEOUT, || async {
        let response = registry.expect(HttpRequest::new(Method::GET, format!("/api/v1{path}")), StatusCode::OK).await;
        let answer = serde_json::from_slice(&response.map_err(|error| format!("{error:?}"))?.body).expect("JSON");
        if check(&answer) { Ok(answer) } else { Err(answer.to_string()) }
    })
    .await
}

async fn get(registry: &Registry, path: &str) -> Value {
    get_when(registry, path, |_| true).await
}

async fn put(registry: &Registry, path: &str, etag: &Value, body: Value) -> (u16, Value) {
    let request = HttpRequest::new(Method::PUT, format!("/api/v1/regions/{path}"))
        .header("content-type", "application/json")
        .header("if-match", etag.to_string())
        .payload(Payload::Literal(body.to_string().into()));
    let response = registry.send(request).await.expect("the node answers");
    (response.status.as_u16(), serde_json::from_slice(&response.body).expect("JSON"))
}

/// Starts a cluster whose clients are logged in as the robot `tests`, with the role `operate`.
async fn start(regions: usize) -> (Cluster, Operator, Registry) {
    let cluster = Cluster::start(regions, Options { login: true, durability: "local", ..Options::default() }).await;
    let (operator, paris) = (Operator(cluster.regions[0].endpoint()), client(&cluster));
    operator.run("role set tests operate").await;
    (cluster, operator, paris)
}

fn client(cluster: &Cluster) -> Registry {
    let login = cluster.regions[0].login.as_deref().expect("login is required");
    Registry::at(cluster.regions[0].http.to_string()).with_authorization(tests::client::basic(login))
}

/// The paths of the fields of `cli` that `api` lacks, or has with another value.
fn differences(path: &str, cli: &Value, api: &Value) -> Vec<String> {
    let changes_by_itself = ["uptime_ms", "clock_offset_ms", "disk_free_bytes", "finished_ago_ms", "round_trip_us"]
        .iter()
        .any(|name| path.ends_with(name));
    match (cli, api) {
        (Value::Object(fields), _) => {
            fields.iter().flat_map(|(name, value)| differences(&format!("{path}.{name}"), value, &api[name])).collect()
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            left.iter().zip(right).flat_map(|(cli, api)| differences(path, cli, api)).collect()
        }
        _ if cli == api || changes_by_itself && api.is_number() => Vec::new(),
        _ => vec![format!("{path}: {cli} != {api}")],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn status_has_every_field_and_value_of_the_cli() {
    let (mut cluster, operator, paris) = start(3).await;
    operator.run("pause virginia").await;
    cluster.kill(2);
    paris.push_image("team/app", "1", &Image::new(1, &[5000])).await.unwrap();
    let status = wait::until("equal answers", WAIT_TIMEOUT, || async {
        let (cli, api) = (operator.json("status").await?, get(&paris, "/status").await);
        let found = differences("", &cli[0], &api);
        if found.is_empty() && api["writes_ok"] == true { Ok(api) } else { Err(found.join("\n")) }
    })
    .await;
    assert_eq!(status["regions"][2]["backlog_blobs"], 2);
    assert_eq!(status["summary"], "The cluster has quorum, but tokyo is unreachable.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_that_restarts_without_quorum_does_not_claim_to_know_when_the_outage_began() {
    let (mut cluster, _, paris) = start(2).await;
    get_when(&paris, "/status", |status| status["verdict"] == "ok").await;
    cluster.kill(1);
    let seen = get_when(&paris, "/regions/virginia", |region| region["reachable"] == false).await;
    assert!(seen["unreachable_since_ms"].is_u64() && seen["outage_start_unknown"] == false, "{seen}");
    cluster.kill(0);
    cluster.restart(0);
    let first = get_when(&paris, "/status", |status| status["verdict"] != "unknown").await;
    assert_eq!(first["summary"], "Pushes are unavailable here: virginia is unreachable.");
    assert_eq!(first["regions"][1]["outage_start_unknown"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn image_is_at_risk_unless_a_reachable_region_has_a_replica() {
    let (mut cluster, operator, paris) = start(2).await;
    Operator(cluster.regions[1].endpoint()).run("pause virginia").await;
    let image = Image::new(1, &[5000, 7000]);
    let (index, bytes) = (Manifest::index(&[&image.manifest]), image.blobs.iter().map(Blob::len).sum::<u64>());
    paris.push_image("team/app", &image.manifest.digest, &image).await.unwrap();
    paris.put_manifest("team/app", "1", &index).await.unwrap();
    let path = "/regions/paris/at-risk";
    let risk = get_when(&paris, path, |risk| risk["scan"].is_object()).await;
    assert!(risk["scan"]["bytes"] == bytes && risk["writes_would_continue"] == false, "{risk}");
    assert_eq!(risk["scan"]["images"], json!([{ "repository": "team/app", "digest": index.digest, "tags": ["1"] }]));
    operator.run("resume virginia").await;
    get_when(&paris, path, |risk| risk["scan"]["bytes"] == 0 && risk["scan"]["unconfirmed_bytes"] == 0).await;
    cluster.kill(1);
    get_when(&paris, path, |risk| risk["scan"]["unconfirmed_bytes"] == bytes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn list_of_images_at_risk_says_when_it_is_truncated() {
    let (_cluster, _, paris) = start(1).await;
    for number in 0..51 {
        paris.push_image(&format!("team/{}", number % 3), &number.to_string(), &Image::new(number, &[])).await.unwrap();
    }
    let scan = &get_when(&paris, "/regions/paris/at-risk", |risk| risk["scan"].is_object()).await["scan"];
    assert_eq!(scan["images"].as_array().unwrap().len(), 50);
    assert!(scan["blobs"] == 51 && scan["images_truncated"] == true, "{scan}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cordon_and_pause_honour_dry_runs_and_etags() {
    let (_cluster, operator, paris) = start(1).await;
    for (action, field) in [("cordon", "cordoned"), ("pause", "paused")] {
        let (path, etag) = (format!("paris/{action}"), &get(&paris, "/regions/paris").await["etag"]);
        let (_, preview) = put(&paris, &format!("{path}?dry_run=true"), etag, json!({ field: true })).await;
        assert_eq!(preview["command"], format!("cluster-cli {action} paris"), "{preview}");
        assert_eq!(get(&paris, "/regions/paris").await[field], false);
        let (_, done) = put(&paris, &path, etag, json!({ field: true })).await;
        assert_eq!(get(&paris, "/regions/paris").await[field], true, "the next read shows the change");
        assert_eq!(put(&paris, &path, &done["etag"], json!({ field: true })).await.1["changed"], false);
        assert_eq!(put(&paris, &path, etag, json!({ field: false })).await.0, 412);
        assert_eq!(operator.json("status").await.unwrap()[0]["regions"][0][field], true);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn account_without_a_role_sees_an_outage_but_no_figures_or_peer_addresses() {
    let mut cluster = Cluster::start(2, Options { login: true, ..Options::default() }).await;
    cluster.kill(1);
    let status = get_when(&client(&cluster), "/status", |status| status["verdict"] == "read_only").await.to_string();
    for hidden in ["backlog", "bytes", "nodes", "two_regions", &cluster.regions[1].peer.to_string()] {
        assert!(!status.contains(hidden), "{hidden} in {status}");
    }
}
