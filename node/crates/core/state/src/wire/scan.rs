//! Converts the commands and refusals of scanning to and from protobuf.

use bytes::Bytes;
use domain::{Digest, RepositoryName, Revision};
use proto::log;
use proto::log::scan_change::Change;
use proto::log::scan_job_result::Outcome;

use super::Error;
use super::fields::{digest, invalid_field, read_digest, read_repository, required};
use crate::codec::Row;
use crate::command::{DatabaseCheck, JobOutcome, JobResult, NewException, ScanChange};
use crate::outcome::ScanRefusal;
use crate::rows::{DatabaseCandidate, ScanStatus};

fn row(value: &impl Row) -> Bytes {
    value.encode().into()
}

fn read_row<R: Row>(raw: &Bytes) -> Result<R, Error> {
    R::decode(raw).map_err(|_| invalid_field("row"))
}

/// No row is empty.
fn read_optional_row<R: Row>(raw: &Bytes) -> Result<Option<R>, Error> {
    (!raw.is_empty()).then(|| read_row(raw)).transpose()
}

pub(super) fn change(value: &ScanChange) -> log::ScanChange {
    let image = |repository: &RepositoryName, image: &Digest| log::ScanImage {
        repository: repository.to_string(),
        digest: digest(image),
    };
    let change = match value {
        ScanChange::SetDatabase(source) => Change::SetDatabase(source.as_deref().map(row).unwrap_or_default()),
        ScanChange::CheckDatabase { prefix, candidate, check } => {
            Change::CheckDatabase(database_check(prefix, candidate, check))
        }
        ScanChange::SetExceptions { set, remove } => Change::SetExceptions(log::ScanExceptionChanges {
            set: set.iter().map(exception).collect(),
            remove: remove.iter().map(row).collect(),
        }),
        ScanChange::ReportWorker { report, prefixes } => {
            Change::ReportWorker(log::ScanWorkerUpdate { report: row(report), prefixes: prefixes.clone() })
        }
        ScanChange::Claim { jobs, lease_ms } => {
            Change::Claim(log::ScanClaim { jobs: jobs.iter().map(row).collect(), lease_ms: *lease_ms })
        }
        ScanChange::Extend { job, fence, lease_ms } => {
            Change::Extend(log::ScanExtension { job: row(job), fence: fence.0, lease_ms: *lease_ms })
        }
        ScanChange::Submit { scanner, generation, results } => Change::Submit(log::ScanSubmission {
            scanner: scanner.clone(),
            generation: *generation,
            results: results.iter().map(result).collect(),
        }),
        ScanChange::Prioritize { repository, digest } => Change::Prioritize(image(repository, digest)),
        ScanChange::RescanImage { repository, digest } => Change::RescanImage(image(repository, digest)),
        ScanChange::RescanPrefix { prefix, only_failed } => {
            Change::RescanPrefix(log::ScanPrefix { prefix: prefix.clone(), only_failed: *only_failed })
        }
        ScanChange::AdvanceBackfill => Change::AdvanceBackfill(true),
    };
    log::ScanChange { change: Some(change) }
}

pub(super) fn read_change(message: log::ScanChange) -> Result<ScanChange, Error> {
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::SetDatabase(source) => ScanChange::SetDatabase(read_optional_row(&source)?.map(Box::new)),
        Change::CheckDatabase(check) => read_database_check(check)?,
        Change::SetExceptions(log::ScanExceptionChanges { set, remove }) => ScanChange::SetExceptions {
            set: set.into_iter().map(read_exception).collect::<Result<_, _>>()?,
            remove: remove.iter().map(read_row).collect::<Result<_, _>>()?,
        },
        Change::ReportWorker(log::ScanWorkerUpdate { report, prefixes }) => {
            ScanChange::ReportWorker { report: read_row(&report)?, prefixes }
        }
        Change::Claim(log::ScanClaim { jobs, lease_ms }) => {
            ScanChange::Claim { jobs: jobs.iter().map(read_row).collect::<Result<_, _>>()?, lease_ms }
        }
        Change::Extend(log::ScanExtension { job, fence, lease_ms }) => {
            ScanChange::Extend { job: read_row(&job)?, fence: Revision(fence), lease_ms }
        }
        Change::Submit(log::ScanSubmission { scanner, generation, results }) => {
            let results = results.into_iter().map(read_result).collect::<Result<_, _>>()?;
            ScanChange::Submit { scanner, generation, results }
        }
        Change::Prioritize(log::ScanImage { repository, digest }) => {
            ScanChange::Prioritize { repository: read_repository(&repository)?, digest: read_digest(&digest)? }
        }
        Change::RescanImage(log::ScanImage { repository, digest }) => {
            ScanChange::RescanImage { repository: read_repository(&repository)?, digest: read_digest(&digest)? }
        }
        Change::RescanPrefix(log::ScanPrefix { prefix, only_failed }) => {
            ScanChange::RescanPrefix { prefix, only_failed }
        }
        Change::AdvanceBackfill(_) => ScanChange::AdvanceBackfill,
    })
}

