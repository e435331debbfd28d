//! Sends requests under the address rules, and follows redirects without passing credentials to another origin.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method};
use parking_lot::Mutex;
use runtime::clock;
use tls::{Protocol, Url, WebBody, WebClient, WebError};
use tokio::sync::OnceCell;

use crate::egress::Egress;
use crate::endpoint::NodeSettings;
use crate::error::{Error, ErrorKind};
use crate::response::Response;
use crate::throttle::Class;
use crate::usage::Usage;

const REDIRECTS_MAX: usize = 10;

/// A header that proves a login.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(crate) header: &'static str,
    pub(crate) value: String,
    /// Strings that must not appear in errors.
    pub(crate) secrets: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    pub(crate) credential: Option<Credential>,
    pub(crate) class: Class,
    /// The request is repeated after a short rate limit.
    pub(crate) waits_for_limit: bool,
}

impl Request {
    pub(crate) fn new(method: Method, url: Url) -> Request {
        Request {
            method,
            url,
            headers: Vec::new(),
            body: Bytes::new(),
            credential: None,
            class: Class::Other,
            waits_for_limit: true,
        }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Request {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn linearizable(self) -> Request {
        self.header("longshore-consistency", "strict")
    }

    pub(crate) fn body(self, media_type: &str, body: Bytes) -> Request {
        let request = self.header("content-type", media_type).header("content-length", body.len());
        Request { body, ..request }
    }

    pub(crate) fn authorization(&self) -> Option<&str> {
        self.credential.as_ref().map(|credential| credential.value.as_str())
    }

    pub(crate) fn has_token(&self) -> bool {
        self.authorization().is_some_and(|value| value.starts_with("Bearer "))
    }

    pub(crate) fn secrets(&self) -> &[String] {
        self.credential.as_ref().map_or(&[], |credential| &credential.secrets)
    }
}

pub(crate) struct Transport {
    pub(crate) egress: Arc<Egress>,
    pub(crate) timeout: Duration,
    pub(crate) usage: Arc<Mutex<Usage>>,
    ca_bundle: String,
    via: String,
    /// Built on first use: for HTTP, and for HTTPS.
    clients: [OnceCell<WebClient<WebBody>>; 2],
}

impl Transport {
    pub(crate) fn new(egress: Egress, ca_bundle: String, node: &NodeSettings) -> Transport {
        let (egress, via) = (Arc::new(egress), node.via.clone());
        Transport { egress, timeout: node.timeout, usage: Arc::default(), ca_bundle, via, clients: Default::default() }
    }

    /// Returns the final response, whatever its status.
    pub(crate) async fn send(&self, request: &Request) -> Result<Response, Error> {
        // This leaves time for the GET that replaces an unanswered HEAD.
        let timeout = if request.method == Method::HEAD { self.timeout / 3 } else { self.timeout };
        let result = tls::resolver::timeout(timeout, Box::pin(self.follow_redirects(request))).await;
        result.map_err(|_| timed_out(&request.url, timeout))?
    }

    async fn follow_redirects(&self, request: &Request) -> Result<Response, Error> {
        let (mut url, mut is_foreign) = (request.url.clone(), false);
        for _ in 0..=REDIRECTS_MAX {
            let mut response = self.send_once(request, &url, is_foreign, None).await?;
            let status = response.status.as_u16();
            if !matches!(status, 301..=303 | 307 | 308) {
                return Ok(response);
            }
            url = response.location()?;
            // Stays set, so that another server cannot direct an authenticated request back to the registry.
            is_foreign |= url.origin() != request.url.origin();
            // GHCR has no referrers API, and refers to a page of its web site instead.
            if request.class == Class::Referrers && status == 303 && is_foreign {
                return Ok(response);
            }
            if !request.method.is_safe() && (is_foreign || status == 303) {
                let what = format!("redirected a {} to {}", request.method, url.origin().ascii_serialization());
                return Err(response.error(ErrorKind::Misconfigured, what).with_advice("use the final address"));
            }
            response.drain().await;
        }
        let message = format!("{} sent more than {REDIRECTS_MAX} redirects for one request", request.url.authority());
        Err(Error::new(ErrorKind::Invalid, message))
    }

    /// Sends `request` to `url`, with `stream` as its body if there is one. The caller sets the deadline.
    pub(crate) async fn send_once(
        &self,
        request: &Request,
        url: &Url,
        is_foreign: bool,
        stream: Option<WebBody>,
    ) -> Result<Response, Error> {
        self.egress.check_url(url)?;
        let is_encrypted = url.scheme() == "https";
        let web = self.clients[usize::from(is_encrypted)].get_or_try_init(|| self.build(is_encrypted)).await?;
        let head = self.head(request, url, is_foreign).map_err(|error| {
            Error::new(ErrorKind::Invalid, format!("cannot build a request to {}: {error}", url.authority()))
        })?;
        let send = |body: WebBody| {
            let counters = &mut self.usage.lock().counters;
            counters.requests += 1;
            counters.bytes_sent += request.body.len() as u64;
            web.send(head.clone().map(|()| body))
        };
        let is_repeatable = stream.is_none() && request.method.is_safe();
        let result = match send(
            stream.unwrap_or_else(|| tls::web_body(http_body_util::Full::new(request.body.clone()))),
        )
        .await
        {
            // The server may have closed a pooled connection just as the request was sent.
            Err(error) if is_repeatable && !error.is_connect() => send(WebBody::default()).await,
            result => result,
        };
        let (head, body) = result.map_err(|error| describe_failure(url, &error))?.into_parts();
        tracing::debug!(host = url.authority(), method = %request.method, status = %head.status, "remote request");
        let (url, timeout, usage) = (url.clone(), self.timeout, self.usage.clone());
        if !is_foreign && url.path().starts_with("/v2/") {
            usage.lock().record_budget(&head.headers, clock::now());
        }
        Ok(Response { status: head.status, headers: head.headers, body, url, is_foreign, timeout, usage })
    }

    fn head(&self, request: &Request, url: &Url, is_foreign: bool) -> Result<http::Request<()>, http::Error> {
        let mut head = http::Request::builder().method(&request.method).uri(url.as_str());
        head = head.header("user-agent", "longshore").header("accept-encoding", "identity");
        if !self.via.is_empty() {
            head = head.header("via", &self.via);
        }
        if let Some(credential) = request.credential.as_ref().filter(|_| !is_foreign) {
            let mut value = HeaderValue::from_bytes(credential.value.as_bytes())?;
            value.set_sensitive(true);
            head = head.header(credential.header, value);
        }
        request.headers.iter().fold(head, |head, (name, value)| head.header(*name, value)).body(())
    }

    async fn build(&self, is_encrypted: bool) -> Result<WebClient<WebBody>, Error> {
        let (bundle, egress) = (self.ca_bundle.clone(), self.egress.clone());
        let load = move || match bundle.as_bytes() {
            [] => tls::Client::system(Protocol::Http1),
            pem => tls::Client::trusting_and_system(pem, Protocol::Http1),
        };
        let tls = runtime::spawn_blocking(move || is_encrypted.then(load).transpose()).await;
        let tls = tls.map_err(|error| Error::new(ErrorKind::Unavailable, error))?;
        let tls = tls.map_err(|error| Error::new(ErrorKind::Misconfigured, error))?;
        Ok(WebClient::with_resolver(tls, move |host, route| {
            let (egress, host) = (egress.clone(), host.to_owned());
            Box::pin(async move { egress.resolve(&host, route, is_encrypted).await })
        }))
    }
}

pub(crate) fn timed_out(url: &Url, timeout: Duration) -> Error {
    Error::new(ErrorKind::Unavailable, format!("{} did not answer within {timeout:?}", url.authority()))
}

fn describe_failure(url: &Url, error: &WebError) -> Error {
    let inner = error.cause().downcast_ref().and_then(io::Error::get_ref);
    if let Some(blocked) = inner.and_then(|inner| inner.downcast_ref::<Error>()) {
        return blocked.clone();
    }
    let error = Error::new(ErrorKind::Unavailable, format!("cannot reach {}: {error}", url.authority()));
    if error.message.contains("UnknownIssuer") {
        error.with_advice("if it uses a private CA, pass the CA's certificate with --ca-file")
    } else if error.message.contains("InvalidContentType") {
        error.with_advice("if it does not use TLS, use an http:// URL with --allow-http")
    } else {
        error
    }
}
