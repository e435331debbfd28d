//! The serving side: the gRPC server for `link.proto`, and a wrapper for the services whose bodies links carry.

use std::sync::Arc;
use std::task::{Context, Poll};

use boxed::boxed;
use bytes::Bytes;
use domain::NodeId;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use proto::link::link_server::{Link, LinkServer};
use proto::link::{ProbeReply, ProbeRequest, Segment, StreamState};
use runtime::clock;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

use crate::activity::Activity;
use crate::body::{ReceivedBody, SentBody};
use crate::detour;
use crate::link::Shared;
use crate::links::Links;
use crate::outbox::SEGMENT_BYTES_MAX;
use crate::transfer::{CallHeader, CallKind};

impl Links {
    pub fn add_service(&self, routes: &mut tonic::service::RoutesBuilder) {
        let server = LinkServer::new(Server(self.shared.clone()));
        routes.add_service(server.max_decoding_message_size(2 * SEGMENT_BYTES_MAX as usize));
    }

    /// Lets a service answer calls from a [`crate::Transfer`]. Other calls pass unchanged.
    pub fn wrap<S>(&self, inner: S) -> LinkedService<S> {
        LinkedService { inner, links: self.clone() }
    }
}

struct Server(Arc<Shared>);

type Replies<T> = BoxStream<'static, Result<T, Status>>;

impl Server {
    fn until_shutdown<T: 'static>(&self, replies: Replies<T>) -> Response<Replies<T>> {
        Response::new(replies.take_until(self.0.tasks.token().cancelled_owned()).boxed())
    }
}

#[boxed]
impl Link for Server {
    type CarryStream = Replies<StreamState>;
    type ProbeStream = Replies<ProbeReply>;

    async fn carry(&self, request: Request<Streaming<Segment>>) -> Result<Response<Self::CarryStream>, Status> {
        let shared = self.0.clone();
        let acks = request.into_inner().map(move |segment| {
            let mut segment = segment?;
            // tonic decodes a message in a buffer of twice its length, but the inbox counts only the segment's bytes.
            segment.data = Bytes::copy_from_slice(&segment.data);
            let inserted = shared.inbox.lock().insert(segment, clock::now());
            inserted.map_err(|_| Status::resource_exhausted("too many streams are open"))
        });
        Ok(self.until_shutdown(acks.boxed()))
    }

    async fn probe(&self, request: Request<Streaming<ProbeRequest>>) -> Result<Response<Self::ProbeStream>, Status> {
        let epoch = clock::now();
        let state = (request.into_inner(), self.0.announcement.subscribe(), self.0.clone());
        let replies = stream::unfold(state, move |(mut probes, mut announcement, shared)| async move {
            let mut reply = ProbeReply::default();
            tokio::select! {
                _ = announcement.changed() => {}
                probe = probes.message() => {
                    let ProbeRequest { queued, unconsumed } = probe.ok()??;
                    let now = clock::now();
                    let mut inbox = shared.inbox.lock();
                    reply.received_us = u64::try_from((now - epoch).as_micros()).ok();
                    reply.streams.extend(queued.into_iter().filter_map(|id| inbox.state(id, true, now)));
                    reply.streams.extend(unconsumed.into_iter().filter_map(|id| inbox.state(id, false, now)));
                }
            }
            let announced = announcement.borrow_and_update();
            reply.bandwidth_limit = announced.bandwidth_limit;
            reply.chain = announced.chain.iter().map(|node| node.0).collect();
            drop(announced);
            Some((Ok(reply), (probes, announcement, shared)))
        });
        Ok(self.until_shutdown(replies.boxed()))
    }
}

/// A request extension: the node whose [`crate::Transfer`] made the call.
#[derive(Clone, Copy, Debug)]
pub struct CallingNode(pub NodeId);

/// See [`Links::wrap`].
#[derive(Clone)]
pub struct LinkedService<S> {
    inner: S,
    links: Links,
}

impl<S: NamedService> NamedService for LinkedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for LinkedService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !, Future: Send + 'static>,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Some(CallHeader { caller, stream, is_upload, priority }) = CallHeader::parse(request.headers()) else {
            return Box::pin(self.inner.call(request));
        };
        // Handlers check residency for the authenticated caller, so the bytes must go to no other node.
        let caller = self.links.shared.network.caller(request.extensions()).unwrap_or(caller);
        request.extensions_mut().insert(CallingNode(caller));
        let link = self.links.get(caller);
        if is_upload {
            return Box::pin(self.inner.call(request.map(|body| ReceivedBody::wrap(body, link, stream, None))));
        }
        let activity = Arc::new(Activity::new(priority, clock::now()));
        let response: Self::Future = match detour::take_target(request.headers_mut()) {
            Some(target) => {
                let transfer = self.links.transfer(target, CallKind::Download, priority);
                Box::pin(async move { Ok(detour::forward(transfer, caller, request).await) })
            }
            None => Box::pin(self.inner.call(request)),
        };
        Box::pin(async move { Ok(response.await?.map(|body| SentBody::wrap(body, link, stream, activity))) })
    }
}
