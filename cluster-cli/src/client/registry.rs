//! Sends admin requests to the registry's port, with the login of an account. Redirects are never followed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use proto::rpc::{Call, Tunnel};
use serde_json::Value;
use tls::{HandshakeFailure, Url, WebBody, WebClient, WebError};
use tokio::sync::Mutex;
use tonic::{Code, Status};

use super::secrets::{self, Credentials};
use super::{Endpoints, endpoint_failure, is_url, older_node, plaintext, with_hint};
use crate::failure::{Exit, Failure};
use crate::keys::{AccountLogin, ConfigDirectory, SecretSource};
use crate::value_parsers::host_port;

/// Unlike on the peer port, a deadline includes the connection and the check of a password.
pub(super) const DEADLINE_MIN: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const PROTOBUF: &str = "application/x-protobuf";
const UNKNOWN_OUTCOME_HINT: &str = "retry; if the command makes a change, first check whether it took effect";

/// Parses a registry's address as `SCHEME://HOST[:PORT]`, and drops any path.
pub(crate) fn registry_url(text: &str) -> Result<String, String> {
    let text = text.trim().trim_start_matches("oci://");
    let url = Url::parse(&if text.contains("://") { text.to_owned() } else { format!("https://{text}") }).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && url.username().is_empty());
    Ok(url.ok_or("expected a URL such as https://registry.example.com")?.origin().ascii_serialization())
}

/// The `http://` URL of an address on this machine that was typed without a scheme, as for docker.
pub(crate) fn plain_url(text: &str) -> Option<String> {
    let text = text.trim().trim_start_matches("oci://");
    registry_url(&format!("http://{text}")).ok().filter(|url| !is_url(text) && plaintext::is_loopback(host_of(url)))
}

/// Like [`registry_url`], but an address without a scheme also finds a login that was saved for plain HTTP.
pub(crate) fn saved_url(text: &str) -> Result<String, String> {
    plain_url(text).filter(|url| saved_login(url).is_some()).map_or_else(|| registry_url(text), Ok)
}

/// Parses `--endpoint`. Unless it starts with `https://`, it can be a peer address, and so needs a saved login.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    match saved_url(text) {
        Ok(url) if (is_url(text) && url.starts_with("https://")) || saved_login(&url).is_some() => Ok(url),
        _ => host_port(text),
    }
}

pub(crate) fn host_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, host)| host)
}

fn saved_login(url: &str) -> Option<AccountLogin> {
    ConfigDirectory::find().ok()?.load_login(url)
}

pub(crate) struct Registry {
    url: String,
    web: WebClient<Full<Bytes>>,
    source: SecretSource,
    credentials: Mutex<Credentials>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.url)
    }
}

impl Registry {
    pub(crate) async fn new(url: &str, AccountLogin { ca_pem, source }: AccountLogin) -> Result<Registry, Status> {
        let is_encrypted = url.starts_with("https://");
        if !is_encrypted && !plaintext::may_skip_tls(host_of(url)) {
            let hint = "use https://, or pass --insecure if you trust the network";
            return Err(with_hint(Code::InvalidArgument, "your login would be sent unencrypted", hint));
        }
        let tls = is_encrypted.then(|| tls::Client::for_registry(host_of(url), &ca_pem)).transpose();
        let web = WebClient::new(tls.map_err(|error| untrusted(url, &error))?);
        let credentials = secrets::obtain(&source, host_of(url)).await.map_err(|reason| logged_out(url, &reason))?;
        Ok(Registry { url: url.to_owned(), web, source, credentials: Mutex::new(credentials) })
    }

    /// Uses the saved login, or else that of docker. All calls of a process share the connection and the secret.
    pub(crate) async fn open(url: &str) -> Result<Arc<Registry>, Status> {
        static OPEN: Mutex<Vec<Arc<Registry>>> = Mutex::const_new(Vec::new());
        let mut open = OPEN.lock().await;
        if let Some(registry) = open.iter().find(|registry| registry.url == url) {
            return Ok(Arc::clone(registry));
        }
        let registry = Arc::new(Registry::new(url, saved_login(url).unwrap_or_default()).await?);
        open.push(Arc::clone(&registry));
        Ok(registry)
    }

