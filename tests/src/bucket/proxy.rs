//! A fault-injecting HTTP proxy between a region and its object store.
//!
//! Requests are signed, so headers and bodies pass unchanged unless a fault alters them. Bodies are streamed. Several
//! faults can be active at once, and a request gets the first one that applies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::balancer::Upstreams;
use crate::content::Random;

/// Longer than a node's read timeout of 10 s, so that the two do not race.
const STALL_DURATION: Duration = Duration::from_secs(11);
const RESPONSE_DELAY: Duration = Duration::from_millis(1200);
/// Limit on delayed deletions in flight. Further ones are dropped, as a network might drop them.
const DELAYED_DELETIONS_MAX: usize = 64;
/// Largest request body of a delayed deletion.
const DELETION_BYTES_MAX: usize = 1024 * 1024;
/// Part of the key of every object with which a node probes the store's capabilities.
const PROBE_KEYS: &str = "/tried/";
/// A node uses these objects whatever its clients do, so they are neither held nor counted.
fn is_bookkeeping(path: &str) -> bool {
    path.ends_with("/WATERMARK") || path.ends_with("/SCRUB")
}

/// A failure of the object store or of the network path to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Every connection closes without a response.
    Unreachable,
    /// 503, `SlowDown`.
    SlowDown,
    /// 403: the access key was revoked.
    Revoked,
    /// 403: the clock skew is too large.
    ClockSkew,
    /// The request hangs for eleven seconds, or until the fault is healed.
    Stalled,
    /// The request is never answered. The store executes every second one.
    Unanswered,
    /// The request takes 1.2 s longer.
    Delayed,
    /// The connection closes halfway through the request body, or through the response body if the request has none.
    Truncated,
    /// One bit of a downloaded object is flipped.
    CorruptDownload,
    /// One bit of an uploaded object is flipped.
    CorruptUpload,
    /// A multipart upload is created, but the response is lost.
    LostBegin,
    /// A multipart upload is completed, but the response is lost.
    LostComplete,
    /// HEAD requests get a 403, which the node does not retry.
    NoHeads,
    /// List requests get a 503.
    NoLists,
    /// A deletion loses its connection, and reaches the store at [`Proxy::deliver_deletions`].
    LateDeletions,
    /// A range response claims to be the entire object.
    NoRanges,
    /// 403: the credentials lack write permission.
    NoPuts,
    /// 403: the credentials lack permission to list multipart uploads.
    NoUploads,
}

/// The S3 operation that a request performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Operation {
    Get,
    Head,
    List,
    ListUploads,
    /// Uploads an object or a part.
    Put,
    CreateMultipart,
    CompleteMultipart,
    Delete,
    Other,
}

/// Selects requests to hold, so that a test can act on the node at exactly that point.
#[derive(Clone, Debug)]
pub struct HoldRule {
    pub operation: S3Operation,
    /// A substring of the object key. Capability probes are never held.
    pub key: String,
    /// If true, the store executes the request and only the response is held. Otherwise the store never receives it.
    pub should_execute: bool,
}

impl S3Operation {
    fn from_request(method: &Method, uri: &Uri) -> S3Operation {
        let query = uri.query().unwrap_or_default();
        let has = |name: &str| query.split('&').any(|pair| pair.split('=').next() == Some(name));
        match *method {
            Method::GET if has("list-type") => S3Operation::List,
            Method::GET if has("uploads") => S3Operation::ListUploads,
            Method::GET => S3Operation::Get,
            Method::HEAD => S3Operation::Head,
            Method::PUT => S3Operation::Put,
            Method::POST if has("uploads") => S3Operation::CreateMultipart,
            Method::POST if has("uploadId") => S3Operation::CompleteMultipart,
            Method::POST if has("delete") => S3Operation::Delete,
            Method::DELETE if !has("uploadId") => S3Operation::Delete,
            _ => S3Operation::Other,
        }
    }
}

