//! Converts between upload types and the messages of `sessions.proto`.

use blobs::handle::{SessionKey, TenantId};
use domain::content_range::Chunk;
use domain::{Digest, MemberName, RepositoryName, Revision};
use proto::sessions::{self as wire, failure::Failure as Kind, session_reply::Reply};
use state::outcome::{QuotaCause, QuotaResource};

use super::model::{BlobCommit, DigestMismatch, Error};
use crate::fault::{QuotaExceeded, ReadFault, Unavailable, WriteFault};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("peer sent a malformed message: {what}")]
pub(super) struct MalformedMessage {
    what: &'static str,
}

pub(super) fn malformed(what: &'static str) -> MalformedMessage {
    MalformedMessage { what }
}

/// The first message of a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestHeader {
    pub(super) session: SessionKey,
    pub(super) repository: RepositoryName,
    pub(super) chunk: Option<Chunk>,
    pub(super) digest: Option<Digest>,
    pub(super) actor: String,
    /// See [`super::Patch`] for these two.
    pub(super) body_length: Option<u64>,
    pub(super) is_patient: bool,
    pub(super) tenant: TenantId,
}

impl RequestHeader {
    pub(super) fn new(session: SessionKey, repository: &RepositoryName, chunk: Option<Chunk>) -> Self {
        RequestHeader {
            session,
            repository: repository.clone(),
            chunk,
            digest: None,
            actor: String::new(),
            body_length: None,
            is_patient: false,
            tenant: TenantId::default(),
        }
    }
}

pub(super) fn session_request(session: SessionKey, repository: &RepositoryName) -> wire::SessionRequest {
    wire::SessionRequest { session: session.0.to_vec().into(), repository: repository.to_string() }
}

pub(super) fn read_session(request: wire::SessionRequest) -> Result<(SessionKey, RepositoryName), MalformedMessage> {
    let wire::SessionRequest { session, repository } = request;
    let key = session.as_ref().try_into().map_err(|_| malformed("session key"))?;
    let repository = RepositoryName::parse(&repository).map_err(|_| malformed("repository"))?;
    Ok((SessionKey(key), repository))
}

impl From<&RequestHeader> for wire::Begin {
    fn from(header: &RequestHeader) -> Self {
        let RequestHeader { session, repository, chunk, digest, actor, body_length, is_patient, tenant } = header;
        wire::Begin {
            session: Some(session_request(*session, repository)),
            offset: chunk.map(|chunk| chunk.offset),
            length: chunk.map(|chunk| chunk.length),
            digest: digest.map(|digest| digest.to_string()).unwrap_or_default(),
            actor: actor.clone(),
            uses_credit: true,
            body_length: *body_length,
            is_patient: *is_patient,
            tenant: (*tenant).into(),
        }
    }
}

impl TryFrom<wire::Begin> for RequestHeader {
    type Error = MalformedMessage;

    fn try_from(begin: wire::Begin) -> Result<Self, MalformedMessage> {
        let wire::Begin { session, offset, length, digest, actor, uses_credit: _, body_length, is_patient, tenant } =
            begin;
        let (session, repository) = read_session(session.ok_or(malformed("begin without a session"))?)?;
        let chunk = match (offset, length) {
            (Some(offset), Some(length)) => Some(Chunk { offset, length }),
            (None, None) => None,
            _ => return Err(malformed("offset and length must be set together")),
        };
        let digest = if digest.is_empty() { None } else { Some(read_digest(&digest)?) };
        let tenant = tenant.into();
        Ok(RequestHeader { session, repository, chunk, digest, actor, body_length, is_patient, tenant })
    }
}

pub(super) fn write_credit(credit: u64) -> wire::SessionReply {
    wire::SessionReply { reply: Some(Reply::Credit(credit)) }
}

/// How much of the body an interim reply allows. `None` for a final reply.
pub(super) fn read_credit(reply: &wire::SessionReply) -> Option<u64> {
    match reply.reply {
        Some(Reply::Credit(credit)) => Some(credit),
        _ => None,
    }
}

/// A successful response from a session's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SessionResponse {
    Offset(u64),
    Recorded(BlobCommit),
    Cancelled(bool),
}

pub(super) fn write_reply(response: Result<SessionResponse, Error>) -> wire::SessionReply {
    let reply = match response {
        Ok(SessionResponse::Offset(offset)) => Reply::Offset(offset),
        Ok(SessionResponse::Recorded(BlobCommit { revision })) => {
            Reply::Recorded(wire::Recorded { revision: revision.0 })
        }
        Ok(SessionResponse::Cancelled(existed)) => Reply::Cancelled(existed),
        Err(error) => Reply::Failure(wire::Failure { failure: Some(write_failure(error)) }),
    };
    wire::SessionReply { reply: Some(reply) }
}