    pub(crate) async fn secret(&self) -> Option<String> {
        self.credentials.lock().await.clone().map(|(_, secret)| secret)
    }

    /// Sends a GET, or a POST if there is a body.
    pub(crate) async fn json(&self, path: &str, body: Option<Value>) -> Result<Value, Status> {
        let body = body.map(|body| Bytes::from(body.to_string()));
        let exchange = async { read(self.send(path, "application/json", body).await?).await };
        let bytes = tls::resolver::timeout(DEADLINE_MIN, exchange).await.map_err(interrupted)??;
        serde_json::from_slice(&bytes).map_err(interrupted)
    }

    /// A token can expire during a long command, so a refusal is repeated if the source has a newer one.
    async fn send(&self, path: &str, media_type: &str, body: Option<Bytes>) -> Result<WebBody, Status> {
        let used = self.credentials.lock().await.clone();
        let mut response = self.send_as(&used, path, media_type, body.clone()).await?;
        if response.status() == StatusCode::UNAUTHORIZED
            && let Ok(newer @ Some(_)) = secrets::obtain(&self.source, host_of(&self.url)).await
            && newer != used
        {
            response = self.send_as(&newer, path, media_type, body).await?;
            *self.credentials.lock().await = newer;
        }
        let (head, body) = response.into_parts();
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if head.status == StatusCode::OK && header("content-type").starts_with(media_type) {
            return Ok(body);
        }
        let code = header("longshore-rpc-status").parse().ok().map(Code::from_i32);
        let error: Value = serde_json::from_slice(&read(body).await?).unwrap_or_default();
        let mut status = to_status(&self.url, head.status, code, &error);
        if used.is_none() && head.status == StatusCode::NOT_FOUND && code.is_some() {
            let hint = format!("you are not logged in; for private images, run `cluster-cli login {}`", self.url);
            status = with_hint(status.code(), status.message(), &hint);
        }
        Err(status)
    }

    async fn send_as(
        &self,
        account: &Credentials,
        path: &str,
        media_type: &str,
        body: Option<Bytes>,
    ) -> Result<Response<WebBody>, Status> {
        let url = format!("{}{path}", self.url);
        let mut request =
            if body.is_some() { Request::post(url).header(CONTENT_TYPE, media_type) } else { Request::get(url) };
        if let Some((name, secret)) = account {
            request = request.header(AUTHORIZATION, credentials::basic_auth_header(name, secret));
        }
        if let Some(body) = &body {
            // Some load balancers refuse an empty POST without it.
            request = request.header(http::header::CONTENT_LENGTH, body.len());
        }
        let request = request.header(USER_AGENT, "cluster-cli").body(Full::new(body.unwrap_or_default()));
        let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.web.send(request).await.map_err(|error| self.unanswered(&error))
    }

    fn unanswered(&self, error: &WebError) -> Status {
        // A reset connection is an outage here. Only an error of rustls is permanent.
        let cause = error.cause().downcast_ref::<std::io::Error>();
        let refusal = cause.filter(|cause| error.is_connect() && cause.kind() == std::io::ErrorKind::InvalidData);
        match refusal.and_then(tls::classify_handshake_error) {
            Some(HandshakeFailure::UntrustedCertificate) => untrusted(&self.url, error),
            Some(HandshakeFailure::NotTls) => {
                with_hint(Code::InvalidArgument, "this port does not use TLS", "check the port, or log in with http://")
            }
            None if error.is_connect() => {
                with_hint(Code::Unavailable, &error.to_string(), "check the address, or use another region")
            }
            None => interrupted(error),
        }
    }
}

impl Tunnel for Registry {
    fn unary(self: Arc<Self>, method: &'static str, request: Bytes) -> Call<Bytes> {
        Box::pin(async move { read(self.send(&format!("/api/v1/rpc/{method}"), PROTOBUF, Some(request)).await?).await })
    }

