//! The HTTP transport of all drivers: deadlines, retries and checksums.

use std::fs;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_LENGTH, IF_NONE_MATCH};
use http::{HeaderValue, Method, StatusCode};
use http_body::{Body, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::retry::{Attempt, LastProgress};
use tls::{Client, Protocol, WebBody, WebClient};
use tokio::time::error::Elapsed;

use super::retries::{self, Patience};
use super::{BODY_BUFFERS, BucketConfig, COMPLETION_MAX, REQUEST_MAX};
use crate::bucket::file_part::FilePart;
use crate::bucket::interceptor::Interceptor;

/// Google and Cloudflare R2 accept one write a second to an object.
const THROTTLED_WRITE_PAUSE: Duration = Duration::from_millis(1100);
/// The time that each MiB of a long part may take.
const SLOWEST_MIB: Duration = Duration::from_secs(2);
/// A request does not time out within this time after it has sent a piece of its body.
const SENDING_GRACE: Duration = Duration::from_secs(30);
/// How long a failure is retried that probably comes from a wrong endpoint or a missing capability.
const DOUBTFUL_WINDOW: Duration = Duration::from_secs(2);
/// A refused retry does not end an unanswered completion. A probe's upload is small, and `join` waits for it.
const PROBE_COMPLETION_MAX: Duration = Duration::from_secs(15);

/// What earlier requests have shown about the server.
#[derive(Default)]
struct ServerHistory {
    has_responded: bool,
    last_large_write: Duration,
}

/// What the attempts of one request have achieved.
#[derive(Default)]
struct Activity {
    progress: LastProgress,
    last_piece_sent: Mutex<Option<Instant>>,
}

impl Activity {
    /// A timeout that waits for a body that is still moving, because many bodies may share a slow link.
    async fn within<T>(&self, deadline: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
        let mut work = pin!(work);
        let mut end = clock::now() + deadline;
        loop {
            let result = tokio::time::timeout_at(end, &mut work).await;
            let extended = self.last_piece_sent.lock().map(|sent| sent + SENDING_GRACE);
            match extended {
                Some(extended) if result.is_err() && extended > end => end = extended,
                _ => return result,
            }
        }
    }
}

/// Changes a request after the library has built and signed it.
type Hook = dyn Fn(HttpRequest) -> BoxFuture<'static, object_store::Result<HttpRequest>> + Send + Sync;

/// Sends the requests of `object_store` through the HTTP client of the `tls` crate.
#[derive(Clone, derive_more::Debug)]
#[debug("Connector")]
pub(super) struct Connector {
    http_client: WebClient<WebBody>,
    /// Keeps no connections. After one has gone silent, the pooled ones may be dead too.
    unpooled_client: WebClient<WebBody>,
    history: Arc<Mutex<ServerHistory>>,
    interceptor: Option<Arc<Interceptor>>,
    hook: Option<Arc<Hook>>,
    /// The only server that a test may reach. The credential providers of `object_store` use this connector too, so a
    /// driver that has lost its keys cannot fall back to a cloud's metadata service.
    #[cfg(test)]
    allowed_endpoint: Option<String>,
}

impl Connector {
    pub(super) fn new(config: &BucketConfig, interceptor: Option<Arc<Interceptor>>) -> Result<Connector, String> {
        let client = match &config.ca_file {
            Some(file) => {
                let pem = fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
                Some(Client::trusting(&pem, Protocol::Http1).map_err(|error| format!("{}: {error}", file.display()))?)
            }
            // A machine without a system trust store can still use plain HTTP.
            None => Client::system(Protocol::Http1).ok(),
        };
        let build = if config.is_restore_source { WebClient::<WebBody>::for_restore } else { WebClient::new };
        Ok(Connector {
            http_client: build(client.clone()),
            unpooled_client: build(client),
            history: Arc::default(),
            interceptor,
            hook: None,
            #[cfg(test)]
            allowed_endpoint: config.endpoint.clone(),
        })
    }

    /// The same connections, with every request passed through `hook`.
    pub(super) fn with_hook<F>(self, hook: impl Fn(HttpRequest) -> F + Send + Sync + 'static) -> Connector
    where
        F: Future<Output = object_store::Result<HttpRequest>> + Send + 'static,
    {
        Connector { hook: Some(Arc::new(move |request| Box::pin(hook(request)))), ..self }
    }

    fn deadline(&self, request: &HttpRequest) -> Duration {
        match (retries::is_completion(request), &self.interceptor) {
            (true, None) => COMPLETION_MAX,
            (true, Some(_)) => PROBE_COMPLETION_MAX,
            (false, _) => REQUEST_MAX.max(SLOWEST_MIB * (request.body().content_length() >> 20) as u32),
        }
    }

    /// True if the request must not be repeated while the server may be executing it. A probe's object is expendable.
    fn is_exclusive(&self, request: &HttpRequest) -> bool {
        retries::is_completion(request) && self.interceptor.is_none()
    }

    /// Errors have the kind `Unknown`, so that the library does not retry them again.
    async fn send(self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        #[cfg(test)]
        tests::require_endpoint(self.allowed_endpoint.as_deref(), request.uri())?;
        if !self.history.lock().has_responded {
            self.http_client.prepare(request.uri()).await;
        }
        let deadline = self.deadline(&request);
        close_after_conditional_write(&mut request);
        let mut policy = Patience::current().policy(&request, self.history.lock().last_large_write);
        // A probe counts the winners among its conditional creates, which some servers admit slowly.
        let is_counted = self.interceptor.is_some() && request.headers().contains_key(IF_NONE_MATCH);
        if is_counted || self.is_exclusive(&request) {
            policy.silence = 2 * deadline;
        }
        let activity = Arc::<Activity>::default();
        let started = clock::now();
        let attempts =
            policy.run(&activity.progress, |was_silent| self.attempt(&request, &activity, started, was_silent));
        let result = activity.within(deadline, attempts).await.unwrap_or_else(|elapsed| {
            tracing::warn!(
                code = "bucket_request_timed_out",
                method = %request.method(),
                path = request.uri().path(),
                wait = ?deadline,
                "object store request timed out"
            );
            Err(HttpError::new(HttpErrorKind::Timeout, elapsed))
        });
        result.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
    }

    async fn attempt(
        &self,
        request: &HttpRequest,
        activity: &Arc<Activity>,
        started: Instant,
        was_silent: bool,
    ) -> Attempt<Result<HttpResponse, HttpError>> {
        let is_probe = self.interceptor.is_some();
        let failed = |error: HttpError, is_doubtful: bool| {
            tracing::debug!(method = %request.method(), path = request.uri().path(), %error, "bucket attempt failed");
            if is_doubtful && started.elapsed() >= DOUBTFUL_WINDOW {
                Attempt::Unconfirmed(Err(error))
            } else {
                Attempt::Transient(Err(error))
            }
        };
        let is_exclusive = self.is_exclusive(request);
        // A pooled connection may be dead, which would look like a request that is being executed.
        let response = match self.exchange(request.clone(), activity, was_silent || is_exclusive).await {
            Ok(response) if is_exclusive && retries::is_gateway_failure(response.status()) => {
                let status = response.status().to_string();
                return Attempt::Final(Err(HttpError::new_boxed(HttpErrorKind::Interrupted, status.into())));
            }
            Ok(response) => response,
            Err(error) if is_exclusive && error.kind() == HttpErrorKind::Interrupted => {
                return Attempt::Final(Err(error));
            }
            Err(error) => {
                let is_unknown_server = error.kind() == HttpErrorKind::Connect && !self.history.lock().has_responded;
                return failed(error, is_probe || is_unknown_server);
            }
        };
        let status = response.status();
        let is_completion = retries::is_completion(request);
        if !status.is_success() || is_completion {
            let text = String::from_utf8_lossy(response.body());
            if retries::is_transient_response(status, &text) {
                let error = HttpError::new_boxed(HttpErrorKind::Unknown, format!("{status} {text:.2000}").into());
                return failed(error, is_probe && status == StatusCode::INTERNAL_SERVER_ERROR);
            }
        }
        // A server may refuse the duplicate of a write that it is still executing.
        let is_conflict = status == StatusCode::CONFLICT && !request.method().is_safe();
        let response = Ok(response.map(Into::into));
        if is_conflict || (is_completion && !status.is_success()) {
            Attempt::Unconfirmed(response)
        } else {
            Attempt::Final(response)
        }
    }

    async fn exchange(
        &self,
        mut request: HttpRequest,
        activity: &Arc<Activity>,
        needs_new_connection: bool,
    ) -> Result<http::Response<Bytes>, HttpError> {
        let mut client = &self.http_client;
        if needs_new_connection {
            client = &self.unpooled_client;
            request.headers_mut().insert(http::header::CONNECTION, HeaderValue::from_static("close"));
        }
        let started = clock::now();
        let is_write = !request.method().is_safe();
        let is_large = retries::is_large(&request);
        let response = client.send(attach_body(request, activity)).await.map_err(|error| {
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new(kind, error)
        })?;
        activity.progress.record();
        self.history.lock().has_responded = true;
        let (head, body) = response.into_parts();
        let bytes = read_body(body, &activity.progress)
            .await
            .map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
        if is_large && head.status.is_success() {
            self.history.lock().last_large_write = started.elapsed();
        }
        if is_write && head.status == StatusCode::TOO_MANY_REQUESTS {
            tokio::time::sleep(THROTTLED_WRITE_PAUSE).await;
        }
        Ok(http::Response::from_parts(head, bytes))
    }
}

/// Replaces the placeholder of a [`FilePart`], and makes a large body report its progress.
fn attach_body(mut request: HttpRequest, activity: &Arc<Activity>) -> http::Request<WebBody> {
    if !retries::is_large(&request) {
        return request.map(tls::web_body);
    }
    let length = HeaderValue::from(request.body().content_length());
    request.headers_mut().insert(CONTENT_LENGTH, length);
    let part = FilePart::of(&request);
    let (head, body) = request.into_parts();
    let activity = Arc::clone(activity);
    let mut frames = part.map_or_else(|| tls::web_body(body), FilePart::into_body).into_data_stream();
    let mut rest = Bytes::new();
    let pieces = stream::poll_fn(move |context| {
        while rest.is_empty() {
            match ready!(frames.poll_next_unpin(context)) {
                Some(Ok(bytes)) => rest = bytes,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        activity.progress.record();
        *activity.last_piece_sent.lock() = Some(clock::now());
        Poll::Ready(Some(Ok(Frame::data(rest.split_to(rest.len().min(retries::PIECE_BYTES))))))
    });
    http::Request::from_parts(head, tls::web_body(StreamBody::new(pieces)))
}

/// Keeps the connection of a conditional write out of the pool.
///
/// MinIO answers a failed precondition without reading the body, and then closes the connection without announcing it.
/// If hyper queues the next request just as it notices the close, that request is neither sent nor failed, and waits
/// for its whole deadline. Conditional writes are rare, so the extra connections cost little.
fn close_after_conditional_write(request: &mut HttpRequest) {
    let conditions = ["if-match", "if-none-match", "x-goog-if-generation-match"];
    if !request.method().is_safe() && conditions.iter().any(|name| request.headers().contains_key(*name)) {
        request.headers_mut().insert(http::header::CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Adds the checksum that all providers accept, for objects and for parts.
pub(super) async fn add_content_md5(mut request: HttpRequest) -> object_store::Result<HttpRequest> {
    if request.method() == Method::PUT {
        let mut md5 = Md5::new();
        if let Some(part) = FilePart::of(&request) {
            part.read(|bytes| md5.update(bytes))?;
        } else {
            // The clone shares its bytes.
            let mut body = request.body().clone();
            while let Some(frame) = body.frame().await {
                let frame =
                    frame.map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })?;
                md5.update(frame.into_data().unwrap_or_default());
            }
        }
        let value = HeaderValue::try_from(BASE64_STANDARD.encode(md5.finalize())).expect("base64 is ASCII");
        request.headers_mut().insert("content-md5", value);
    }
    Ok(request)
}

/// Buffers a response body. The largest are a range of a blob, a blob's chunk hashes and a page of a listing.
async fn read_body<B: Body<Data = Bytes> + Unpin>(mut body: B, progress: &LastProgress) -> Result<Bytes, B::Error> {
    let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
    let Some(length) = length.filter(|length| *length <= BODY_BUFFERS.block_bytes()) else {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            progress.record();
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        return Ok(bytes.into());
    };
    let mut block = BODY_BUFFERS.take_for(length);
    // Copy each frame while it is in the CPU cache. That also frees its buffer for the next frame.
    while let Some(frame) = body.frame().await {
        progress.record();
        block.add(&mut frame?.into_data().unwrap_or_default());
    }
    Ok(block.freeze())
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Connector {
    fn call<'service, 'future>(
        &'service self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'service: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let request = match &self.hook {
                Some(hook) => hook(request).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?,
                None => request,
            };
            match &self.interceptor {
                Some(interceptor) => interceptor.forward(request, |request| self.clone().send(request)).await,
                None => self.clone().send(request).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use futures_util::FutureExt as _;
    use http::Uri;
    use test_support::ports::Ports;

    use object_store::client::HttpRequestBody;

    use super::*;

    /// Refuses a request to any other host or port than the endpoint's, and every request if there is no endpoint.
    pub(super) fn require_endpoint(endpoint: Option<&str>, request: &Uri) -> Result<(), HttpError> {
        let server = |uri: &Uri| {
            let default_port = if uri.scheme_str() == Some("http") { 80 } else { 443 };
            (uri.host().map(str::to_ascii_lowercase), uri.port_u16().unwrap_or(default_port))
        };
        if endpoint.and_then(|url| url.parse().ok()).is_some_and(|endpoint| server(&endpoint) == server(request)) {
            return Ok(());
        }
        let reason = format!("a test may reach only its bucket's endpoint, not {:?}", server(request));
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::new(io::ErrorKind::PermissionDenied, reason)))
    }

    #[test]
    fn only_the_host_and_port_of_the_endpoint_are_allowed_in_tests() {
        let is_allowed = |endpoint, url: &str| require_endpoint(endpoint, &url.parse().unwrap()).is_ok();
        let endpoint = Some("https://Store.example.com:443/account");
        assert!(is_allowed(endpoint, "https://store.example.com/account/registry?list-type=2"));
        for other in ["https://store.example.com:8443/", "http://store.example.com/", "https://192.0.2.1/"] {
            assert!(!is_allowed(endpoint, other), "{other}");
        }
        assert!(!is_allowed(None, "https://store.example.com/"));
    }

    #[tokio::test]
    async fn connector_dials_nothing_but_the_endpoint_in_tests() {
        let (endpoint, other) = (Ports::reserve(1), TcpListener::bind("127.0.0.1:0").unwrap());
        let allowed_endpoint = Some(format!("http://{}", endpoint.address(0)));
        let connector = Connector { allowed_endpoint, ..Connector::new(&BucketConfig::default(), None).unwrap() };
        let get = |address| {
            connector.call(http::Request::get(format!("http://{address}/")).body(HttpRequestBody::empty()).unwrap())
        };
        assert!(get(endpoint.address(0)).await.unwrap_err().to_string().contains("refused"));
        assert!(matches!(get(other.local_addr().unwrap()).now_or_never(), Some(Err(_))));
        other.set_nonblocking(true).unwrap();
        assert_eq!(other.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn connection_is_not_reused_after_a_conditional_write() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // Accepts one connection, and answers every request on it.
        std::thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            drop(listener);
            for _ in BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty) {
                (&stream).write_all(b"HTTP/1.1 412 Precondition Failed\r\ncontent-length: 0\r\n\r\n").unwrap();
            }
        });
        let allowed_endpoint = Some(url.clone());
        let connector = Connector { allowed_endpoint, ..Connector::new(&BucketConfig::default(), None).unwrap() };
        let put = || http::Request::put(&url).header("if-none-match", "*").body(HttpRequestBody::empty()).unwrap();
        assert_eq!(connector.call(put()).await.unwrap().status(), StatusCode::PRECONDITION_FAILED);
        let second = connector.exchange(put(), &Arc::default(), false).await;
        assert!(second.is_err(), "the second request used the first connection");
    }

    #[tokio::test(start_paused = true)]
    async fn request_times_out_only_after_its_body_has_stopped_moving() {
        let activity = Activity::default();
        let send = async |pieces| {
            for _ in 0..pieces {
                tokio::time::sleep(SENDING_GRACE / 2).await;
                *activity.last_piece_sent.lock() = Some(clock::now());
            }
        };
        assert!(activity.within(REQUEST_MAX, send(20)).await.is_ok());
        let stalled = send(20).then(|()| std::future::pending::<()>());
        assert!(activity.within(REQUEST_MAX, stalled).await.is_err());
    }

    #[test]
    fn only_completing_an_upload_gets_the_long_deadline() {
        let connector = Connector::new(&BucketConfig::default(), None).unwrap();
        for (method, uri, expected) in [
            (Method::POST, "/a?uploadId=1", COMPLETION_MAX),
            (Method::PUT, "/a?comp=blocklist", COMPLETION_MAX),
            (Method::PUT, "/a?partNumber=1&uploadId=1", REQUEST_MAX),
            (Method::POST, "/a?uploads=", REQUEST_MAX),
        ] {
            let request = http::Request::builder().method(method).uri(uri).body(HttpRequestBody::empty()).unwrap();
            assert_eq!(connector.deadline(&request), expected, "{uri}");
        }
    }
}