pub(super) fn read_reply(reply: wire::SessionReply) -> Result<Result<SessionResponse, Error>, MalformedMessage> {
    let wire::SessionReply { reply } = reply;
    Ok(match reply.ok_or(malformed("empty reply"))? {
        Reply::Offset(offset) => Ok(SessionResponse::Offset(offset)),
        Reply::Recorded(wire::Recorded { revision }) => {
            Ok(SessionResponse::Recorded(BlobCommit { revision: Revision(revision) }))
        }
        Reply::Cancelled(existed) => Ok(SessionResponse::Cancelled(existed)),
        Reply::Credit(_) => return Err(malformed("unexpected request for a body")),
        Reply::Failure(wire::Failure { failure }) => Err(read_failure(failure.ok_or(malformed("empty failure"))?)?),
    })
}

fn write_failure(error: Error) -> Kind {
    match error {
        Error::Unknown => Kind::Unknown(wire::Empty {}),
        Error::Ended { closed_as } => Kind::Ended(closed_as.map_or_else(String::new, |digest| digest.to_string())),
        Error::Offset { offset } => Kind::Offset(offset),
        Error::Busy { by } => Kind::Busy(by),
        Error::Moved => Kind::Moved(wire::Empty {}),
        Error::Preempted => Kind::Overtaken(wire::Empty {}),
        Error::Body { detail } => Kind::Body(detail),
        Error::Length { expected, given } => Kind::Length(wire::WrongLength { expected, given }),
        Error::Digest(mismatch) => {
            let DigestMismatch { expected, actual } = *mismatch;
            Kind::Digest(wire::WrongDigest { expected: expected.to_string(), actual: actual.to_string() })
        }
        Error::TooMany => Kind::TooMany(wire::Empty {}),
        Error::TooLarge => Kind::TooLarge(wire::Empty {}),
        Error::Full { member, free, reserve, would_purge_help } => {
            Kind::Full(wire::Full { region: member.to_string(), free, reserve, would_purge_help })
        }
        Error::OwnerUnreachable { member, owner } => {
            Kind::Unreachable(wire::Unreachable { region: member.to_string(), owner: owner.to_string() })
        }
        Error::Storage { detail } => Kind::Storage(detail),
        Error::Write(WriteFault::Busy) => Kind::WriteBusy(wire::Empty {}),
        Error::Write(WriteFault::Unavailable(cause)) => Kind::WriteUnavailable(write_cause(cause)),
        // `NotYetDurable` cannot occur, because an upload waits only for its commit.
        Error::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. }) => {
            Kind::WriteUnknown(wire::Empty {})
        }
        Error::Write(WriteFault::Quota(exceeded)) => Kind::Quota(write_exceeded(*exceeded)),
        Error::Write(WriteFault::Denied | WriteFault::ReadOnly { .. }) => Kind::Denied(wire::Empty {}),
        Error::Write(WriteFault::Internal { detail }) => Kind::WriteInternal(detail),
        Error::Read(ReadFault::Unavailable(cause)) => Kind::ReadUnavailable(write_cause(cause)),
        Error::Read(ReadFault::Internal { detail }) => Kind::ReadInternal(detail),
    }
}

fn read_failure(kind: Kind) -> Result<Error, MalformedMessage> {
    Ok(match kind {
        Kind::Unknown(wire::Empty {}) => Error::Unknown,
        Kind::Ended(text) if text.is_empty() => Error::Ended { closed_as: None },
        Kind::Ended(text) => Error::Ended { closed_as: Some(read_digest(&text)?) },
        Kind::Offset(offset) => Error::Offset { offset },
        Kind::Busy(by) => Error::Busy { by },
        Kind::Moved(wire::Empty {}) => Error::Moved,
        Kind::Overtaken(wire::Empty {}) => Error::Preempted,
        Kind::Body(detail) => Error::Body { detail },
        Kind::Length(wire::WrongLength { expected, given }) => Error::Length { expected, given },
        Kind::Digest(wire::WrongDigest { expected, actual }) => {
            Error::Digest(Box::new(DigestMismatch { expected: read_digest(&expected)?, actual: read_digest(&actual)? }))
        }
        Kind::TooMany(wire::Empty {}) => Error::TooMany,
        Kind::TooLarge(wire::Empty {}) => Error::TooLarge,
        Kind::Full(wire::Full { region, free, reserve, would_purge_help }) => {
            Error::Full { member: read_member(&region)?, free, reserve, would_purge_help }
        }
        Kind::Unreachable(wire::Unreachable { region, owner }) => {
            Error::OwnerUnreachable { member: read_member(&region)?, owner: read_member(&owner)? }
        }
        Kind::Storage(detail) => Error::Storage { detail },
        Kind::WriteBusy(wire::Empty {}) => WriteFault::Busy.into(),
        Kind::WriteUnavailable(cause) => WriteFault::Unavailable(read_cause(cause)?).into(),
        Kind::WriteUnknown(wire::Empty {}) => WriteFault::OutcomeUnknown.into(),
        Kind::Quota(exceeded) => WriteFault::Quota(Box::new(read_exceeded(exceeded)?)).into(),
        Kind::Denied(wire::Empty {}) => WriteFault::Denied.into(),
        Kind::WriteInternal(detail) => WriteFault::Internal { detail }.into(),
        Kind::ReadUnavailable(cause) => ReadFault::Unavailable(read_cause(cause)?).into(),
        Kind::ReadInternal(detail) => ReadFault::Internal { detail }.into(),
    })
}

