//! Converts the commands, evidence and refusals of gates to and from protobuf. Settings and facts have the encoding of
//! their rows.

use bytes::Bytes;
use domain::{Revision, Severity};
use proto::log::gate_change::Change;
use proto::log::{self, GateErrorReason as Reason};

use super::Error;
use super::deployments::{read_name, write_name};
use super::fields::{digest, digests, invalid_field, read_digest, read_digests, read_repository, read_tag, required};
use crate::codec::Row;
use crate::command::{BlockDetails, Evidence, GateChange, VerifiedSignature};
use crate::outcome::{BlockDenial, GateCause, GateDenial, GateError, Refusal};

pub(super) fn row(value: &impl Row) -> Bytes {
    Bytes::from(value.encode())
}

pub(super) fn read_row<R: Row>(bytes: &Bytes, field: &'static str) -> Result<R, Error> {
    R::decode(bytes).map_err(|_| invalid_field(field))
}

/// `None` if it is empty, so that proposals without evidence keep their bytes.
pub(super) fn evidence(value: &Evidence) -> Option<log::GateEvidence> {
    let signature = |VerifiedSignature { image, signer, fact }: &VerifiedSignature| log::GateFact {
        image: digest(image),
        signer: signer.clone(),
        row: row(fact),
    };
    let assessments = value.assessments.iter().map(|(image, assessment)| log::GateFact {
        image: digest(image),
        signer: String::new(),
        row: row(assessment),
    });
    let signatures = value.signatures.iter().map(signature).collect();
    (!value.is_empty()).then_some(log::GateEvidence { signatures, assessments: assessments.collect() })
}

pub(super) fn read_evidence(message: Option<log::GateEvidence>) -> Result<Evidence, Error> {
    let log::GateEvidence { signatures, assessments } = message.unwrap_or_default();
    let mut evidence = Evidence::default();
    for log::GateFact { image, signer, row } in signatures {
        let fact = read_row(&row, "signature")?;
        evidence.signatures.push(VerifiedSignature { image: read_digest(&image)?, signer, fact });
    }
    for log::GateFact { image, row, .. } in assessments {
        evidence.assessments.push((read_digest(&image)?, read_row(&row, "assessment")?));
    }
    Ok(evidence)
}

pub(super) fn change(value: &GateChange) -> log::GateChange {
    let change = match value {
        GateChange::SetSigner { name, trust } => {
            Change::SetSigner(log::GateSetting { name: name.clone(), row: trust.as_ref().map(row) })
        }
        GateChange::SetGate { prefix, gate } => {
            Change::SetGate(log::GateSetting { name: prefix.clone(), row: gate.as_ref().map(row) })
        }
        GateChange::SetOverride { repository, digest: image, reason, ttl_ms } => {
            Change::SetOverride(log::SetGateOverride {
                repository: repository.to_string(),
                digest: digest(image),
                reason: reason.clone(),
                ttl_ms: *ttl_ms,
            })
        }
        GateChange::RemoveOverride { repository, digest: image } => {
            let repository = repository.to_string();
            Change::RemoveOverride(log::SetGateOverride { repository, digest: digest(image), ..Default::default() })
        }
        GateChange::SetBlock { digest: image, import, reason, parts, details } => Change::SetBlock(log::SetBlock {
            digest: digest(image),
            import: import.clone(),
            reason: reason.clone(),
            parts: digests(parts),
            layers: digests(&details.layers),
            blobs: digests(&details.blobs),
            images: details.images.iter().map(write_name).collect(),
            since_ms: details.since_ms,
        }),
        GateChange::ExtendBlocks { manifest, parts, blobs } => Change::ExtendBlocks(log::ExtendBlocks {
            manifest: digest(manifest),
            parts: digests(parts),
            blobs: digests(blobs),
        }),
        GateChange::AdvanceDigestIndex => Change::AdvanceDigestIndex(log::AdvanceDigestIndex {}),
        GateChange::RecordFacts { repository, evidence: facts, checked, deferred, seen } => {
            Change::RecordFacts(log::RecordGateFacts {
                repository: repository.to_string(),
                evidence: evidence(facts),
                checked: digests(checked),
                deferred: digests(deferred),
                seen: seen.0,
            })
        }
        GateChange::FinishPass { prefix, seen, is_settled } => {
            Change::FinishPass(log::FinishGatePass { prefix: prefix.clone(), seen: seen.0, settled: *is_settled })
        }
    };
    log::GateChange { change: Some(change) }
}

