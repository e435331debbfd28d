//! Tests of the object store proxy's faults.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::client::{Client, HttpRequest, HttpResponse, Payload, SendError};

const BODY: &str = "the bytes of an object";

/// Starts a fake store that returns [`BODY`] for every object and records the raw requests.
async fn start_store() -> (SocketAddr, Arc<Mutex<String>>, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a loopback port is free");
    let address = listener.local_addr().expect("the listener is bound");
    let (requests, mut tasks) = (Arc::new(Mutex::new(String::new())), JoinSet::new());
    let recorded = requests.clone();
    tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 4096];
            let mut read = stream.read(&mut request).await.expect("a request arrives");
            while request[..read].starts_with(b"PUT") && !request[..read].ends_with(b"object") {
                match stream.read(&mut request[read..]).await {
                    Ok(more) if more > 0 => read += more,
                    _ => break,
                }
            }
            lock(&recorded).push_str(&String::from_utf8_lossy(&request[..read]));
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{BODY}", BODY.len());
            stream.write_all(response.as_bytes()).await.ok();
        }
    });
    (address, requests, tasks)
}

async fn send(proxy: &Proxy, method: Method, path: &str) -> Result<HttpResponse, SendError> {
    let payload = if method == Method::PUT { Payload::Literal(BODY.into()) } else { Payload::Empty };
    Client::new(proxy.address().to_string()).send(HttpRequest::new(method, path).payload(payload)).await
}

#[test]
fn requests_are_classified_by_operation() {
    let operation = |method, uri: &str| S3Operation::from_request(&method, &uri.parse().expect("a path"));
    assert_eq!(operation(Method::GET, "/b/key"), S3Operation::Get);
    assert_eq!(operation(Method::GET, "/b?list-type=2&prefix=a"), S3Operation::List);
    assert_eq!(operation(Method::POST, "/b/key?uploads"), S3Operation::CreateMultipart);
    assert_eq!(operation(Method::POST, "/b/key?uploadId=7"), S3Operation::CompleteMultipart);
    assert_eq!(operation(Method::DELETE, "/b/key?uploadId=7"), S3Operation::Other);
    assert_eq!([operation(Method::DELETE, "/b/key"), operation(Method::POST, "/b?delete")], [S3Operation::Delete; 2]);
}

#[tokio::test]
async fn faults_take_effect_until_healed() {
    let (store, requests, _tasks) = start_store().await;
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), store, 7).expect("a loopback port is free");
    let changed = |bytes: &[u8]| {
        let bits = bytes.iter().zip(BODY.as_bytes()).map(|(left, right)| (left ^ right).count_ones()).sum::<u32>();
        (bytes.len(), bits)
    };
    for (fault, method, outcome) in [
        (Fault::CorruptDownload, Method::GET, Some((200, Some((BODY.len(), 1))))),
        (Fault::CorruptDownload, Method::PUT, Some((200, Some((BODY.len(), 0))))),
        (Fault::SlowDown, Method::PUT, Some((503, None))),
        (Fault::ClockSkew, Method::GET, Some((403, None))),
        (Fault::Truncated, Method::GET, None),
        (Fault::Truncated, Method::PUT, None),
        (Fault::Unreachable, Method::GET, None),
    ] {
        proxy.set_faults(&[(fault, 1000)]);
        let response = send(&proxy, method, "/b/key").await.ok();
        let status = response.as_ref().map(|response| response.status.as_u16());
        assert_eq!(status, outcome.map(|(status, _)| status), "{fault:?}");
        if let (Some(response), Some((_, Some(expected)))) = (response, outcome) {
            assert_eq!(changed(&response.body), expected, "{fault:?}");
        }
    }
    lock(&requests).clear();
    proxy.set_faults(&[(Fault::LostComplete, 1000), (Fault::CorruptUpload, 1000)]);
    send(&proxy, Method::POST, "/b/key?uploadId=7").await.expect_err("the response is lost");
    assert!(lock(&requests).contains("POST /b/key?uploadId=7"), "the request must reach the store");
    send(&proxy, Method::PUT, "/b/key").await.expect("the store accepts the upload");
    let recorded = lock(&requests).clone();
    let (_, body) = recorded.rsplit_once("\r\n\r\n").expect("the headers end with an empty line");
    assert_eq!(changed(body.as_bytes()), (BODY.len(), 1));
    proxy.heal();
    assert_eq!(send(&proxy, Method::GET, "/b?list-type=2").await.expect("the proxy is healed").body, BODY);
    assert_eq!(proxy.stats(), ProxyStats { requests: 10, lists: 1, faulted: 8 });
}
