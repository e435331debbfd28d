//! Request, response and error types for blob uploads.

use blobs::handle::{BodyFault, ByteStream, UploadError};
use domain::content_range::Chunk;
use domain::{Digest, MemberName, Revision};
use replication::handle::TimeBudget;

use crate::fault::{ReadFault, Unavailable, WriteFault};
use crate::read::MetadataClient;

/// A request's body as a stream.
pub type Body = ByteStream<BodyError>;

/// A request body was interrupted by a disconnect or an idle timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct BodyError {
    detail: String,
    is_peer_error: bool,
}

impl BodyError {
    /// The client's connection failed. The received bytes are kept, so the client can query the offset and resume.
    pub fn from_client(detail: impl Into<String>) -> Self {
        BodyError { detail: detail.into(), is_peer_error: false }
    }

    /// The connection from the forwarding node failed. The received bytes are discarded, and the client resends the
    /// chunk.
    pub(super) fn from_peer(detail: impl Into<String>) -> Self {
        BodyError { detail: detail.into(), is_peer_error: true }
    }
}

impl BodyFault for BodyError {
    fn should_keep_partial_body(&self) -> bool {
        !self.is_peer_error
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("content hashes to `{actual}`, not to `{expected}`")]
pub struct DigestMismatch {
    pub expected: Digest,
    pub actual: Digest,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The session never existed, has expired or finished, belongs to another repository, or its owner was removed.
    #[error("upload session is not known; start a new upload")]
    Unknown,
    /// The session has finished, and its owner remembers the outcome. HTTP 404, unless the request retries a successful
    /// closing PUT.
    #[error("upload session is not known; start a new upload")]
    Ended {
        /// The blob's digest, or `None` if the session was cancelled or failed.
        closed_as: Option<Digest>,
    },
    /// The owner handed the session to another node before shutdown. HTTP 503 while the new owner is unreachable.
    #[error("the upload session has moved to a region that cannot be reached now; retry, or begin the upload again")]
    Moved,
    /// The chunk does not begin at the session's offset, or another request is writing; nothing changed.
    #[error("the session is at offset {offset}; continue from there")]
    Offset {
        /// The number of durably stored bytes.
        offset: u64,
    },
    /// Timed out waiting for the session lock. The session is unchanged. HTTP 503.
    #[error("this upload is busy with {by}; retry when that has finished")]
    Busy {
        /// Describes the lock holder.
        by: String,
    },
    /// Another request took over or cancelled the upload while this one was idle. Bytes received earlier may be kept.
    #[error("another request took the upload over while this one was idle; query the upload's offset to resume")]
    Preempted,
    #[error("request body was interrupted: {detail}")]
    Body { detail: String },
    /// The session's offset is unchanged.
    #[error("body has {given} bytes, but the request declared {expected}")]
    Length { expected: u64, given: u64 },
    #[error(transparent)]
    Digest(Box<DigestMismatch>),
    #[error("too many uploads are open in this region, retry in a moment")]
    TooMany,
    #[error("{}", UploadError::TooLarge)]
    TooLarge,
    /// The bytes do not fit outside the disk's reserve.
    #[error(
        "the blob storage of {member} is full ({free} bytes free, {reserve} kept in reserve); pulls work; push to \
         another region or retry later{}",
        if *would_purge_help { "; deleted images take some of the space, so an admin can purge the trash" } else { "" }
    )]
    Full { member: MemberName, free: u64, reserve: u64, would_purge_help: bool },
    #[error("the upload session is in {owner}, which {member} cannot reach now; retry, or restart the upload")]
    OwnerUnreachable {
        /// The responding member.
        member: MemberName,
        /// The member that owns the session.
        owner: MemberName,
    },
    /// A disk error, or a malformed reply from the session's owner. The session remains at its last durable offset.
    #[error("the upload could not be stored: {detail}")]
    Storage { detail: String },
    /// Recording the blob in the metadata failed.
    #[error(transparent)]
    Write(#[from] WriteFault),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

/// A session as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The last path segment of the `Location` header.
    pub id: String,
    /// For `Docker-Upload-UUID`.
    pub uuid: String,
    /// The number of durably stored bytes.
    pub offset: u64,
}

/// The result of recording or mounting a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobCommit {
    pub revision: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountOutcome {
    Mounted(BlobCommit),
    /// The blob could not be mounted, so an upload session was opened instead.
    Session(Session),
}

/// A PATCH request.
pub struct Patch {
    /// From `Content-Range`.
    pub chunk: Option<Chunk>,
    /// The body's length, if the client declared it.
    pub length: Option<u64>,
    pub budget: TimeBudget,
    pub body: Body,
}

/// The closing PUT request, which completes an upload.
pub struct CloseRequest {
    /// The digest that the client expects.
    pub digest: Digest,
    /// From `Content-Range`.
    pub chunk: Option<Chunk>,
    /// As in [`Patch`].
    pub length: Option<u64>,
    pub budget: TimeBudget,
    /// The final bytes, if any.
    pub body: Option<Body>,
    /// The client's identity, recorded with the command.
    pub actor: String,
}

impl Error {
    /// True if a monolithic upload's session may be discarded. It must stay while its proposal's outcome is unknown.
    pub(super) fn allows_discarding_session(&self) -> bool {
        !matches!(self, Error::Write(WriteFault::OutcomeUnknown))
    }

    /// True if the retry of a successful closing PUT can get this error. That includes a refusal, because another
    /// upload may have replaced the recorded replica since.
    pub(super) fn may_follow_success(&self, digest: &Digest) -> bool {
        match self {
            Error::Unknown | Error::Moved | Error::OwnerUnreachable { .. } => true,
            Error::Ended { closed_as } => closed_as.as_ref() == Some(digest),
            Error::Write(fault) => matches!(fault, WriteFault::OutcomeUnknown | WriteFault::Internal { .. }),
            Error::Busy { .. }
            | Error::Preempted
            | Error::Offset { .. }
            | Error::Body { .. }
            | Error::Length { .. }
            | Error::Digest(_)
            | Error::TooMany
            | Error::TooLarge
            | Error::Full { .. }
            | Error::Storage { .. }
            | Error::Read(_) => false,
        }
    }
}

pub(super) fn map_upload_error(error: UploadError, metadata: &MetadataClient) -> Error {
    let own = metadata.member();
    let unavailable = |detail| {
        let member = own.name.clone();
        WriteFault::Unavailable(Unavailable { member, is_plain: own.is_plain, is_partitioned: false, detail })
    };
    match error {
        UploadError::Unknown => Error::Unknown,
        UploadError::Offset { offset, given: _ } | UploadError::Busy { offset } => Error::Offset { offset },
        UploadError::Body { detail } => Error::Body { detail },
        UploadError::Length { expected, given } => Error::Length { expected, given },
        UploadError::DigestMismatch { expected, actual } => {
            Error::Digest(Box::new(DigestMismatch { expected, actual }))
        }
        UploadError::TooMany => Error::TooMany,
        UploadError::TooLarge => Error::TooLarge,
        UploadError::Full { free, reserve } => {
            let member = metadata.reads.identity().member;
            let helps = metadata.reads.local_view().and_then(|view| view.would_purge_free_space(member));
            Error::Full { member: own.name.clone(), free, reserve, would_purge_help: helps.unwrap_or(false) }
        }
        UploadError::Storage { detail } => Error::Storage { detail },
        UploadError::Unavailable { detail } => unavailable(detail).into(),
        UploadError::Stopping => unavailable("its node is stopping".to_owned()).into(),
    }
}
