//! The gRPC service that handles upload requests forwarded by other nodes.
//!
//! The server requests a body on its first read, so a request that waits for the session lock transfers nothing.
//! `credit` limits how far the sender may then be ahead.

use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::limits;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use proto::sessions::sessions_server::{Sessions as Service, SessionsServer};
use proto::sessions::{BodyPart, Broken, SessionReply, SessionRequest, body_part};
use runtime::correlation;
use tonic::{Request, Response, Status, Streaming};

use super::credit::ForwardedBodies;
use super::local::LocalSessions;
use super::model::{Body, BodyError, CloseRequest, Error, Patch};
use super::session_id::SessionId;
use super::wire::{self, RequestHeader, SessionResponse};

/// Maximum idle time between messages. This is a backstop: the forwarding node times out its client earlier, and
/// keepalives detect a dead connection.
const PART_WAIT_MAX: Duration = Duration::from_millis(limits::BODY_IDLE_MS_MAX + 60_000);

pub(super) fn service(local: LocalSessions) -> SessionsServer<Server> {
    SessionsServer::new(Server { local, bodies: ForwardedBodies::default() })
}

pub(super) struct Server {
    local: LocalSessions,
    bodies: ForwardedBodies,
}

impl Server {
    fn id(&self, key: blobs::handle::SessionKey) -> SessionId {
        SessionId { key, node: self.local.node() }
    }
}

/// Credits, followed by the result.
type Replies = BoxStream<'static, Result<SessionReply, Status>>;

#[boxed]
impl Service for Server {
    type AppendStream = Replies;
    type CloseStream = Replies;
    type AdoptStream = Replies;

    async fn status(&self, request: Request<SessionRequest>) -> Result<Response<SessionReply>, Status> {
        let (key, repository) = wire::read_session(request.into_inner()).map_err(invalid)?;
        Ok(reply(self.local.status(self.id(key), &repository).await.map(SessionResponse::Offset)))
    }

    async fn cancel(&self, request: Request<SessionRequest>) -> Result<Response<SessionReply>, Status> {
        let (key, repository) = wire::read_session(request.into_inner()).map_err(invalid)?;
        Ok(reply(self.local.cancel(self.id(key), &repository).await.map(SessionResponse::Cancelled)))
    }

    async fn append(&self, request: Request<Streaming<BodyPart>>) -> Result<Response<Replies>, Status> {
        let (header, parts) = read_header(request.into_inner()).await?;
        let (local, id) = (self.local.clone(), self.id(header.session));
        Ok(stream_credits(&self.bodies, parts, async move |body| {
            let budget = local.forwarded_budget(header.body_length, header.is_patient);
            let patch = Patch { chunk: header.chunk, length: header.body_length, body: budget.track(body), budget };
            local.append(id, &header.repository, patch).await.map(SessionResponse::Offset)
        }))
    }

    async fn adopt(&self, request: Request<Streaming<BodyPart>>) -> Result<Response<Replies>, Status> {
        let (header, parts) = read_header(request.into_inner()).await?;
        let (local, id) = (self.local.clone(), self.id(header.session));
        let length = header.chunk.map_or(0, |chunk| chunk.length);
        Ok(stream_credits(&self.bodies, parts, async move |body| {
            local.adopt(id, header.repository, header.tenant, length, body).await.map(SessionResponse::Offset)
        }))
    }

    async fn close(&self, request: Request<Streaming<BodyPart>>) -> Result<Response<Replies>, Status> {
        let (header, parts) = read_header(request.into_inner()).await?;
        let RequestHeader { session, repository, chunk, digest, actor, body_length, is_patient, .. } = header;
        let digest = digest.ok_or_else(|| invalid(wire::malformed("close without a digest")))?;
        let (local, id) = (self.local.clone(), self.id(session));
        Ok(stream_credits(&self.bodies, parts, async move |body| {
            let budget = local.forwarded_budget(body_length, is_patient);
            let closing =
                CloseRequest { digest, chunk, length: body_length, body: Some(budget.track(body)), budget, actor };
            local.close(id, &repository, closing).await.map(SessionResponse::Recorded)
        }))
    }
}

fn reply(response: Result<SessionResponse, Error>) -> Response<SessionReply> {
    Response::new(wire::write_reply(response))
}

