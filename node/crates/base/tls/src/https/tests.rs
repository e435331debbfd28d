//! Tests the HTTPS client against a TLS server on loopback.

use std::path::Path;

use test_support::ports::Ports;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::certificate::tests::write_pair;
use crate::{CertificatePair, Protocol, TlsServer};

const LIMITS: HttpsLimits = HttpsLimits { body_bytes_max: 1000, timeout: Duration::from_secs(20) };

/// A server with a certificate for 127.0.0.1, and a client that trusts it.
struct Fixture {
    listener: TcpListener,
    server: TlsServer,
    https: HttpsClient,
    port: u16,
}

fn client_trusting(file: &Path) -> HttpsClient {
    HttpsClient::new(Client::trusting(&std::fs::read(file).expect("read"), Protocol::Http1).expect("a client"))
}

impl Fixture {
    async fn new() -> Fixture {
        let directory = tempfile::tempdir().expect("a directory");
        let (certificate, key) = write_pair(directory.path(), "127.0.0.1", (2020, 2050));
        let pair = CertificatePair::read(&certificate, &key).expect("a pair");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        Fixture {
            port: listener.local_addr().expect("an address").port(),
            listener,
            server: TlsServer::new(&pair, &[Protocol::Http1]).expect("a server"),
            https: client_trusting(&certificate),
        }
    }

    fn url(&self, rest: &str) -> String {
        format!("https://127.0.0.1:{}{rest}", self.port)
    }

    /// Accepts a connection, reads the request up to `end`, and responds with `text`. Waits for the client to
    /// disconnect, and returns the request.
    async fn respond(&self, end: &str, text: &str) -> String {
        let (stream, _) = self.listener.accept().await.expect("a connection");
        let (mut stream, _) = self.server.accept(stream).await.expect("a handshake");
        let mut request = Vec::new();
        while !request.ends_with(end.as_bytes()) {
            request.push(stream.read_u8().await.expect("more of the request"));
        }
        // The client may disconnect before the response ends.
        drop(stream.write_all(text.as_bytes()).await);
        drop(stream.flush().await);
        tokio::select! {
            _ = stream.read_u8() => {}
            () = tokio::time::sleep(Duration::from_secs(20)) => panic!("the client did not close the connection"),
        }
        String::from_utf8(request).expect("text")
    }

    /// Asserts that no connection waits to be accepted.
    fn assert_no_connection(self) {
        let accepted = self.listener.into_std().expect("a listener").accept();
        assert_eq!(accepted.expect_err("no connection").kind(), io::ErrorKind::WouldBlock);
    }

    /// The result of a GET to which the server responds with `text`.
    async fn get_with_response(&self, text: &str) -> Result<HttpsResponse, HttpsError> {
        let url = self.url("/keys");
        tokio::join!(self.https.get(&url, LIMITS), self.respond("\r\n\r\n", text)).0
    }
}

fn lines(request: &str) -> Vec<String> {
    let mut lines: Vec<String> = request.lines().map(str::to_ascii_lowercase).collect();
    lines[1..].sort();
    lines
}

