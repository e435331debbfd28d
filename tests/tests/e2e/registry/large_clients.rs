//! The requests of Ollama, oras-py and podman's partial pulls. `tests/clients` runs the real programs.

use std::ops::Range;

use domain::limits::BLOB_BYTES_MAX;
use http::{Method, StatusCode};
use serde_json::Value;
use tests::bucket::MinioServer;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::image::Blob;
use tests::operator::Operator;
use tests::registry::{Registry, with_digest};
use tests::source_registry::SourceRegistry;
use tests::wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const REPOSITORY: &str = "team/model";
const UPLOADS: &str = "/v2/team/model/blobs/uploads/";

fn from_ollama(method: Method, path: &str) -> HttpRequest {
    HttpRequest::new(method, path).header("user-agent", "ollama/0.24.0 (amd64 linux) Go/go1.26")
}

fn blob_path(content: &Content) -> String {
    format!("/v2/{REPOSITORY}/blobs/{}", content.digest())
}

/// The `host:port` of a region, without credentials.
fn address(cluster: &Cluster, index: usize) -> String {
    cluster.regions[index].http.to_string()
}

/// Sends the whole request before it reads the response, as Python does.
async fn send_then_read(address: &str, target: &str, headers: &str, body: &[u8]) -> String {
    let exchange = async {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(format!("{target} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n\r\n").as_bytes()).await?;
        socket.write_all(body).await?;
        let mut response = String::new();
        socket.read_to_string(&mut response).await.map(|_| response)
    };
    tokio::time::timeout(WAIT_TIMEOUT, exchange).await.expect("a response in time").expect("an intact connection")
}

