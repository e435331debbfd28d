//! Chooses the coordinator, forwards queries to it, and answers those of other nodes.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{ChannelClass, ReadConsistency, RequestIdInterceptor};
use domain::{NodeId, Revision};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::cache::lookups_client::LookupsClient;
use proto::cache::lookups_server::{self, LookupsServer};
use proto::cache::{LookupReply, LookupRequest};
use runtime::clock;
use tonic::{Request, Response, Status};

use super::fetch::LOOKUP_TIMEOUT;
use super::{Lookups, wire};
use crate::answer::{Answer, Found, LIST_BYTES_MAX, Mode, Query};
use crate::source::{Source, Sources};
use crate::via;

const REPLY_BYTES_MAX: usize = LIST_BYTES_MAX + 64 * 1024;
/// How often a waiting node checks that the coordinator is still alive.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

impl Lookups {
    /// The coordinator and its substitutes. Empty if this node asks the source itself. Answers from the source of a
    /// cut-over are never reused, so the leader would only add a round trip.
    pub(super) fn coordinators(&self, source: &Source) -> Vec<NodeId> {
        let via = source.via().and_then(|region| via::nodes_to_ask(&self.reads, &self.peers, region));
        via.unwrap_or_else(|| {
            let quorum = self.reads.quorum();
            let leader = quorum.leader.filter(|_| quorum.has_quorum && !source.is_fallback());
            leader.into_iter().filter(|leader| *leader != self.reads.identity().node).collect()
        })
    }

    /// `None` if no coordinator answers.
    pub(super) async fn forward(&self, nodes: &[NodeId], source: &Source, query: &Query, mode: Mode) -> Option<Answer> {
        for node in nodes {
            if let Some(answer) = self.forward_to(*node, source, query, mode).await {
                return Some(answer);
            }
        }
        None
    }

    async fn forward_to(&self, node: NodeId, source: &Source, query: &Query, mode: Mode) -> Option<Answer> {
        let channel = RequestIdInterceptor::wrap(self.peers.channel(node, ChannelClass::Forward)?);
        let mut client = LookupsClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        let (request, sent) = (wire::request(source, query, mode), clock::now());
        let mut probe = client.clone();
        let lost = async {
            while sent.elapsed() <= LOOKUP_TIMEOUT {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                if tokio::time::timeout(LIVENESS_TIMEOUT, probe.lookup(LookupRequest::default())).await.is_err() {
                    return;
                }
            }
        };
        let reply = tokio::select! {
            reply = client.lookup(request) => reply,
            () = lost => Err(Status::unavailable("no response")),
        };
        let reply = reply.inspect_err(|error| tracing::debug!(%node, %error, "could not forward an upstream lookup"));
        wire::read_reply(reply.ok()?.into_inner(), sent)
    }

    /// Takes the tag list from the first other node that has saved one.
    pub(crate) async fn fetch_saved_tags(&self, source: &Source) -> Option<Found> {
        let nodes = self.reads.local_view().and_then(|view| view.nodes()).ok()?;
        let mut replies = FuturesUnordered::new();
        for node in nodes {
            if !node.removed && node.id != self.reads.identity().node {
                replies.push(self.request_saved_tags(node.id, source));
            }
        }
        let deadline = clock::now() + LIVENESS_TIMEOUT;
        loop {
            if let Some(found) = tokio::time::timeout_at(deadline, replies.next()).await.ok()?? {
                self.memo.restore_tags(source, found.clone());
                return Some(found);
            }
        }
    }

    async fn request_saved_tags(&self, node: NodeId, source: &Source) -> Option<Found> {
        let request = LookupRequest { saved: true, ..wire::request(source, &Query::Tags, Mode::Cached) };
        let channel = RequestIdInterceptor::wrap(self.peers.channel(node, ChannelClass::Forward)?);
        let mut client = LookupsClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        let reply = client.lookup(request).await.ok()?.into_inner();
        Some(wire::read_reply(reply, clock::now())?.found).filter(|found| matches!(found, Found::Tags(_)))
    }

    pub(crate) fn add_service(self: &Arc<Self>, sources: Sources, routes: &mut tonic::service::RoutesBuilder) {
        routes.add_service(LookupsServer::new(Server { lookups: self.clone(), sources }));
    }
}

struct Server {
    lookups: Arc<Lookups>,
    sources: Sources,
}

#[boxed]
impl lookups_server::Lookups for Server {
    async fn lookup(&self, request: Request<LookupRequest>) -> Result<Response<LookupReply>, Status> {
        if request.get_ref().query.is_none() {
            return Ok(Response::new(LookupReply::default()));
        }
        let changed = Revision(request.get_ref().settings_revision);
        let wants_saved_tags = request.get_ref().saved;
        let (repository, query, mode) =
            wire::read_request(request.into_inner()).ok_or_else(|| Status::invalid_argument("malformed lookup"))?;
        let caught_up = self.lookups.reads.view(ReadConsistency::Local, Some(changed)).await.map(drop);
        caught_up.map_err(|error| Status::unavailable(error.to_string()))?;
        let source = self.sources.resolve(&repository).ok().flatten();
        let source = source.ok_or_else(|| Status::failed_precondition("the repository has no source"))?;
        let answer = if wants_saved_tags {
            let found = self.lookups.saved_tags.load(&source).await;
            Answer::new(found.ok_or_else(|| Status::not_found("no tag list is saved"))?, clock::now())
        } else {
            self.lookups.ask_directly(&source, &query, mode).await
        };
        Ok(Response::new(wire::reply(answer, clock::now())))
    }
}