    fn streaming(self: Arc<Self>, method: &'static str, request: Bytes) -> Call<tonic::body::Body> {
        Box::pin(async move {
            self.send(&format!("/api/v1/rpc/{method}"), PROTOBUF, Some(request)).await.map(tonic::body::Body::new)
        })
    }
}

async fn read(body: WebBody) -> Result<Bytes, Status> {
    Ok(Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(interrupted)?.to_bytes())
}

/// The code rules out a failover, because the request may have had an effect.
fn interrupted(error: impl std::fmt::Display) -> Status {
    with_hint(Code::DeadlineExceeded, &format!("no complete response arrived: {error}"), UNKNOWN_OUTCOME_HINT)
}

fn untrusted(url: &str, error: &dyn std::fmt::Display) -> Status {
    let hint = format!("run `cluster-cli login {url} --ca-file FILE` with the registry's CA certificate");
    with_hint(Code::Unknown, &format!("cannot verify the certificate: {error}"), &hint)
}

fn logged_out(url: &str, reason: &str) -> Status {
    with_hint(Code::Unauthenticated, reason, &format!("run `cluster-cli login {url}` with valid credentials"))
}

/// Without a `code`, the answer comes from a proxy, another server or an older node.
fn to_status(url: &str, status: StatusCode, code: Option<Code>, error: &Value) -> Status {
    let unexpected = format!("the server answered with HTTP {status}, but not as Longshore's management API does");
    let message = error["message"].as_str().or(error["errors"][0]["message"].as_str()).unwrap_or(&unexpected);
    match (status.as_u16(), code) {
        (401, _) => logged_out(url, message),
        (_, Some(code)) => with_hint(code, message, error["hint"].as_str().unwrap_or_default()),
        (404, None) if error["code"] == "not_found" => older_node::refusal(),
        (429, None) => with_hint(Code::ResourceExhausted, message, "retry later"),
        (500.., None) => with_hint(Code::DeadlineExceeded, message, UNKNOWN_OUTCOME_HINT),
        _ => with_hint(Code::Unknown, message, "check the address, and that any proxy forwards /api"),
    }
}

impl Endpoints {
    /// True if commands run as a registry account, and false with an operator's key.
    pub(crate) fn is_registry(&self) -> bool {
        self.list.first().is_some_and(|endpoint| is_url(endpoint))
    }

    /// Reads a JSON route below `/api/v1`, from the first registry that is available.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        let hint = "run `cluster-cli login https://REGISTRY`";
        let mut result = Err(Failure::usage("this command needs the login of a registry account", hint));
        for url in self.list.iter().filter(|endpoint| is_url(endpoint)) {
            let reading = async { Registry::open(url).await?.json(&format!("/api/v1{path}"), None).await };
            result = reading.await.map_err(|status| endpoint_failure(url, &status));
            if !result.as_ref().is_err_and(|failure| failure.exit == Exit::Unavailable) {
                break;
            }
        }
        result
    }

    /// True for a registry account that has no role.
    pub(crate) async fn lacks_role(&self) -> Result<bool, Failure> {
        Ok(self.is_registry() && self.get("/whoami").await?["role"].is_null())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_registry_have_one_url() {
        for text in ["r.example.com", "HTTPS://R.example.com:443/console/", "oci://r.example.com/team/app"] {
            assert_eq!(registry_url(text).unwrap(), "https://r.example.com");
        }
        assert!(registry_url("ftp://r.example.com").is_err() && registry_url("https://a:b@r.example.com").is_err());
    }

    #[test]
    fn only_loopback_without_a_scheme_may_be_plain() {
        for (text, url) in [("127.0.0.1:5001", "http://127.0.0.1:5001"), ("oci://localhost/app", "http://localhost")] {
            assert_eq!(plain_url(text).as_deref(), Some(url));
        }
        for text in ["https://127.0.0.1:5001", "r.example.com:5001", "localhost.example.com", "192.0.2.4:5001"] {
            assert_eq!(plain_url(text), None, "{text}");
        }
    }

    #[test]
    fn error_of_a_proxy_allows_no_failover() {
        for status in [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT] {
            assert_eq!(to_status("", status, None, &Value::Null).code(), Code::DeadlineExceeded);
        }
    }
}
