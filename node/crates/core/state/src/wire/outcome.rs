//! Converts outcomes and refusals to and from protobuf.

use domain::{Boot, MemberId, NodeId, Revision};
use proto::log::{self, outcome::Kind, refusal};

use super::Error;
use super::fields::{digest, digests, invalid_field, read_digest, read_digests, required};
use super::invalid::{invalid, read_invalid};
use crate::outcome::{Outcome, QuotaResource, Refusal};

pub(super) fn outcome(value: &Outcome) -> log::Outcome {
    let kind = match value {
        Outcome::Done => Kind::Done(log::Nothing {}),
        Outcome::NodeAdmitted { node, member } => Kind::Minted(log::Minted { node: node.0, region: member.0 }),
        Outcome::StoreOpened { boot } => Kind::StoreOpened(boot.0),
        Outcome::ManifestPut { revision } => Kind::ManifestPut(revision.0),
        Outcome::StoreForgotten { done } => Kind::StoreForgotten(*done),
        Outcome::Trash(report) => Kind::Trash(super::trash::report(report)),
        Outcome::Refused(refusal) => Kind::Refused(encode_refusal(refusal)),
        Outcome::DecommissionAborted(reason) => Kind::Stays(encode_refusal(reason)),
    };
    log::Outcome { kind: Some(kind) }
}

fn encode_refusal(value: &Refusal) -> log::Refusal {
    use refusal::Kind;
    let kind = match value {
        Refusal::Uninitialized => Kind::Unborn(log::Nothing {}),
        Refusal::AlreadyInitialized => Kind::Born(log::Nothing {}),
        Refusal::LevelNotActive { needed, active } => {
            Kind::Level(log::LevelNeeded { needed: *needed, in_force: *active })
        }
        Refusal::TooOld => Kind::TooOld(log::Nothing {}),
        Refusal::UnknownRepository => Kind::UnknownRepository(log::Nothing {}),
        Refusal::UnknownManifest => Kind::UnknownManifest(log::Nothing {}),
        Refusal::UnknownDigests { digests: unknown } => Kind::Unknown(log::Digests { digests: digests(unknown) }),
        Refusal::NotYetDurable { digests: waiting, have, need } => {
            Kind::NotYetDurable(log::NotYetDurable { digests: digests(waiting), have: *have, need: *need })
        }
        Refusal::SizeMismatch { digest: child, declared, actual } => {
            Kind::SizeDiffers(log::SizeDiffers { digest: digest(child), stated: *declared, held: *actual })
        }
        Refusal::Precondition { current } => {
            Kind::Precondition(log::PreconditionFailed { current: current.as_ref().map(digest) })
        }
        Refusal::Immutable { tag, prefix } => {
            Kind::Immutable(log::Immutable { tag: tag.clone(), prefix: prefix.clone() })
        }
        Refusal::QuotaExceeded { prefix, resource, used, requested, allowed } => Kind::Quota(log::QuotaExceeded {
            prefix: prefix.clone(),
            what: quota_resource(*resource).into(),
            used: *used,
            asked: *requested,
            allowed: *allowed,
        }),
        Refusal::Referenced => Kind::Referenced(log::Nothing {}),
        Refusal::Fenced => Kind::Fenced(log::Nothing {}),
        Refusal::Denied => Kind::Denied(log::Nothing {}),
        Refusal::Remote(reason) => Kind::Remote(super::remote::refusal(reason.clone())),
        Refusal::Gated(denial) => Kind::Gated(super::gates::denial(denial)),
        Refusal::Blocked(denial) => Kind::Gated(super::gates::block_denial(denial)),
        Refusal::Deployed { image, reporters } => {
            Kind::Deployed(log::Deployed { image: image.clone(), reporters: reporters.clone() })
        }
        Refusal::LastReplicas { count, bytes, digests: sample } => {
            Kind::LastCopies(log::LastCopies { count: *count, bytes: *bytes, digests: digests(sample) })
        }
        Refusal::Invalid(reason) => Kind::Invalid(invalid(reason)),
    };
    log::Refusal { kind: Some(kind) }
}

