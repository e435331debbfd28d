//! Types and errors shared by the crate's modules and its callers.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use domain::fair_share::Client;
use domain::limits::BLOB_BYTES_MAX;
use domain::{Blake3Root, Digest, MemberId, ReplicaId, RepositoryName, StoreId};
use futures_util::Stream;

/// A streamed body.
pub type ByteStream<E> = Pin<Box<dyn Stream<Item = Result<Bytes, E>> + Send + 'static>>;

/// The random part of a session id. Clients see it as a UUID, which also names the session's staging files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display("{}", domain::upload_id::uuid(_0))]
pub struct SessionKey(pub [u8; 16]);

/// The recorded state of an upload session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStatus {
    pub repository: RepositoryName,
    /// Durable, acknowledged bytes.
    pub offset: u64,
    /// Set once the final PUT has committed the data. Retries propose the same replica.
    pub committed: Option<CommittedBlob>,
}

/// The unit of fair queueing: an account, or the address of a client that has none. The default stands for all
/// unknown tenants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, derive_more::From)]
pub struct TenantId(u64);

impl TenantId {
    pub fn of(tenant: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        tenant.hash(&mut hasher);
        TenantId(hasher.finish())
    }
}

/// For a session that moves to another node.
impl From<TenantId> for u64 {
    fn from(tenant: TenantId) -> u64 {
        tenant.0
    }
}

/// Who opens an upload session.
#[derive(Clone, Debug)]
pub struct Uploader {
    /// The session counts against this address's share of the session limit.
    pub client: Client,
    pub tenant: TenantId,
}

/// A client without an account.
impl From<Client> for Uploader {
    fn from(client: Client) -> Self {
        Uploader { tenant: TenantId::of(&client), client }
    }
}

/// An upload session as operators see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenUpload {
    pub session: SessionKey,
    pub status: SessionStatus,
    /// The client that opened the session. Unknown after a restart.
    pub client: Option<Client>,
    /// Time since the last request.
    pub idle: Duration,
}

/// An unfinished upload that has data, and no running request.
#[derive(Clone, Debug)]
pub struct IdleUpload {
    pub session: SessionKey,
    pub repository: RepositoryName,
    pub bytes: u64,
    /// Less than `bytes` if a bucket has the rest.
    pub disk_bytes: u64,
    pub last_used: runtime::clock::Instant,
}

/// The bytes that this store has of an upload on another node.
#[derive(Clone, Copy, Debug)]
pub struct StagedCopy {
    pub session: SessionKey,
    /// Includes the parts in the bucket.
    pub bytes: u64,
    /// Time since the last write.
    pub idle: Duration,
}

/// A running or interrupted transfer in `staging/` that belongs to no upload.
#[derive(Clone, Debug)]
pub struct StagedTransfer {
    /// Derived from the file's name.
    pub id: SessionKey,
    pub owner: TransferOwner,
    /// Includes the parts in the bucket.
    pub bytes: u64,
    /// Time since the last write.
    pub idle: Duration,
    pub(crate) path: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOwner {
    Replication(Digest),
    Import(DownloadKey),
    Cache(DownloadKey),
    /// A download that cannot be resumed.
    Unnamed,
    /// A store migration, or a rebuild of chunk hashes.
    Maintenance,
}

/// A replica that is durable in the store, but not yet recorded in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedBlob {
    /// The verified digest.
    pub digest: Digest,
    pub size: u64,
    pub root: Blake3Root,
    pub copy: ReplicaId,
}

/// Identifies a replica to read, with the size and root that the replicated state expects of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaDescriptor {
    pub digest: Digest,
    pub copy: ReplicaId,
    pub size: u64,
    pub root: Blake3Root,
    /// Set if the replica is in another member's section of a shared bucket, where it is read-only.
    pub section: Option<BucketSection>,
}

/// A store in a bucket that several members share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketSection {
    /// The top-level store, owned by the first member that used the bucket.
    Top,
    /// The store of a member that joined the bucket later.
    Member(MemberId),
}

/// The part of a shared bucket that belongs to one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SectionContents {
    pub store: StoreId,
    pub creator: MemberId,
    /// Key prefixes, from the root of the bucket.
    pub directories: Vec<String>,
}

/// A blob in the pull cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedBlob {
    pub digest: Digest,
    /// True if it was read from this store's bucket, false if from another member.
    pub is_from_bucket: bool,
}

