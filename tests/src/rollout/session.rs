//! One client's requests. A session logs in, applies the deadline, and turns every surprise into a failure.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::query::escape;
use http::Method;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::connection::Connection;
use super::fleet::LAYERS;
use super::message::{Head, Request, path_and_query};
use super::outcome::Failure;
use super::progress::Progress;
use crate::client::{basic, parameter};

/// The largest token response, manifest, config or error.
const SMALL_BODY_BYTES_MAX: usize = 64 * 1024;

/// The request in progress.
#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    is_head: bool,
    timeout: Duration,
}

impl Step {
    fn failure(self, reason: impl std::fmt::Display) -> Failure {
        Failure { cause: format!("{}: {reason}", self.name), detail: String::new() }
    }

    async fn wait_for<T>(self, what: &str, work: impl Future<Output = io::Result<T>>) -> Result<T, Failure> {
        match tokio::time::timeout(self.timeout, work).await {
            Ok(result) => result.map_err(|error| self.failure(error)),
            Err(_) => Err(self.failure(format!("timed out waiting for {what}"))),
        }
    }
}

pub(super) struct Session {
    pub(super) progress: Arc<Progress>,
    /// `None` until the first request.
    connection: Option<Connection>,
    /// The next request needs a new connection.
    is_closing: bool,
    authorization: Option<String>,
    step: Step,
}

impl Session {
    /// Pings the registry. If it challenges the client, fetches a token for `actions` on `repository`.
    pub(super) async fn log_in(progress: Arc<Progress>, repository: &str, actions: &str) -> Result<Session, Failure> {
        let step = Step { name: "", is_head: false, timeout: progress.fleet.timeout };
        let mut session = Session { progress, connection: None, is_closing: false, authorization: None, step };
        let (ping, _) = session.request(Request::new("ping", Method::GET, "/v2/".to_owned()), &[200, 401]).await?;
        if ping.status == 200 {
            return Ok(session);
        }
        let realm = path_and_query(parameter(&ping.challenge, "realm"));
        let service = escape(parameter(&ping.challenge, "service"));
        let scope = escape(&format!("repository:{repository}:{actions}"));
        session.authorization = session.progress.fleet.login.as_deref().map(basic);
        let request = Request::new("token GET", Method::GET, format!("{realm}?scope={scope}&service={service}"));
        let (_, body) = session.request(request, &[200]).await?;
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = body["token"].as_str().ok_or_else(|| session.step.failure("the response has no token"))?;
        session.authorization = Some(format!("Bearer {token}"));
        Ok(session)
    }

    /// Runs `transfer` for each layer, in parallel. Returns the session of the last transfer to end, because the
    /// registry may have closed the idle connections of the others.
    pub(super) async fn for_each_layer<F>(self, transfer: impl Fn(Session, usize) -> F) -> Result<Session, Failure>
    where
        F: Future<Output = Result<Session, Failure>> + Send + 'static,
    {
        let mut transfers = JoinSet::new();
        for layer in 1..LAYERS {
            transfers.spawn(transfer(self.fork(), layer));
        }
        transfers.spawn(transfer(self, 0));
        let mut last = None;
        while let Some(joined) = transfers.join_next().await {
            last = Some(joined.expect("a transfer does not panic")?);
        }
        Ok(last.expect("an image has layers"))
    }

    fn fork(&self) -> Session {
        Session {
            progress: self.progress.clone(),
            connection: self.connection.as_ref().and_then(Connection::share),
            is_closing: false,
            authorization: self.authorization.clone(),
            step: self.step,
        }
    }

    /// Sends a request without a body, and returns the headers and the small body of the response.
    pub(super) async fn request(&mut self, request: Request, statuses: &[u16]) -> Result<(Head, Vec<u8>), Failure> {
        self.send(request).await?;
        self.response(statuses).await
    }

