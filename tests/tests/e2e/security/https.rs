//! The registry listener with TLS. It rejects plaintext, reloads certificates without dropping requests, ignores
//! invalid certificates, and withstands stalled handshakes and HTTP/2 floods.

use std::fs;
use std::time::Duration;

use http::{Method, StatusCode};
use tests::binaries;
use tests::certificate::{SelfSignedPair, shared};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, HttpTransport, Options};
use tests::content::Content;
use tests::image::Blob;
use tests::wait;
use tls::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Time allowed for the server to close an idle or abusive connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn tls_listener_resists_abuse_and_reloads_certificates() {
    let options = Options {
        transport: HttpTransport::Https,
        // The test loads an invalid certificate on purpose.
        allowed: vec!["certificate_reload_failed"],
        ..Options::default()
    };
    let cluster = Cluster::start(1, options).await;
    let address = cluster.regions[0].http.to_string();
    let stalled = open_stalled_handshakes(&address).await;
    check_plaintext_is_rejected(&address).await;
    check_no_request_smuggling(&cluster).await;
    check_http2_floods(&cluster, &address).await;
    check_certificate_reload(&cluster).await;
    stalled.join_all().await;
    cluster.finish().await;
}

/// Opens connections that never complete a handshake. The returned tasks assert that the server closes them.
async fn open_stalled_handshakes(address: &str) -> JoinSet<()> {
    let mut stalled = JoinSet::new();
    for index in 0..200 {
        let mut stream = TcpStream::connect(address).await.expect("the region listens");
        // A TLS record header that announces 512 bytes.
        let prefix: &[u8] = if index % 2 == 0 { b"" } else { &[0x16, 3, 1, 2, 0, 1] };
        stream.write_all(prefix).await.expect("sent");
        stalled.spawn(async move {
            let closed = tokio::time::timeout(CLOSE_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
            assert!(closed.is_ok(), "a stalled handshake did not time out");
        });
    }
    stalled
}

async fn check_plaintext_is_rejected(address: &str) {
    let plain = Client::new(address);
    for path in ["/v2/", "/metrics", "/readyz"] {
        let response = plain.send(HttpRequest::new(Method::GET, path)).await.expect("a response");
        assert_eq!((response.status, response.code().as_str()), (StatusCode::BAD_REQUEST, "UNSUPPORTED"), "{path}");
        assert!(response.text().contains("https://"), "{}", response.text());
        assert_eq!(response.header("connection"), "close");
    }
}

/// Bytes that a proxy may read as one request must never be served as two. An HTTP/2 request must have only one host.
async fn check_no_request_smuggling(cluster: &Cluster) {
    let smuggled = "0\r\n\r\nGET /v2/ HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    for lines in [
        "Host: b\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding : chunked",
        "Content-Length: 5\r\nContent-Length: 60",
    ] {
        let mut stream = Client::new(cluster.regions[0].registry()).connect_raw().await.expect("a handshake");
        let sent = format!("POST /v2/team/app/blobs/uploads/ HTTP/1.1\r\nHost: a\r\n{lines}\r\n\r\n{smuggled}");
        stream.write_all(sent.as_bytes()).await.and(stream.flush().await).expect("sent");
        let mut output = Vec::new();
        tokio::time::timeout(CLOSE_TIMEOUT, stream.read_to_end(&mut output))
            .await
            .expect("the server closes the connection")
            .ok();
        let output = String::from_utf8_lossy(&output);
        let is_refused = output.starts_with("HTTP/1.1 400 ") || output.starts_with("HTTP/1.1 501 ");
        assert!(is_refused && !output.contains("200 OK"), "{lines}: {output}");
    }
    let http2 = Client::new(format!("h2://{}", cluster.regions[0].http));
    let response = http2.send(HttpRequest::new(Method::GET, "/v2/").header("host", "other.example.com")).await;
    assert_eq!(response.expect("a response").status, StatusCode::BAD_REQUEST);
}

/// Returns the bytes to send in each iteration of a flood.
type Flood<'a> = &'a dyn Fn(u32) -> Vec<u8>;

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("small").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes the headers of `GET /` or `POST /` with the HPACK static table (RFC 7541, appendix A).
fn header_block(method: u8) -> Vec<u8> {
    [&[method, 0x87, 0x84, 0x41, 9][..], b"localhost"].concat()
}

