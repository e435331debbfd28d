//! The scan worker's requests to `/api/v1/scan` and `/v2`.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use domain::Digest;
use domain::query::escape;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use scans::protocol::{Claim, ClaimRequest, DatabaseCheck, Extension};
use serde_json::{Value, json};
use tls::{Client, Protocol, Url, WebBody, WebClient};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use super::args::ScanWorker;
use super::error::Error;
use crate::Failure;
use crate::options::{read_text, warn_about_secret};

/// Applies to a response's headers, and to each piece of a download. Longer than the registry's own timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a job waits for a node that restarts, or for a new leader.
const RETRY_PERIOD: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REDIRECTS_MAX: usize = 5;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const JSON: &str = "application/json";

pub(super) struct Registry {
    pub(super) url: Url,
    authorization: String,
    web: WebClient<Full<Bytes>>,
}

/// The path of a package set or of a database's archive.
pub(super) fn document_path(repository: &str, digest: &str) -> String {
    format!("/api/v1/scan/documents?repository={}&digest={}", escape(repository), escape(digest))
}

pub(super) fn parse_digest(text: &str) -> Result<Digest, Error> {
    Digest::parse(text).map_err(|error| Error::Failed(error.to_string()))
}

impl Registry {
    pub(super) fn all(options: &ScanWorker) -> Result<Vec<Registry>, Failure> {
        let text = read_text(&options.password_file)?;
        let secret = domain::text::first_line(&text);
        if secret.is_empty() {
            let message = format!("{} has no secret", options.password_file.display());
            return Err(Failure::usage(message, "save the output of `cluster-cli robot create scanner` in it"));
        }
        warn_about_secret("the password", secret);
        let tls = match &options.ca_file {
            Some(file) => Client::trusting_and_system(read_text(file)?.as_bytes(), Protocol::Http1)
                .map(Some)
                .map_err(|error| Failure::usage(format!("{}: {error}", file.display()), "pass a PEM file"))?,
            None => Client::system(Protocol::Http1).ok(),
        };
        let web = WebClient::new(tls);
        let authorization = credentials::basic_auth_header(&options.username, secret);
        let registry =
            |url: &Url| Registry { url: url.clone(), authorization: authorization.clone(), web: web.clone() };
        Ok(options.registries.iter().map(registry).collect())
    }

    pub(super) async fn claim(&self, request: &ClaimRequest) -> Result<Claim, Error> {
        let body = self.post("jobs/claim", JSON, json!(request).to_string().into()).await?;
        serde_json::from_slice(&body).map_err(|error| Error::Failed(format!("invalid response: {error}")))
    }

    pub(super) async fn extend(&self, extension: &Extension) -> Result<(), Error> {
        self.post("jobs/extend", JSON, json!(extension).to_string().into()).await.map(drop)
    }

    pub(super) async fn report_check(&self, check: &DatabaseCheck) -> Result<(), Error> {
        self.post("database/check", JSON, json!(check).to_string().into()).await.map(drop)
    }

    /// `body` is an encoded submission.
    pub(super) async fn submit(&self, body: Bytes) -> Result<(), Error> {
        retry(|| self.post("jobs/results", "application/octet-stream", body.clone())).await.map(drop)
    }

    /// Saves the response to a GET in `file`, and returns its length. It must have `digest`, and at most `bytes_max`.
    pub(super) async fn download(&self, path: &str, digest: Digest, file: &Path, bytes_max: u64) -> Result<u64, Error> {
        retry(|| self.download_once(path, digest, file, bytes_max)).await
    }

    async fn download_once(&self, path: &str, digest: Digest, file: &Path, bytes_max: u64) -> Result<u64, Error> {
        let mut body = self.get(path).await?;
        let mut file = tokio::fs::File::create(file).await?;
        let mut hasher = digest.algorithm().hasher();
        let mut length = 0;
        while let Some(frame) = timeout(RESPONSE_TIMEOUT, body.frame()).await.map_err(unavailable)? {
            let Ok(data) = frame.map_err(unavailable)?.into_data() else { continue };
            length += data.len() as u64;
            if length > bytes_max {
                return Err(Error::Failed(format!("{digest} is larger than the limit of {bytes_max} bytes")));
            }
            hasher.update(&data);
            file.write_all(&data).await?;
        }
        file.flush().await?;
        // Security control: scan-download-digest
        if digest.algorithm().finish(hasher) != digest {
            return Err(Error::Failed(format!("the download of {digest} has another digest")));
        }
        Ok(length)
    }

