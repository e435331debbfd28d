//! The gRPC server for `blobs.proto`, through which peers read verified local data.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ReadError, ReplicaDescriptor, SessionKey};
use boxed::boxed;
use bytes::Bytes;
use consensus::CallerIdentity;
use domain::{Digest, ReplicaId, limits};
use proto::blobs as wire;
use proto::blobs::blobs_server::{Blobs, BlobsServer};
use runtime::{TaskKind, clock};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::server_queue::{
    OpenReplica, ReadQueue, check_range, collect, into_opened, open, open_backup, send, send_opened,
};
use super::server_relay::{self, send_upload};
use super::sketches::{self, Cells};
use super::{BUCKET_WAIT_MAX, REOPEN_PAUSE, ServeState, presign, server_sibling, unavailable};
use crate::context::residency::BARRED;
use crate::fetch::{progress, siblings};
use crate::model::config::{SIBLING_METADATA_KEY, SMALL_BLOB_BYTES};
use crate::model::findings::{CheckOptions, ConfirmOptions};
use crate::peers::network::Located;
use crate::peers::wire::{self as ours, Part, ReadRequest, SmallBlob, SmallReply};

/// The send queue of each stream, in messages of at most `BULK_MESSAGE_BYTES`.
const QUEUE_MESSAGES: usize = 2;
/// How long a read waits for a slot. The peer then tries another holder, so this is well below its timeout.
const SLOT_WAIT: Duration = Duration::from_millis(250);
/// How long a peer waits for this node's bucket if the blob has other holders.
const FAILOVER_AFTER: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

struct Server {
    shared: Arc<ServeState>,
}

/// Adds the services for the node's peer listener.
pub(crate) fn add_services(shared: Arc<ServeState>, routes: &mut tonic::service::RoutesBuilder) {
    let links = shared.context.links.clone();
    links.add_service(routes);
    routes.add_service(
        links.wrap(BlobsServer::new(Server { shared }).max_decoding_message_size(limits::HASH_CHUNK_BYTES)),
    );
}

type Replies<T> = ReceiverStream<Result<T, Status>>;