/// Sends a rapid reset flood (CVE-2023-44487), a CONTINUATION flood (CVE-2024-27316) and a flood of empty DATA frames.
async fn check_http2_floods(cluster: &Cluster, address: &str) {
    const GET: u8 = 0x82;
    const POST: u8 = 0x83;
    let resets = |index: u32| {
        let stream = 2 * index + 1;
        [frame(1, 0b101, stream, &header_block(GET)), frame(3, 0, stream, &8u32.to_be_bytes())].concat()
    };
    // A header that is not indexed: `x: y…`.
    let continuations = |index: u32| match index {
        0 => frame(1, 0, 1, &header_block(GET)),
        _ => frame(9, 0, 1, &[&[0, 1, b'x', 127, 0][..], &[b'y'; 127]].concat()),
    };
    let empty_data =
        |index: u32| if index == 0 { frame(1, 0b100, 1, &header_block(POST)) } else { frame(0, 0, 1, b"") };
    let floods: [(&str, Flood<'_>); 3] = [("resets", &resets), ("heads", &continuations), ("nothing", &empty_data)];
    let client = tls::Client::trusting(shared().certificate.as_bytes(), Protocol::Http2).expect("a certificate");
    for (name, flood) in floods {
        let stream = TcpStream::connect(address).await.expect("the region listens");
        let stream = client.connect("127.0.0.1", stream).await.expect("a handshake");
        let (mut reading, mut writing) = tokio::io::split(stream);
        let flooding = async {
            writing.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
            writing.write_all(&frame(4, 0, 0, b"")).await?;
            for index in 0..2_000_000 {
                writing.write_all(&flood(index)).await?;
            }
            Ok::<_, std::io::Error>(())
        };
        let closed = tokio::time::timeout(CLOSE_TIMEOUT, async {
            tokio::select! {
                flooded = flooding => assert!(flooded.is_err(), "{name}: the server accepted the entire flood"),
                _ended = async { reading.read_to_end(&mut Vec::new()).await } => {}
            }
        });
        assert!(closed.await.is_ok(), "{name}: the connection is still open");
    }
    let response = Client::new(cluster.regions[0].registry()).send(HttpRequest::new(Method::GET, "/v2/")).await;
    assert_eq!(response.expect("other clients are still served").status, StatusCode::OK);
}

/// Runs `cluster-cli node reload` and returns whether it succeeded, and its output.
fn reload(cluster: &Cluster) -> (bool, String) {
    let peer = cluster.regions[0].endpoint();
    let output = binaries::cli().args(["node", "reload", "--node", &peer]).output().expect("the process runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

async fn serves_certificate(cluster: &Cluster, pair: &SelfSignedPair) -> bool {
    let client = tls::Client::trusting(pair.certificate.as_bytes(), Protocol::Http1).expect("a certificate");
    let stream = TcpStream::connect(cluster.regions[0].http).await.expect("the region listens");
    client.connect("127.0.0.1", stream).await.is_ok()
}

async fn check_certificate_reload(cluster: &Cluster) {
    let write = |certificate: &str, key: &str| {
        let directory = cluster.directory().join(cluster.regions[0].name);
        fs::write(directory.join("registry.crt"), certificate).expect("written");
        fs::write(directory.join("registry.key"), key).expect("written");
    };
    let blob = Blob::Generated(Content::new(7, 64 << 20));
    let registry = Client::new(cluster.regions[0].registry());
    cluster.at(0).push_blob("team/app", &blob).await.expect("pushed");
    let pull = registry.open(HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{}", blob.digest()))).await;
    let newer = SelfSignedPair::new();

    write(&newer.certificate, &shared().key);
    let (succeeded, output) = reload(cluster);
    assert!(!succeeded && output.contains("is not the key of the first certificate in"), "{output}");
    assert!(serves_certificate(cluster, shared()).await, "the previous certificate is still served");

    write(&newer.certificate, &newer.key);
    let (succeeded, output) = reload(cluster);
    assert!(succeeded, "{output}");
    assert!(serves_certificate(cluster, &newer).await && !serves_certificate(cluster, shared()).await);
    let pulled = pull.expect("the pull started before the reload").hash_body().await;
    assert!(pulled.is_complete && pulled.sha256 == blob.digest(), "the reload interrupted a pull: {pulled:?}");

    // Replace the files without requesting a reload, as a renewal tool does.
    write(&shared().certificate, &shared().key);
    wait::until("the renewed certificate to be served", CLOSE_TIMEOUT, || async {
        if serves_certificate(cluster, shared()).await {
            Ok(())
        } else {
            Err("the previous certificate is still served".to_owned())
        }
    })
    .await;
    let metrics = registry.send(HttpRequest::new(Method::GET, "/metrics")).await.expect("a response").text();
    assert!(
        metrics.contains("\nlongshore_certificate_not_after_seconds 67"),
        "rcgen's default, the year 4096: {metrics}"
    );
}
