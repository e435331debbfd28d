//! A mock webhook receiver that records deliveries and can inject failures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain::event::Position;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ring::hmac;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::certificate;
use crate::content::Random;

/// How the receiver handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// Responds with this status. Redirects point to `/elsewhere`.
    Respond(u16),
    /// Responds with 200 without recording the request.
    Discard,
    /// Never responds.
    Hang,
    /// Closes the connection.
    Reset,
}

impl Reaction {
    /// Picks a 500, a hang or a reset with 10% probability each, and a 200 otherwise.
    pub fn random(random: &mut Random) -> Reaction {
        match random.below(10) {
            0 => Reaction::Respond(500),
            1 => Reaction::Hang,
            2 => Reaction::Reset,
            _ => Reaction::Respond(200),
        }
    }
}

#[derive(Clone, Debug)]
pub struct WebhookRequest {
    pub path: String,
    pub headers: HeaderMap,
    /// The request body.
    pub text: String,
    /// Arrival time.
    pub at: Instant,
}

impl WebhookRequest {
    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Parses the body.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).expect("webhooks send JSON")
    }

    /// True if any signature verifies with `secret`. Source: Standard Webhooks 1.0.0.
    pub fn is_signed_by(&self, secret: &str) -> bool {
        let secret = STANDARD.decode(secret.trim_start_matches("whsec_")).expect("base64");
        let signed = [self.header("webhook-id"), self.header("webhook-timestamp"), &self.text].join(".");
        let expected = STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), signed.as_bytes()));
        self.header("webhook-signature").split(' ').any(|one| one.strip_prefix("v1,") == Some(&expected))
    }
}

struct State {
    behaviour: Box<dyn FnMut(&WebhookRequest) -> Reaction + Send>,
    accepted: Vec<WebhookRequest>,
    connections: usize,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Response<String>, String> {
        let (head, body) = request.into_parts();
        let text = String::from_utf8_lossy(&body.collect().await.map_err(|error| error.to_string())?.to_bytes()).into();
        let received =
            WebhookRequest { path: head.uri.path().to_owned(), headers: head.headers, text, at: Instant::now() };
        let reaction = (self.lock().behaviour)(&received);
        match reaction {
            Reaction::Respond(status) => {
                self.lock().accepted.extend((status < 300).then_some(received));
                Ok(Response::builder()
                    .status(status)
                    .header("location", "/elsewhere")
                    .body(String::new())
                    .expect("a status"))
            }
            Reaction::Discard => Ok(Response::new(String::new())),
            Reaction::Hang => std::future::pending().await,
            Reaction::Reset => Err("reset".to_owned()),
        }
    }

    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let service = service_fn(|request| self.handle(request));
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
    }
}

/// Listens until it is dropped.
pub struct Receiver {
    /// Scheme, address and port.
    pub url: String,
    pub port: u16,
    shared: Shared,
    _listening: JoinSet<()>,
}

impl Receiver {
    /// Starts an HTTP receiver that accepts every request.
    pub async fn plain(address: IpAddr) -> Receiver {
        Receiver::start(address, None).await
    }

    /// Starts an HTTPS receiver that accepts every request, and writes its certificate to `file`.
    pub async fn encrypted(file: &Path) -> Receiver {
        let (pair, key) = (certificate::SelfSignedPair::new(), file.with_extension("key"));
        std::fs::write(file, pair.certificate).and_then(|()| std::fs::write(&key, pair.key)).expect("written");
        let server =
            tls::TlsServer::new(&tls::CertificatePair::read(file, &key).expect("a pair"), &[tls::Protocol::Http1]);
        Receiver::start([127, 0, 0, 1].into(), Some(Arc::new(server.expect("a server")))).await
    }

    async fn start(address: IpAddr, server: Option<Arc<tls::TlsServer>>) -> Receiver {
        let listener = TcpListener::bind((address, 0)).await.expect("a port");
        let bound = listener.local_addr().expect("an address");
        let url = format!("{}://{bound}", if server.is_some() { "https" } else { "http" });
        let state = State { behaviour: Box::new(|_| Reaction::Respond(200)), accepted: Vec::new(), connections: 0 };
        let (shared, mut listening) = (Shared(Arc::new(Mutex::new(state))), JoinSet::new());
        let task_state = shared.clone();
        listening.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                task_state.lock().connections += 1;
                let (task_state, server) = (task_state.clone(), server.clone());
                connections.spawn(async move {
                    let Some(server) = server else { return task_state.serve(stream).await };
                    if let Ok((stream, _)) = server.accept(stream).await {
                        task_state.serve(stream).await;
                    }
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Receiver { url, port: bound.port(), shared, _listening: listening }
    }

    pub fn set_behaviour(&self, behaviour: impl FnMut(&WebhookRequest) -> Reaction + Send + 'static) {
        self.shared.lock().behaviour = Box::new(behaviour);
    }

    /// Fails 30% of the requests from now on, with a 500, a hang or a reset.
    pub fn fail_randomly(&self, seed: u64) {
        let mut random = Random::new(seed);
        self.set_behaviour(move |_| Reaction::random(&mut random));
    }

    /// The requests to `path` that got a successful response, in order.
    pub fn accepted(&self, path: &str) -> Vec<WebhookRequest> {
        self.shared.lock().accepted.iter().filter(|one| one.path == path).cloned().collect()
    }

    /// The accepted events for `path`, without pings. Expects structured CloudEvents.
    pub fn events(&self, path: &str) -> Vec<Value> {
        self.accepted(path)
            .iter()
            .map(|one| one.json()["data"].take())
            .filter(|event| event["kind"] != "ping")
            .collect()
    }

    /// Number of connections accepted so far.
    pub fn connections(&self) -> usize {
        self.shared.lock().connections
    }
}

/// Compares the accepted events with the expected feed, and returns the number of duplicates. Fails on the first event
/// that is missing, unexpected, or out of order within its repository.
pub fn compare(accepted: &[Value], events: &[Value]) -> Result<usize, String> {
    let id = |event: &Value| event["id"].as_str().unwrap_or_default().to_owned();
    let expected: BTreeMap<String, &Value> = events.iter().map(|event| (id(event), event)).collect();
    let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::new());
    for event in accepted {
        if expected.get(&id(event)) != Some(&event) {
            return Err(format!("{event} was delivered but is not in the feed"));
        }
        let position: Position = id(event).parse()?;
        if seen.insert(id(event)) && newest.insert(event["repository"].to_string(), position) > Some(position) {
            return Err(format!("{event} was delivered after a later event of its repository"));
        }
    }
    match events.iter().find(|event| !seen.contains(&id(event))) {
        Some(event) => Err(format!(
            "{} of {} events were never delivered; the first is {event}",
            expected.len() - seen.len(),
            expected.len()
        )),
        None => Ok(accepted.len() - seen.len()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn detects_missing_unexpected_and_reordered_events() {
        let events = |numbers: &[u8]| {
            Vec::from_iter(numbers.iter().map(|n| json!({ "id": format!("c/{n}/1"), "repository": n % 2 })))
        };
        let compare = |accepted: &[u8]| super::compare(&events(accepted), &events(&[1, 2, 3]));
        assert_eq!(compare(&[2, 1, 3, 1]), Ok(1));
        assert!(compare(&[1, 2]).is_err() && compare(&[1, 2, 3, 4]).is_err() && compare(&[3, 2, 1]).is_err());
    }
}