fn write_exceeded(exceeded: QuotaExceeded) -> wire::Exceeded {
    let QuotaExceeded { prefix, resource, used, requested, allowed, cause } = exceeded;
    let resource = match resource {
        QuotaResource::Bytes => wire::Bounded::Bytes,
        QuotaResource::Manifests => wire::Bounded::Manifests,
        QuotaResource::Tags => wire::Bounded::Tags,
        QuotaResource::Repositories => wire::Bounded::Repositories,
    };
    let cause = match cause {
        QuotaCause::Images => wire::QuotaCause::Images,
        QuotaCause::TooLarge => wire::QuotaCause::TooLarge,
        QuotaCause::Trash => wire::QuotaCause::Trash,
        QuotaCause::UnreferencedLayers => wire::QuotaCause::UnreferencedLayers,
        QuotaCause::Uploads => wire::QuotaCause::Uploads,
        QuotaCause::Disk => wire::QuotaCause::Disk,
    };
    wire::Exceeded { prefix, what: resource.into(), used, asked: requested, allowed, cause: cause.into() }
}

fn read_exceeded(exceeded: wire::Exceeded) -> Result<QuotaExceeded, MalformedMessage> {
    let cause = match exceeded.cause() {
        wire::QuotaCause::Images => QuotaCause::Images,
        wire::QuotaCause::TooLarge => QuotaCause::TooLarge,
        wire::QuotaCause::Trash => QuotaCause::Trash,
        wire::QuotaCause::UnreferencedLayers => QuotaCause::UnreferencedLayers,
        wire::QuotaCause::Uploads => QuotaCause::Uploads,
        wire::QuotaCause::Disk => QuotaCause::Disk,
    };
    let wire::Exceeded { prefix, what: resource, used, asked: requested, allowed, .. } = exceeded;
    let resource = match wire::Bounded::try_from(resource) {
        Ok(wire::Bounded::Bytes) => QuotaResource::Bytes,
        Ok(wire::Bounded::Manifests) => QuotaResource::Manifests,
        Ok(wire::Bounded::Tags) => QuotaResource::Tags,
        Ok(wire::Bounded::Repositories) => QuotaResource::Repositories,
        Ok(wire::Bounded::Unspecified) | Err(_) => return Err(malformed("quota resource")),
    };
    Ok(QuotaExceeded { prefix, resource, used, requested, allowed, cause })
}

fn write_cause(cause: Unavailable) -> wire::Cause {
    let Unavailable { member, is_plain, is_partitioned, detail } = cause;
    wire::Cause { region: member.to_string(), detail, cut_off: is_partitioned, is_named_member: !is_plain }
}

fn read_cause(cause: wire::Cause) -> Result<Unavailable, MalformedMessage> {
    let wire::Cause { region, detail, cut_off: is_partitioned, is_named_member } = cause;
    Ok(Unavailable { member: read_member(&region)?, is_plain: !is_named_member, is_partitioned, detail })
}

fn read_digest(text: &str) -> Result<Digest, MalformedMessage> {
    Digest::parse(text).map_err(|_| malformed("digest"))
}