/// Names a resumable download from another registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DownloadKey {
    /// Chosen by the caller. Owners do not share their bytes.
    pub owner: u64,
    pub digest: Digest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartialDownload {
    pub key: DownloadKey,
    /// Unix time of the last write, or of the last attempt to resume.
    pub modified_ms: u64,
}

/// Why an upload step failed.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The session never existed here, was cancelled, has expired, or has lost its files.
    #[error("unknown upload session")]
    Unknown,
    /// The chunk does not begin at the durable `offset`; nothing changed.
    #[error("chunk begins at {given}, but the session is at {offset}")]
    Offset { offset: u64, given: u64 },
    /// Another request is writing to the session, which is durable up to `offset`; nothing changed.
    #[error("another request is writing to the session")]
    Busy { offset: u64 },
    /// The body was interrupted. The session keeps its last durable offset, which may include the bytes received.
    #[error("request body was interrupted: {detail}")]
    Body { detail: String },
    /// The body's length differs from `Content-Range` or `Content-Length`. The offset is unchanged.
    #[error("body has {given} bytes, but {expected} were announced")]
    Length { expected: u64, given: u64 },
    /// The session is deleted or reset, as the OCI specification allows.
    #[error("content hashes to `{actual}`, not to `{expected}`")]
    DigestMismatch { expected: Digest, actual: Digest },
    /// Too many sessions are open. HTTP 429.
    #[error("too many uploads are open on this node")]
    TooMany,
    #[error("a blob can have at most {} TiB; split the content into several layers", BLOB_BYTES_MAX >> 40)]
    TooLarge,
    /// Free space has dropped to the reserve. HTTP 503.
    #[error("the region's blob storage is full: {free} bytes free, {reserve} are kept in reserve")]
    Full { free: u64, reserve: u64 },
    /// The disk failed.
    #[error("blob storage failed: {detail}")]
    Storage { detail: String },
    /// The bucket is unreachable or rejects writes. The session is unchanged. HTTP 503.
    #[error("the region's blob storage is temporarily unavailable for writes: {detail}")]
    Unavailable { detail: String },
    /// The node is shutting down. The offset is unchanged.
    #[error("the node is stopping")]
    Stopping,
}

/// An error that interrupts a request body.
pub trait BodyFault: std::fmt::Display + Send + 'static {
    /// Whether to keep the bytes received so far, if no length was announced. True if the sender will query the offset
    /// and resume. False if it is told that nothing was stored, and will resend everything.
    fn should_keep_partial_body(&self) -> bool {
        true
    }
}

impl BodyFault for &'static str {}
impl BodyFault for String {}
impl BodyFault for std::io::Error {}
impl BodyFault for ! {}

/// Why a read failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    #[error("replica not found in the store")]
    Missing,
    /// Verification failed, even after bypassing the page cache. See [`crate::Handle::quarantine`] and
    /// [`crate::Handle::mark_suspect`].
    #[error("stored data is corrupt: {detail}")]
    Corrupt { detail: String },
    /// A repeated medium error, which may affect this replica or the whole disk. Serve the blob by fetch-through, and
    /// check the replica with [`crate::Handle::rebuild_chunk_hashes`].
    #[error("stored data cannot be read: {detail}")]
    Unreadable { detail: String },
    /// The bucket works, but refuses this object, for example because it is archived. The data may be intact.
    #[error("the bucket refuses this object: {detail}")]
    Refused { detail: String },
    /// Serve the blob by fetch-through, and call [`crate::Handle::rebuild_chunk_hashes`].
    #[error("chunk hashes are missing or corrupt")]
    NoChunkHashes,
    /// The disk failed.
    #[error("blob storage failed: {detail}")]
    Storage { detail: String },
}

impl ReadError {
    pub(crate) fn storage(detail: impl ToString) -> Self {
        ReadError::Storage { detail: detail.to_string() }
    }
}

/// Why a chunk could not be loaded, from the store or from another member. See [`crate::Handle::read_remote`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Store(ReadError),
    /// A holder is healthy, but at its concurrency limit.
    #[error("{detail}")]
    Busy { detail: String },
    /// No holder supplied the chunk.
    #[error("{detail}")]
    Unreachable { detail: String },
}

impl From<LoadError> for ReadError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Store(error) => error,
            LoadError::Busy { detail } | LoadError::Unreachable { detail } => ReadError::Storage { detail },
        }
    }
}

/// The space on a store's disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total: u64,
    pub free: u64,
    /// Kept free for the Raft log and the state.
    pub reserve: u64,
}