impl Fault {
    fn applies_to(self, operation: S3Operation) -> bool {
        match self {
            Fault::Unreachable
            | Fault::SlowDown
            | Fault::Revoked
            | Fault::ClockSkew
            | Fault::Stalled
            | Fault::Unanswered
            | Fault::Delayed
            | Fault::Truncated => true,
            Fault::CorruptDownload | Fault::NoRanges => operation == S3Operation::Get,
            Fault::CorruptUpload | Fault::NoPuts => operation == S3Operation::Put,
            Fault::LostBegin => operation == S3Operation::CreateMultipart,
            Fault::LostComplete => operation == S3Operation::CompleteMultipart,
            Fault::NoHeads => operation == S3Operation::Head,
            Fault::NoLists => operation == S3Operation::List || operation == S3Operation::ListUploads,
            Fault::NoUploads => operation == S3Operation::ListUploads,
            Fault::LateDeletions => operation == S3Operation::Delete,
        }
    }
}

/// Request counters since the proxy started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyStats {
    pub requests: u64,
    /// List requests.
    pub lists: u64,
    /// Requests that had a fault injected.
    pub faulted: u64,
}

/// A running proxy for one store. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

/// Each fault with its probability per applicable request, in thousandths.
type ActiveFaults = Vec<(Fault, u64)>;

#[derive(Debug)]
struct Shared {
    store: String,
    faults: watch::Sender<ActiveFaults>,
    /// The flag is set once a request is being held.
    hold: watch::Sender<Option<(HoldRule, bool)>>,
    random: Mutex<Random>,
    /// Parts of the keys of archived objects.
    archived: Mutex<Vec<String>>,
    /// The end of a key that cannot be written.
    unwritable: Mutex<Option<&'static str>>,
    upstreams: Upstreams,
    delayed_deletions: Mutex<Vec<Request<Full<Bytes>>>>,
    requests: AtomicU64,
    lists: AtomicU64,
    listed_prefixes: Mutex<BTreeSet<String>>,
    faulted: AtomicU64,
    downloaded_bytes: AtomicU64,
}

impl Proxy {
    /// Listens on `at` (port 0 picks a free one) and forwards to `store`. Runs on the caller's Tokio runtime. `seed`
    /// drives all random choices.
    pub fn listen(at: SocketAddr, store: SocketAddr, seed: u64) -> io::Result<Proxy> {
        let listener = std::net::TcpListener::bind(at)?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            store: store.to_string(),
            faults: watch::Sender::default(),
            hold: watch::Sender::default(),
            random: Mutex::new(Random::new(seed)),
            archived: Mutex::default(),
            unwritable: Mutex::default(),
            upstreams: Upstreams::default(),
            delayed_deletions: Mutex::default(),
            requests: AtomicU64::new(0),
            lists: AtomicU64::new(0),
            listed_prefixes: Mutex::default(),
            faulted: AtomicU64::new(0),
            downloaded_bytes: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, shared.clone()));
        Ok(Proxy { address, shared, _tasks: tasks })
    }

    /// The address for a region to use as its bucket endpoint.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the active faults. Each has a probability per applicable request, in thousandths.
    pub fn set_faults(&self, faults: &[(Fault, u64)]) {
        self.shared.faults.send_replace(faults.to_vec());
    }

    /// Refuses to return the objects of a blob of at most 16 MiB, as S3 does for an archived object.
    pub fn archive(&self, digest: &str) {
        lock(&self.shared.archived).push(digest.trim_start_matches("sha256:").to_owned());
    }

    /// Refuses to write the keys that end with `suffix`, as MinIO does once an object has too many versions.
    pub fn refuse_writes(&self, suffix: Option<&'static str>) {
        *lock(&self.shared.unwritable) = suffix;
    }

    /// Holds matching requests from now on.
    pub fn hold(&self, hold: HoldRule) {
        self.shared.hold.send_replace(Some((hold, false)));
    }

    /// Waits until a request is being held.
    pub async fn await_held(&self) {
        self.shared.hold.subscribe().wait_for(|hold| matches!(hold, Some((_, true)))).await.ok();
    }

    /// Clears all faults and closes the connections of held requests.
    pub fn heal(&self) {
        self.set_faults(&[]);
        self.shared.hold.send_replace(None);
    }

    /// Sends the deletions that [`Fault::LateDeletions`] has held back to the store, and waits for its responses.
    pub async fn deliver_deletions(&self) {
        let deletions = std::mem::take(&mut *lock(&self.shared.delayed_deletions));
        let upstreams = Upstreams::default();
        for deletion in deletions {
            if let Ok(response) = upstreams.forward(&self.shared.store, deletion).await {
                drain(response.into_body()).await;
            }
        }
    }

    pub fn stats(&self) -> ProxyStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let Shared { requests, lists, faulted, .. } = &*self.shared;
        ProxyStats { requests: count(requests), lists: count(lists), faulted: count(faulted) }
    }

    /// The prefixes of all listings of objects.
    pub fn listed_prefixes(&self) -> BTreeSet<String> {
        lock(&self.shared.listed_prefixes).clone()
    }

    /// The total length of the objects and ranges that were requested, except those of capability probes.
    pub fn downloaded_bytes(&self) -> u64 {
        self.shared.downloaded_bytes.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, _)) = accepted {
                    connections.spawn(serve(shared.clone(), stream));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request| {
        let shared = shared.clone();
        async move { shared.handle(request).await }
    });
    // The service returns errors on purpose, to close the connection.
    http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
}

