//! Blob uploads and cross-repository mounts.
//!
//! Each upload session is owned by one node, and other nodes forward its requests there. Local and forwarded requests
//! both go through `LocalSessions`, so they get the same responses. The owner keeps per-session locks, the outcomes
//! of finished sessions, and pins for unresolved proposals in memory.

mod credit;
mod local;
mod model;
pub(crate) mod pins;
mod reclaimable_body;
mod remote;
mod routing;
mod server;
mod session_id;
mod session_lock;
mod wire;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use blobs::handle::{OpenUpload, SessionKey, UploadError, Uploader};
use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::{Digest, NodeId, RepositoryName};
use local::LocalSessions;
use model::map_upload_error;
use remote::OwnerActivity;
use runtime::{TaskKind, Tasks, clock};
use session_id::{SessionContent, SessionId, SessionIdSigner};
use state::Command;
use state::outcome::Refusal;
use state::scope::ReadTarget;

use crate::fault::{self, ReadFault, WriteFault};
use crate::read::{MetadataClient, ReadOptions};
use crate::{blob, listing};
pub use model::{BlobCommit, Body, BodyError, CloseRequest, DigestMismatch, Error, MountOutcome, Patch, Session};

/// Maximum repositories searched for a mount request without `from`.
const MOUNT_SOURCES_MAX: usize = 1000;
/// How long a new upload waits at the session limit. Abandoned sessions keep their slots for minutes, so a longer wait
/// would rarely help.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The entry point for both local and remote upload sessions.
pub struct Uploads {
    metadata: MetadataClient,
    blobs: blobs::Handle,
    replication: replication::Handle,
    local: LocalSessions,
    /// Cancelled at shutdown, which ends clients' waits for a quorum.
    requests: Tasks,
    id_signer: OnceLock<SessionIdSigner>,
    owner_wait_max: Duration,
    owner_activity: OwnerActivity,
}

impl Uploads {
    /// Starts the worker that releases expired pins. `tasks` owns background work, and `requests` owns client requests.
    pub(crate) fn start(
        metadata: MetadataClient,
        blobs: blobs::Handle,
        replication: replication::Handle,
        tasks: Tasks,
        requests: Tasks,
        owner_wait_max: Duration,
    ) -> Self {
        let local = LocalSessions::new(metadata.clone(), blobs.clone(), replication.clone(), tasks.clone());
        tasks.spawn(TaskKind::Worker, "pins", local.clone().run_pin_cleanup(tasks.token()));

        let store = blobs.clone();
        let measuring = tasks.token().run_until_cancelled_owned(async move { store.measure_uploads().await });
        tasks.spawn(TaskKind::Transfer, "measure uploads", async { measuring.await.unwrap_or_default() });
        let (id_signer, owner_activity) = Default::default();
        Uploads { metadata, blobs, replication, local, requests, id_signer, owner_wait_max, owner_activity }
    }

    /// Registers the gRPC service that receives forwarded requests for this node's sessions.
    pub(crate) fn add_services(&self, routes: &mut tonic::service::RoutesBuilder) {
        routes.add_service(self.replication.links().wrap(server::service(self.local.clone())));
    }

    pub(crate) fn pins(&self) -> pins::Pins {
        self.local.pins.clone()
    }

    fn node(&self) -> NodeId {
        self.metadata.reads.identity().node
    }

    /// Waits for quorum contact for as long as a failover takes, or until the node stops serving clients.
    async fn wait_for_quorum(&self) -> bool {
        let shutdown = self.requests.token();
        tokio::select! {
            has_quorum = self.metadata.reads.wait_for_quorum() => has_quorum,
            () = shutdown.cancelled() => self.metadata.reads.quorum().has_quorum,
        }
    }

    /// The key never changes after bootstrap, so it is read only once.
    fn id_signer(&self) -> Result<&SessionIdSigner, ReadFault> {
        if let Some(id_signer) = self.id_signer.get() {
            return Ok(id_signer);
        }
        let meta = self.metadata.reads.local_view()?.meta()?;
        let meta = meta.ok_or_else(|| {
            let detail = format!("this {} has no state yet", self.metadata.member().noun());
            ReadFault::Unavailable(self.metadata.unavailable(&detail))
        })?;
        Ok(self.id_signer.get_or_init(|| SessionIdSigner::new(&meta.mac_key)))
    }