#[tokio::test]
async fn get_sends_expected_headers() {
    let fixture = Fixture::new().await;
    let url = fixture.url("/keys?v=1");
    let text = "HTTP/1.1 200 OK\r\nCache-Control: public, Max-Age=600\r\nContent-Length: 11\r\n\r\n{\"keys\":[]}";
    let (reply, request) = tokio::join!(fixture.https.get(&url, LIMITS), fixture.respond("\r\n\r\n", text));
    let expected = HttpsResponse { status: 200, body: br#"{"keys":[]}"#.to_vec(), max_age_s: Some(600) };
    assert_eq!(reply.expect("a reply"), expected);
    let host = format!("host: 127.0.0.1:{}", fixture.port);
    let head = ["get /keys?v=1 http/1.1", "", "accept: application/json", "connection: close", &host];
    assert_eq!(lines(&request), [&head[..], &["user-agent: longshore"]].concat());
}

#[tokio::test]
async fn form_is_url_encoded() {
    let fixture = Fixture::new().await;
    let (url, form) = (fixture.url(""), [("client_id", "a b"), ("scope", "x&y=ä+")]);
    let sent = "client_id=a%20b&scope=x%26y%3D%C3%A4%2B";
    let text = "HTTP/1.1 400 Bad Request\r\nContent-Length: 2\r\n\r\n{}";
    let (reply, request) = tokio::join!(fixture.https.post_form(&url, &form, LIMITS), fixture.respond(sent, text));
    assert_eq!(reply.expect("a reply"), HttpsResponse { status: 400, body: b"{}".to_vec(), max_age_s: None });
    assert!(request.starts_with("POST / HTTP/1.1\r\n") && request.ends_with(&format!("\r\n\r\n{sent}")), "{request}");
    let lines = lines(&request);
    for line in ["content-type: application/x-www-form-urlencoded", &format!("content-length: {}", sent.len())] {
        assert!(lines.iter().any(|sent| sent == line), "{line} in {lines:?}");
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let fixture = Fixture::new().await;
    let text = format!("HTTP/1.1 302 Found\r\nLocation: {}\r\nContent-Length: 0\r\n\r\n", fixture.url("/other"));
    assert_eq!(
        fixture.get_with_response(&text).await.expect("a reply"),
        HttpsResponse { status: 302, body: Vec::new(), max_age_s: None }
    );
    fixture.assert_no_connection();
}

#[tokio::test]
async fn oversized_body_is_rejected() {
    let fixture = Fixture::new().await;
    let sized = |length: usize| format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{}", "x".repeat(length));
    let chunk = format!("64\r\n{}\r\n", "x".repeat(100));
    let chunked = |count: usize, end: &str| {
        format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{}{end}", chunk.repeat(count))
    };
    for text in [sized(1000), chunked(10, "0\r\n\r\n")] {
        assert_eq!(fixture.get_with_response(&text).await.expect("a reply").body.len(), 1000);
    }
    // The client fails at the limit, without waiting for the end of the body.
    let endless = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(1001));
    for text in [sized(1001), chunked(11, ""), endless] {
        let error = fixture.get_with_response(&text).await.expect_err("too large");
        assert!(matches!(error, HttpsError::TooLarge { body_bytes_max: 1000, .. }), "{error}");
    }
}

#[tokio::test]
async fn malformed_or_truncated_response_is_an_error() {
    let fixture = Fixture::new().await;
    let error = fixture.get_with_response("SSH-2.0-OpenSSH_9.9\r\n\r\n").await.expect_err("no HTTP");
    assert!(matches!(error, HttpsError::InvalidResponse { .. }), "{error}");
    let url = fixture.url("/keys");
    let truncate = async {
        let (stream, _) = fixture.listener.accept().await.expect("a connection");
        let (mut stream, _) = fixture.server.accept(stream).await.expect("a handshake");
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}").await.expect("written");
        stream.shutdown().await.expect("closed");
    };
    let error = tokio::join!(fixture.https.get(&url, LIMITS), truncate).0.expect_err("cut off");
    assert!(matches!(error, HttpsError::InvalidResponse { .. }), "{error}");
}