type ProxyResponse = Response<Either<FaultyBody, Full<Bytes>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// Counts a request and picks the fault to inject, if any.
    fn pick_fault(&self, operation: S3Operation, is_counted: bool) -> Option<Fault> {
        self.requests.fetch_add(is_counted.into(), Ordering::Relaxed);
        self.lists.fetch_add(u64::from(Fault::NoLists.applies_to(operation)), Ordering::Relaxed);
        let faults = self.faults.borrow();
        let is_triggered =
            |(fault, share): &&(Fault, u64)| fault.applies_to(operation) && lock(&self.random).below(1000) < *share;
        let picked = faults.iter().find(is_triggered).map(|(fault, _)| *fault);
        self.faulted.fetch_add(u64::from(is_counted && picked.is_some()), Ordering::Relaxed);
        picked
    }

    async fn handle(self: Arc<Shared>, request: Request<Incoming>) -> Result<ProxyResponse, io::Error> {
        let operation = S3Operation::from_request(request.method(), request.uri());
        if operation == S3Operation::List {
            let query = serde_urlencoded::from_str(request.uri().query().unwrap_or_default());
            let mut query: BTreeMap<String, String> = query.unwrap_or_default();
            lock(&self.listed_prefixes).insert(query.remove("prefix").unwrap_or_default());
        }
        let (hold, path) = (self.hold.borrow().clone(), request.uri().path());
        if let Some((HoldRule { operation: held, key, should_execute }, _)) = hold
            && held == operation
            && path.contains(&key)
            && !path.contains(PROBE_KEYS)
            && !is_bookkeeping(path)
        {
            return self.hold_request(request, should_execute).await;
        }
        if operation == S3Operation::Put && lock(&self.unwritable).is_some_and(|suffix| path.ends_with(suffix)) {
            return refuse(request, StatusCode::BAD_REQUEST, "MaxVersionsExceeded", "Too many versions.").await;
        }
        if operation == S3Operation::Get {
            if lock(&self.archived).iter().any(|key| path.contains(key.as_str())) {
                return refuse(request, StatusCode::FORBIDDEN, "InvalidObjectState", "The object is archived.").await;
            }
            // The request of a redirected client is not on the path between the node and the store.
            if request.uri().query().is_some_and(|query| query.contains("X-Amz-Signature")) {
                return self.forward(request, BodyFault::Intact, BodyFault::Intact).await;
            }
        }
        match self.pick_fault(operation, !is_bookkeeping(path)) {
            Some(fault) => self.inject(fault, request).await,
            None => self.forward(request, BodyFault::Intact, BodyFault::Intact).await,
        }
    }

    async fn inject(&self, fault: Fault, request: Request<Incoming>) -> Result<ProxyResponse, io::Error> {
        let random_offset = lock(&self.random).next();
        match fault {
            Fault::Unreachable => Err(io::Error::other("injected fault: store unreachable")),
            Fault::SlowDown | Fault::NoLists => {
                refuse(request, StatusCode::SERVICE_UNAVAILABLE, "SlowDown", "Please reduce your request rate.").await
            }
            Fault::Revoked => {
                let message = "The access key does not exist in our records.";
                refuse(request, StatusCode::FORBIDDEN, "InvalidAccessKeyId", message).await
            }
            Fault::NoHeads | Fault::NoPuts | Fault::NoUploads => {
                refuse(request, StatusCode::FORBIDDEN, "AccessDenied", "Access Denied.").await
            }
            Fault::NoRanges => {
                let mut response = self.forward(request, BodyFault::Intact, BodyFault::Intact).await?;
                if response.headers_mut().remove(http::header::CONTENT_RANGE).is_some() {
                    *response.status_mut() = StatusCode::OK;
                }
                Ok(response)
            }
            Fault::ClockSkew => {
                let message = "The difference between the request time and the server's time is too large.";
                refuse(request, StatusCode::FORBIDDEN, "RequestTimeTooSkewed", message).await
            }
            Fault::Stalled => {
                let mut faults = self.faults.subscribe();
                let healed = faults.wait_for(|faults| faults.iter().all(|(fault, _)| *fault != Fault::Stalled));
                tokio::time::timeout(STALL_DURATION, healed).await.ok();
                self.forward(request, BodyFault::Intact, BodyFault::Intact).await
            }
            Fault::Unanswered => self.leave_unanswered(request, random_offset.is_multiple_of(2)).await,
            Fault::Delayed => {
                tokio::time::sleep(RESPONSE_DELAY).await;
                self.forward(request, BodyFault::Intact, BodyFault::Intact).await
            }
            Fault::Truncated => match content_length(request.headers()) {
                0 => self.forward(request, BodyFault::Intact, BodyFault::Truncated).await,
                _ => self.forward(request, BodyFault::Truncated, BodyFault::Intact).await,
            },
            Fault::CorruptDownload => self.forward(request, BodyFault::Intact, BodyFault::Flipped(random_offset)).await,
            Fault::CorruptUpload => self.forward(request, BodyFault::Flipped(random_offset), BodyFault::Intact).await,
            Fault::LostBegin | Fault::LostComplete => {
                if let Ok(response) = self.forward(request, BodyFault::Intact, BodyFault::Intact).await {
                    drain(response.into_body()).await;
                }
                Err(io::Error::other("injected fault: response lost"))
            }
            Fault::LateDeletions => {
                self.delete_late(request).await;
                Err(io::Error::other("injected fault: deletion delayed"))
            }
        }
    }

    async fn forward(
        &self,
        request: Request<Incoming>,
        request_fault: BodyFault,
        response_fault: BodyFault,
    ) -> Result<ProxyResponse, io::Error> {
        let (head, body) = request.into_parts();
        let is_download = S3Operation::from_request(&head.method, &head.uri) == S3Operation::Get
            && !head.uri.path().contains(PROBE_KEYS)
            && !is_bookkeeping(head.uri.path());
        let body = FaultyBody::new(body, &head.headers, request_fault);
        let response =
            self.upstreams.forward(&self.store, Request::from_parts(head, body)).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        if is_download {
            self.downloaded_bytes.fetch_add(content_length(&head.headers), Ordering::Relaxed);
        }
        if matches!(response_fault, BodyFault::Truncated) && body.is_end_stream() {
            return Err(io::Error::other("injected fault: connection closed before an empty body"));
        }
        let body = FaultyBody::new(body, &head.headers, response_fault);
        Ok(Response::from_parts(head, Either::Left(body)))
    }

    /// Holds a request until the proxy is healed.
    async fn hold_request(&self, request: Request<Incoming>, should_execute: bool) -> Result<ProxyResponse, io::Error> {
        let mut changes = self.hold.subscribe();
        if should_execute {
            drain(self.forward(request, BodyFault::Intact, BodyFault::Intact).await?.into_body()).await;
        }
        self.hold.send_modify(|hold| hold.iter_mut().for_each(|(_, is_held)| *is_held = true));
        changes.wait_for(|hold| !matches!(hold, Some((_, true)))).await.ok();
        Err(io::Error::other("injected fault: request held"))
    }

    /// Ends when the node closes the connection.
    async fn leave_unanswered(
        &self,
        request: Request<Incoming>,
        should_execute: bool,
    ) -> Result<ProxyResponse, io::Error> {
        if should_execute {
            drain(self.forward(request, BodyFault::Intact, BodyFault::Intact).await?.into_body()).await;
        } else {
            drain(request.into_body()).await;
        }
        std::future::pending().await
    }

    async fn delete_late(&self, request: Request<Incoming>) {
        let (head, body) = request.into_parts();
        let Ok(body) = Limited::new(body, DELETION_BYTES_MAX).collect().await else { return };
        let mut delayed_deletions = lock(&self.delayed_deletions);
        if delayed_deletions.len() < DELAYED_DELETIONS_MAX {
            delayed_deletions.push(Request::from_parts(head, Full::new(body.to_bytes())));
        }
    }
}

