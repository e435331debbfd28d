//! Forwards upload requests to the node that owns the session, with end-to-end flow control.
//!
//! The owner must respond within `owner_wait_max` before any change is sent. An unreachable owner therefore consumes
//! none of the client's body, and the request cannot take effect later.
//!
//! The body is sent only as far as the owner has given credit. Rejected bodies never cross the WAN, and a request that
//! waits or is paced does not use up the shared HTTP/2 window. Each credit also shows that the owner is alive, so the
//! timeouts apply to a silent owner, and not to an overloaded one.
//!
//! The owner commits at the end of the body. If the connection fails earlier, the owner rolls the session back and the
//! client gets a definite failure. If it fails later, the outcome is unknown. It is also unknown if a closing PUT fails
//! before its body is requested, because the owner can complete a retry without the body.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::TenantId;
use bytes::Bytes;
use consensus::{ChannelClass, RequestIdInterceptor};
use domain::{MemberName, NodeId, RepositoryName};
use futures_util::{Stream, StreamExt, stream};
use link::{CallKind, Links, Priority, Transfer};
use parking_lot::Mutex;
use proto::sessions::sessions_client::SessionsClient;
use proto::sessions::{BodyPart, Broken, End, SessionReply, body_part};
use runtime::clock::{self, Instant};
use runtime::trace::{Span, SpanKind};
use state::rows::Member;
use tokio::sync::watch;
use tonic::service::interceptor::InterceptedService;
use tonic::{Response, Status, Streaming};

use super::model::{BlobCommit, Body, CloseRequest, Error, Patch};
use super::session_id::SessionId;
use super::wire::{self, RequestHeader, SessionResponse};
use crate::fault::WriteFault;
use crate::read::MetadataClient;

/// Larger body chunks are split into messages of this size.
const MESSAGE_BYTES: usize = domain::limits::BULK_MESSAGE_BYTES;
/// How long the owner may be silent while it takes no bytes. Longer than the owner's session lock timeout.
const STALL_MAX: Duration = Duration::from_secs(15);
/// Timeout for the response after the full body was sent. The owner may have to rehash the blob and commit. It also
/// limits how long an owner that is alive may take no bytes.
const RESPONSE_WAIT_MAX: Duration = Duration::from_mins(5);
/// Timeout for the owner to request a closing PUT's body, or to respond without it. Covers the session lock wait and,
/// for a retry, the commit.
const BODY_REQUEST_WAIT_MAX: Duration = Duration::from_secs(45);
/// Longer than the owner's lock timeout for a cancellation.
const CANCEL_WAIT_MAX: Duration = Duration::from_secs(12);
/// Timeout for the owner when a closing PUT can succeed without it.
const SHORT_WAIT_MAX: Duration = Duration::from_millis(500);
/// The longest wait for the first response of an owner that is answering other requests meanwhile.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(10);

type Client = SessionsClient<InterceptedService<Transfer, RequestIdInterceptor>>;

/// When each owner last sent a credit for any request. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct OwnerActivity(Arc<Mutex<HashMap<NodeId, Instant>>>);

impl OwnerActivity {
    fn record(&self, node: NodeId) {
        self.0.lock().insert(node, clock::now());
    }

