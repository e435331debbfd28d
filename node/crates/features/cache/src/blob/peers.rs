//! Calls to other nodes: leases from the leader, and bytes from the node that downloads a blob.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{ChannelClass, CorrelatedChannel, RequestIdInterceptor};
use domain::{Digest, NodeId, RegionId};
use futures_util::stream::{self, BoxStream};
use link::{CallKind, Priority, Transfer};
use proto::cache::flight_event::Event;
use proto::cache::flights_client::FlightsClient;
use proto::cache::{AcquireRequest, FlightEvent, FollowRequest, LeaseHolder, ReleaseRequest};
use runtime::{TaskKind, clock, random};
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use tonic::service::interceptor::InterceptedService;
use tonic::{Response, Status, Streaming};

use super::context::{self, Context};
use super::error::Error;
use super::flight::{Flight, source_key};
use super::lease::RENEWAL_INTERVAL;
use crate::source::Source;
use crate::via;

const LEASE_TIMEOUT: Duration = Duration::from_secs(2);
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for an election, after which a node downloads without a lease.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(8);
/// A node counts as lost after this long without data or a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Why a transfer stopped.
pub(super) enum Interruption {
    /// Another node, or the source, may supply the rest.
    PeerLost(String),
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Interruption::Failed(error.into())
    }
}

pub(super) fn lost(detail: impl ToString) -> Interruption {
    Interruption::PeerLost(detail.to_string())
}

fn client(context: &Context, node: NodeId, class: ChannelClass) -> Option<FlightsClient<CorrelatedChannel>> {
    Some(FlightsClient::new(RequestIdInterceptor::wrap(context.peers.channel(node, class)?)))
}