pub(super) fn read_change(message: log::GateChange) -> Result<GateChange, Error> {
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::SetSigner(log::GateSetting { name, row }) => {
            GateChange::SetSigner { name, trust: row.map(|row| read_row(&row, "signer")).transpose()? }
        }
        Change::SetGate(log::GateSetting { name, row }) => {
            GateChange::SetGate { prefix: name, gate: row.map(|row| read_row(&row, "gate")).transpose()? }
        }
        Change::SetOverride(log::SetGateOverride { repository, digest, reason, ttl_ms }) => GateChange::SetOverride {
            repository: read_repository(&repository)?,
            digest: read_digest(&digest)?,
            reason,
            ttl_ms,
        },
        Change::RemoveOverride(log::SetGateOverride { repository, digest, .. }) => {
            GateChange::RemoveOverride { repository: read_repository(&repository)?, digest: read_digest(&digest)? }
        }
        Change::SetBlock(log::SetBlock { digest, import, reason, parts, layers, blobs, images, since_ms }) => {
            let images = images.iter().map(|name| read_name(name)).collect::<Result<_, Error>>()?;
            let details =
                BlockDetails { layers: read_digests(&layers)?, blobs: read_digests(&blobs)?, images, since_ms };
            let parts = read_digests(&parts)?;
            GateChange::SetBlock { digest: read_digest(&digest)?, import, reason, parts, details: Box::new(details) }
        }
        Change::ExtendBlocks(log::ExtendBlocks { manifest, parts, blobs }) => GateChange::ExtendBlocks {
            manifest: read_digest(&manifest)?,
            parts: read_digests(&parts)?,
            blobs: read_digests(&blobs)?,
        },
        Change::AdvanceDigestIndex(log::AdvanceDigestIndex {}) => GateChange::AdvanceDigestIndex,
        Change::RecordFacts(log::RecordGateFacts { repository, evidence, checked, deferred, seen }) => {
            GateChange::RecordFacts {
                repository: read_repository(&repository)?,
                evidence: read_evidence(evidence)?,
                checked: read_digests(&checked)?,
                deferred: read_digests(&deferred)?,
                seen: Revision(seen),
            }
        }
        Change::FinishPass(log::FinishGatePass { prefix, seen, settled }) => {
            GateChange::FinishPass { prefix, seen: Revision(seen), is_settled: settled }
        }
    })
}

pub(super) fn error(value: &GateError) -> log::GateError {
    let (reason, name) = match value {
        GateError::UnknownSigner { name } => (Reason::UnknownSigner, name.as_str()),
        GateError::UnknownGate => (Reason::UnknownGate, ""),
        GateError::UnknownOverride => (Reason::UnknownOverride, ""),
        GateError::MissingSigner { name } => (Reason::MissingSigner, name.as_str()),
        GateError::NoRequirement => (Reason::NoRequirement, ""),
        GateError::NoTarget => (Reason::NoTarget, ""),
        GateError::NoSeverity => (Reason::NoSeverity, ""),
        GateError::Reason => (Reason::OverrideReason, ""),
    };
    log::GateError { reason: reason.into(), name: name.to_owned() }
}

pub(super) fn read_error(log::GateError { reason, name }: log::GateError) -> Result<GateError, Error> {
    Ok(match Reason::try_from(reason).unwrap_or(Reason::Unspecified) {
        Reason::UnknownSigner => GateError::UnknownSigner { name },
        Reason::UnknownGate => GateError::UnknownGate,
        Reason::UnknownOverride => GateError::UnknownOverride,
        Reason::MissingSigner => GateError::MissingSigner { name },
        Reason::NoRequirement => GateError::NoRequirement,
        Reason::NoTarget => GateError::NoTarget,
        Reason::NoSeverity => GateError::NoSeverity,
        Reason::OverrideReason => GateError::Reason,
        Reason::Unspecified => return Err(invalid_field("reason")),
    })
}