fn quota_resource(value: QuotaResource) -> log::Bounded {
    match value {
        QuotaResource::Bytes => log::Bounded::Bytes,
        QuotaResource::Manifests => log::Bounded::Manifests,
        QuotaResource::Tags => log::Bounded::Tags,
        QuotaResource::Repositories => log::Bounded::Repositories,
    }
}

fn read_quota_resource(value: i32) -> Result<QuotaResource, Error> {
    match log::Bounded::try_from(value) {
        Ok(log::Bounded::Bytes) => Ok(QuotaResource::Bytes),
        Ok(log::Bounded::Manifests) => Ok(QuotaResource::Manifests),
        Ok(log::Bounded::Tags) => Ok(QuotaResource::Tags),
        Ok(log::Bounded::Repositories) => Ok(QuotaResource::Repositories),
        Ok(log::Bounded::Unspecified) | Err(_) => Err(invalid_field("bounded")),
    }
}

pub(super) fn read_outcome(log::Outcome { kind }: log::Outcome) -> Result<Outcome, Error> {
    Ok(match required(kind, "outcome")? {
        Kind::Done(log::Nothing {}) => Outcome::Done,
        Kind::Minted(log::Minted { node, region: member }) => {
            Outcome::NodeAdmitted { node: NodeId(node), member: MemberId(member) }
        }
        Kind::StoreOpened(boot) => Outcome::StoreOpened { boot: Boot(boot) },
        Kind::ManifestPut(revision) => Outcome::ManifestPut { revision: Revision(revision) },
        Kind::StoreForgotten(done) => Outcome::StoreForgotten { done },
        Kind::Trash(report) => Outcome::Trash(Box::new(super::trash::read_report(report)?)),
        Kind::Refused(refusal) => Outcome::Refused(read_refusal(refusal)?),
        Kind::Stays(reason) => Outcome::DecommissionAborted(read_refusal(reason)?),
    })
}

fn read_refusal(log::Refusal { kind }: log::Refusal) -> Result<Refusal, Error> {
    use refusal::Kind;
    Ok(match required(kind, "refusal")? {
        Kind::Unborn(log::Nothing {}) => Refusal::Uninitialized,
        Kind::Born(log::Nothing {}) => Refusal::AlreadyInitialized,
        Kind::Level(log::LevelNeeded { needed, in_force: active }) => Refusal::LevelNotActive { needed, active },
        Kind::TooOld(log::Nothing {}) => Refusal::TooOld,
        Kind::UnknownRepository(log::Nothing {}) => Refusal::UnknownRepository,
        Kind::UnknownManifest(log::Nothing {}) => Refusal::UnknownManifest,
        Kind::Unknown(log::Digests { digests }) => Refusal::UnknownDigests { digests: read_digests(&digests)? },
        Kind::NotYetDurable(log::NotYetDurable { digests, have, need }) => {
            Refusal::NotYetDurable { digests: read_digests(&digests)?, have, need }
        }
        Kind::SizeDiffers(log::SizeDiffers { digest, stated: declared, held: actual }) => {
            Refusal::SizeMismatch { digest: read_digest(&digest)?, declared, actual }
        }
        Kind::Precondition(log::PreconditionFailed { current }) => {
            Refusal::Precondition { current: current.as_ref().map(read_digest).transpose()? }
        }
        Kind::Immutable(log::Immutable { tag, prefix }) => Refusal::Immutable { tag, prefix },
        Kind::Quota(log::QuotaExceeded { prefix, what: resource, used, asked: requested, allowed }) => {
            Refusal::QuotaExceeded { prefix, resource: read_quota_resource(resource)?, used, requested, allowed }
        }
        Kind::Referenced(log::Nothing {}) => Refusal::Referenced,
        Kind::Fenced(log::Nothing {}) => Refusal::Fenced,
        Kind::Denied(log::Nothing {}) => Refusal::Denied,
        Kind::Remote(reason) => Refusal::Remote(super::remote::read_refusal(reason)?),
        Kind::Gated(denial) => super::gates::read_denial(denial)?,
        Kind::Deployed(log::Deployed { image, reporters }) => Refusal::Deployed { image, reporters },
        Kind::LastCopies(log::LastCopies { count, bytes, digests }) => {
            Refusal::LastReplicas { count, bytes, digests: read_digests(&digests)? }
        }
        Kind::Invalid(reason) => Refusal::Invalid(read_invalid(reason)?),
    })
}