fn invalid(error: &ours::MalformedMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

impl Server {
    async fn acquire_slot(&self) -> Result<OwnedSemaphorePermit, Status> {
        let slot = tokio::time::timeout(SLOT_WAIT, self.shared.serve_slots.clone().acquire_owned()).await;
        slot.ok().and_then(Result::ok).ok_or_else(|| Status::resource_exhausted("too many reads are being served"))
    }

    /// Produces a response stream in a task, which holds `slot` until it ends or the node shuts down.
    fn respond<T, F: Future<Output = ()> + Send + 'static>(
        &self,
        task_name: &'static str,
        slot: OwnedSemaphorePermit,
        produce: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Response<Replies<T>> {
        let (queue, replies) = mpsc::channel(QUEUE_MESSAGES);
        let (work, token) = (produce(queue), self.shared.context.tasks.token());
        self.shared.context.tasks.spawn(TaskKind::Transfer, task_name, async move {
            token.run_until_cancelled(work).await;
            drop(slot);
        });
        Response::new(ReceiverStream::new(replies))
    }

    /// Opens a replica, or its replacement if it was just replaced.
    async fn open(&self, stored: &mut ReplicaDescriptor, request: &ReadRequest) -> Result<OpenReplica, ReadError> {
        let opened = open(&self.shared, *stored, request).await;
        match opened.as_ref().err().and_then(|failure| self.shared.health.find_replacement(*stored, failure)) {
            Some(newer) => {
                *stored = newer;
                open(&self.shared, newer, request).await
            }
            None => opened,
        }
    }

    /// Sends a replica from a bucket. While the bucket is slow, this tells the peer to keep waiting.
    async fn send_object(self, mut stored: ReplicaDescriptor, request: ReadRequest, queue: ReadQueue) {
        let is_only_holder =
            self.shared.health.blob_info(&request.digest).is_ok_and(|(info, _)| info.holders.is_empty());
        let opening = async {
            loop {
                match self.open(&mut stored, &request).await {
                    Err(ReadError::Storage { .. }) if is_only_holder => {}
                    opened => return opened,
                }
                tokio::time::sleep(REOPEN_PAUSE).await;
            }
        };
        let waiting = async {
            let until = clock::now() + if is_only_holder { BUCKET_WAIT_MAX } else { FAILOVER_AFTER };
            loop {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
                if clock::now() >= until || !send(&queue, Ok(Part::Waiting.into())).await {
                    break;
                }
            }
            let error = self.shared.context.blobs.bucket_read_error();
            ReadError::Storage { detail: error.unwrap_or_else(|| "its bucket does not respond".to_owned()) }
        };
        let opened = tokio::select! {
            opened = opening => opened,
            failure = waiting => Err(failure),
        };
        match opened {
            Ok(parts) => send_opened(queue, stored.copy, into_opened(self.shared, stored, parts)).await,
            Err(failure) => _ = send(&queue, Err(self.shared.fail(stored, failure))).await,
        }
    }

    async fn read_small(&self, digest: &Digest, until: clock::Instant) -> SmallBlob {
        let Some(mut stored) = server_relay::await_replica(&self.shared, digest, until).await else {
            return SmallBlob::Absent;
        };
        if stored.size >= SMALL_BLOB_BYTES {
            return SmallBlob::Absent;
        }
        if stored.size == 0 {
            return SmallBlob::Data(Bytes::new());
        }
        let request = ReadRequest {
            digest: *digest,
            start: 0,
            end: stored.size,
            with_hashes: false,
            relay: false,
            sibling: None,
            slice: None,
        };
        let result = match self.open(&mut stored, &request).await {
            Ok((_, bytes)) => collect(bytes).await,
            Err(failure) => Err(failure),
        };
        match result {
            Ok(data) => SmallBlob::Data(data),
            Err(failure) => {
                drop(self.shared.health.repair(stored, failure.clone()));
                match failure {
                    ReadError::Missing => SmallBlob::Absent,
                    ReadError::Corrupt { .. } | ReadError::Unreadable { .. } | ReadError::Refused { .. } => {
                        SmallBlob::Corrupt
                    }
                    ReadError::NoChunkHashes | ReadError::Storage { .. } => SmallBlob::Busy,
                }
            }
        }
    }
}

#[boxed]
impl Blobs for Server {
    type ReadStream = Replies<wire::ReadReply>;
    type ReadManyStream = Replies<wire::ReadManyReply>;
    type StageStream = Replies<wire::StageReply>;

    async fn stage(
        &self,
        request: Request<tonic::Streaming<wire::StageRequest>>,
    ) -> Result<Response<Self::StageStream>, Status> {
        super::server_stage::begin(&self.shared, request).await
    }

    async fn push(
        &self,
        request: Request<tonic::Streaming<wire::PushRequest>>,
    ) -> Result<Response<wire::PushReply>, Status> {
        let is_from_sibling = request.metadata().contains_key(SIBLING_METADATA_KEY);
        crate::fetch::pushed::receive(&self.shared.fetcher, request.into_inner(), is_from_sibling).await?;
        Ok(Response::new(wire::PushReply {}))
    }

    async fn read(&self, request: Request<wire::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let receivers =
            Vec::from_iter(CallerIdentity::node_of(&request).into_iter().chain(link::detour_origin(&request)));
        if !request.get_ref().upload.is_empty() {
            let slot = self.shared.relay_slots.clone().try_acquire_owned();
            let slot = slot.map_err(|_| Status::resource_exhausted("too many uploads are being relayed"))?;
            let (shared, request) = (self.shared.clone(), request.into_inner());
            return Ok(self.respond("relay upload", slot, |queue| send_upload(shared, request, receivers, queue)));
        }
        let request = ReadRequest::try_from(request.into_inner()).map_err(|error| invalid(&error))?;
        if !self.shared.context.withheld_blobs(&receivers, &[request.digest]).await.map_err(unavailable)?.is_empty() {
            return Err(Status::not_found(BARRED));
        }
        if let Some(read) = request.sibling {
            let slot = self.acquire_slot().await?;
            let shared = self.shared.clone();
            let response =
                self.respond("serve sibling", slot, |queue| server_sibling::respond(shared, request, read, queue));
            return Ok(self.shared.context.traces.inject(&[request.digest], response));
        }
        let mut stored = match self.shared.find_replica(&request.digest) {
            Err(_) if request.relay => {
                if let Some(opened) = server_relay::follow_fetch(&self.shared, &request).await {
                    let slot = self.acquire_slot().await?;
                    check_range(&request, opened.size)?;
                    // The replica has no id until it is stored.
                    let response =
                        self.respond("relay blob", slot, |queue| send_opened(queue, ReplicaId([0; 16]), opened));
                    return Ok(self.shared.context.traces.inject(&[request.digest], response));
                }
                // The fetch may have finished in the meantime.
                self.shared.find_replica(&request.digest)?
            }
            Err(_) if self.shared.context.is_restoring() && request.slice.is_none() => {
                let slot = self.acquire_slot().await?;
                let opened = open_backup(&self.shared, request).await?;
                return Ok(self.respond("serve backup", slot, |queue| send_opened(queue, ReplicaId([0; 16]), opened)));
            }
            copy => copy?,
        };
        let slot = self.acquire_slot().await?;
        check_range(&request, stored.size)?;
        if !self.shared.context.blobs.is_on_disk() {
            let server = Server { shared: self.shared.clone() };
            let response = self.respond("serve blob", slot, |queue| server.send_object(stored, request, queue));
            return Ok(self.shared.context.traces.inject(&[request.digest], response));
        }
        let parts = self.open(&mut stored, &request).await.map_err(|failure| self.shared.fail(stored, failure))?;
        let opened = into_opened(self.shared.clone(), stored, parts);
        let response = self.respond("serve blob", slot, |queue| send_opened(queue, stored.copy, opened));
        Ok(self.shared.context.traces.inject(&[request.digest], response))
    }

    async fn read_many(
        &self,
        request: Request<wire::ReadManyRequest>,
    ) -> Result<Response<Self::ReadManyStream>, Status> {
        let receivers =
            Vec::from_iter(CallerIdentity::node_of(&request).into_iter().chain(link::detour_origin(&request)));
        let wire::ReadManyRequest { digests } = request.into_inner();
        let digests = ours::digests(&digests).map_err(|error| invalid(&error))?;
        let slot = self.acquire_slot().await?;
        let withheld = self.shared.context.withheld_blobs(&receivers, &digests).await.map_err(unavailable)?;
        let server = Server { shared: self.shared.clone() };
        let (queue, replies) = mpsc::channel(QUEUE_MESSAGES);
        let response = self.shared.context.traces.inject(&digests, Response::new(ReceiverStream::new(replies)));
        self.shared.context.tasks.spawn(TaskKind::Transfer, "serve small blobs", async move {
            let until = clock::now() + server_relay::wait_max(&server.shared);
            for digest in digests {
                let small = if withheld.contains(&digest) {
                    SmallBlob::Absent
                } else {
                    tokio::select! {
                        () = server.shared.context.tasks.cancelled() => break,
                        small = server.read_small(&digest, until) => small,
                    }
                };
                if !send(&queue, Ok(SmallReply { digest, small }.into())).await {
                    break;
                }
            }
            drop(slot);
        });
        Ok(response)
    }

    async fn count_cached(
        &self,
        request: Request<wire::CountCachedRequest>,
    ) -> Result<Response<wire::CountCachedReply>, Status> {
        let digests = ours::digests(&request.get_ref().digests).map_err(|error| invalid(&error))?;
        let count = self.shared.context.count_cached(&digests).await.map_err(unavailable)?;
        Ok(Response::new(wire::CountCachedReply { count }))
    }

    async fn locate(&self, request: Request<wire::LocateRequest>) -> Result<Response<wire::LocateReply>, Status> {
        let wire::LocateRequest { digests, with_cache } = request.into_inner();
        let digests = ours::digests(&digests).map_err(|error| invalid(&error))?;
        let Located { supplies, idle_ms } =
            siblings::locate(&self.shared.fetcher, digests, with_cache).await.map_err(unavailable)?;
        let supplies = supplies.into_iter().map(ours::supply_to_wire).collect();
        Ok(Response::new(wire::LocateReply { supplies, idle_ms }))
    }

    async fn presign(&self, request: Request<wire::PresignRequest>) -> Result<Response<wire::PresignReply>, Status> {
        let digest = ours::digest(&request.get_ref().digest).map_err(|error| invalid(&error))?;
        let url = presign::own_url(&self.shared, self.shared.find_replica(&digest)?).await;
        Ok(Response::new(wire::PresignReply { url: url.unwrap_or_default() }))
    }

    async fn urge(&self, request: Request<wire::UrgeRequest>) -> Result<Response<wire::UrgeReply>, Status> {
        let wire::UrgeRequest { digests, stand_in } = request.into_inner();
        let digests = ours::digests(&digests).map_err(|error| invalid(&error))?;
        let progress = self.shared.fetcher.urge(digests.clone(), stand_in).await.map_err(unavailable)?;
        Ok(Response::new(ours::encode_progress(&digests, &progress)))
    }

    async fn progress(&self, request: Request<wire::ProgressRequest>) -> Result<Response<wire::ProgressReply>, Status> {
        let digests = ours::digests(&request.get_ref().digests).map_err(|error| invalid(&error))?;
        let mut reply = progress::read_local(self.shared.fetcher.clone(), digests).await.map_err(unavailable)?;
        if request.get_ref().with_uploads {
            let context = &self.shared.context;
            reply.uploads =
                crate::peers::network::active_uploads(context, context.cluster.node()).await.map_err(unavailable)?;
        }
        Ok(Response::new(reply))
    }

    async fn find_uploads(
        &self,
        request: Request<wire::FindUploadsRequest>,
    ) -> Result<Response<wire::FindUploadsReply>, Status> {
        let sessions = request.get_ref().sessions.iter().map(|raw| raw[..].try_into().ok().map(SessionKey));
        let sessions = sessions.collect::<Option<Vec<_>>>().filter(|all| all.len() <= limits::REPORT_DIGESTS_MAX);
        let sessions = sessions.ok_or_else(|| Status::invalid_argument("too many sessions, or a malformed one"))?;
        let context = &self.shared.context;
        let found = crate::peers::network::find_uploads(context, context.cluster.node(), &sessions).await;
        Ok(Response::new(wire::FindUploadsReply { repositories: found.map_err(unavailable)? }))
    }

    async fn space(&self, _request: Request<wire::SpaceRequest>) -> Result<Response<wire::SpaceReply>, Status> {
        let blobs = &self.shared.context.blobs;
        let space = blobs.is_on_disk().then(|| blobs.space());
        let reply =
            space.map(|space| wire::SpaceReply { total: space.total, free: space.free, reserve: space.reserve });
        Ok(Response::new(reply.unwrap_or_default()))
    }

    async fn sketch(&self, request: Request<wire::SketchRequest>) -> Result<Response<wire::SketchReply>, Status> {
        let wire::SketchRequest { session, from, to } = request.into_inner();
        let to_index = |cell: u32| usize::try_from(cell).unwrap_or(usize::MAX);
        let Cells { session, from, cells, elements } =
            sketches::cells(&self.shared, session, to_index(from), to_index(to)).await?;
        Ok(Response::new(ours::cells_to_wire(session, from, elements, &cells)))
    }

    async fn check(&self, request: Request<wire::CheckRequest>) -> Result<Response<wire::CheckReply>, Status> {
        let wire::CheckRequest { digests, deep, repair, confirm, shared } = request.into_inner();
        let digests = ours::digests(&digests).map_err(|error| invalid(&error))?;
        let findings = if confirm {
            self.shared
                .health
                .confirm(digests, ConfirmOptions { deep, repair, shared })
                .await
                .map_err(Status::unavailable)?
        } else {
            self.shared.health.check_all(&digests, CheckOptions { deep, repair }).await.map_err(unavailable)?
        };
        Ok(Response::new(wire::CheckReply { findings: findings.into_iter().map(ours::condition_to_wire).collect() }))
    }
}
