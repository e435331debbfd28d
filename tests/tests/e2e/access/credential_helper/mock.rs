//! The single sign-on routes of a three-region cluster, with an issuer that accepts each refresh token once.

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct State {
    /// The URLs of the regions.
    pub(super) listed: Vec<String>,
    /// The number in the current secret and refresh token.
    pub(super) generation: u64,
    pub(super) renewals: u64,
    pub(super) revocations: u64,
    /// Holds renewals back until it is cleared.
    pub(super) is_issuer_stalled: bool,
    /// The number of coming renewals that fail after the issuer has replaced the token.
    pub(super) late_failures: u64,
    /// A region that accepts connections and never answers.
    pub(super) frozen: Option<usize>,
}

pub(super) struct MockCluster {
    pub(super) hosts: Vec<String>,
    pub(super) state: watch::Sender<State>,
    servers: JoinSet<()>,
}

impl MockCluster {
    pub(super) async fn start(service: &'static str) -> MockCluster {
        let mut cluster = MockCluster { hosts: Vec::new(), state: watch::Sender::default(), servers: JoinSet::new() };
        for region in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
            let (host, state) = (listener.local_addr().expect("it is bound").to_string(), cluster.state.clone());
            state.send_modify(|state| state.listed.push(format!("http://{host}")));
            cluster.hosts.push(host);
            cluster.servers.spawn(async move {
                let mut connections = JoinSet::new();
                while let Ok((stream, _)) = listener.accept().await {
                    let state = state.clone();
                    let handler = service_fn(move |request| answer(service, region, state.clone(), request));
                    connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), handler));
                }
            });
        }
        cluster
    }
}

async fn answer(
    service: &'static str,
    region: usize,
    state: watch::Sender<State>,
    request: Request<Incoming>,
) -> Result<Response<String>, !> {
    let (head, body) = request.into_parts();
    let form = String::from_utf8_lossy(&body.collect().await.unwrap_or_default().to_bytes()).into_owned();
    let token = form.strip_prefix("grant_type=refresh_token&refresh_token=");
    state.send_modify(|state| state.renewals += u64::from(token.is_some()));
    let may_answer = |state: &State| state.frozen != Some(region) && !(token.is_some() && state.is_issuer_stalled);
    drop(state.subscribe().wait_for(may_answer).await);
    let (mut status, mut body) = (200, json!({}));
    state.send_modify(|state| match head.uri.path() {
        "/console/sso/info" => body = json!({"service": service, "issuers": ["staff"]}),
        "/console/sso/revoke" => state.revocations += 1,
        _ if token.is_some_and(|token| token != state.generation.to_string()) => {
            (status, body) = (400, json!({"error": "invalid_grant"}));
        }
        _ if state.late_failures > 0 => {
            (state.generation, state.late_failures, status) = (state.generation + 1, state.late_failures - 1, 503);
            body = json!({"error": "temporarily_unavailable", "refresh_token": state.generation.to_string()});
        }
        _ => {
            state.generation += 1;
            body = json!({
                "username": "payments-dev",
                "secret": format!("lss1-{}", state.generation),
                "refresh_token": state.generation.to_string(),
                "expires_in": 12 * 3600,
                "registries": state.listed,
            });
        }
    });
    Ok(Response::builder().status(status).body(body.to_string()).expect("the response is valid"))
}
