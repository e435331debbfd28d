//! OpenTelemetry traces, as an OTLP receiver sees them.

mod collector;

use std::fs;

use http::Method;
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::{Content, PIECE_BYTES};
use tests::image::{Blob, Image};
use tests::registry::with_digest;
use tests::{certificate, logs, wait};

use collector::{Collector, GRPC, HTTP, attribute};

const CLIENT_SPAN: u64 = 0xc1;
const NEVER_SAMPLE: (&str, &str) = ("tracing.sample_ratio", "0");

fn traceparent(trace: u128) -> String {
    format!("00-{trace:032x}-{CLIENT_SPAN:016x}-01")
}

/// The trace that the node reports, if it sampled the request.
fn trace_of(response: &HttpResponse) -> Option<u128> {
    u128::from_str_radix(response.header("traceresponse").split('-').nth(1)?, 16).ok()
}

async fn send(cluster: &Cluster, region: usize, traceparent: &str, request: HttpRequest) -> HttpResponse {
    let response = cluster.at(region).send(request.header("traceparent", traceparent)).await.expect("a response");
    assert!(response.status.is_success(), "{}: {}", response.status, response.text());
    response
}

async fn ping(cluster: &Cluster, traceparent: &str) -> Option<u128> {
    trace_of(&send(cluster, 0, traceparent, HttpRequest::new(Method::GET, "/v2/")).await)
}

fn closing_put(location: &str, blob: &Blob) -> HttpRequest {
    HttpRequest::new(Method::PUT, with_digest(location, &blob.digest())).payload(match blob {
        Blob::Generated(content) => Payload::Generated(content.clone()),
        Blob::Literal(bytes) => Payload::Literal(bytes.clone()),
    })
}

fn manifest_put(image: &Image) -> HttpRequest {
    let put = HttpRequest::new(Method::PUT, "/v2/app/manifests/v1").header("content-type", image.manifest.media_type);
    put.payload(Payload::Literal(image.manifest.body.clone()))
}