fn invalid(error: wire::MalformedMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

async fn read_header(mut parts: Streaming<BodyPart>) -> Result<(RequestHeader, Streaming<BodyPart>), Status> {
    let first = parts.message().await?.and_then(|part| part.part);
    let Some(body_part::Part::Begin(begin)) = first else {
        return Err(invalid(wire::malformed("stream does not start with Begin")));
    };
    Ok((RequestHeader::try_from(begin).map_err(invalid)?, parts))
}

/// Runs `operation` on the body, and streams credits and then its result. It runs while the reply stream is polled, so
/// the request id is carried over explicitly.
fn stream_credits<P, F>(bodies: &ForwardedBodies, parts: P, operation: impl FnOnce(Body) -> F) -> Response<Replies>
where
    P: Stream<Item = Result<BodyPart, Status>> + Send + Unpin + 'static,
    F: Future<Output = Result<SessionResponse, Error>> + Send + 'static,
{
    let (buffered, inbox) = bodies.receive(parts);
    let body = decode_body(buffered);
    let operation = Box::pin(correlation::propagate(operation(body)));
    let replies = stream::unfold(Some((operation, inbox)), |running| async move {
        let (mut operation, mut inbox) = running?;
        let credit = tokio::select! {
            biased;
            response = &mut operation => return Some((wire::write_reply(response), None)),
            credit = inbox.next_credit() => credit,
        };
        Some((wire::write_credit(credit), Some((operation, inbox))))
    });
    Response::new(replies.map(Ok).boxed())
}

/// Decodes messages into a body.
fn decode_body(parts: BoxStream<'static, Result<BodyPart, Status>>) -> Body {
    let body = stream::unfold(Some(parts), |rest| async move {
        let mut parts = rest?;
        let message = tokio::time::timeout(PART_WAIT_MAX, parts.next()).await;
        let message =
            message.unwrap_or_else(|_| Some(Err(Status::deadline_exceeded("timed out waiting for request body"))));
        let read = read_part(message.transpose())?;
        let rest = read.is_ok().then_some(parts);
        Some((read, rest))
    });
    Box::pin(body)
}

/// Decodes the next message. Returns `None` at the end marker.
///
/// A stream ends without the marker if the forwarding node gave up or the connection failed. The transport does not
/// distinguish these, and the client gets a definite failure in both cases.
fn read_part(message: Result<Option<BodyPart>, Status>) -> Option<Result<Bytes, BodyError>> {
    let peer_error = |detail: &str| Some(Err(BodyError::from_peer(detail)));
    match message {
        Ok(Some(BodyPart { part: Some(body_part::Part::Data(data)) })) => Some(Ok(data)),
        Ok(Some(BodyPart { part: Some(body_part::Part::End(_)) })) => None,
        Ok(Some(BodyPart { part: Some(body_part::Part::Broken(Broken { detail })) })) => {
            Some(Err(BodyError::from_client(detail)))
        }
        Ok(Some(BodyPart { part: Some(body_part::Part::Begin(_)) | None })) => {
            peer_error("unexpected message in request body")
        }
        Ok(None) => peer_error("request body ended unexpectedly"),
        Err(status) => peer_error(status.message()),
    }
}

#[cfg(test)]
mod tests {
    use blobs::handle::BodyFault;
    use proto::sessions::End;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn body_ends_at_its_marker() {
        let part = |part| Ok(BodyPart { part: Some(part) });
        let parts = [part(body_part::Part::Data(Bytes::from_static(b"ab"))), part(body_part::Part::End(End {}))];
        let mut read = decode_body(stream::iter(parts).boxed());
        assert!(matches!(read.next().await, Some(Ok(bytes)) if bytes == b"ab"[..]));
        assert!(read.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_operation_sends_credits_until_its_result() {
        let end = stream::iter([Ok(BodyPart { part: Some(body_part::Part::End(End {})) })]);
        let replies = stream_credits(&ForwardedBodies::default(), end, async move |body: Body| {
            tokio::time::sleep(Duration::from_millis(3_500)).await;
            Ok(SessionResponse::Offset(body.count().await as u64))
        });
        let replies: Vec<SessionReply> = replies.into_inner().map(Result::unwrap).collect().await;
        let (result, interim) = replies.split_last().unwrap();
        assert_eq!(wire::read_reply(result.clone()), Ok(Ok(SessionResponse::Offset(0))));
        assert_eq!(interim.iter().map(wire::read_credit).collect::<Vec<_>>(), [Some(0); 3]);
    }

    #[tokio::test]
    async fn operation_keeps_request_id() {
        let (id, (sender, receiver)) = (correlation::new_id(), oneshot::channel());
        let called = async {
            stream_credits(&ForwardedBodies::default(), stream::empty(), async move |_| {
                sender.send(correlation::current()).expect("receiver is alive");
                Ok(SessionResponse::Offset(0))
            })
        };
        let replies = correlation::scope(id.clone(), called).await.into_inner();
        assert_eq!(replies.count().await, 1);
        assert_eq!(receiver.await, Ok(Some(id)));
    }

    #[test]
    fn partial_body_is_kept_only_after_client_disconnect() {
        let part = |part| Ok(Some(BodyPart { part: Some(part) }));
        let data = read_part(part(body_part::Part::Data(Bytes::from_static(b"ab"))));
        assert!(matches!(data, Some(Ok(bytes)) if bytes == b"ab"[..]));
        assert!(read_part(part(body_part::Part::End(End {}))).is_none());
        let client = read_part(part(body_part::Part::Broken(Broken { detail: "reset".to_owned() })));
        assert_eq!(client, Some(Err(BodyError::from_client("reset"))));
        for broken in [Ok(None), Err(Status::cancelled("reset")), Ok(Some(BodyPart { part: None }))] {
            let Some(Err(error)) = read_part(broken) else { panic!("expected a body error") };
            assert!(!error.should_keep_partial_body(), "{error}");
        }
    }
}