    /// Rejects an upload early if the blob could not be recorded: the nodes' states have diverged, the local store is
    /// not open, or there is no quorum after the failover timeout.
    async fn check_accepts_uploads(&self) -> Result<(), Error> {
        let refuse = |reason: &str| Err(WriteFault::Unavailable(self.metadata.unavailable(reason)).into());
        if let Some(reason) = self.metadata.reads.divergence_problem() {
            return refuse(&reason);
        }
        if self.metadata.writes.claim().is_none() {
            return refuse("its blob store is not open yet");
        }
        if let Some(fault) = self.blobs.disk_fault().filter(blobs::VolumeFault::refuses_uploads) {
            return refuse(&format!("its blob disk {fault}"));
        }
        if !self.wait_for_quorum().await {
            return refuse(&self.metadata.reads.no_quorum_reason());
        }
        Ok(())
    }

    /// Rejects a request before its body is read, if strict residency keeps the repository out of this region.
    async fn check_resident(&self, repository: &RepositoryName) -> Result<(), Error> {
        let outside = || self.metadata.residency.outside(repository.as_str()).map_err(ReadFault::from);
        if outside()?.is_none() {
            return Ok(());
        }
        // The local state may lack a policy change that was already acknowledged.
        drop(self.metadata.view_of(ReadTarget::Everything, ReadConsistency::Linearizable, None).await);
        outside()?.map_or(Ok(()), |outside| Err(outside.to_fault().into()))
    }

    /// Opens a session on this node. Session slots are shared fairly between clients.
    #[boxed]
    pub async fn create(&self, repository: &RepositoryName, uploader: &Uploader) -> Result<Session, Error> {
        self.metadata.check_writable(repository).await?;
        self.check_resident(repository).await?;
        self.check_accepts_uploads().await?;
        let created = self.create_when_free(repository, uploader).await;
        let key = created.map_err(|error| map_upload_error(error, &self.metadata))?;
        self.session(SessionId { key, node: self.node() }, repository, 0)
    }

    /// Lets a new session hash its bytes with the algorithm that its digest will have.
    pub fn announce_algorithm(&self, session: &Session, algorithm: domain::Algorithm) {
        if let Some(key) = domain::upload_id::parse_uuid(&session.uuid) {
            self.blobs.announce_upload_algorithm(SessionKey(key), algorithm);
        }
    }

    /// At the session limit, waits for another session to end.
    async fn create_when_free(
        &self,
        repository: &RepositoryName,
        uploader: &Uploader,
    ) -> Result<SessionKey, UploadError> {
        let deadline = clock::now() + SLOT_WAIT_MAX.min(self.metadata.wait_max());
        loop {
            let created = self.blobs.create_upload_for_client(repository.clone(), Some(uploader.clone())).await;
            let should_wait = matches!(created, Err(UploadError::TooMany)) && clock::now() < deadline;
            if !should_wait || tokio::time::timeout_at(deadline, self.blobs.upload_ended()).await.is_err() {
                return created;
            }
        }
    }

    /// Uploads a blob in a single request.
    #[boxed]
    pub async fn upload_monolithic(
        &self,
        repository: &RepositoryName,
        uploader: &Uploader,
        request: CloseRequest,
    ) -> Result<BlobCommit, Error> {
        let session = self.create(repository, uploader).await?;
        let (id, _) = self.verify(&session.id, repository)?;
        let (local, repository) = (self.local.clone(), repository.clone());
        let operation = async move {
            let closed = local.close(id, &repository, request).await;
            if closed.as_ref().is_err_and(Error::allows_discarding_session) {
                local.abandon(id, &repository).await;
            }
            closed
        };
        // The client never learns the session id, so this task must clean up even if the client disconnects.
        self.local.run_to_completion("monolithic upload", operation).await
    }

    /// True if the local, possibly stale, state has the blob, so that a closing PUT could succeed without its session.
    fn contains_blob_locally(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let found = self.metadata.reads.local_view().and_then(|view| blob::find_reusable(&view, repository, digest));
        found.is_ok_and(|row| row.is_some())
    }

    /// This node's sessions, most recently used first.
    #[boxed]
    pub async fn list_local(&self) -> Vec<OpenUpload> {
        self.blobs.uploads().await
    }