async fn call<T>(limit: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Interruption> {
    Ok(timeout(limit, call).await.map_err(lost)?.map_err(lost)?.into_inner())
}

pub(super) enum Lease {
    /// This node downloads. The lease is renewed until the guard is dropped.
    Granted(DropGuard),
    Held(LeaseHolder),
}

/// Asks the leader who downloads a blob. If no leader answers, this node does. `replaces` is the id of a lease whose
/// holder could not be followed.
pub(super) async fn acquire(context: &Arc<Context>, flight: &Flight, replaces: Option<u64>) -> Lease {
    let (node, id) = (context.reads.identity().node.0, u64::from_le_bytes(random::bytes()));
    let holder = Some(LeaseHolder { node, id, repository: flight.source.repository.to_string() });
    let request = AcquireRequest { key: format!("{} {}", flight.source_key, flight.digest), holder, replaces };
    let requesting = async {
        while context.reads.wait_for_quorum().await {
            if let Some(holder) = ask_leader(context, request.clone()).await {
                return Some(holder);
            }
            sleep(LEASE_RETRY_INTERVAL).await;
        }
        None
    };
    if let Ok(Some(holder)) = timeout(LEADER_WAIT_MAX, requesting).await
        && holder.id != id
    {
        return Lease::Held(holder);
    }
    let ended = context.tasks.token().child_token();
    let (guard, owner) = (ended.clone().drop_guard(), context.clone());
    context.tasks.spawn(TaskKind::Transfer, "renew fetch lease", async move {
        while ended.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await.is_some() {
            ask_leader(&owner, request.clone()).await;
        }
        owner.tasks.token().run_until_cancelled(release(&owner, request.key, id)).await;
    });
    Lease::Granted(guard)
}

async fn ask_leader(context: &Context, request: AcquireRequest) -> Option<LeaseHolder> {
    let quorum = context.reads.quorum();
    if quorum.is_leader {
        return Some(context.leases.lock().acquire(request.key, request.holder?, request.replaces, clock::now()));
    }
    call(LEASE_TIMEOUT, client(context, quorum.leader?, ChannelClass::Forward)?.acquire(request)).await.ok()
}

async fn release(context: &Context, key: String, id: u64) {
    context.leases.lock().release(&key, id);
    let leader = context.reads.quorum().leader.filter(|leader| *leader != context.reads.identity().node);
    if let Some(mut leader) = leader.and_then(|leader| client(context, leader, ChannelClass::Forward)) {
        let _expires_anyway = call(LEASE_TIMEOUT, leader.release(ReleaseRequest { key, id })).await;
    }
}

/// The nodes that should contact the source instead of this one, best first.
pub(super) fn via_nodes(context: &Context, source: &Source) -> Vec<NodeId> {
    let nodes = source.via().and_then(|region| via::nodes_to_ask(&context.reads, &context.peers, region));
    nodes.unwrap_or_default().into_iter().filter(|node| may_receive(context, source, *node)).collect()
}

/// False if strict residency keeps the repository's blobs out of the node's region.
pub(super) fn may_receive(context: &Context, source: &Source, node: NodeId) -> bool {
    may_see(context, source.repository.as_str(), node)
}

fn may_see(context: &Context, repository: &str, node: NodeId) -> bool {
    let Ok(zones) = context.reads.zones() else { return false };
    let zone = zones.of(repository);
    !zone.is_strict || region_of(context, node).is_some_and(|region| zone.permits(region))
}

pub(super) fn is_in_own_region(context: &Context, node: NodeId) -> bool {
    region_of(context, node) == Some(context.reads.region())
}

fn region_of(context: &Context, node: NodeId) -> Option<RegionId> {
    let view = context.reads.local_view().ok()?;
    view.region_of(view.node(node).ok()??.member).ok()
}

pub(super) fn request(source: &Source, digest: Digest) -> FollowRequest {
    let (repository, digest) = (source.repository.to_string(), digest.to_string());
    FollowRequest { source: source_key(source), repository, digest, ..FollowRequest::default() }
}

/// Asks the source for a blob's size, through its `via` region if that answers.
pub(super) async fn head(context: &Context, source: &Source, digest: Digest) -> Result<u64, Error> {
    for node in via_nodes(context, source) {
        let Some(mut via) = client(context, node, ChannelClass::Forward) else { continue };
        match call(SILENCE_MAX, via.head(request(source, digest))).await.map(|answer| answer.event) {
            Ok(Some(Event::Size(size))) => return Ok(size),
            Ok(Some(Event::Failure(failure))) => return Err(failure.into()),
            _ => {}
        }
    }
    Ok(context::client(source)?.head_blob(&source.remote_name, &digest).await?)
}

/// A flight on another node.
pub(super) struct RemoteFlight {
    events: Streaming<FlightEvent>,
    transfer: Transfer,
}

impl RemoteFlight {
    /// Returns the flight and the blob's size.
    pub(super) async fn open(
        context: &Context,
        node: NodeId,
        request: FollowRequest,
    ) -> Result<(Self, u64), Interruption> {
        let detour =
            context.peers.detours(node).into_iter().find(|detour| may_see(context, &request.repository, *detour));
        let transfer = context.registry.replication().links().transfer(
            detour.unwrap_or(node),
            CallKind::Download,
            Priority::Urgent,
        );
        let transfer = transfer.ok_or_else(|| lost("the node is not known"))?.towards(node);
        let mut peer = FlightsClient::new(InterceptedService::new(transfer.clone(), RequestIdInterceptor));
        let mut flight = RemoteFlight { events: call(SILENCE_MAX, peer.follow(request)).await?, transfer };
        match flight.next().await? {
            Some(Event::Size(size)) => Ok((flight, size)),
            _ => Err(lost("the node sent no size")),
        }
    }

    async fn next(&mut self) -> Result<Option<Event>, Interruption> {
        loop {
            let message = self.transfer.unless_stalled(SILENCE_MAX, self.events.message()).await;
            let message = message.ok_or_else(|| lost("the node has stopped sending"))?.map_err(lost)?;
            let Some(message) = message else { return Ok(None) };
            match message.event {
                Some(Event::Failure(failure)) => return Err(failure.into()),
                Some(event) => return Ok(Some(event)),
                None => {}
            }
        }
    }

    pub(super) fn body(&mut self, bytes: u64) -> BoxStream<'_, Result<Bytes, Interruption>> {
        Box::pin(stream::try_unfold((self, bytes), |(flight, remaining)| async move {
            if remaining == 0 {
                return Ok(None);
            }
            let Some(Event::Data(data)) = flight.next().await? else { return Err(lost("the stream ended early")) };
            let remaining = remaining.saturating_sub(data.len() as u64);
            Ok(Some((data, (flight, remaining))))
        }))
    }

    /// Waits until the other node has recorded the blob, has failed to, or is lost.
    pub(super) async fn wait_for_end(mut self) {
        drop(self.next().await);
    }
}
