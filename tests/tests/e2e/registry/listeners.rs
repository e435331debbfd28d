//! The HTTP listeners of one node: access logging, the connection limit, and graceful shutdown.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::binaries;
use tests::client::{Client, HttpRequest, SendError};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::Content;
use tests::image::Blob;
use tests::metrics::metric;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The connection limit of the registry listener.
const CONNECTIONS_MAX: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn listeners_log_requests_limit_connections_and_drain() {
    let settings = vec![("http.connections_max", CONNECTIONS_MAX.to_string()), ("shutdown.lame_duck", quoted("1h"))];
    let mut cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    check_access_log(&cluster).await;
    check_metrics_at_connection_limit(&cluster).await;
    check_lame_duck(&cluster).await;
    // The lame-duck period outlasts the test, so that no request can miss it. `rolling_restarts` waits for its end.
    cluster.kill(0);
    cluster.finish().await;
}

/// A config reload enables the access log and trusted proxies on a running node.
async fn check_access_log(cluster: &Cluster) {
    let registry = Client::new(cluster.regions[0].http.to_string());
    let request = |id: &str| {
        let request = HttpRequest::new(Method::GET, "/v2/team/none/manifests/latest?n=1").header("x-request-id", id);
        registry.send(request.header("x-forwarded-for", "198.51.100.7, 203.0.113.9"))
    };
    let logged = |id: &str| {
        let text = std::fs::read_to_string(cluster.regions[0].process().log()).expect("a log");
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line["target"] == "access" && line["request_id"] == id).collect::<Vec<_>>()
    };
    let response = request("before").await.expect("a response");
    assert_eq!((response.status, response.header("x-request-id")), (StatusCode::NOT_FOUND, "before"));
    assert!(response.text().contains(r#""request_id":"before""#), "{}", response.text());

    let settings =
        [("log.access", "true"), ("http.trusted_proxies", r#"["127.0.0.0/8"]"#), ("raft.snapshot_every", "99")];
    cluster.configure(0, &settings.map(|(key, value)| (key, value.to_owned())));
    let peer = cluster.regions[0].endpoint();
    let output = binaries::cli().args(["node", "reload", "--node", &peer, "--json"]).output();
    let output: Value = serde_json::from_slice(&output.expect("cluster-cli runs").stdout).expect("JSON");
    assert_eq!(output["adopted"], json!(["http.trusted_proxies", "log.access"]), "{output}");
    assert_eq!(output["after_restart"], json!(["raft.snapshot_every"]), "{output}");

    let response = request("after two words").await.expect("a response");
    assert_eq!(response.header("x-request-id").len(), 32, "the node replaces an invalid request id");
    let response = request("after").await.expect("a response");
    // The node logs after the response completes, so the client may finish first.
    let lines = tests::wait::until("the request to be logged", WAIT_TIMEOUT, || async {
        let lines = logged("after");
        if lines.is_empty() { Err("nothing yet".to_owned()) } else { Ok(lines) }
    });
    let lines = lines.await;
    assert_eq!(lines.len(), 1, "{lines:?}");
    let line = &lines[0];
    let fields = ["method", "path", "client", "message"].map(|field| line[field].as_str().unwrap_or_default());
    assert_eq!(fields, ["GET", "/v2/team/none/manifests/latest?n=1", "203.0.113.9", "request completed"], "{line}");
    assert_eq!(
        (line["status"].as_u64(), line["bytes"].as_u64()),
        (Some(404), Some(response.body.len() as u64)),
        "{line}"
    );
    assert!(logged("before").is_empty());

    let blob = Blob::Generated(Content::new(7, 300_000));
    cluster.at(0).push_blob("team/app", &blob).await.expect("pushed");
    let pull =
        HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{}", blob.digest())).header("x-request-id", "pull");
    assert_eq!(registry.send(pull).await.expect("a response").status, StatusCode::OK);
    let lines = tests::wait::until("the pull to be logged", WAIT_TIMEOUT, || async {
        let lines = logged("pull");
        if lines.is_empty() { Err("nothing yet".to_owned()) } else { Ok(lines) }
    });
    let line = &lines.await[0];
    assert_eq!(
        (line["message"].as_str(), line["bytes"].as_u64()),
        (Some("request completed"), Some(300_000)),
        "{line}"
    );
}

/// The metrics listener serves health checks and metrics while all registry connections are busy.
async fn check_metrics_at_connection_limit(cluster: &Cluster) {
    let registry = cluster.at(0);
    let get = |path: &str| HttpRequest::new(Method::GET, path);
    let mut held = JoinSet::new();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        // A new connection evicts one that has not started its request yet, so replace the evicted ones.
        while held.try_join_next().is_some() {}
        while held.len() < CONNECTIONS_MAX {
            let session = registry.start_upload("team/held").await.expect("an upload begins");
            let client = Client::new(cluster.regions[0].http.to_string());
            let body = futures_util::stream::iter([Bytes::from_static(b"x")]).chain(futures_util::stream::pending());
            held.spawn(async move { client.open_stream(HttpRequest::new(Method::PATCH, session), body).await.is_ok() });
        }
        let probe = get("/healthz").with_timeout(Duration::from_secs(2));
        let response = Client::new(cluster.regions[0].http.to_string()).send(probe).await;
        // A slow machine can time the probe out too, so the node has to confirm that it is full.
        let in_use = metric(&cluster.regions[0], r#"longshore_http_places_taken{pool="connections"}"#).await;
        if matches!(response, Err(SendError::Unknown(_))) && in_use == Ok(CONNECTIONS_MAX as u64) {
            break;
        }
        assert!(Instant::now() < deadline, "the connection limit was never reached: {response:?}");
    }
    let metrics_client = Client::new(cluster.regions[0].operator.to_string());
    for path in ["/healthz", "/readyz", "/readyz?for=push", "/metrics"] {
        let response = metrics_client.send(get(path)).await.expect("the metrics listener responds");
        assert_eq!(response.status, StatusCode::OK, "{path}: {}", response.text());
    }
    let metrics = metrics_client.send(get("/metrics")).await.expect("the metrics listener responds").text();
    for line in [
        r#"longshore_http_places_taken{pool="connections"} 3"#,
        r#"longshore_http_places{pool="connections"} 3"#,
        r#"longshore_commit_seconds_bucket{le="+Inf"} "#,
        r#"longshore_lag_seconds_count 0"#,
    ] {
        assert!(metrics.contains(&format!("\n{line}")), "{line}\n{metrics}");
    }
}

/// After SIGTERM the node fails readiness immediately, but serves clients for the lame-duck period.
async fn check_lame_duck(cluster: &Cluster) {
    let region = &cluster.regions[0];
    region.process().terminate();
    let registry = Client::new(region.http.to_string());
    let request = |path: &str| registry.send(HttpRequest::new(Method::GET, path));
    tests::wait::until("the readiness check to fail", WAIT_TIMEOUT, || async {
        let response = request("/readyz").await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == StatusCode::SERVICE_UNAVAILABLE { Ok(()) } else { Err(response.text()) }
    })
    .await;
    let response = request("/v2/_catalog").await.expect("clients are still served");
    assert_eq!((response.status, response.header("connection")), (StatusCode::OK, "close"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn console_and_management_api_can_be_turned_off() {
    let settings = vec![("http.management", "false".to_owned())];
    let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    let client = Client::new(cluster.regions[0].http.to_string());
    for path in ["/", "/console/login", "/api/v1/openapi.json", "/v1/search?q=a"] {
        let response = client.send(HttpRequest::new(Method::GET, path)).await.expect("a response");
        assert!(response.status == StatusCode::NOT_FOUND && response.text().contains("http.management"), "{path}");
    }
    cluster.finish().await;
}