    /// Gets a manifest or a package set. The caller verifies it.
    pub(super) async fn read(&self, path: &str, bytes_max: usize) -> Result<Bytes, Error> {
        retry(|| async move { read_body(self.get(path).await?, bytes_max).await }).await
    }

    /// Follows the registry's redirects, which lead to a bucket or to another region.
    async fn get(&self, path: &str) -> Result<WebBody, Error> {
        let mut url = self.url.join(path).map_err(invalid_url)?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(Method::GET, &url, None, Bytes::new()).await?;
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            match location.filter(|_| response.status().is_redirection()) {
                Some(location) => url = url.join(location).map_err(invalid_url)?,
                None => return check_status(response).await,
            }
        }
        Err(Error::Failed(format!("the registry redirected more than {REDIRECTS_MAX} times")))
    }

    async fn post(&self, route: &str, content_type: &str, body: Bytes) -> Result<Bytes, Error> {
        let url = self.url.join(&format!("/api/v1/scan/{route}")).map_err(invalid_url)?;
        let response = self.send(Method::POST, &url, Some(content_type), body).await?;
        read_body(check_status(response).await?, RESPONSE_BYTES_MAX).await
    }

    async fn send(
        &self,
        method: Method,
        url: &Url,
        content_type: Option<&str>,
        body: Bytes,
    ) -> Result<Response<WebBody>, Error> {
        let mut request = Request::builder().method(method).uri(url.as_str());
        request = request.header(USER_AGENT, "longshore-scan-worker").header(ACCEPT, "*/*");
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        // Security control: scan-secret-origin
        if url.origin() == self.url.origin() {
            request = request.header(AUTHORIZATION, &self.authorization);
        }
        let request = request.body(Full::new(body)).map_err(invalid_url)?;
        timeout(RESPONSE_TIMEOUT, self.web.send(request)).await.map_err(unavailable)?.map_err(unavailable)
    }
}

async fn retry<T, F: Future<Output = Result<T, Error>>>(attempt: impl Fn() -> F) -> Result<T, Error> {
    let mut deadline = None;
    loop {
        let result = attempt().await;
        let is_unavailable = matches!(result, Err(Error::Unavailable(_)));
        if !is_unavailable || Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + RETRY_PERIOD) {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(format!("the registry did not respond: {error}"))
}

fn invalid_url(error: impl std::fmt::Display) -> Error {
    Error::Failed(format!("invalid URL: {error}"))
}

async fn read_body(body: WebBody, bytes_max: usize) -> Result<Bytes, Error> {
    let collected = timeout(RESPONSE_TIMEOUT, Limited::new(body, bytes_max).collect()).await.map_err(unavailable)?;
    Ok(collected.map_err(unavailable)?.to_bytes())
}

async fn check_status(response: Response<WebBody>) -> Result<WebBody, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    let body = read_body(response.into_body(), RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = body["message"].as_str().or(body["errors"][0]["message"].as_str()).unwrap_or("no reason given");
    let text = format!("{} (HTTP {})", scans::document::printable(message, 400), status.as_u16());
    Err(match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied(text),
        StatusCode::NOT_FOUND | StatusCode::CONFLICT => Error::Gone(text),
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Error::Invalid(text),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Error::Unavailable(text),
        _ => Error::Failed(text),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// The URL of a server, and a future that answers one request and returns it.
    async fn server(response: String) -> (Url, impl Future<Output = String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL");
        let serve = async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.expect("a complete request"));
            }
            stream.write_all(response.as_bytes()).await.expect("the client reads");
            String::from_utf8_lossy(&request).into_owned()
        };
        (url, serve)
    }

    #[tokio::test]
    async fn redirected_download_gets_no_secret_and_is_verified() {
        let (bucket_url, bucket) = server("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nwrong".to_owned()).await;
        let redirect = format!("HTTP/1.1 307 Moved\r\nlocation: {bucket_url}\r\ncontent-length: 0\r\n\r\n");
        let (url, node) = server(redirect).await;
        // This client ignores the proxies of the environment.
        let web = WebClient::pinned(None, ([127, 0, 0, 1], 0).into());
        let registry = Registry { url, authorization: "Basic secret".to_owned(), web };
        let file = tempfile::NamedTempFile::new().unwrap();
        let download = registry.download("/blob", domain::Algorithm::Sha256.digest(b"right"), file.path(), 5);
        let (result, to_node, to_bucket) = tokio::join!(download, node, bucket);
        assert!(matches!(result, Err(Error::Failed(_))), "{result:?}");
        assert!(to_node.contains("Basic secret") && !to_bucket.contains("Basic secret"));
    }
}