#[tokio::test]
#[ignore = "runs by area"]
async fn durability_wait_links_to_traced_uploads() {
    let collector = Collector::start(GRPC, "http").await;
    let cluster = Cluster::start(3, Options { durability: "all", ..collector.options(&[NEVER_SAMPLE]) }).await;
    let (leader, image, parent) = (cluster.leader().await, Image::new(1, &[1000]), traceparent(2));
    let (running, paused) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.regions[paused].process().pause();
    let location = cluster.at(leader).start_upload("app").await.unwrap();
    send(&cluster, leader, &traceparent(1), closing_put(&location, &image.blobs[0])).await;
    cluster.at(leader).push_blob("app", &image.blobs[1]).await.unwrap();
    tokio::join!(send(&cluster, leader, &parent, manifest_put(&image)), async {
        collector.await_span(2, NAMES[running], "Blobs/Urge").await;
        cluster.regions[paused].process().resume();
    });
    let links = collector.await_span(2, NAMES[leader], "wait for durability").await.links;
    assert_eq!(links.into_iter().map(|link| link.trace_id).collect::<Vec<_>>(), [1_u128.to_be_bytes()]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn push_at_follower_is_one_connected_trace() {
    let collector = Collector::start(GRPC, "http").await;
    // Without a lease, the follower's read also reaches the leader.
    let settings = [NEVER_SAMPLE, ("log.level", "'error'"), ("reads.lease", "'leader'")];
    let cluster = Cluster::start(2, collector.options(&settings)).await;
    let (leader, image, parent) = (cluster.leader().await, Image::new(1, &[1000]), traceparent(1));
    let follower = 1 - leader;
    for (owner, blob) in [leader, follower].into_iter().zip(&image.blobs) {
        let location = cluster.at(owner).start_upload("app").await.unwrap();
        send(&cluster, follower, &parent, closing_put(&location, blob)).await;
    }
    send(&cluster, follower, &parent, manifest_put(&image)).await;
    send(&cluster, follower, &parent, HttpRequest::new(Method::HEAD, "/v2/app/manifests/v1")).await;

    for name in ["forward upload", "forward proposal", "raft read index", "replicate blob"] {
        collector.await_span(1, NAMES[follower], name).await;
    }
    for name in ["Sessions/Close", "Metadata/Propose", "raft commit", "Metadata/ReadIndex", "replicate blob"] {
        collector.await_span(1, NAMES[leader], name).await;
    }
    cluster.finish().await;
    let spans = &collector.state().spans;
    for (_, span) in spans {
        let has_parent = spans.iter().any(|(_, other)| other.span_id == span.parent_span_id);
        assert!(has_parent || span.parent_span_id == CLIENT_SPAN.to_be_bytes(), "{span:?}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn push_at_leader_without_traceparent_includes_fetches_of_all_regions() {
    let collector = Collector::start(HTTP, "http").await;
    let cluster = Cluster::start(3, collector.options(&[])).await;
    let leader = cluster.leader().await;
    // Small blobs travel in batches, and large ones as streams.
    for size in [1000, 3 * PIECE_BYTES] {
        let blob = Blob::Generated(Content::new(size, size));
        let trace = trace_of(&cluster.at(leader).push_blob("app", &blob).await.unwrap()).unwrap();
        let put = collector.await_span(trace, NAMES[leader], "PUT /v2/{name}/blobs/uploads/{id}").await;
        assert_eq!(attribute(&put.attributes, "http.response.status_code"), "201");
        for other in (0..3).filter(|index| *index != leader) {
            let fetch = collector.await_span(trace, NAMES[other], "replicate blob").await;
            assert_eq!(attribute(&fetch.attributes, "longshore.blob.digest"), blob.digest());
            assert_eq!(fetch.parent_span_id, put.span_id);
        }
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pull_trace_follows_fetch_through_to_holder() {
    let collector = Collector::start(GRPC, "http").await;
    let cluster = Cluster::start(2, collector.options(&[NEVER_SAMPLE])).await;
    let policy = ["policy", "set", "app", "--placement", NAMES[0], "--durability", "local", "--yes", "--endpoint"];
    let output = tests::binaries::cli().args(policy).arg(cluster.regions[0].endpoint()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let blob = Blob::Generated(Content::new(1, 1000));
    cluster.at(0).push_blob("app", &blob).await.unwrap();
    let pull = HttpRequest::new(Method::GET, format!("/v2/app/blobs/{}", blob.digest()));
    send(&cluster, 1, &traceparent(1), pull).await;
    collector.await_span(1, NAMES[1], "fetch-through").await;
    let read = collector.await_span(1, NAMES[0], "Blobs/Read").await;
    assert_eq!(attribute(&read.attributes, "error.type"), "");
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn hanging_receiver_blocks_neither_pushes_nor_shutdown() {
    let check = async |protocol| {
        let collector = Collector::start(protocol, "http").await;
        collector.state().hangs = true;
        let mut cluster = Cluster::start(1, collector.options(&[])).await;
        ping(&cluster, "").await;
        let has_export = || async { collector.state().headers.first().map(drop).ok_or_else(String::new) };
        wait::until("an export to hang", WAIT_TIMEOUT, has_export).await;
        for seed in 0..10 {
            cluster.at(0).push_image("app", "v1", &Image::new(seed, &[100])).await.unwrap();
        }
        cluster.stop(0).await;
        assert!(fs::read_to_string(cluster.regions[0].log()).unwrap().contains("did not take the last spans"));
        cluster.finish().await;
    };
    tokio::join!(check(GRPC), check(HTTP));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn refused_export_is_retried() {
    let check = async |protocol| {
        let collector = Collector::start(protocol, "http").await;
        collector.state().refusals = 1;
        let cluster = Cluster::start(1, collector.options(&[NEVER_SAMPLE])).await;
        ping(&cluster, &traceparent(1)).await;
        collector.await_span(1, NAMES[0], "GET /v2/").await;
        cluster.finish().await;
    };
    tokio::join!(check(GRPC), check(HTTP));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn tls_export_sends_current_headers_file() {
    for protocol in [GRPC, HTTP] {
        let (collector, directory) = (Collector::start(protocol, "https").await, tempfile::tempdir().unwrap());
        let write = |name, text: &str| {
            fs::write(directory.path().join(name), text).unwrap();
            quoted(directory.path().join(name).display())
        };
        let (ca, headers) = (write("ca", &certificate::shared().certificate), write("headers", "X-Key: old"));
        let options = collector.options(&[NEVER_SAMPLE, ("tracing.ca_file", &ca), ("tracing.headers_file", &headers)]);
        let cluster = Cluster::start(1, options).await;
        write("headers", "X-Key: new");
        ping(&cluster, &traceparent(1)).await;
        collector.await_span(1, NAMES[0], "GET /v2/").await;
        assert_eq!(collector.state().headers[0]["x-key"], "new");
        cluster.finish().await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn receiver_with_unknown_certificate_gets_nothing() {
    let (collector, ca) = (Collector::start(GRPC, "https").await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&ca, certificate::SelfSignedPair::new().certificate).unwrap();
    let cluster = Cluster::start(1, collector.options(&[("tracing.ca_file", &quoted(ca.path().display()))])).await;
    ping(&cluster, "").await;
    let warnings = logs::await_code(&cluster.regions[0].log(), "trace_export_failed").await;
    assert!(warnings[0]["error"].to_string().contains("certificate"), "{warnings:?}");
    assert!(collector.state().headers.is_empty());
}

#[tokio::test]
#[ignore = "runs by area"]
async fn only_valid_sampled_traceparent_forces_a_trace() {
    let collector = Collector::start(GRPC, "http").await;
    let (cluster, valid) = (Cluster::start(1, collector.options(&[NEVER_SAMPLE])).await, traceparent(0xab));
    let ids = [("ab", "00"), ("c1", "00"), ("ab", "AB"), ("ab", "zz"), ("ab", "a"), ("-0", "-+")];
    for (from, to) in ids.into_iter().chain([("00", "ff"), ("-01", ""), ("-01", "-01-more"), ("-01", "-00")]) {
        let header = valid.replacen(from, to, 1);
        assert_eq!(ping(&cluster, &header).await, None, "{header}");
    }
    assert_eq!(ping(&cluster, &valid).await, Some(0xab));
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn traceparent_is_ignored_by_default() {
    let collector = Collector::start(GRPC, "http").await;
    let mut tracing = collector.options(&[NEVER_SAMPLE]);
    tracing.settings.retain(|(key, _)| *key != "tracing.parent_based");
    for options in [Options::default(), tracing] {
        let cluster = Cluster::start(1, options).await;
        assert_eq!(ping(&cluster, &traceparent(1)).await, None);
        cluster.finish().await;
    }
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn spans_hold_no_credential_or_upload_id() {
    let collector = Collector::start(GRPC, "http").await;
    let cluster = Cluster::start(1, Options { login: true, ..collector.options(&[]) }).await;
    let location = cluster.at(0).start_upload("app").await.unwrap();
    let status = HttpRequest::new(Method::GET, format!("{location}?password=hidden")).header("tracestate", "a=hidden");
    send(&cluster, 0, &traceparent(1), status).await;
    collector.await_span(1, NAMES[0], "GET /v2/{name}/blobs/uploads/{id}").await;
    let (spans, login) = (format!("{:?}", collector.state().spans), cluster.regions[0].login.clone().unwrap());
    for secret in ["hidden", "Basic", "Bearer", login.split_once(':').unwrap().1, location.rsplit('.').next().unwrap()]
    {
        assert!(!spans.contains(secret), "{secret} in {spans}");
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn access_log_names_trace_of_sampled_requests_only() {
    let collector = Collector::start(GRPC, "http").await;
    let mut cluster = Cluster::start(1, collector.options(&[NEVER_SAMPLE, ("log.access", "true")])).await;
    ping(&cluster, "").await;
    ping(&cluster, &traceparent(7)).await;
    cluster.stop(0).await;
    let log = fs::read_to_string(cluster.regions[0].log()).unwrap();
    assert!(log.matches("trace_id").count() == 1 && log.contains(&format!("\"trace_id\":\"{:032x}\"", 7)), "{log}");
    cluster.finish().await;
}
