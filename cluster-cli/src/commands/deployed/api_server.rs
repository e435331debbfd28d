//! Sends requests to the Kubernetes API server, with the pod's service account.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

use crate::Failure;
use crate::options::read_text;

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The attempts of a request while the server is busy, and while it fails.
const BUSY_ATTEMPTS_MAX: u32 = 10;
const FAILED_ATTEMPTS_MAX: u32 = 3;
const DELAY_MAX: Duration = Duration::from_secs(30);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Default, derive_more::Display)]
#[display("{message}")]
pub(super) struct ApiError {
    /// `None` if there was no usable response.
    pub(super) status: Option<StatusCode>,
    pub(super) retry_after: Option<Duration>,
    pub(super) message: String,
}

impl ApiError {
    pub(super) fn other(message: impl std::fmt::Display) -> ApiError {
        ApiError { message: message.to_string(), ..ApiError::default() }
    }

    /// The time until the next attempt, if one can help.
    fn retry_delay(&self, attempts: u32) -> Option<Duration> {
        let attempts_max = match self.status {
            Some(StatusCode::TOO_MANY_REQUESTS) => BUSY_ATTEMPTS_MAX,
            Some(status) if !status.is_server_error() => 1,
            _ => FAILED_ATTEMPTS_MAX,
        };
        let delay = self.retry_after.unwrap_or(Duration::from_secs(attempts.into()));
        (attempts < attempts_max).then_some(delay.min(DELAY_MAX))
    }
}

pub(super) trait ApiServer: Sync {
    /// One attempt. The path has no leading slash.
    fn get_once<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Value, ApiError>>;
}

/// Repeats the request while the server is busy or fails.
pub(super) async fn get(server: &dyn ApiServer, path: &str) -> Result<Value, ApiError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match server.get_once(path).await {
            Ok(value) => return Ok(value),
            Err(error) => match error.retry_delay(attempts) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(error),
            },
        }
    }
}

pub(super) struct InCluster {
    client: tls::WebClient<String>,
    url: String,
}

impl InCluster {
    pub(super) fn open() -> Result<InCluster, Failure> {
        let [Ok(host), Ok(port)] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(std::env::var) else {
            return Err(Failure::usage(
                "--in-cluster works only in a pod",
                "pipe the output of `kubectl get` to `-f -`",
            ));
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let trust = read_text(&Path::new(CREDENTIALS).join("ca.crt"))?;
        let trust = tls::Client::trusting(trust.as_bytes(), tls::Protocol::Http1);
        let trust = trust.map_err(|error| Failure::failed(format!("cannot use the cluster's CA: {error}"), ""))?;
        Ok(InCluster { client: tls::WebClient::direct(Some(trust)), url: format!("https://{host}:{port}") })
    }

    async fn exchange(&self, path: &str) -> Result<(http::response::Parts, bytes::Bytes), BoxError> {
        // The kubelet rotates the token.
        let token = read_text(&Path::new(CREDENTIALS).join("token")).map_err(|failure| failure.message)?;
        let request = Request::get(format!("{}/{path}", self.url));
        let request = request.header(AUTHORIZATION, format!("Bearer {}", token.trim())).body(String::new())?;
        let (head, body) = self.client.send(request).await?.into_parts();
        Ok((head, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
    }
}

impl ApiServer for InCluster {
    fn get_once<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Value, ApiError>> {
        Box::pin(async move {
            let exchanged = tls::resolver::timeout(RESPONSE_TIMEOUT, self.exchange(path)).await;
            let (head, body) = exchanged.map_err(ApiError::other)?.map_err(ApiError::other)?;
            let value = serde_json::from_slice::<Value>(&body);
            if head.status == StatusCode::OK {
                return value.map_err(ApiError::other);
            }
            let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let status = value.unwrap_or_default();
            Err(ApiError {
                status: Some(head.status),
                retry_after: tls::retry_after_s(&head.headers, now_s).map(Duration::from_secs),
                message: format!("{}: {:.300}", head.status, status["message"].as_str().unwrap_or_default()),
            })
        })
    }
}
