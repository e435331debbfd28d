//! Writes content that comes from another registry or an archive. These are the commands of a push; the origin tells
//! the state machine which upstream or import job they belong to.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ByteStream, CommittedBlob, SessionKey, Spool, UploadError, VerifiedSpool};
use boxed::boxed;
use bytes::Bytes;
use consensus::{Origin, ProposeError};
use domain::{Blake3Root, ByteRange, Digest, Reference, RepositoryName, Revision, Tag};
use futures_util::TryStreamExt as _;
use runtime::{TaskKind, Tasks};
use state::outcome::Refusal;
use state::{Command, view};
use tokio_util::sync::CancellationToken;

use crate::blob;
use crate::condition::Condition;
use crate::manifest::{self, Attempt, Manifests, PutError, WaitPolicy};
use crate::read::MetadataClient;
use crate::upload::pins::{self, Pins};
pub use replication::handle::{DeferredFetch, FetchError};

/// A larger blob is checked against its quotas before it is downloaded.
const PRECHECK_BYTES_MIN: u64 = 1024 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(Refusal),
    /// The caller's byte stream failed.
    #[error("{detail}")]
    Source { detail: String },
    /// A wrong digest or length, or an invalid manifest.
    #[error("{detail}")]
    Content { detail: String },
    /// The disk is full or failing, or the bucket rejects writes.
    #[error("{detail}")]
    Storage { detail: String },
    /// The write may or may not have been applied. Repeating it is safe.
    #[error("{detail}")]
    Unavailable { detail: String },
}

impl Error {
    fn unavailable(detail: impl ToString) -> Self {
        Error::Unavailable { detail: detail.to_string() }
    }
}

impl From<UploadError> for Error {
    fn from(error: UploadError) -> Self {
        let detail = error.to_string();
        match error {
            UploadError::DigestMismatch { .. } | UploadError::Length { .. } => Error::Content { detail },
            _ => Error::Storage { detail },
        }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(refusal) => Error::Refused(refusal),
            other => Error::unavailable(other),
        }
    }
}

impl From<view::Error> for Error {
    fn from(error: view::Error) -> Self {
        Error::unavailable(error)
    }
}

impl From<PutError> for Error {
    fn from(error: PutError) -> Self {
        match error {
            PutError::Invalid(_) | PutError::Digest { .. } => Error::Content { detail: error.to_string() },
            other => Error::unavailable(other),
        }
    }
}

/// A manifest to store under its digest and, optionally, tags.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub repository: RepositoryName,
    pub digest: Digest,
    pub body: Bytes,
    pub content_type: Option<String>,
    pub tags: Vec<Tag>,
    /// [`Condition::Present`] is not checked.
    pub condition: Option<Condition>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Ingester {
    pub(crate) metadata: MetadataClient,
    pub(crate) store: blobs::Handle,
    pub(crate) replication: replication::Handle,
    pub(crate) manifests: Arc<Manifests>,
    pub(crate) pins: Pins,
    pub(crate) tasks: Tasks,
}

impl Ingester {
    pub fn blocks(&self) -> &crate::blocks::Blocks {
        self.manifests.blocks()
    }

    /// This node's store, which keeps partial downloads.
    pub fn store(&self) -> &blobs::Handle {
        &self.store
    }

    /// Verifies, stores and records a blob, and returns its size. `body` continues a `partial` download.
    #[boxed]
    pub async fn store_blob(
        &self,
        origin: Origin,
        repository: &RepositoryName,
        digest: Digest,
        size: Option<u64>,
        partial: Option<Spool>,
        body: ByteStream<String>,
    ) -> Result<u64, Error> {
        if let (Some(size), Some(claim)) =
            (size.filter(|size| *size > PRECHECK_BYTES_MIN), self.metadata.writes.claim())
        {
            // The root is not known yet. For a stored blob, the wrong one only postpones the check.
            let (root, replica) = (Blake3Root([0; 32]), runtime::random::copy_id());
            let command = Command::RecordBlob {
                repository: repository.clone(),
                digest,
                size,
                root,
                claim,
                replica,
                is_repair: false,
            };
            self.check_quota(&origin, repository, &command).await?;
        }
        let mut spool = match partial {
            Some(mut spool) => {
                spool.admit(size.unwrap_or(0)).await?;
                spool
            }
            None => self.store.spool(digest, size.unwrap_or(0)).await?,
        };
        spool
            .append(body, size.unwrap_or(domain::limits::BLOB_BYTES_MAX))
            .await?
            .map_err(|detail| Error::Source { detail })?;
        let given = spool.length();
        if let Some(expected) = size.filter(|expected| *expected != given) {
            spool.discard();
            return Err(UploadError::Length { expected, given }.into());
        }
        self.record_blob(origin, repository, spool.verify().await?).await?;
        Ok(given)
    }