    /// Cancels one of this node's sessions. Returns `false` if it does not exist.
    #[boxed]
    pub async fn cancel_local(&self, uuid: &str) -> Result<bool, Error> {
        let open = self.blobs.uploads().await.into_iter();
        let mut found = open.map(|open| (SessionId { key: open.session, node: self.node() }, open.status.repository));
        let Some((id, repository)) = found.find(|(id, _)| id.uuid() == uuid) else { return Ok(false) };
        self.local.cancel(id, &repository).await
    }

    /// Mounts a blob from another repository. Falls back to opening an upload session.
    #[boxed]
    pub async fn mount(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        from: Option<RepositoryName>,
        origin: Origin,
        uploader: &Uploader,
    ) -> Result<MountOutcome, Error> {
        self.metadata.check_writable(repository).await?;
        if !self.is_mountable(digest, from.as_ref()).await?
            || !self.metadata.residency.may_add_blob(repository, digest).await.map_err(ReadFault::from)?
            || self.replication.is_last_replica_corrupt(digest).await
        {
            return self.create(repository, uploader).await.map(MountOutcome::Session);
        }
        let command = Command::MountBlob { from, to: repository.clone(), digest };
        let refusal = match self.metadata.writes.propose(origin, command).await {
            Ok(applied) => return Ok(MountOutcome::Mounted(BlobCommit { revision: applied.revision })),
            Err(error) => fault::extract_refusal(error, &self.metadata.unavailable(""))?,
        };
        match refusal {
            Refusal::UnknownDigests { .. } | Refusal::UnknownRepository | Refusal::Invalid { .. } | Refusal::Denied => {
                self.create(repository, uploader).await.map(MountOutcome::Session)
            }
            other => Err(self.metadata.explain(&other).into()),
        }
    }

    /// Searches the first `MOUNT_SOURCES_MAX` repositories under `prefixes` for one that contains the blob.
    #[boxed]
    pub async fn find_mount_source(
        &self,
        digest: Digest,
        prefixes: &BTreeSet<String>,
    ) -> Result<Option<RepositoryName>, ReadFault> {
        let prefixes = prefixes.clone();
        let find = move |view: &state::View| {
            let all = listing::merge_prefixes(&prefixes, None, MOUNT_SOURCES_MAX, |prefix, last| {
                view.next_repository_under(prefix, last)
            })?;
            for repository in all {
                if blob::find_in_repository(view, &repository, &digest)?.is_some() {
                    return Ok(Some(repository));
                }
            }
            Ok(None)
        };
        Ok(self.metadata.query_of(ReadTarget::Everything, ReadOptions::default().strict(), find).await?.0)
    }

    async fn is_mountable(&self, digest: Digest, from: Option<&RepositoryName>) -> Result<bool, ReadFault> {
        let target = from.map_or(ReadTarget::Everything, |from| ReadTarget::Blob(from, &digest));
        let view = self.metadata.view_of(target, ReadConsistency::Linearizable, None).await?;
        let stored = match from {
            Some(from) => blob::find_in_repository(&view, from, &digest)?.is_some(),
            None => view.blob(&digest)?.map_or(0, |row| row.references) > view.trash_blob_entries(&digest)?,
        };
        Ok(stored && !view.holders(&digest)?.is_empty())
    }

    /// Makes a retried closing PUT idempotent: it succeeds if the repository already has the blob. Returns `error` if
    /// the blob has no replica in an open store or is close to garbage collection, so that the client uploads it again.
    async fn succeed_if_stored(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        error: Error,
    ) -> Result<BlobCommit, Error> {
        let find = |view: &state::View| blob::find_reusable(view, repository, &digest);
        let target = ReadTarget::Blob(repository, &digest);
        let found = self.metadata.lookup_of(target, ReadOptions::default().strict(), find).await;
        match (found, error) {
            (Ok((Some(_), as_of)), _) => Ok(BlobCommit { revision: as_of.revision }),
            // A 404 requires a linearizable read, and that read failed.
            (Err(fault), Error::Unknown | Error::Ended { .. }) => Err(fault.into()),
            (_, error) => Err(error),
        }
    }

    fn verify(&self, id: &str, repository: &RepositoryName) -> Result<(SessionId, SessionContent), Error> {
        self.id_signer()?.verify(id, repository).map_err(|_| Error::Unknown)
    }

    fn session(&self, id: SessionId, repository: &RepositoryName, offset: u64) -> Result<Session, Error> {
        let content = if offset > 0 { SessionContent::NonEmpty } else { SessionContent::Empty };
        Ok(Session { id: self.id_signer()?.sign(id, repository, content), uuid: id.uuid(), offset })
    }
}