pub(super) fn denial(value: &GateDenial) -> log::GateDenial {
    log::GateDenial {
        repository: value.repository.to_string(),
        digest: digest(&value.digest),
        tag: value.tag.as_ref().map(ToString::to_string),
        causes: value.reasons.iter().map(|(prefix, value)| cause(prefix, value)).collect(),
    }
}

/// Has the encoding of a gate's denial with the cause `blocked`, whose `image` is the layer.
pub(super) fn block_denial(value: &BlockDenial) -> log::GateDenial {
    let blocked = cause("", &GateCause::Blocked { reason: value.reason.clone() });
    log::GateDenial {
        repository: value.repository.to_string(),
        digest: digest(&value.digest),
        tag: value.tag.as_ref().map(ToString::to_string),
        causes: vec![log::GateCause { image: value.layer.as_ref().map(digest).unwrap_or_default(), ..blocked }],
    }
}

pub(super) fn read_denial(message: log::GateDenial) -> Result<Refusal, Error> {
    let log::GateDenial { repository, digest, tag, causes } = message;
    let layer = causes.first().map(|cause| cause.image.clone()).filter(|image| !image.is_empty());
    let denial = GateDenial {
        repository: read_repository(&repository)?,
        digest: read_digest(&digest)?,
        tag: tag.as_deref().map(read_tag).transpose()?,
        reasons: causes.into_iter().map(read_cause).collect::<Result<_, Error>>()?,
    };
    let mut refusal = Refusal::from(denial);
    if let (Refusal::Blocked(denial), Some(layer)) = (&mut refusal, layer) {
        denial.layer = Some(read_digest(&layer)?);
    }
    Ok(refusal)
}

fn cause(prefix: &str, value: &GateCause) -> log::GateCause {
    let plain = log::GateCause { prefix: prefix.to_owned(), code: value.code().to_owned(), ..Default::default() };
    match value {
        GateCause::Unsigned { signers } => log::GateCause { signers: signers.clone(), ..plain },
        GateCause::ScanningOff | GateCause::DatabaseStale | GateCause::TooManyImages => plain,
        GateCause::Blocked { reason } => log::GateCause { name: reason.clone(), ..plain },
        GateCause::ScanPending { image } | GateCause::Unassessed { image } | GateCause::MissingImage { image } => {
            log::GateCause { image: digest(image), ..plain }
        }
        GateCause::NotScanned { image, status } => {
            log::GateCause { image: digest(image), name: status.clone(), ..plain }
        }
        GateCause::Vulnerable { image, severity, count, advisory } => log::GateCause {
            image: digest(image),
            name: advisory.clone(),
            severity: *severity as u32,
            count: *count,
            ..plain
        },
    }
}

fn read_cause(message: log::GateCause) -> Result<(String, GateCause), Error> {
    let log::GateCause { prefix, code, signers, image, name, severity, count } = message;
    let cause = match code.as_str() {
        "unsigned" => GateCause::Unsigned { signers },
        "scanning_off" => GateCause::ScanningOff,
        "scan_pending" => GateCause::ScanPending { image: read_digest(&image)? },
        "not_scanned" => GateCause::NotScanned { image: read_digest(&image)?, status: name },
        "database_stale" => GateCause::DatabaseStale,
        "unassessed" => GateCause::Unassessed { image: read_digest(&image)? },
        "vulnerable" => {
            let severity = required(Severity::ALL.get(severity as usize).copied(), "severity")?;
            GateCause::Vulnerable { image: read_digest(&image)?, severity, count, advisory: name }
        }
        "missing_image" => GateCause::MissingImage { image: read_digest(&image)? },
        "blocked" => GateCause::Blocked { reason: name },
        "too_many_images" => GateCause::TooManyImages,
        _ => return Err(invalid_field("code")),
    };
    Ok((prefix, cause))
}

#[cfg(test)]
mod tests;