    /// Stores and records verified bytes. Completes even if the caller is cancelled, so that no pin is lost.
    #[boxed]
    pub async fn record_blob(
        &self,
        origin: Origin,
        repository: &RepositoryName,
        spool: VerifiedSpool,
    ) -> Result<(), Error> {
        let work = self.clone().commit_and_propose(origin, repository.clone(), spool);
        let recorded = self.tasks.run_to_completion(TaskKind::Transfer, "record blob", work).await;
        recorded.unwrap_or_else(|| Err(ProposeError::Unknown.into()))
    }

    async fn commit_and_propose(
        self,
        origin: Origin,
        repository: RepositoryName,
        spool: VerifiedSpool,
    ) -> Result<(), Error> {
        let MetadataClient { reads, writes, .. } = &self.metadata;
        if !reads.wait_for_quorum().await {
            return Err(Error::unavailable(reads.no_quorum_reason()));
        }
        let Some(claim) = writes.claim() else {
            return Err(Error::unavailable(format!("the {}'s blob store is not open yet", reads.own_member().noun())));
        };
        let blob @ CommittedBlob { digest, size, root, copy: replica } = spool.blob();
        let is_repair = self.replication.health().prepare_repair(digest).await;
        let command =
            Command::RecordBlob { repository: repository.clone(), digest, size, root, claim, replica, is_repair };
        // A cache at its quota would otherwise write a replica and a log entry for every pull.
        self.check_quota(&origin, &repository, &command).await?;
        let pin = spool.commit().await?;
        // No session has this key, so a pin in doubt expires with the deduplication window.
        let key = SessionKey(runtime::random::bytes());
        self.pins.hold(key, pin, reads.local_view()?.cluster_time_ms()?);
        let is_import = matches!(origin.ingest, Some(state::command::Ingest::Import { .. }));
        // An import's next manifest waits for the other replicas.
        let should_push = is_import && reads.member_count()? > 1;
        let push = should_push.then(|| self.replication.eager_uploads().push(key, &repository, blob));
        let result = writes.propose(origin, command).await;
        if !matches!(result, Err(ProposeError::Unknown)) {
            self.pins.release_unless_in_doubt(key);
        }
        if let Err(error) = result {
            pins::delete_if_unrecorded(&self.store, &reads.local_view()?, digest, replica).await;
            return Err(error.into());
        }
        if let Some(push) = push {
            push.detach();
        }
        Ok(())
    }

