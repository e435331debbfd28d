//! Tests proxying and address filtering against servers on loopback.

use test_support::ports::Ports;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::certificate::tests::write_pair;
use crate::{CertificatePair, Protocol, TlsServer};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    tokio::time::timeout(TIMEOUT, listener.accept()).await.expect("a connection").unwrap().0
}

/// Responds to one request with 200, and returns its head in lower case.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    stream.flush().await.unwrap();
    String::from_utf8(head).unwrap().to_lowercase()
}

fn through(proxy: SocketAddr) -> Proxies {
    Proxies::parse(|name| name.starts_with("HTTP").then(|| format!("http://ada:secret@{proxy}")))
}

async fn get(web: &WebClient<String>, url: String) -> Result<u16, WebError> {
    let response = tokio::time::timeout(TIMEOUT, web.send(Request::get(url).body(String::new()).unwrap()));
    Ok(response.await.expect("a response or an error")?.status().as_u16())
}

#[tokio::test]
async fn plain_request_goes_to_the_proxy_with_its_credentials() {
    let ((proxy, address), closed) = (listen().await, Ports::reserve(1));
    let (web, url) = (WebClient::from_parts(None, through(address), None), format!("http://{}/a", closed.address(0)));
    let (status, head) = tokio::join!(get(&web, url.clone()), async { serve(accept(&proxy).await).await });
    assert_eq!(status.unwrap(), 200);
    assert!(head.starts_with(&format!("get {url} ")) && head.contains("proxy-authorization: basic "), "{head}");
}

#[tokio::test]
async fn https_request_is_tunnelled_without_the_proxy_credentials() {
    let ((proxy, address), closed) = (listen().await, Ports::reserve(1));
    let directory = tempfile::tempdir().unwrap();
    let (certificate, key) = write_pair(directory.path(), "127.0.0.1", (2020, 2050));
    let server = TlsServer::new(&CertificatePair::read(&certificate, &key).unwrap(), &[Protocol::Http1]).unwrap();
    let client = Client::trusting(&std::fs::read(certificate).unwrap(), Protocol::Http1).unwrap();
    let web = WebClient::from_parts(Some(client), through(address), None);
    let (status, (outer, inner)) = tokio::join!(get(&web, format!("https://{}/a", closed.address(0))), async {
        let mut stream = accept(&proxy).await;
        (serve(&mut stream).await, serve(server.accept(stream).await.unwrap().0).await)
    });
    assert_eq!(status.unwrap(), 200);
    assert!(outer.starts_with(&format!("connect {} ", closed.address(0))), "{outer}");
    assert!(outer.contains("proxy-authorization") && !inner.contains("proxy-authorization"), "{outer}{inner}");
}

#[tokio::test]
async fn filter_rejects_names_and_literals_with_and_without_proxy() {
    let (listener, address) = listen().await;
    let filter = AddressFilter(Arc::new(|host, route| {
        Box::pin(std::future::ready(Err(io::Error::other(format!("{host} {route:?}")))))
    }));
    for (proxies, route) in [(Proxies::parse(|_| None), Route::Direct), (through(address), Route::Proxy)] {
        let web = WebClient::from_parts(None, proxies, Some(filter.clone()));
        for (host, checked) in [("localhost", "localhost"), ("127.0.0.1", "127.0.0.1"), ("0x7f.1", "127.0.0.1")] {
            let error = get(&web, format!("http://{host}:{}/", address.port())).await.unwrap_err();
            assert!(error.is_connect());
            assert_eq!(error.to_string(), format!("{checked} {route:?}"));
        }
    }
    assert_eq!(listener.into_std().unwrap().accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn error_names_the_proxy_and_no_secret() {
    let closed = Ports::reserve(2);
    let web = WebClient::from_parts(None, through(closed.address(0)), None);
    let error = get(&web, format!("http://{}/?secret", closed.address(1))).await.unwrap_err();
    assert!(
        error.is_connect() && error.to_string().contains(&format!("proxy http://{}", closed.address(0))),
        "{error}"
    );
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
}

#[tokio::test]
async fn unresponsive_address_falls_back_to_next() {
    let (open, address) = listen().await;
    let unresponsive = SocketAddr::from(([127, 0, 0, 2], address.port()));
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(unresponsive).unwrap();
    // Linux drops connection attempts while a listener's backlog is full.
    let _full = (socket.listen(0).unwrap(), TcpStream::connect(unresponsive).await.unwrap());
    let filter = AddressFilter(Arc::new(move |_, _| Box::pin(async move { Ok(vec![unresponsive, address]) })));
    let (web, url) = (
        WebClient::from_parts(None, Proxies::parse(|_| None), Some(filter)),
        format!("http://localhost:{}/", address.port()),
    );
    assert_eq!(tokio::join!(get(&web, url), async { serve(accept(&open).await).await }).0.unwrap(), 200);
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let read = |value: &str| retry_after_s(&HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]), 20);
    let values = ["7", "Thu, 01 Jan 1970 00:01:00 GMT", "Thu, 01 Jan 1970 00:00:00 GMT", "soon"];
    assert_eq!(values.map(read), [Some(7), Some(40), Some(0), None]);
}