async fn assert_multipart(registry: &Registry, content: &Content, ranges: &[Range<usize>]) {
    let specs = Vec::from_iter(ranges.iter().map(|range| format!("{}-{}", range.start, range.end - 1)));
    let request =
        HttpRequest::new(Method::GET, blob_path(content)).header("range", format!("bytes={}", specs.join(",")));
    let response = registry.expect(request, StatusCode::PARTIAL_CONTENT).await.expect("a partial response");
    let boundary = response.header("content-type").strip_prefix("multipart/byteranges; boundary=").expect("a boundary");
    let bytes = content.bytes();
    let mut expected = Vec::new();
    for (range, spec) in ranges.iter().zip(specs) {
        expected.extend(format!("--{boundary}\r\nContent-Type: application/octet-stream\r\n").bytes());
        expected.extend(format!("Content-Range: bytes {spec}/{}\r\n\r\n", bytes.len()).bytes());
        expected.extend_from_slice(&bytes[range.clone()]);
        expected.extend(b"\r\n");
    }
    expected.extend(format!("--{boundary}--\r\n").bytes());
    assert!(response.body == expected, "the body differs: {} bytes, expected {}", response.body.len(), expected.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn only_ollama_gets_its_locations_and_may_repeat_a_chunk() {
    let cluster = Cluster::start(2, Options::default()).await;
    let registry = cluster.at(0);
    let content = Content::new(1, 900_000);
    assert!(registry.start_upload(REPOSITORY).await.unwrap().starts_with(UPLOADS));
    let opened = registry.expect(from_ollama(Method::POST, UPLOADS), StatusCode::ACCEPTED).await.unwrap();
    let upload = opened.header("location").strip_prefix(&format!("http://{}", address(&cluster, 0))).unwrap();
    registry.patch(upload, 0, content.slice(0..500_001)).await.unwrap();
    let with_chunk =
        |request: HttpRequest| request.header("content-range", "0-899999").payload(Payload::Literal(content.bytes()));
    let other = HttpRequest::new(Method::PATCH, upload).header("content-range", "0-0");
    let other = other.payload(Payload::Literal(content.slice(0..1)));
    registry.expect(other, StatusCode::RANGE_NOT_SATISFIABLE).await.unwrap();
    for index in [1, 1, 0] {
        let repeated = with_chunk(from_ollama(Method::PATCH, upload));
        let response = cluster.at(index).expect(repeated, StatusCode::ACCEPTED).await.unwrap();
        assert_eq!(response.header("range"), "0-899999");
        assert!(response.header("location").starts_with("http://"));
    }
    registry
        .expect(from_ollama(Method::PUT, &with_digest(upload, content.digest())), StatusCode::CREATED)
        .await
        .unwrap();

    let path = blob_path(&content);
    let response = registry.expect(from_ollama(Method::GET, &path), StatusCode::OK).await.unwrap();
    assert_eq!([response.header("location"), response.header("cache-control")], [path.as_str(), "no-store"]);
    let response = registry.expect(HttpRequest::new(Method::GET, &path), StatusCode::OK).await.unwrap();
    assert_eq!(response.header("location"), "");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partial_pull_gets_only_its_ranges_despite_bucket_redirects() {
    let directory = tempfile::tempdir().unwrap();
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["blobs"]) else { return };
    let mut settings = server.settings("blobs", "paris");
    settings.push(("storage.bucket_redirect", "[\"127.0.0.0/8\"]".to_owned()));
    let allowed = crate::storage::bucket::ALLOWED_LOG_CODES.to_vec();
    let cluster = Cluster::start(1, Options { settings, allowed, ..Options::default() }).await;
    let registry = cluster.at(0);
    let content = Content::new(1, 5 * PIECE_BYTES);
    registry.push_chunks(REPOSITORY, &content, content.len()).await.unwrap();
    let get = |range: &str| HttpRequest::new(Method::GET, blob_path(&content)).header("range", range);
    wait::until("a redirect of one range", WAIT_TIMEOUT, || async {
        registry.expect(get("bytes=5-9"), StatusCode::TEMPORARY_REDIRECT).await.map_err(|error| format!("{error:?}"))
    })
    .await;
    assert_eq!(registry.expect(get("bytes=-64"), StatusCode::PARTIAL_CONTENT).await.unwrap().body.len(), 64);
    assert_multipart(&registry, &content, &Vec::from_iter((0..1024).map(|part| part * 5000..part * 5000 + 700))).await;
    assert_multipart(&registry, &content, &[9..20, 20..1_100_000, 5_000_000..5_000_009, 3..30, 10..40, 10..40]).await;
    registry.expect(from_ollama(Method::GET, &blob_path(&content)), StatusCode::OK).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partial_pull_from_a_cold_cache_gets_only_its_ranges() {
    let (cluster, source) = tokio::join!(Cluster::start(1, Options::default()), SourceRegistry::start());
    let content = Content::new(1, 3 * PIECE_BYTES);
    source.push_blob("model", &Blob::Generated(content.clone())).await;
    let command = format!("upstream create hub --prefix team --url {} {}", source.url(), source.allow_flags());
    Operator(cluster.regions[0].endpoint()).run(command.trim()).await;
    assert_multipart(&cluster.at(0), &content, &[10..20, 3_000_000..3_000_100]).await;
    assert_eq!(source.downloads(content.digest()), 1);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn each_client_gets_a_login_error_that_it_can_use() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let anonymous = Registry::at(address(&cluster, 0));
    for (agent, status) in [("oras-py", StatusCode::FORBIDDEN), ("curl/8", StatusCode::UNAUTHORIZED)] {
        let request = HttpRequest::new(Method::GET, format!("/token?scope=repository:{REPOSITORY}:pull"));
        let issued = cluster.at(0).expect(request.header("user-agent", agent), StatusCode::OK).await.unwrap();
        let issued: Value = serde_json::from_slice(&issued.body).unwrap();
        let authorization = format!("Bearer {}", issued["token"].as_str().unwrap());
        let push = HttpRequest::new(Method::POST, UPLOADS).header("authorization", authorization);
        assert!(anonymous.expect(push, status).await.unwrap().header("www-authenticate").contains(":pull,push"));
    }

    let signed = from_ollama(Method::GET, "/token").header("authorization", "key:signature");
    assert!(anonymous.expect(signed, StatusCode::UNAUTHORIZED).await.unwrap().text().contains("Ollama cannot"));

    let body = vec![0; 40 << 20];
    let length = format!("Content-Length: {}", body.len());
    let response = send_then_read(&address(&cluster, 0), &format!("PUT {UPLOADS}id"), &length, &body).await;
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blob_that_cannot_fit_is_refused_without_continue() {
    let cluster = Cluster::start(2, Options::default()).await;
    let upload = cluster.at(0).start_upload(REPOSITORY).await.unwrap();
    let digest = tests::content::sha256(b"");
    let mut cases = vec![
        (format!("Content-Length: {}", BLOB_BYTES_MAX + 1), "413", "1 TiB"),
        (format!("Content-Length: 1\r\nContent-Range: {BLOB_BYTES_MAX}-{BLOB_BYTES_MAX}"), "413", "1 TiB"),
    ];
    let disk = rustix::fs::statvfs(cluster.directory()).unwrap();
    if disk.f_blocks * disk.f_frsize < BLOB_BYTES_MAX {
        cases.push((format!("Content-Length: {BLOB_BYTES_MAX}"), "503", "free"));
    }
    let targets = [
        format!("PATCH {upload}"),
        format!("PUT {}", with_digest(&upload, &digest)),
        format!("POST {}", with_digest(UPLOADS, &digest)),
    ];
    for (headers, status, message) in cases {
        let headers = format!("{headers}\r\nExpect: 100-continue");
        for (target, index) in targets.iter().flat_map(|target| [(target, 0), (target, 1)]) {
            let response = send_then_read(&address(&cluster, index), target, &headers, b"").await;
            let is_expected = response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(message);
            assert!(is_expected, "{target} in region {index}: {response}");
        }
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn charliecloud_gets_absolute_locations() {
    let cluster = Cluster::start(1, Options::default()).await;
    let registry = cluster.at(0);
    let start = HttpRequest::new(Method::POST, UPLOADS).header("user-agent", "python-requests/2.28.1");
    let opened = registry.expect(start, StatusCode::ACCEPTED).await.unwrap();
    assert!(opened.header("location").starts_with("http://"), "{opened:?}");
    cluster.finish().await;
}