#[tokio::test]
async fn deadline_covers_handshake_and_body() {
    let fixture = Fixture::new().await;
    let url = fixture.url("/keys?secret=1");
    // The server accepts and never speaks; then it starts a response and never ends it.
    for response in [None, Some("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{")] {
        let stall = async {
            let (mut stream, _) = fixture.listener.accept().await.expect("a connection");
            if let Some(response) = response {
                let (mut encrypted, _) = fixture.server.accept(&mut stream).await.expect("a handshake");
                encrypted.read_u8().await.expect("a request");
                encrypted.write_all(response.as_bytes()).await.expect("written");
                encrypted.flush().await.expect("flushed");
            }
            // From here on the clock jumps to the next timer whenever the client is idle.
            tokio::time::pause();
            stream
        };
        let request = tokio::time::timeout(LIMITS.timeout + Duration::from_secs(1), fixture.https.get(&url, LIMITS));
        let (reply, _open) = tokio::join!(request, stall);
        tokio::time::resume();
        let error = reply.expect("the client's deadline comes first").expect_err("no complete response");
        match response {
            // The shorter connect timeout covers the handshake.
            None => assert!(matches!(error, HttpsError::Unreachable { .. }), "{error}"),
            Some(_) => assert!(
                matches!(error, HttpsError::Timeout { timeout: within, .. } if within == LIMITS.timeout),
                "{error}"
            ),
        }
        assert!(!error.to_string().contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn connection_errors_are_classified_without_secrets() {
    let fixture = Fixture::new().await;
    let url = fixture.url("/keys?secret=1");
    let refuse = async {
        let (stream, _) = fixture.listener.accept().await.expect("a connection");
        fixture.server.accept(stream).await.err()
    };
    let directory = tempfile::tempdir().expect("a directory");
    let https = client_trusting(&write_pair(directory.path(), "127.0.0.1", (2020, 2050)).0);
    let (reply, refused) = tokio::join!(https.get(&url, LIMITS), refuse);
    let error = reply.expect_err("an untrusted certificate");
    assert!(refused.is_some() && matches!(error, HttpsError::UntrustedCertificate { .. }), "{error}");
    assert!(!error.to_string().contains("secret"), "{error}");
    // A plain HTTP server at an https:// URL.
    let plain = async {
        let (mut stream, _) = fixture.listener.accept().await.expect("a connection");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("written");
        stream
    };
    let error = tokio::join!(fixture.https.get(&url, LIMITS), plain).0.expect_err("no TLS");
    assert!(matches!(error, HttpsError::Handshake { .. }), "{error}");
    let closed = Ports::reserve(1);
    let url = format!("https://{}/keys?secret=1", closed.address(0));
    let error = fixture.https.get(&url, LIMITS).await.expect_err("a closed port");
    assert!(matches!(error, HttpsError::Unreachable { .. }) && !error.to_string().contains("secret"), "{error}");
}

#[tokio::test]
async fn unresolvable_name_is_left_to_the_proxy() {
    // The standard library fails the lookup of a name with a NUL byte before it calls the system's resolver.
    assert!(resolve("no\0name".to_owned(), Route::Direct, |_| true).await.is_err());
    assert!(resolve("no\0name".to_owned(), Route::Proxy, |_| true).await.is_ok());
    assert!(resolve("127.0.0.1".to_owned(), Route::Proxy, |_| true).await.is_err());
}

#[tokio::test]
async fn refused_url_is_not_dialled() {
    let fixture = Fixture::new().await;
    let server = format!("127.0.0.1:{}", fixture.port);
    for url in [format!("http://{server}/"), format!("https://ada@{server}/"), format!("https://{server}/#top")] {
        assert!(matches!(fixture.https.get(&url, LIMITS).await, Err(HttpsError::InvalidUrl)), "{url}");
        assert!(matches!(fixture.https.post_form(&url, &[], LIMITS).await, Err(HttpsError::InvalidUrl)), "{url}");
    }
    fixture.assert_no_connection();
}

/// Calls only the parser, so that nothing is resolved or dialled even if it accepts one of these.
#[test]
fn invalid_urls_are_rejected() {
    for url in [
        "http://127.0.0.1/",
        "HTTP://127.0.0.1/",
        "ftp://127.0.0.1/",
        "127.0.0.1",
        "/keys",
        "//127.0.0.1/keys",
        "https:/127.0.0.1",
        "https://",
        "https://:443/",
        "https://ada@127.0.0.1/",
        "https://ada:secret@127.0.0.1/",
        "https://@127.0.0.1/",
        "https://ada@ada:443/",
        "https://127.0.0.1@evil.example.com/",
        "https://127.0.0.1/#top",
        "https://127.0.0.1:99999/",
        "https://127.0.0.1:/",
        "https://127.0.0.1:x/",
        "https://127.0.0.1/a b",
        "https://127.0.0.1/\r\nX: y",
        " https://127.0.0.1/",
        "",
    ] {
        let error = parse_url(url).expect_err(url);
        assert!(matches!(error, HttpsError::InvalidUrl), "{url}: {error}");
    }
}

#[test]
fn server_is_host_and_port() {
    for (url, server) in [
        ("https://a.example.com", "a.example.com"),
        ("https://a.example.com?x=1", "a.example.com"),
        ("https://a.example.com:8443/b/c?x=%20", "a.example.com:8443"),
        ("https://[::1]:8443/b@c", "[::1]:8443"),
        ("https://[::1]/", "[::1]"),
    ] {
        assert_eq!(parse_url(url).expect(url), (url.parse().expect(url), server.to_owned()));
    }
}

#[test]
fn max_age_is_parsed_from_any_header_line() {
    let read = |lines: &[&'static str]| {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(CACHE_CONTROL, http::HeaderValue::from_static(line));
        }
        max_age_s(&headers)
    };
    assert_eq!([read(&["no-store", "private,max-age=\"5\""]), read(&["max-age=0"])], [Some(5), Some(0)]);
    for other in ["no-store", "s-maxage=5", "max-age", "max-age=", "max-age=-1", "max-age=x"] {
        assert_eq!(read(&[other]), None, "{other}");
    }
    assert_eq!(read(&[]), None);
}
