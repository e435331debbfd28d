//! An ACME directory in front of Pebble, with what Debian's Pebble lacks: CAA errors (RFC 8555 §6.7) and renewal
//! advice (RFC 9773).

use std::sync::{Arc, Mutex};

use http::Method;

use serde_json::{Value, json};
use tests::certificate;
use tests::client::{Client, HttpRequest};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

pub(super) const CAA_IDENTITY: &str = "ca.longshore.test";

#[derive(Default)]
pub(super) struct Policy {
    pub(super) is_forbidden_by_caa: bool,
    /// The ids of the certificates that were asked about, and whether each is revoked.
    pub(super) certificates: Vec<(String, bool)>,
}

pub(super) struct Front {
    pub(super) directory: String,
    pub(super) policy: Arc<Mutex<Policy>>,
    _task: JoinSet<()>,
}

impl Front {
    pub(super) async fn start(pebble: &str) -> Front {
        let response = Client::new(pebble.to_owned()).send(HttpRequest::new(Method::GET, "/dir")).await;
        let directory: Value = serde_json::from_str(&response.expect("pebble responds").text()).expect("JSON");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        let pair = tls::CertificatePair::parse(&certificate::shared().certificate, &certificate::shared().key);
        let server = tls::TlsServer::new(&pair.expect("a pair"), &[tls::Protocol::Http1]).expect("a server");
        let mut front = Front { directory: format!("{url}/dir"), policy: Arc::default(), _task: JoinSet::new() };
        let policy = Arc::clone(&front.policy);
        front._task.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok((stream, _)) = server.accept(stream).await else { continue };
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.is_ok_and(|read| read > 0) {}
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await.ok();
                let (status, body) = respond(
                    head.split(' ').nth(1).unwrap_or(""),
                    &url,
                    &directory,
                    &mut policy.lock().expect("no panic"),
                );
                let response = format!("HTTP/1.1 {status} -\r\nretry-after: 1\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.ok();
                stream.shutdown().await.ok();
            }
        });
        front
    }
}

fn respond(path: &str, url: &str, pebble: &Value, policy: &mut Policy) -> (u16, Value) {
    if let Some(id) = path.strip_prefix("/advice/") {
        if policy.certificates.iter().all(|(known, _)| known != id) {
            policy.certificates.push((id.to_owned(), false));
        }
        let year = if policy.certificates.contains(&(id.to_owned(), true)) { 2001 } else { 2201 };
        let [start, end] = [1, 2].map(|day| format!("{year}-01-0{day}T00:00:00Z"));
        return (200, json!({ "suggestedWindow": { "start": start, "end": end } }));
    }
    if path == "/forbidden" {
        return (403, json!({ "type": "urn:ietf:params:acme:error:caa", "detail": "prevented by CAA", "status": 403 }));
    }
    let mut directory = pebble.clone();
    directory["renewalInfo"] = format!("{url}/advice").into();
    directory["meta"]["caaIdentities"] = json!([CAA_IDENTITY]);
    if policy.is_forbidden_by_caa {
        directory["newOrder"] = format!("{url}/forbidden").into();
    }
    (200, directory)
}