    /// Sends the headers of a request.
    pub(super) async fn send(&mut self, request: Request) -> Result<(), Failure> {
        self.step = Step { name: request.step, is_head: request.method == Method::HEAD, ..self.step };
        if std::mem::take(&mut self.is_closing) {
            self.connection = None;
        }
        if self.connection.is_none() {
            let _turn = self.progress.turn_to_connect().await;
            // Boxed, so that a task needs the memory of a TLS handshake only while that runs.
            let opening = Box::pin(Connection::open(&self.progress.fleet));
            let started = Instant::now();
            self.connection = Some(self.step.wait_for("a connection", opening).await?);
            self.progress.record_wait("connection", started.elapsed());
        }
        let connection = self.connection.as_mut().expect("the connection is open");
        self.step.wait_for("the request to be read", connection.send(&request, self.authorization.as_deref())).await
    }

    /// Sends a piece of the request body. Returns false if the registry has stopped reading; its response says why.
    pub(super) async fn write(&mut self, piece: Bytes) -> Result<bool, Failure> {
        let connection = self.connection.as_mut().expect("a request was sent");
        let started = Instant::now();
        // containerd and dockerd have no timeout for a request body. This one only ends a run that hangs.
        let step = Step { timeout: self.step.timeout * 4, ..self.step };
        let written =
            step.wait_for("the body to be read", async move { Ok(connection.write(piece).await.is_ok()) }).await;
        self.progress.record_wait("piece of a body", started.elapsed());
        written
    }

    /// Ends the request, and returns the headers and the small body of the response.
    pub(super) async fn response(&mut self, statuses: &[u16]) -> Result<(Head, Vec<u8>), Failure> {
        let head = self.response_head(statuses).await?;
        let body = self.small_body(&head).await?;
        Ok((head, body))
    }

    /// Ends the request, and leaves the response body unread. Fails unless the status is one of `statuses`.
    pub(super) async fn response_head(&mut self, statuses: &[u16]) -> Result<Head, Failure> {
        let connection = self.connection.as_mut().expect("a request was sent");
        let started = Instant::now();
        let head = self.step.wait_for("the response headers", connection.response()).await?;
        self.progress.record_wait(self.step.name, started.elapsed());
        self.is_closing = head.is_last;
        if statuses.contains(&head.status) {
            return Ok(head);
        }
        let body = self.small_body(&head).await.unwrap_or_default();
        let detail = String::from_utf8_lossy(&body).trim().replace('\n', " ");
        Err(Failure { detail, ..self.step.failure(format!("status {}", head.status)) })
    }

    async fn small_body(&mut self, head: &Head) -> Result<Vec<u8>, Failure> {
        let length = if self.step.is_head { 0 } else { head.length };
        self.check(length <= SMALL_BODY_BYTES_MAX, "the body is too large")?;
        let mut body = Vec::with_capacity(length);
        let mut keep = |part: &[u8]| body.extend_from_slice(part);
        self.read(length, &mut keep).await?;
        Ok(body)
    }

    /// Reads the next bytes of the response body, which must equal `expected`.
    pub(super) async fn read_expecting(&mut self, expected: &[u8]) -> Result<(), Failure> {
        let mut offset = 0;
        let mut is_equal = true;
        let mut compare = |part: &[u8]| {
            is_equal &= *part == expected[offset..offset + part.len()];
            offset += part.len();
        };
        self.read(expected.len(), &mut compare).await?;
        self.check(is_equal, "wrong content")
    }

    async fn read(&mut self, length: usize, consume: &mut impl FnMut(&[u8])) -> Result<(), Failure> {
        let connection = self.connection.as_mut().expect("a response has arrived");
        let started = Instant::now();
        let read = self.step.wait_for("the response body", connection.read(length, consume)).await;
        self.progress.record_wait("piece of a body", started.elapsed());
        read
    }

    /// Fails the current step with `reason` unless `is_expected`.
    pub(super) fn check(&self, is_expected: bool, reason: &str) -> Result<(), Failure> {
        if is_expected { Ok(()) } else { Err(self.step.failure(reason)) }
    }
}