    /// Waits for the first response to a call. After `wait_max`, it continues only while the node shows signs of life.
    async fn first_response<T>(&self, node: NodeId, wait_max: Duration, call: impl Future<Output = T>) -> Option<T> {
        let started = clock::now();
        let mut call = std::pin::pin!(call);
        loop {
            let since = clock::now();
            if let Ok(response) = tokio::time::timeout(wait_max, &mut call).await {
                return Some(response);
            }
            let is_alive = self.0.lock().get(&node).is_some_and(|heard| *heard > since);
            if !is_alive || started.elapsed() >= BUSY_WAIT_MAX {
                return None;
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct RemoteSessions {
    node: NodeId,
    activity: OwnerActivity,
    client: Client,
    /// Uses the link to the owner, unless that is broken.
    body_client: Client,
    wait_max: Duration,
    local_member: MemberName,
    owner: Member,
}

impl RemoteSessions {
    /// False if strict residency keeps the repository's blobs out of the node's region.
    pub(super) fn may_receive(&self, metadata: &MetadataClient, repository: &RepositoryName) -> bool {
        metadata.reads.zones().is_ok_and(|zones| zones.of(repository.as_str()).permits(self.owner.region))
    }

    /// `wait_max` is the timeout for the node's first response.
    pub(super) fn new(
        metadata: &MetadataClient,
        links: &Links,
        node: NodeId,
        owner: Member,
        wait_max: Duration,
        activity: &OwnerActivity,
    ) -> Option<Self> {
        let transfer = links.transfer(node, CallKind::Upload, Priority::Urgent)?;
        let plain = transfer.clone().bypassing_link(metadata.peers.channel(node, ChannelClass::Forward)?);
        let connect = |transfer| SessionsClient::new(InterceptedService::new(transfer, RequestIdInterceptor));
        let client = connect(plain);
        let has_link = metadata.peers.detours(node).is_empty();
        Some(RemoteSessions {
            body_client: if has_link { connect(transfer) } else { client.clone() },
            node,
            activity: activity.clone(),
            client,
            wait_max,
            owner,
            local_member: metadata.member().name,
        })
    }

    /// Shortens the timeout for a request that can succeed without the owner.
    pub(super) fn with_short_timeout(self) -> Self {
        RemoteSessions { wait_max: self.wait_max.min(SHORT_WAIT_MAX), ..self }
    }

    fn unreachable(&self) -> Error {
        Error::OwnerUnreachable { member: self.local_member.clone(), owner: self.owner.name.clone() }
    }

    /// Chooses the client's error according to how much of the request was sent.
    fn client_error(&self, error: Error, progress: &SendProgress) -> Error {
        match error {
            Error::OwnerUnreachable { .. } if progress.may_have_taken_effect() => WriteFault::OutcomeUnknown.into(),
            // The owner's read timed out, although the client's connection was intact.
            Error::Body { .. } if !progress.may_have_taken_effect() => self.unreachable(),
            other => other,
        }
    }

    fn span(&self) -> Span {
        let mut span = Span::child("forward upload", SpanKind::Client);
        span.set_text("longshore.peer.region", &self.owner.region_name);
        span
    }

    /// Makes a unary call. A timeout or transport error means that the owner is unreachable.
    async fn call_unary(
        &self,
        call: impl Future<Output = tonic::Result<Response<SessionReply>>> + Send,
    ) -> Result<SessionResponse, Error> {
        let call = self.span().run(call, |result| result.is_err().then_some("unreachable"));
        match self.activity.first_response(self.node, self.wait_max, call).await {
            Some(Ok(response)) => decode_reply(response.into_inner()),
            Some(Err(status)) => {
                tracing::debug!(
                    peer = %self.owner.region_name,
                    peer_member = %self.owner.name,
                    error = %status,
                    "request to upload session owner failed"
                );
                Err(self.unreachable())
            }
            None => Err(self.unreachable()),
        }
    }

    /// Makes a streaming call and aborts it if the owner stalls.
    async fn call_streaming(
        &self,
        call: impl Future<Output = tonic::Result<Response<Streaming<SessionReply>>>> + Send,
        credit: watch::Sender<u64>,
        progress: &SendProgress,
    ) -> Result<SessionResponse, Error> {
        let response = async { self.await_reply(call.await?.into_inner(), credit, progress).await };
        let response = self.span().run(response, |result| result.is_err().then_some("unreachable"));
        tokio::select! {
            result = response => match result {
                Ok(reply) => decode_reply(reply),
                Err(status) => {
                    tracing::debug!(
                        peer = %self.owner.region_name,
                        peer_member = %self.owner.name,
                        error = %status,
                        "forwarding request body to upload session owner failed"
                    );
                    Err(self.unreachable())
                }
            },
            () = progress.stalled() => Err(self.unreachable()),
        }
    }

    /// Passes the owner's credits on to the body, and returns the final reply.
    async fn await_reply(
        &self,
        mut replies: Streaming<SessionReply>,
        credit: watch::Sender<u64>,
        progress: &SendProgress,
    ) -> Result<SessionReply, Status> {
        while let Some(reply) = replies.message().await? {
            let Some(granted) = wire::read_credit(&reply) else { return Ok(reply) };
            credit.send_replace(granted);
            progress.record_heartbeat();
            self.activity.record(self.node);
        }
        Err(Status::unavailable("reply stream ended without a result"))
    }

    /// Moves a session with all its bytes to this remote node.
    pub(super) async fn adopt(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        tenant: TenantId,
        patch: Patch,
    ) -> Result<u64, Error> {
        let header = RequestHeader { tenant, ..RequestHeader::new(id.key, repository, patch.chunk) };
        let (parts, credit, progress) = encode_request(&header, Some(patch.body));
        self.send_bytes(self.body_client.clone().adopt(parts), credit, &progress).await
    }

    /// A call that adds bytes to a session. Returns the new offset.
    async fn send_bytes(
        &self,
        call: impl Future<Output = tonic::Result<Response<Streaming<SessionReply>>>> + Send,
        credit: watch::Sender<u64>,
        progress: &SendProgress,
    ) -> Result<u64, Error> {
        let call = async {
            let result = self.activity.first_response(self.node, self.wait_max, call).await;
            result.unwrap_or_else(|| Err(Status::deadline_exceeded("no response from the session owner")))
        };
        match self.call_streaming(call, credit, progress).await {
            Ok(SessionResponse::Offset(offset)) => Ok(offset),
            Ok(SessionResponse::Recorded(_) | SessionResponse::Cancelled(_)) => Err(unexpected()),
            Err(error) => Err(self.client_error(error, progress)),
        }
    }

    pub(super) async fn status(&self, id: SessionId, repository: &RepositoryName) -> Result<u64, Error> {
        let mut client = self.client.clone();
        match self.call_unary(client.status(wire::session_request(id.key, repository))).await? {
            SessionResponse::Offset(offset) => Ok(offset),
            SessionResponse::Recorded(_) | SessionResponse::Cancelled(_) => Err(unexpected()),
        }
    }

    pub(super) async fn append(&self, id: SessionId, repository: &RepositoryName, patch: Patch) -> Result<u64, Error> {
        let Patch { chunk, length, budget, body } = patch;
        let is_patient = budget.is_patient();
        let header = RequestHeader { body_length: length, is_patient, ..RequestHeader::new(id.key, repository, chunk) };
        let (parts, credit, progress) = encode_request(&header, Some(body));
        self.send_bytes(self.body_client.clone().append(parts), credit, &progress).await
    }

    pub(super) async fn close(
        &self,
        id: SessionId,
        repository: &RepositoryName,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let CloseRequest { digest, chunk, length, budget, body, actor } = request;
        // The owner may record a complete session as soon as the request arrives, so check first that it is reachable.
        self.status(id, repository).await?;
        let header = RequestHeader {
            digest: Some(digest),
            actor,
            body_length: length,
            is_patient: budget.is_patient(),
            ..RequestHeader::new(id.key, repository, chunk)
        };
        let (parts, credit, progress) = encode_request(&header, body);
        let mut client = self.body_client.clone();
        match self.call_streaming(client.close(parts), credit, &progress).await {
            Ok(SessionResponse::Recorded(recorded)) => Ok(recorded),
            Ok(SessionResponse::Offset(_) | SessionResponse::Cancelled(_)) => Err(unexpected()),
            Err(error) => Err(self.client_error(error, &progress)),
        }
    }

    pub(super) async fn cancel(&self, id: SessionId, repository: &RepositoryName) -> Result<bool, Error> {
        self.status(id, repository).await?;
        let mut client = self.client.clone();
        let call = client.cancel(wire::session_request(id.key, repository));
        let result = tokio::time::timeout(CANCEL_WAIT_MAX, call).await;
        // The request was sent, so the owner may have processed it or may do so later.
        let Ok(Ok(response)) = result else { return Err(WriteFault::OutcomeUnknown.into()) };
        match decode_reply(response.into_inner())? {
            SessionResponse::Cancelled(existed) => Ok(existed),
            SessionResponse::Offset(_) | SessionResponse::Recorded(_) => Err(unexpected()),
        }
    }
}

fn decode_reply(reply: SessionReply) -> Result<SessionResponse, Error> {
    wire::read_reply(reply).unwrap_or_else(|error| Err(Error::Storage { detail: error.to_string() }))
}

fn unexpected() -> Error {
    Error::Storage { detail: "the session owner sent an unexpected response type".to_owned() }
}

/// Tracks how much of a request has been sent, to detect stalls.
#[derive(Debug, Default)]
struct SendProgress {
    state: Mutex<SendPhase>,
    /// When the owner last sent a credit for this request.
    heartbeat: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug, Default)]
enum SendPhase {
    /// Waiting for more data from the client. The HTTP layer enforces that timeout.
    #[default]
    AwaitingClient,
    /// The transport took a message. It has not polled for the next one, or there is no credit for that.
    MessageSent(Instant),
    /// A closing PUT's header was sent. The owner has not requested the body and may not need it.
    AwaitingBodyRequest(Instant),
    /// The last message was sent: the end marker, or notice that the client disconnected.
    Finished(Instant),
}

impl SendProgress {
    fn set(&self, phase: SendPhase) {
        *self.state.lock() = phase;
    }

    fn record_heartbeat(&self) {
        *self.heartbeat.lock() = Some(clock::now());
    }

    fn has_timed_out(&self, now: Instant) -> bool {
        self.phase().has_timed_out(*self.heartbeat.lock(), now)
    }

    fn phase(&self) -> SendPhase {
        *self.state.lock()
    }

    /// True if the owner may have changed the session. It does so at the end of the body, when the client disconnects,
    /// or on a closing PUT whose body it does not need.
    fn may_have_taken_effect(&self) -> bool {
        matches!(self.phase(), SendPhase::AwaitingBodyRequest(_) | SendPhase::Finished(_))
    }

    /// Completes when the current phase times out.
    async fn stalled(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if self.has_timed_out(clock::now()) {
                return;
            }
        }
    }
}

impl SendPhase {
    fn has_timed_out(self, heartbeat: Option<Instant>, now: Instant) -> bool {
        let (since, silence_max) = match self {
            SendPhase::AwaitingClient => return false,
            SendPhase::MessageSent(since) => (since, STALL_MAX),
            SendPhase::AwaitingBodyRequest(since) => (since, BODY_REQUEST_WAIT_MAX),
            SendPhase::Finished(since) => (since, RESPONSE_WAIT_MAX),
        };
        let heard = heartbeat.map_or(since, |heartbeat| heartbeat.max(since));
        now.saturating_duration_since(heard) > silence_max || now.saturating_duration_since(since) > RESPONSE_WAIT_MAX
    }
}

/// What remains to be sent of a request.
struct Encoder {
    begin: Option<BodyPart>,
    is_closing: bool,
    /// `None` for a request without a body.
    body: Option<Body>,
    /// Read from the client, but not sent yet.
    pending: Bytes,
    sent: u64,
    credit: watch::Receiver<u64>,
    progress: Arc<SendProgress>,
}

/// Encodes a request as `Begin` and then, as the owner gives credit, `Data` messages followed by `End` or `Broken`.
fn encode_request(
    header: &RequestHeader,
    body: Option<Body>,
) -> (impl Stream<Item = BodyPart> + Send + 'static, watch::Sender<u64>, Arc<SendProgress>) {
    let (grant, credit) = watch::channel(0);
    let progress = Arc::new(SendProgress::default());
    let encoder = Encoder {
        begin: Some(BodyPart { part: Some(body_part::Part::Begin(header.into())) }),
        is_closing: header.digest.is_some(),
        body,
        pending: Bytes::new(),
        sent: 0,
        credit,
        progress: progress.clone(),
    };
    let parts = stream::unfold(Some(encoder), |encoder| async move { encoder?.next().await });
    (parts, grant, progress)
}

impl Encoder {
    /// Returns the next message, and the encoder unless that message is the last.
    async fn next(mut self) -> Option<(BodyPart, Option<Encoder>)> {
        if let Some(begin) = self.begin.take() {
            let now = clock::now();
            let may_skip_body = self.is_closing && self.body.is_some();
            self.progress.set(if may_skip_body {
                SendPhase::AwaitingBodyRequest(now)
            } else {
                SendPhase::MessageSent(now)
            });
            return Some((begin, Some(self)));
        }
        let part = self.next_body_part().await?;
        let has_more = matches!(part, body_part::Part::Data(_));
        let now = clock::now();
        self.progress.set(if has_more { SendPhase::MessageSent(now) } else { SendPhase::Finished(now) });
        Some((BodyPart { part: Some(part) }, has_more.then_some(self)))
    }

    /// Returns `None` if the owner has responded without wanting more.
    async fn next_body_part(&mut self) -> Option<body_part::Part> {
        let Some(body) = &mut self.body else { return Some(body_part::Part::End(End {})) };
        let sent = self.sent;
        let credit = *self.credit.wait_for(|credit| *credit > sent).await.ok()?;
        self.progress.set(SendPhase::AwaitingClient);
        while self.pending.is_empty() {
            match body.next().await {
                Some(Ok(bytes)) => self.pending = bytes,
                Some(Err(error)) => return Some(body_part::Part::Broken(Broken { detail: error.to_string() })),
                None => return Some(body_part::Part::End(End {})),
            }
        }
        let allowed = usize::try_from(credit - sent).unwrap_or(usize::MAX);
        let data = self.pending.split_to(self.pending.len().min(MESSAGE_BYTES).min(allowed));
        self.sent += data.len() as u64;
        Some(body_part::Part::Data(data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upload::model::BodyError;

    fn sample() -> RequestHeader {
        RequestHeader::new(blobs::handle::SessionKey([1; 16]), &RepositoryName::parse("a").expect("valid"), None)
    }

    async fn shapes(body: Option<Vec<Result<Bytes, BodyError>>>) -> (Vec<String>, bool) {
        let body = body.map(|chunks| Box::pin(stream::iter(chunks)) as Body);
        let (parts, credit, progress) = encode_request(&sample(), body);
        credit.send_replace(u64::MAX);
        let shape = |part: BodyPart| match part.part {
            Some(body_part::Part::Begin(_)) => "begin".to_owned(),
            Some(body_part::Part::Data(data)) => data.len().to_string(),
            Some(body_part::Part::End(_)) => "end".to_owned(),
            Some(body_part::Part::Broken(Broken { detail })) => format!("broken: {detail}"),
            None => "nothing".to_owned(),
        };
        let shapes = parts.map(shape).collect().await;
        (shapes, matches!(progress.phase(), SendPhase::Finished(_)))
    }

    #[tokio::test(start_paused = true)]
    async fn body_is_split_and_terminated() {
        let chunks = vec![Ok(Bytes::from(vec![0; MESSAGE_BYTES + 5])), Ok(Bytes::new()), Ok(Bytes::from_static(b"ab"))];
        let (shapes_seen, ended) = shapes(Some(chunks)).await;
        assert_eq!(shapes_seen, ["begin", &MESSAGE_BYTES.to_string(), "5", "2", "end"]);
        assert!(ended);
        assert_eq!(shapes(None).await, (vec!["begin".to_owned(), "end".to_owned()], true));
    }

    #[tokio::test(start_paused = true)]
    async fn request_takes_effect_only_after_last_message() {
        let bytes = || Ok(Bytes::from_static(b"ab"));
        for last in [None, Some(Err(BodyError::from_client("reset")))] {
            let body: Body = Box::pin(stream::iter([bytes(), bytes()].into_iter().chain(last)));
            let (parts, credit, progress) = encode_request(&sample(), Some(body));
            credit.send_replace(u64::MAX);
            let mut parts = std::pin::pin!(parts);
            for _ in ["begin", "2", "2"] {
                assert!(parts.next().await.is_some() && !progress.may_have_taken_effect());
            }
            assert!(parts.next().await.is_some() && progress.may_have_taken_effect());
            assert!(parts.next().await.is_none() && progress.may_have_taken_effect());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn body_is_sent_only_when_requested() {
        for digest in [None, Some(domain::Digest::Sha256([1; 32]))] {
            let header = RequestHeader { digest, ..sample() };
            let body = || Some(Box::pin(stream::iter([Ok(Bytes::from_static(b"ab"))])) as Body);
            let (parts_sent, credit, progress) = encode_request(&header, body());
            let mut parts_sent = std::pin::pin!(parts_sent);
            assert!(parts_sent.next().await.is_some(), "the header is sent first");
            assert!(futures_util::poll!(parts_sent.next()).is_pending());
            assert_eq!(
                progress.may_have_taken_effect(),
                digest.is_some(),
                "a closing PUT may complete without its body"
            );
            assert!(progress.has_timed_out(clock::now() + Duration::from_mins(1)), "a stalled owner must time out");
            credit.send_replace(u64::MAX);
            assert!(parts_sent.next().await.is_some() && !progress.may_have_taken_effect());
            let (unwanted, credit, _) = encode_request(&header, body());
            drop(credit);
            assert_eq!(unwanted.count().await, 1, "an unrequested body must not be sent");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn body_is_sent_only_as_far_as_the_credit() {
        let body: Body = Box::pin(stream::iter([Ok(Bytes::from_static(b"abc"))]));
        let (parts, credit, _) = encode_request(&sample(), Some(body));
        let mut parts = std::pin::pin!(parts.skip(1).map(|part| part.part));
        for (granted, expected) in [(2, "ab"), (3, "c")] {
            assert!(futures_util::poll!(parts.next()).is_pending());
            credit.send_replace(granted);
            assert_eq!(parts.next().await, Some(Some(body_part::Part::Data(Bytes::from(expected)))));
        }
    }

    #[test]
    fn owner_that_paces_a_body_has_not_stalled() {
        let start = clock::now();
        let has_timed_out =
            |heard: Duration, now| SendPhase::MessageSent(start).has_timed_out(Some(start + heard), start + now);
        assert!(has_timed_out(Duration::ZERO, STALL_MAX * 2));
        assert!(!has_timed_out(STALL_MAX * 2, STALL_MAX * 2));
        assert!(has_timed_out(RESPONSE_WAIT_MAX * 2, RESPONSE_WAIT_MAX * 2), "heartbeats alone are no progress");
    }

    #[tokio::test(start_paused = true)]
    async fn owner_that_answers_other_requests_gets_more_time_to_respond() {
        const WAIT_MAX: Duration = Duration::from_secs(2);
        let activity = OwnerActivity::default();
        for (is_alive, expected) in [(false, None), (true, Some(()))] {
            let call = async {
                tokio::time::sleep(WAIT_MAX / 2).await;
                if is_alive {
                    activity.record(NodeId(1));
                }
                tokio::time::sleep(WAIT_MAX).await;
            };
            assert_eq!(activity.first_response(NodeId(1), WAIT_MAX, call).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn client_disconnect_is_forwarded() {
        let broken = Err(BodyError::from_client("reset"));
        let (shapes_seen, ended) = shapes(Some(vec![Ok(Bytes::from_static(b"ab")), broken])).await;
        assert_eq!(shapes_seen, ["begin", "2", "broken: reset"]);
        assert!(ended);
    }
}