fn content_length(headers: &HeaderMap) -> u64 {
    let length = headers.get(http::header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    length.unwrap_or(0)
}

async fn drain<B: Body + Unpin>(mut body: B) {
    while let Some(Ok(_)) = body.frame().await {}
}

/// Sends an S3 error response. Drains the request first, or the client would only see a closed connection.
async fn refuse(
    request: Request<Incoming>,
    status: StatusCode,
    code: &str,
    message: &str,
) -> Result<ProxyResponse, io::Error> {
    let has_body = request.method() != Method::HEAD;
    drain(request.into_body()).await;
    let text = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    let text = if has_body { text } else { String::new() };
    let response = Response::builder().status(status).header("content-type", "application/xml");
    response.body(Either::Right(Full::from(text))).map_err(io::Error::other)
}

/// A fault to inject into a body.
#[derive(Clone, Copy, Debug)]
enum BodyFault {
    Intact,
    /// The body fails halfway.
    Truncated,
    /// One bit is flipped. The random value selects the byte.
    Flipped(u64),
}

/// A streamed body with an optional fault.
struct FaultyBody {
    body: Incoming,
    /// Bytes to forward before failing.
    remaining: Option<u64>,
    /// Bytes to forward before the corrupted one.
    flip_offset: Option<u64>,
}

impl FaultyBody {
    fn new(body: Incoming, headers: &HeaderMap, fault: BodyFault) -> FaultyBody {
        let length = content_length(headers);
        match fault {
            BodyFault::Truncated => FaultyBody { body, remaining: Some(length / 2), flip_offset: None },
            BodyFault::Flipped(random_offset) if length > 0 => {
                FaultyBody { body, remaining: None, flip_offset: Some(random_offset % length) }
            }
            BodyFault::Intact | BodyFault::Flipped(_) => FaultyBody { body, remaining: None, flip_offset: None },
        }
    }
}

/// Flips the bit if it falls within `piece`. Otherwise subtracts the piece's length from the offset.
fn flip(piece: Bytes, flip_offset: &mut Option<u64>) -> Bytes {
    match flip_offset.map(|at| (at, usize::try_from(at).unwrap_or(usize::MAX))) {
        Some((_, at)) if at < piece.len() => {
            *flip_offset = None;
            let mut piece = BytesMut::from(piece);
            piece[at] ^= 1;
            piece.freeze()
        }
        Some((at, _)) => {
            *flip_offset = Some(at - piece.len() as u64);
            piece
        }
        None => piece,
    }
}

impl Body for FaultyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let this = self.get_mut();
        if this.remaining == Some(0) {
            return Poll::Ready(Some(Err(io::Error::other("injected fault: body truncated"))));
        }
        let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            end => return Poll::Ready(end.map(|frame| frame.map_err(io::Error::other))),
        };
        Poll::Ready(Some(Ok(frame.map_data(|mut piece| {
            if let Some(remaining) = &mut this.remaining {
                piece.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
                *remaining -= piece.len() as u64;
            }
            flip(piece, &mut this.flip_offset)
        }))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
