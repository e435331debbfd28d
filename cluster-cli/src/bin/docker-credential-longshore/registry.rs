//! Calls the single sign-on routes of a registry. Redirects are never followed.

use std::time::Duration;

use domain::query::escape;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::header::{CONNECTION, CONTENT_TYPE, ORIGIN, USER_AGENT};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use itertools::Itertools as _;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tls::{Client, HandshakeFailure, WebClient, WebError};

use crate::address::Origin;
use crate::failure::{Failure, PROGRAM};
use crate::store::{Credential, Login, now_ms};

const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const GET_TIMEOUT: Duration = Duration::from_secs(6);
/// The registry may have to call the issuer and wait for a quorum.
pub(crate) const POST_TIMEOUT: Duration = Duration::from_secs(30);
/// How many regions are tried for one renewal or logout.
pub(crate) const ATTEMPTS_MAX: u32 = 3;

#[derive(Deserialize)]
pub(crate) struct Info {
    pub(crate) service: String,
    pub(crate) issuers: Vec<String>,
}

#[derive(Deserialize)]
struct TokenResponse {
    username: String,
    secret: String,
    expires_in: u64,
    refresh_token: Option<String>,
    registries: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) error: String,
    error_description: Option<String>,
    /// Set if the issuer replaced the refresh token before the renewal failed.
    pub(crate) refresh_token: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Unreachable(String),
    #[error("its certificate is not trusted: {0}")]
    Untrusted(String),
    #[error("it does not use TLS")]
    NotTls,
    #[error("it did not answer like a Longshore registry with single sign-on (HTTP {0})")]
    Unexpected(StatusCode),
    #[error("{}", .0.error_description.as_ref().unwrap_or(&.0.error))]
    Refused(Refusal),
}

impl Error {
    pub(crate) fn login_failure(&self, origin: &Origin) -> Failure {
        let next_step = match self {
            Error::Unreachable(_) => "check the address, or log in at another region".to_owned(),
            Error::Untrusted(_) => "pass the registry's CA certificate with --ca-file".to_owned(),
            Error::NotTls => "enable TLS on the registry, because plain HTTP is allowed only on loopback".to_owned(),
            Error::Unexpected(_) => "check the address, and that any proxy forwards /console".to_owned(),
            Error::Refused(_) => format!("{} again", origin.advise("login")),
        };
        Failure::new(format!("cannot log in to {origin}: {self}"), next_step)
    }
}

impl From<WebError> for Error {
    fn from(error: WebError) -> Error {
        match error.cause().downcast_ref().and_then(tls::classify_handshake_error) {
            Some(HandshakeFailure::UntrustedCertificate) => Error::Untrusted(error.to_string()),
            Some(HandshakeFailure::NotTls) => Error::NotTls,
            None => Error::Unreachable(error.to_string()),
        }
    }
}

/// One region that has answered.
pub(crate) struct Registry {
    pub(crate) origin: Origin,
    web: WebClient<String>,
}

impl Registry {
    pub(crate) async fn connect(origin: &Origin, ca_pem: &str) -> Result<(Registry, Info), Error> {
        let tls = (!origin.is_plain).then(|| Client::for_registry(&origin.host, ca_pem)).transpose();
        let tls = tls.map_err(|error| Error::Untrusted(error.to_string()))?;
        let registry = Registry { origin: origin.clone(), web: WebClient::new(tls) };
        let info = registry.call("info", &[]).await?;
        Ok((registry, info))
    }

    /// Connects to the first region that answers and is not in `tried`, and adds it to that list.
    pub(crate) async fn connect_any(login: &Login, tried: &mut Vec<Origin>) -> Result<Registry, String> {
        let untried = login.origins().filter(|origin| !tried.contains(origin));
        let mut attempts: FuturesUnordered<_> =
            untried.map(|origin| async move { (origin, Registry::connect(origin, &login.ca_pem).await) }).collect();
        let mut reasons = Vec::new();
        while let Some((origin, result)) = attempts.next().await {
            match result {
                Ok((registry, info)) if info.service == login.service => {
                    tried.push(origin.clone());
                    return Ok(registry);
                }
                Ok(_) => reasons.push(format!("{} now belongs to another cluster", origin.host)),
                Err(error) => reasons.push(format!("{}: {error}", origin.host)),
            }
        }
        Err(reasons.join(", "))
    }

    /// Exchanges a login code or refresh token for a credential and the URLs of all regions.
    pub(crate) async fn exchange(&self, form: &[(&str, &str)]) -> Result<(Credential, Vec<String>), Error> {
        let issued_at_ms = now_ms();
        let TokenResponse { username, secret, expires_in, refresh_token, registries } =
            self.call("token", form).await?;
        let expires_at_ms = issued_at_ms.saturating_add(expires_in.saturating_mul(1000));
        let credential =
            Credential { username, secret, refresh_token, issued_at_ms, expires_at_ms, ..Credential::default() };
        Ok((credential, registries))
    }

    /// Sends a POST, or a GET if `form` is empty.
    async fn call<T: DeserializeOwned>(&self, route: &str, form: &[(&str, &str)]) -> Result<T, Error> {
        let (method, timeout) = if form.is_empty() { (Method::GET, GET_TIMEOUT) } else { (Method::POST, POST_TIMEOUT) };
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/console/sso/{route}", self.origin))
            .header(ORIGIN, self.origin.to_string())
            .header(USER_AGENT, PROGRAM)
            .header(CONNECTION, "close")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.iter().map(|(name, value)| format!("{name}={}", escape(value))).join("&"))
            .map_err(|error| Error::Unreachable(error.to_string()))?;
        let exchange = async {
            let (head, body) = self.web.send(request).await?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            let body = body.map_err(|_| Error::Unexpected(head.status))?.to_bytes();
            if head.status != StatusCode::OK {
                return Err(serde_json::from_slice(&body).map_or(Error::Unexpected(head.status), Error::Refused));
            }
            let json: &[u8] = if body.is_empty() { b"null" } else { &body };
            serde_json::from_slice(json).map_err(|_| Error::Unexpected(head.status))
        };
        let timed_out = |_| Error::Unreachable(format!("no response within {} s", timeout.as_secs()));
        tls::resolver::timeout(timeout, exchange).await.map_err(timed_out)?
    }
}

/// Ends a login in the cluster. A failure is only a warning, because logging out must also work offline.
pub(crate) async fn revoke(login: &Login, credential: &Credential) {
    let form = [("token", credential.refresh_token.as_deref().unwrap_or(&credential.secret))];
    let (mut tried, mut reason) = (Vec::new(), None);
    for _ in 0..ATTEMPTS_MAX {
        match Registry::connect_any(login, &mut tried).await {
            Ok(registry) => match registry.call::<IgnoredAny>("revoke", &form).await {
                Ok(_) => return,
                Err(error) => reason = Some(error.to_string()),
            },
            Err(unreachable) => {
                reason.get_or_insert(unreachable);
                break;
            }
        }
    }
    let problem = format!("the login was deleted from this machine, but not revoked: {}", reason.unwrap_or_default());
    Failure::new(problem, "if it may have been copied, ask an operator to run `cluster-cli sso logout USER`").warn();
}