fn read_member(text: &str) -> Result<MemberName, MalformedMessage> {
    MemberName::parse(text).map_err(|_| malformed("member name"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn digest() -> impl Strategy<Value = Digest> {
        prop_oneof![
            any::<[u8; 32]>().prop_map(Digest::Sha256),
            proptest::collection::vec(any::<u8>(), 64)
                .prop_map(|raw| { Digest::from_raw(domain::Algorithm::Sha512, &raw).expect("64 bytes") }),
        ]
    }

    fn member() -> impl Strategy<Value = MemberName> {
        "[a-z]{1,8}".prop_map(|text| MemberName::parse(&text).expect("valid"))
    }

    fn cause() -> impl Strategy<Value = Unavailable> {
        (member(), any::<(bool, bool)>(), ".{0,20}").prop_map(|(member, (is_plain, is_partitioned), detail)| {
            Unavailable { member, is_plain, is_partitioned, detail }
        })
    }

    fn error() -> impl Strategy<Value = Error> {
        prop_oneof![
            Just(Error::Unknown),
            proptest::option::of(digest()).prop_map(|closed_as| Error::Ended { closed_as }),
            any::<u64>().prop_map(|offset| Error::Offset { offset }),
            ".{0,20}".prop_map(|detail| Error::Body { detail }),
            ".{0,20}".prop_map(|by| Error::Busy { by }),
            Just(Error::Preempted),
            Just(Error::Moved),
            any::<(u64, u64)>().prop_map(|(expected, given)| Error::Length { expected, given }),
            (digest(), digest())
                .prop_map(|(expected, actual)| Error::Digest(Box::new(DigestMismatch { expected, actual }))),
            Just(Error::TooMany),
            (member(), any::<(u64, u64, bool)>()).prop_map(|(member, (free, reserve, would_purge_help))| {
                Error::Full { member, free, reserve, would_purge_help }
            }),
            (member(), member()).prop_map(|(member, owner)| Error::OwnerUnreachable { member, owner }),
            ".{0,20}".prop_map(|detail| Error::Storage { detail }),
            Just(WriteFault::Busy.into()),
            Just(WriteFault::OutcomeUnknown.into()),
            cause().prop_map(|cause| WriteFault::Unavailable(cause).into()),
            (".{0,20}", any::<(u64, u64, u64)>()).prop_map(|(prefix, (used, requested, allowed))| {
                let exceeded = QuotaExceeded {
                    prefix,
                    resource: QuotaResource::Tags,
                    used,
                    requested,
                    allowed,
                    cause: QuotaCause::Uploads,
                };
                WriteFault::Quota(Box::new(exceeded)).into()
            }),
            cause().prop_map(|cause| ReadFault::Unavailable(cause).into()),
            ".{0,20}".prop_map(|detail| WriteFault::Internal { detail }.into()),
            ".{0,20}".prop_map(|detail| ReadFault::Internal { detail }.into()),
        ]
    }

    proptest! {
        #[test]
        fn responses_round_trip(error in error(), offset in any::<u64>(), existed in any::<bool>()) {
            for response in [
                Err(error),
                Ok(SessionResponse::Offset(offset)),
                Ok(SessionResponse::Cancelled(existed)),
                Ok(SessionResponse::Recorded(BlobCommit { revision: Revision(offset) })),
            ] {
                prop_assert_eq!(read_reply(write_reply(response.clone())), Ok(response));
            }
        }

        #[test]
        fn headers_round_trip(
            key in any::<[u8; 16]>(), digest in proptest::option::of(digest()), chunk in any::<Option<(u64, u64)>>()
        ) {
            let header = RequestHeader {
                session: SessionKey(key),
                repository: RepositoryName::parse("team/api").expect("valid"),
                chunk: chunk.map(|(offset, length)| Chunk { offset, length }),
                digest,
                actor: "anonymous".to_owned(),
                body_length: chunk.map(|(_, length)| length),
                is_patient: digest.is_none(),
                tenant: TenantId::of(key),
            };
            prop_assert_eq!(RequestHeader::try_from(wire::Begin::from(&header)), Ok(header));
        }
    }

    #[test]
    fn malformed_messages_are_refused() {
        let good = session_request(SessionKey([1; 16]), &RepositoryName::parse("a").expect("valid"));
        let begin = |session, offset, length, digest: &str| {
            RequestHeader::try_from(wire::Begin {
                session,
                offset,
                length,
                digest: digest.to_owned(),
                ..wire::Begin::default()
            })
        };
        assert!(begin(Some(good.clone()), None, None, "").is_ok());
        assert!(begin(None, None, None, "").is_err());
        assert!(begin(Some(good.clone()), Some(1), None, "").is_err());
        assert!(begin(Some(good.clone()), None, None, "sha256:x").is_err());
        assert!(read_session(wire::SessionRequest { session: vec![0; 15].into(), ..good.clone() }).is_err());
        assert!(read_session(wire::SessionRequest { repository: "A".to_owned(), ..good }).is_err());
        assert!(read_reply(wire::SessionReply { reply: None }).is_err());
        assert!(
            read_credit(&write_credit(7)) == Some(7) && read_reply(write_credit(7)).is_err(),
            "a credit is not a final response"
        );
        assert!(
            read_reply(wire::SessionReply { reply: Some(Reply::Failure(wire::Failure { failure: None })) }).is_err()
        );
    }
}