fn database_check(prefix: &str, candidate: &DatabaseCandidate, check: &DatabaseCheck) -> log::ScanDatabaseCheck {
    let message = log::ScanDatabaseCheck { prefix: prefix.to_owned(), candidate: row(candidate), ..Default::default() };
    match check {
        DatabaseCheck::Passed { built_ms, layer, java_layer } => {
            let java_layer = java_layer.as_ref().map(digest);
            log::ScanDatabaseCheck { built_ms: *built_ms, layer: digest(layer), java_layer, ..message }
        }
        DatabaseCheck::Failed { reason } => log::ScanDatabaseCheck { problem: Some(reason.clone()), ..message },
    }
}

fn read_database_check(message: log::ScanDatabaseCheck) -> Result<ScanChange, Error> {
    let log::ScanDatabaseCheck { prefix, candidate, problem, built_ms, layer, java_layer } = message;
    let check = match problem {
        Some(reason) => DatabaseCheck::Failed { reason },
        None => {
            let java_layer = java_layer.as_ref().map(read_digest).transpose()?;
            DatabaseCheck::Passed { built_ms, layer: read_digest(&layer)?, java_layer }
        }
    };
    Ok(ScanChange::CheckDatabase { prefix, candidate: Box::new(read_row(&candidate)?), check })
}

fn exception(NewException { key, reason, ttl_ms, expires_at_ms }: &NewException) -> log::ScanNewException {
    log::ScanNewException { key: row(key), reason: reason.clone(), ttl_ms: *ttl_ms, expires_at_ms: *expires_at_ms }
}

fn read_exception(message: log::ScanNewException) -> Result<NewException, Error> {
    let log::ScanNewException { key, reason, ttl_ms, expires_at_ms } = message;
    Ok(NewException { key: read_row(&key)?, reason, ttl_ms, expires_at_ms })
}

fn result(JobResult { job, fence, outcome }: &JobResult) -> log::ScanJobResult {
    let outcome = match outcome {
        JobOutcome::Catalogued { status, reason, content } => {
            let rows = content.as_deref().map(|(documents, findings)| (row(documents), row(findings)));
            let (documents, findings) = rows.unwrap_or_default();
            Outcome::Catalogued(log::ScanCatalog {
                status: *status as u32,
                reason: reason.clone(),
                documents,
                findings,
            })
        }
        JobOutcome::Matched(findings) => Outcome::Matched(row(&**findings)),
        JobOutcome::Failed { reason } => Outcome::Failed(reason.clone()),
        JobOutcome::Released => Outcome::Released(true),
    };
    log::ScanJobResult { job: row(job), fence: fence.0, outcome: Some(outcome) }
}

fn read_result(log::ScanJobResult { job, fence, outcome }: log::ScanJobResult) -> Result<JobResult, Error> {
    let outcome = match outcome.ok_or(Error::NewerRelease)? {
        Outcome::Catalogued(log::ScanCatalog { status, reason, documents, findings }) => JobOutcome::Catalogued {
            status: required(ScanStatus::ALL.get(status as usize).copied(), "status")?,
            reason,
            content: read_optional_row(&documents)?.zip(read_optional_row(&findings)?).map(Box::new),
        },
        Outcome::Matched(findings) => JobOutcome::Matched(Box::new(read_row(&findings)?)),
        Outcome::Failed(reason) => JobOutcome::Failed { reason },
        Outcome::Released(_) => JobOutcome::Released,
    };
    Ok(JobResult { job: read_row(&job)?, fence: Revision(fence), outcome })
}

pub(super) fn read_refusal(ordinal: u32) -> Result<ScanRefusal, Error> {
    required(ScanRefusal::ALL.into_iter().find(|refusal| *refusal as u32 == ordinal), "reason")
}

#[cfg(test)]
mod tests;
