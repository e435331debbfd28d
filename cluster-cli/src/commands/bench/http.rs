//! A registry client that logs in and sends one request at a time.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use tls::{WebBody, WebClient};
use tokio::time::Instant;

use super::login;
use super::target::Target;
use crate::{Exit, Failure};

pub(crate) type Body = BoxBody<Bytes, !>;

/// Longer than any of the registry's own timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit on how much of a response body is quoted in an error.
const ERROR_BODY_BYTES_MAX: usize = 300;
pub(crate) const LOG_HINT: &str = "check the registry's log";

/// One connection to a registry.
pub(crate) struct Client {
    target: Target,
    http: WebClient<Body>,
    /// The `Authorization` header value and, for a token, when to refresh it.
    authorization: Option<(String, Option<Instant>)>,
}

impl Client {
    pub(crate) fn new(target: Target) -> Self {
        Client { http: WebClient::new(target.tls.clone()), target, authorization: None }
    }

    async fn log_in_if_due(&mut self) -> Result<(), Failure> {
        let needs_login =
            self.authorization.as_ref().is_none_or(|(_, due)| due.is_some_and(|due| due <= Instant::now()));
        if let Some(secret) = self.target.authorization.as_ref().filter(|_| needs_login) {
            Box::pin(self.log_in(secret.clone())).await?;
        }
        Ok(())
    }

    async fn log_in(&mut self, secret: String) -> Result<(), Failure> {
        self.authorization = None;
        let (ping_response, body) = self.send("GET", "/v2/", &[], empty()).await?.into_parts();
        self.read_body(body).await?;
        self.authorization = Some((secret, None));
        let challenge = ping_response.headers.get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
        let path = login::token_path(challenge.unwrap_or_default(), &self.target.url(), &self.target.repository);
        let Some(path) = path else { return Ok(()) };
        let (token_response, body) = self.send("GET", &path, &[], empty()).await?.into_parts();
        let text = self.read_body(body).await?;
        let (token, refresh_after) = login::parse_token_response(&text)
            .ok_or_else(|| self.status_error("GET", &path, token_response.status, &text))?;
        self.authorization = Some((token, Some(Instant::now() + refresh_after)));
        Ok(())
    }

    /// Returns the response with its body unread.
    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> Result<Response<WebBody>, Failure> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.target.url()));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some((value, _)) = &self.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request.body(body).map_err(|error| connection_error(&self.target, &error.to_string()))?;
        let reason = match tokio::time::timeout(RESPONSE_TIMEOUT, self.http.send(request)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) if error.is_connect() => format!("cannot connect: {error}"),
            Ok(Err(error)) => format!("connection lost: {error}"),
            Err(_) => format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
        };
        Err(connection_error(&self.target, &reason))
    }

    async fn read_body(&self, body: WebBody) -> Result<Bytes, Failure> {
        Ok(body.collect().await.map_err(|error| self.body_error(&error))?.to_bytes())
    }

    /// Sends a request, reads the response and returns its headers. Fails if the response status is not `status`.
    pub(crate) async fn send_expecting(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
        status: StatusCode,
    ) -> Result<http::HeaderMap, Failure> {
        self.log_in_if_due().await?;
        let (parts, body) = self.send(method, path, headers, body).await?.into_parts();
        let text = self.read_body(body).await?;
        if parts.status != status {
            return Err(self.status_error(method, path, parts.status, &text));
        }
        Ok(parts.headers)
    }

    /// Sends a GET, passes each body chunk to `on_chunk`, and returns the body length. Fails on any status but 200.
    pub(crate) async fn get(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        mut on_chunk: impl FnMut(&Bytes),
    ) -> Result<u64, Failure> {
        self.log_in_if_due().await?;
        let (parts, mut body) = self.send("GET", path, headers, empty()).await?.into_parts();
        if parts.status != StatusCode::OK {
            let text = self.read_body(body).await?;
            return Err(self.status_error("GET", path, parts.status, &text));
        }
        let mut length = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| self.body_error(&error))?;
            if let Some(chunk) = frame.data_ref() {
                length += chunk.len() as u64;
                on_chunk(chunk);
            }
        }
        Ok(length)
    }

    fn body_error(&self, error: &dyn std::error::Error) -> Failure {
        connection_error(&self.target, &format!("cannot read the response body: {error}"))
    }

    fn status_error(&self, method: &str, path: &str, status: StatusCode, text: &[u8]) -> Failure {
        let text = String::from_utf8_lossy(&text[..text.len().min(ERROR_BODY_BYTES_MAX)]).into_owned();
        let is_temporary = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        let exit = if is_temporary { Exit::Unavailable } else { Exit::Failed };
        let message = format!("{} returned {status} for {method} {path}", self.target.url());
        Failure::new(exit, message, LOG_HINT).with_details(vec![text.trim().to_owned()])
    }
}

fn connection_error(target: &Target, reason: &str) -> Failure {
    let message = format!("{}: {reason}", target.url());
    Failure::unavailable(message, "check the URL, or start the registry (`cluster-cli dev` starts a local cluster)")
}

pub(crate) fn empty() -> Body {
    Empty::new().boxed()
}

pub(crate) fn full(bytes: Bytes) -> Body {
    Full::new(bytes).boxed()
}

/// Builds a body from chunks without copying them.
pub(crate) fn chunked(chunks: Vec<Bytes>) -> Body {
    let frames = chunks.into_iter().map(|chunk| Ok(Frame::data(chunk)));
    StreamBody::new(futures_util::stream::iter(frames)).boxed()
}