    /// Fails if a quota would refuse the command.
    async fn check_quota(&self, origin: &Origin, repository: &RepositoryName, command: &Command) -> Result<(), Error> {
        if self.metadata.reads.local_view()?.quotas_of(repository)?.is_empty() {
            return Ok(());
        }
        match self.metadata.writes.propose(Origin { is_dry_run: true, ..origin.clone() }, command.clone()).await {
            Err(error @ ProposeError::Refused(Refusal::QuotaExceeded { .. })) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Adds a blob that the cluster holds to the repository. Returns false if it must be downloaded instead. The caller
    /// must know that the source has these bytes, or a source could expose any blob by naming its digest.
    #[boxed]
    pub async fn add_blob_entry(
        &self,
        origin: Origin,
        from: Option<&RepositoryName>,
        to: &RepositoryName,
        digest: Digest,
    ) -> Result<bool, Error> {
        let is_held = !self.metadata.reads.local_view()?.holders(&digest)?.is_empty();
        if !is_held || self.replication.is_last_replica_corrupt(digest).await {
            return Ok(false);
        }
        self.propose_if_known(origin, Command::MountBlob { from: from.cloned(), to: to.clone(), digest }).await
    }

    /// The size of a blob that a new manifest of the repository can rely on, according to the local state.
    pub fn blob_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
        Ok(blob::find_reusable(&self.metadata.reads.local_view()?, repository, digest)?.map(|row| row.size))
    }

    /// The contents of a small blob. `None` if the repository lacks it, or if it has more than `bytes_max`.
    #[boxed]
    pub async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, Error> {
        let row = {
            let view = self.metadata.reads.local_view()?;
            if view.contains_blob(repository, &digest)? { view.blob(&digest)? } else { None }
        };
        let Some(row) = row.filter(|row| (1..=bytes_max).contains(&row.size)) else { return Ok(None) };
        let range = ByteRange { start: 0, end: row.size };
        let reading = async {
            let chunks = self.replication.read_for_job(digest, row, range).await?;
            chunks.map_ok(|chunk| chunk.to_vec()).try_concat().await
        };
        let failed = |cause: &dyn std::fmt::Display| Error::Source { detail: format!("cannot read {digest}: {cause}") };
        let read = tokio::time::timeout(READ_TIMEOUT, reading).await.map_err(|elapsed| failed(&elapsed))?;
        read.map(Some).map_err(|error: FetchError| failed(&error))
    }

    /// True if no replica of the blob is intact. Other nodes are contacted only if this one knows of damage.
    #[boxed]
    pub async fn is_damaged(&self, digest: Digest) -> Result<bool, Error> {
        let holders = self.metadata.reads.local_view()?.holders(&digest)?;
        let is_suspect = holders.iter().any(|holder| self.replication.health().may_be_damaged(digest, holder.replica));
        Ok(is_suspect && self.replication.is_last_replica_corrupt(digest).await)
    }

    /// Keeps background replication from fetching a blob that is already arriving.
    pub fn defer_fetch(&self, digest: Digest) -> DeferredFetch {
        self.replication.defer_fetch(digest)
    }

    /// Reports the buffered pulls now. False if that fails. They then stay buffered for the next periodic report.
    #[boxed]
    pub async fn report_pulls(&self) -> bool {
        let (pulls, metadata) = (self.manifests.pulls.clone(), self.metadata.clone());
        let report = async move { pulls.report(&metadata).await & pulls.counts.flush().await.is_ok() };
        // A cancelled report would lose the pulls that it has taken from the buffer.
        self.tasks.run_to_completion(TaskKind::Request, "report pulls", report).await == Some(true)
    }

    /// Verifies and stores a manifest. Waits for its blobs to be durable for as long as a push would.
    #[boxed]
    pub async fn put_manifest(&self, origin: Origin, manifest: Manifest) -> Result<Revision, Error> {
        self.put_manifest_before(origin, manifest, None).await
    }

    /// Like [`Ingester::put_manifest`]. It may cancel `next` before the commit, once a put that starts then will
    /// probably follow this one in the log. Only their revisions prove the order.
    #[boxed]
    pub async fn put_manifest_before(
        &self,
        origin: Origin,
        manifest: Manifest,
        next: Option<CancellationToken>,
    ) -> Result<Revision, Error> {
        let Manifest { repository, digest, body, content_type, tags, condition } = manifest;
        // Forwarded proposals overtake each other, and a gate can make a put start again.
        let keeps_order = self.metadata.reads.quorum().is_leader && !self.manifests.gates.covers(&repository);
        let submitted = next.filter(|_| keeps_order);
        let (parsed, actual, body) = manifest::parse_and_hash(body, content_type, digest.algorithm()).await?;
        if actual != digest {
            return Err(PutError::Digest { expected: digest, actual }.into());
        }
        let precondition = condition.and_then(Condition::into_precondition);
        let command = manifest::build_command(repository, parsed, digest, body, tags, precondition);
        let attempt = Attempt { origin, command, matches_any: false, wait_policy: WaitPolicy::always(), submitted };
        self.manifests.propose_gated(attempt).await?.map_err(Error::Refused)
    }

    /// Deletes a tag or a manifest. Returns false if it does not exist.
    #[boxed]
    pub async fn delete(
        &self,
        origin: Origin,
        repository: &RepositoryName,
        reference: &Reference,
        condition: Option<Condition>,
    ) -> Result<bool, Error> {
        let repository = repository.clone();
        let command = match reference.clone() {
            Reference::Tag(tag) => {
                Command::DeleteTag { repository, tag, precondition: condition.and_then(Condition::into_precondition) }
            }
            Reference::Digest(digest) if condition.is_some_and(|condition| !condition.holds(&digest)) => {
                return Err(Error::Refused(Refusal::Precondition { current: Some(digest) }));
            }
            Reference::Digest(digest) => Command::DeleteManifest { repository, digest },
        };
        self.propose_if_known(origin, command).await
    }

    /// Returns false if the command's object does not exist.
    async fn propose_if_known(&self, origin: Origin, command: Command) -> Result<bool, Error> {
        match self.metadata.writes.propose(origin, command).await {
            Ok(_) => Ok(true),
            Err(ProposeError::Refused(
                Refusal::UnknownRepository | Refusal::UnknownManifest | Refusal::UnknownDigests { .. },
            )) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
