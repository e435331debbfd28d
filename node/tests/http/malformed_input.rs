//! Malformed input gets the specified error. It never causes a 500 or a panic, and nothing is stored.

use bytes::Bytes;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse, Payload};
use tests::cluster::WAIT_TIMEOUT;
use tests::content::{Content, sha256};
use tests::image::{Blob, INDEX, Image, MANIFEST};
use tests::registry::{Registry, with_digest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::fixture::Fixture;

const EMPTY_DIGEST: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A request with its expected status and error code. An empty code matches any.
struct Case {
    description: &'static str,
    request: HttpRequest,
    status: u16,
    code: &'static str,
}

fn case(description: &'static str, request: HttpRequest, status: u16, code: &'static str) -> Case {
    Case { description, request, status, code }
}

fn get(path: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, path)
}

fn put_manifest(reference: &str, media_type: &str, body: impl Into<Bytes>) -> HttpRequest {
    HttpRequest::new(Method::PUT, format!("/v2/team/app/manifests/{reference}"))
        .header("content-type", media_type)
        .payload(Payload::Literal(body.into()))
}

async fn assert_all(registry: &Registry, cases: Vec<Case>) {
    let mut findings = Vec::new();
    for Case { description, request, status, code } in cases {
        let label = format!("{description}: {} {}", request.method, request.path);
        let is_head = request.method == Method::HEAD;
        match registry.send(request).await {
            Ok(response) if response.status.as_u16() != status => {
                findings.push(format!("{label}: {} instead of {status}: {}", response.status, response.text()));
            }
            Ok(response) if !is_head && !code.is_empty() && response.code() != code => {
                findings.push(format!("{label}: code {:?} instead of {code}: {}", response.code(), response.text()));
            }
            Ok(_) => {}
            Err(failure) => findings.push(format!("{label}: {failure:?}")),
        }
    }
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

async fn one_region() -> (Fixture, Registry, Image) {
    let fixture = Fixture::open().await;
    let registry = fixture.anonymous().0;
    let image = Image::new(1, &[2000]);
    registry.push_image("team/app", "v1", &image).await.expect("the push succeeds");
    (fixture, registry, image)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_names_digests_and_queries() {
    let (fixture, registry, image) = one_region().await;
    let upper = EMPTY_DIGEST.to_uppercase().replace("SHA256", "sha256");
    let unknown = sha256(b"nobody pushed this");
    let long_tag = format!("/v2/team/app/manifests/{}", "t".repeat(129));
    let long_name = format!("/v2/{}/tags/list", "n".repeat(300));
    let blob = |digest: &str| get(&format!("/v2/team/app/blobs/{digest}"));
    let cases = vec![
        case("upper case digest", blob(&upper), 400, "DIGEST_INVALID"),
        case("short digest", blob("sha256:abc"), 400, "DIGEST_INVALID"),
        case("unknown algorithm", blob("md5:d41d8cd98f00b204e9800998ecf8427e"), 400, "DIGEST_INVALID"),
        case("no algorithm", blob("notadigest"), 400, "DIGEST_INVALID"),
        case("not hexadecimal", blob(&EMPTY_DIGEST.replace('e', "g")), 400, "DIGEST_INVALID"),
        case("unknown blob", blob(&unknown), 404, "BLOB_UNKNOWN"),
        case("unknown blob, HEAD", HttpRequest::new(Method::HEAD, format!("/v2/team/app/blobs/{unknown}")), 404, ""),
        case("blob of another repository", get(&format!("/v2/other/app/blobs/{}", image.blobs[0].digest())), 404, ""),
        case("unknown tag", get("/v2/team/app/manifests/nowhere"), 404, "MANIFEST_UNKNOWN"),
        case("unknown repository", get("/v2/team/none/manifests/v1"), 404, "NAME_UNKNOWN"),
        case("unknown repository, tags", get("/v2/team/none/tags/list"), 404, "NAME_UNKNOWN"),
        case("upper case name", get("/v2/Team/app/tags/list"), 400, "NAME_INVALID"),
        case("doubled slash", get("/v2/team//app/tags/list"), 400, "NAME_INVALID"),
        case("long name", get(&long_name), 400, "NAME_INVALID"),
        case("name of dots", get("/v2/team/../tags/list"), 400, "NAME_INVALID"),
        case("long tag", put_manifest(&"t".repeat(129), MANIFEST, "{}"), 400, "MANIFEST_INVALID"),
        case("long tag, GET", get(&long_tag), 400, "MANIFEST_INVALID"),
        case("tag begins with a dot", put_manifest(".tag", MANIFEST, "{}"), 400, "MANIFEST_INVALID"),
        case("malformed manifest digest", put_manifest("sha256:baddigeststring", MANIFEST, "{}"), 400, ""),
        case("negative page", get("/v2/team/app/tags/list?n=-1"), 400, "UNSUPPORTED"),
        case("page of letters", get("/v2/team/app/tags/list?n=x"), 400, "UNSUPPORTED"),
        case("malformed subject", get("/v2/team/app/referrers/sha256:abc"), 400, "DIGEST_INVALID"),
        case(
            "delete of an unknown manifest",
            HttpRequest::new(Method::DELETE, format!("/v2/team/app/manifests/{unknown}")),
            404,
            "",
        ),
        case(
            "delete of an unknown blob",
            HttpRequest::new(Method::DELETE, format!("/v2/team/app/blobs/{unknown}")),
            404,
            "",
        ),
        case(
            "delete of a blob in use",
            HttpRequest::new(Method::DELETE, format!("/v2/team/app/blobs/{}", image.blobs[1].digest())),
            405,
            "DENIED",
        ),
    ];
    assert_all(&registry, cases).await;
    let blob = registry.send(get("/v2/team/app/referrers/").header("accept", "*/*")).await.expect("a response");
    assert!(blob.status.is_client_error(), "no digest at all: {}", blob.status);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_ranges() {
    let (fixture, registry, image) = one_region().await;
    let path = format!("/v2/team/app/blobs/{}", image.blobs[1].digest());
    let full_body = match &image.blobs[1] {
        Blob::Generated(content) => content.bytes(),
        Blob::Literal(bytes) => bytes.clone(),
    };
    let ranged = |range: &str| registry.send(get(&path).header("range", range));
    for (range, from, to) in
        [("bytes=5-9", 5, 10), ("bytes=1990-", 1990, 2000), ("bytes=-7", 1993, 2000), ("bytes=10-9999", 10, 2000)]
    {
        let response = ranged(range).await.expect("a response");
        assert_eq!(response.status, StatusCode::PARTIAL_CONTENT, "{range}");
        assert_eq!(response.header("content-range"), format!("bytes {from}-{}/2000", to - 1), "{range}");
        assert!(response.body == full_body.slice(from..to), "{range}: wrong bytes");
    }
    for range in ["bytes=2000-", "bytes=9999-10000", "bytes=-0"] {
        let response = ranged(range).await.expect("a response");
        assert_eq!(response.status, StatusCode::RANGE_NOT_SATISFIABLE, "{range}");
    }
    // The server may ignore an invalid range, but must never return the wrong bytes.
    for range in ["bytes=9-5", "bytes=x-y", "bytes=", "lines=1-2", "bytes=0-1,5-6", "bytes=18446744073709551616-"] {
        let response = ranged(range).await.expect("a response");
        let is_complete = response.status == StatusCode::OK && response.body == full_body;
        let is_refused = [400, 416].contains(&response.status.as_u16());
        let is_multipart = response.header("content-type").starts_with("multipart/byteranges");
        assert!(
            is_complete || is_refused || is_multipart,
            "{range}: {} with {} bytes",
            response.status,
            response.body.len()
        );
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_manifests() {
    let (fixture, registry, image) = one_region().await;
    let body = image.manifest.body.clone();
    let too_large = Bytes::from(vec![b' '; 4 * 1024 * 1024 + 1]);
    let unknown = sha256(b"nobody pushed this");
    let missing_config = format!(
        r#"{{"schemaVersion":2,"mediaType":"{MANIFEST}","config":{{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"{unknown}","size":18}},"layers":[]}}"#
    );
    let missing_child = format!(
        r#"{{"schemaVersion":2,"mediaType":"{INDEX}","manifests":[{{"mediaType":"{MANIFEST}","digest":"{unknown}","size":18}}]}}"#
    );
    let bad_digest = missing_config.replace(&unknown, "sha256:zz");
    let negative = missing_config.replace("18", "-18");
    let schema1 = r#"{"schemaVersion":1,"name":"team/app","tag":"v1","fsLayers":[]}"#;
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let cases = vec![
        case("not JSON", put_manifest("bad", MANIFEST, "not json"), 400, "MANIFEST_INVALID"),
        case("truncated body", put_manifest("bad", MANIFEST, body.slice(0..body.len() / 2)), 400, "MANIFEST_INVALID"),
        case("nothing", put_manifest("bad", MANIFEST, ""), 400, "MANIFEST_INVALID"),
        case(
            "not UTF-8",
            put_manifest("bad", MANIFEST, Bytes::from_static(b"{\"a\":\"\xff\xfe\"}")),
            400,
            "MANIFEST_INVALID",
        ),
        case("a list", put_manifest("bad", MANIFEST, "[]"), 400, "MANIFEST_INVALID"),
        case("deep", put_manifest("bad", MANIFEST, deep), 400, "MANIFEST_INVALID"),
        case(
            "schema 1",
            put_manifest("bad", "application/vnd.docker.distribution.manifest.v1+json", schema1),
            400,
            "MANIFEST_INVALID",
        ),
        case("mismatched media type", put_manifest("bad", INDEX, body.clone()), 400, "MANIFEST_INVALID"),
        case("an unknown type", put_manifest("bad", "text/plain", body.clone()), 400, "MANIFEST_INVALID"),
        case("a malformed digest inside", put_manifest("bad", MANIFEST, bad_digest), 400, "MANIFEST_INVALID"),
        case("a negative size", put_manifest("bad", MANIFEST, negative), 400, "MANIFEST_INVALID"),
        case("an unknown config", put_manifest("bad", MANIFEST, missing_config), 400, "MANIFEST_BLOB_UNKNOWN"),
        case("an unknown child", put_manifest("bad", INDEX, missing_child), 400, "MANIFEST_BLOB_UNKNOWN"),
        case("mismatched digest", put_manifest(&unknown, MANIFEST, body.clone()), 400, "DIGEST_INVALID"),
        case("too large", put_manifest("bad", MANIFEST, too_large.clone()), 413, "MANIFEST_INVALID"),
        case("nothing was stored", get("/v2/team/app/manifests/bad"), 404, "MANIFEST_UNKNOWN"),
    ];
    assert_all(&registry, cases).await;
    assert_eq!(registry.tags("team/app").await.expect("tags are listed"), ["v1"]);
    // The server did not read the entire body, so it must announce that it closes the connection.
    let refused = registry.send(put_manifest("bad", MANIFEST, too_large)).await.expect("a response");
    assert_eq!((refused.status, refused.header("connection")), (StatusCode::PAYLOAD_TOO_LARGE, "close"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_uploads() {
    let (fixture, registry, _image) = one_region().await;
    let content = Content::new(99, 3000);
    let location = registry.start_upload("team/app").await.expect("an upload is opened");
    let patch = |range: &str, bytes: Bytes| {
        HttpRequest::new(Method::PATCH, location.clone())
            .header("content-range", range)
            .payload(Payload::Literal(bytes))
    };
    let close = |digest: &str| HttpRequest::new(Method::PUT, with_digest(&location, digest));
    let elsewhere = location.replace("team/app", "other/app");
    let unknown = "/v2/team/app/blobs/uploads/00000000-0000-4000-8000-000000000000";
    let cases = vec![
        case("chunk starts past the offset", patch("1024-2047", content.slice(1024..2048)), 416, "BLOB_UPLOAD_INVALID"),
        case("the first chunk", patch("0-999", content.slice(0..1000)), 202, ""),
        case("duplicate chunk", patch("0-999", content.slice(0..1000)), 416, "BLOB_UPLOAD_INVALID"),
        case("reversed range", patch("1999-1000", content.slice(1000..2000)), 400, ""),
        case("range of letters", patch("a-b", content.slice(1000..2000)), 400, ""),
        case("mismatched length", patch("1000-1999", content.slice(1000..1500)), 400, ""),
        case("no digest", HttpRequest::new(Method::PUT, location.clone()), 400, "DIGEST_INVALID"),
        case("malformed digest", close("sha256:abc"), 400, "DIGEST_INVALID"),
        case("unknown algorithm", close("md5:d41d8cd98f00b204e9800998ecf8427e"), 400, "DIGEST_INVALID"),
        case("session of another repository", get(&elsewhere), 404, "BLOB_UPLOAD_UNKNOWN"),
        case("unknown session", get(unknown), 404, "BLOB_UPLOAD_UNKNOWN"),
        case("unknown session, PATCH", HttpRequest::new(Method::PATCH, unknown), 404, "BLOB_UPLOAD_UNKNOWN"),
        case("cancel of an unknown session", HttpRequest::new(Method::DELETE, unknown), 404, "BLOB_UPLOAD_UNKNOWN"),
        case("the session is still open", get(&location), 204, ""),
        case("the rest", patch("1000-2999", content.slice(1000..3000)), 202, ""),
        case("the right digest", close(content.digest()), 201, ""),
        case("pull of the uploaded blob", get(&format!("/v2/team/app/blobs/{}", content.digest())), 200, ""),
    ];
    assert_all(&registry, cases).await;
    let wrong = registry.start_upload("team/app").await.expect("an upload is opened");
    let request = HttpRequest::new(Method::PUT, with_digest(&wrong, EMPTY_DIGEST))
        .payload(Payload::Literal(content.slice(0..10)));
    let response: HttpResponse = registry.send(request).await.expect("a response");
    assert_eq!((response.status.as_u16(), response.code().as_str()), (400, "DIGEST_INVALID"), "{}", response.text());
    let algorithm = HttpRequest::new(Method::POST, "/v2/team/app/blobs/uploads/?digest-algorithm=md5");
    assert_eq!(registry.send(algorithm).await.expect("a response").status, StatusCode::BAD_REQUEST);
    fixture.stop().await;
}

/// Sends raw bytes and reads until the connection closes.
async fn send_raw(address: &str, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("the node listens");
    stream.write_all(request).await.expect("the request is sent");
    stream.shutdown().await.expect("the write half closes");
    let mut response = Vec::new();
    let end = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response)).await;
    // A reset after the response counts as a close.
    end.expect("the node closes the connection").ok();
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_bodies_and_invalid_http() {
    let (fixture, registry, _image) = one_region().await;
    let address = fixture.address.to_string();
    let location = registry.start_upload("team/app").await.expect("an upload is opened");
    let truncated = format!("PATCH {location} HTTP/1.1\r\nhost: {address}\r\ncontent-length: 1000\r\n\r\nhalf");
    let response = send_raw(&address, truncated.as_bytes()).await;
    assert!(!response.starts_with("HTTP/1.1 5") && !response.starts_with("HTTP/1.1 2"), "a truncated body: {response}");
    let manifest = format!(
        "PUT /v2/team/app/manifests/cut HTTP/1.1\r\nhost: {address}\r\ncontent-type: {MANIFEST}\r\ncontent-length: 1000\r\n\r\n{{"
    );
    let response = send_raw(&address, manifest.as_bytes()).await;
    assert!(
        !response.starts_with("HTTP/1.1 5") && !response.starts_with("HTTP/1.1 2"),
        "a truncated manifest: {response}"
    );
    let long_header = format!("GET /v2/ HTTP/1.1\r\nhost: {address}\r\nx-long: {}\r\n\r\n", "x".repeat(200_000));
    for request in ["GARBAGE\r\n\r\n", "GET /v2/ HTTP/9.9\r\n\r\n", "\x16\x03\x01\x02", &long_header] {
        let response = send_raw(&address, request.as_bytes()).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    }
    let unusual = [
        "/v2/%ff/tags/list",
        "/v2/team%2fapp/tags/list",
        "/v2/team/app/manifests/%00",
        "/v2/_catalog?n=99999999999999999999",
    ];
    for path in unusual {
        let response = registry.send(get(path)).await.expect("a response");
        assert!(response.status.as_u16() < 500, "{path}: {} {}", response.status, response.text());
    }
    let listed = registry.send(get("/v2/team/app/tags/list")).await.expect("the node still responds");
    assert_eq!(listed.text(), r#"{"name":"team/app","tags":["v1"]}"#);
    fixture.stop().await;
}
