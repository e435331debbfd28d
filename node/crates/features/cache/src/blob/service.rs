//! The peer service: leases while this node leads, and the bytes of its flights.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use consensus::CallerIdentity;
use domain::{ByteRange, Digest, RepositoryName};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use proto::cache::flight_event::Event;
use proto::cache::flights_server::Flights;
use proto::cache::{AcquireRequest, FlightEvent, FollowRequest, LeaseHolder, ReleaseRequest, ReleaseResponse};
use runtime::clock;
use tonic::{Request, Response, Status};

use super::context::{self, Context};
use super::error::Error;
use super::flight::source_key;
use super::{fetch, peers, reader};
use crate::source::Source;

pub(super) const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Small enough to cross a slow link before the follower times out.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Service(pub(super) Arc<Context>);

impl Service {
    async fn resolve(&self, request: &FollowRequest) -> Result<(Source, Digest), Status> {
        let repository = RepositoryName::parse(&request.repository).ok();
        let named = repository.zip(Digest::parse(&request.digest).ok());
        let (repository, digest) = named.ok_or_else(|| Status::invalid_argument("invalid repository or digest"))?;
        let find = || self.0.sources.resolve(&repository).ok()?.filter(|source| source_key(source) == request.source);
        if find().is_none() {
            fetch::catch_up(&self.0).await;
        }
        Ok((find().ok_or_else(|| Status::not_found("the repository has another source on this node"))?, digest))
    }
}

#[boxed]
impl Flights for Service {
    type FollowStream = BoxStream<'static, Result<FlightEvent, Status>>;

    async fn acquire(&self, request: Request<AcquireRequest>) -> Result<Response<LeaseHolder>, Status> {
        if !self.0.reads.quorum().is_leader {
            return Err(Status::unavailable("this node is not the leader"));
        }
        let AcquireRequest { key, holder, replaces } = request.into_inner();
        let requester = holder.ok_or_else(|| Status::invalid_argument("the request names no holder"))?;
        Ok(Response::new(self.0.leases.lock().acquire(key, requester, replaces, clock::now())))
    }

    async fn release(&self, request: Request<ReleaseRequest>) -> Result<Response<ReleaseResponse>, Status> {
        self.0.leases.lock().release(&request.get_ref().key, request.get_ref().id);
        Ok(Response::new(ReleaseResponse {}))
    }

    async fn head(&self, request: Request<FollowRequest>) -> Result<Response<FlightEvent>, Status> {
        let (source, digest) = self.resolve(request.get_ref()).await?;
        let size = async { Ok(context::client(&source)?.head_blob(&source.remote_name, &digest).await?) };
        encode(size.await.map(Event::Size)).map(Response::new)
    }

    async fn follow(&self, request: Request<FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let (source, digest) = self.resolve(request.get_ref()).await?;
        let mut receivers = CallerIdentity::node_of(&request).into_iter().chain(link::detour_origin(&request));
        if receivers.any(|node| !peers::may_receive(&self.0, &source, node)) {
            return Err(Status::permission_denied("strict residency keeps the blob out of the caller's region"));
        }
        let context = self.0.clone();
        let FollowRequest { offset, should_start, is_from_sibling, .. } = request.into_inner();
        let running = context.flights.find(&source, digest);
        // With a full disk, this node would receive the first bytes for its sibling, and then drop them.
        let space = context.store.space();
        let may_start = should_start && (!is_from_sibling || space.free > space.reserve);
        if !running.as_ref().map_or(may_start, |flight| is_from_sibling || flight.admit_follower()) {
            return Err(Status::not_found("this node is not downloading the blob"));
        }
        let open = async move {
            let flight = match running {
                Some(flight) => flight,
                None => fetch::join(&context, &source, digest, Vec::new())?,
            };
            flight.progress.send_modify(|progress| progress.is_followed |= !is_from_sibling);
            let (_, size) = flight.content().await?;
            let data = reader::read(context, flight.clone(), ByteRange { start: offset, end: size }, false);
            let end = stream::once(async move { flight.recorded().await }).filter_map(|_| future::ready(None));
            Ok::<_, Error>(stream::iter([Ok(Event::Size(size))]).chain(data.map_ok(split).try_flatten()).chain(end))
        };
        let messages = stream::unfold(stream::once(open).try_flatten().boxed(), |mut events| async move {
            let message = match tokio::time::timeout(HEARTBEAT_INTERVAL, events.next()).await {
                Ok(event) => encode(event?),
                Err(_) => Ok(FlightEvent::default()),
            };
            Some((message, events))
        });
        Ok(Response::new(messages.boxed()))
    }
}

fn split(mut bytes: Bytes) -> BoxStream<'static, Result<Event, Error>> {
    let next = move || (!bytes.is_empty()).then(|| Ok(Event::Data(bytes.split_to(bytes.len().min(MESSAGE_BYTES_MAX)))));
    stream::iter(std::iter::from_fn(next)).boxed()
}

fn encode(event: Result<Event, Error>) -> Result<FlightEvent, Status> {
    let failure = |error: Error| error.to_wire().map(Event::Failure).ok_or_else(|| Status::aborted(error.to_string()));
    Ok(FlightEvent { event: Some(event.or_else(failure)?) })
}
