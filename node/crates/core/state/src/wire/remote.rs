//! Converts the commands and refusals of upstreams, imports and mirrors to and from protobuf.

use domain::{NodeId, Reference, Revision};
use proto::log::{self, ingest::Source, remote_change::Change, worker_change};

use super::Error;
use super::fields::{id, invalid_field, read_repository, read_tag};
use crate::codec::{DecodeError, Field, Reader, Row, UNKNOWN_VERSION, Writer, impl_row};
use crate::command::{
    Eviction, EvictionRule, ImportReport, Ingest, MirrorReport, PassSummary, RemoteChange, SentBatch, SentItem,
    SentReport, WorkerChange,
};
use crate::outcome::RemoteRefusal;
use crate::rows::{
    EvictionLimits, ImportJob, ImportPhase, NameMap, PushMirror, Remote, RemoteKind, Upstream, WorkerClaim,
};

impl_row!(Remote { url, realm, username, credential_helper, egress, sealed });
impl_row!(WorkerClaim { owner, fence });
impl_row!(EvictionLimits { size_bytes, unused_ms });
impl_row!(Upstream { name, prefix, remote, settings, limits, changed });
impl_row!(NameMap { prefix, renames, include, exclude });
#[rustfmt::skip]
impl_row!(ImportJob {
    name, remote, names, moves_imported_tags, overwrites, settings, changed, created, created_at_ms, phase, is_paused,
    claim, passes_requested, passes_served, problems, progress
});
impl_row!(PushMirror { name, prefix, remote, settings, changed, is_paused, claim, cursor, resyncs, progress });
impl_row!(PassSummary { serves, manifests, tags, pruned, bytes });
impl_row!(ImportReport { name, fence, progress, problems, pass });
impl_row!(MirrorReport { name, fence, cursor, progress });
impl_row!(EvictionRule { prefix, limits });
impl_row!(Eviction { repository, rule, last_use, manifests, blobs });
impl_row!(SentItem { repository, target, reference });
impl_row!(SentReport { name, fence, item, digests });
impl_row!(SentBatch { name, fence, records });

impl Field for Reference {
    fn write_field(&self, writer: &mut Writer) {
        self.to_string().write_field(writer);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Reference::parse(&String::read_field(reader)?).map_err(|_| DecodeError("invalid tag or digest"))
    }
}

impl Field for ImportPhase {
    fn write_field(&self, writer: &mut Writer) {
        writer.u8(*self as u8);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        read_phase(reader.u8()?.into()).ok_or(DecodeError("unknown import phase"))
    }
}

fn read_phase(ordinal: u32) -> Option<ImportPhase> {
    [ImportPhase::Copying, ImportPhase::Cutover, ImportPhase::Finished]
        .into_iter()
        .find(|phase| *phase as u32 == ordinal)
}

pub(super) fn read_kind(ordinal: u32) -> Result<RemoteKind, Error> {
    RemoteKind::ALL.into_iter().find(|kind| *kind as u32 == ordinal).ok_or_else(|| invalid_field("kind"))
}

fn read_row<R: Row>(raw: &[u8]) -> Result<R, Error> {
    R::decode(raw).map_err(|error| if error == UNKNOWN_VERSION { Error::NewerRelease } else { invalid_field("row") })
}

pub(super) fn change(value: &RemoteChange) -> log::RemoteChange {
    let (name, change): (&str, _) = match value {
        RemoteChange::SetUpstream(row) => ("", Change::UpstreamRow(row.encode().into())),
        RemoteChange::RemoveUpstream { name, purge } => (name, Change::RemoveUpstream(*purge)),
        RemoteChange::ReportGone { repository, tag } => {
            ("", Change::Gone(log::GoneTag { repository: repository.to_string(), tag: tag.to_string() }))
        }
        RemoteChange::SetImport(row) => ("", Change::ImportRow(row.encode().into())),
        RemoteChange::SetImportPhase { name, phase } => (name, Change::ImportPhase(*phase as u32)),
        RemoteChange::Import(name, change) => (name, Change::ImportWorker(worker(*change))),
        RemoteChange::ReportImport(report) => ("", Change::ImportReportRow(report.encode().into())),
        RemoteChange::SetMirror(row) => ("", Change::MirrorRow(row.encode().into())),
        RemoteChange::Mirror(name, change) => (name, Change::MirrorWorker(worker(*change))),
        RemoteChange::ReportMirror(report) => ("", Change::MirrorReportRow(report.encode().into())),
        RemoteChange::Reseal { kind, name, before, sealed } => {
            (name, Change::Reseal(log::ResealRemote { kind: *kind as u32, before: id(before), sealed: id(sealed) }))
        }
        RemoteChange::Evict(eviction) => ("", Change::EvictionRow(eviction.encode().into())),
        RemoteChange::ReportSent(report) => ("", Change::SentRow(report.encode().into())),
        RemoteChange::ReportSentBatch(batch) => ("", Change::SentBatchRow(batch.encode().into())),
        RemoteChange::SetRestoringImport(row) => ("", Change::RestoringImportRow(row.encode().into())),
        RemoteChange::AdvancePurge => ("", Change::AdvancePurge(true)),
        RemoteChange::AdvanceCleanup => ("", Change::AdvanceCleanup(true)),
    };
    log::RemoteChange { name: name.to_owned(), change: Some(change) }
}

pub(super) fn read_change(log::RemoteChange { name, change }: log::RemoteChange) -> Result<RemoteChange, Error> {
    Ok(match change.ok_or(Error::NewerRelease)? {
        Change::UpstreamRow(raw) => RemoteChange::SetUpstream(Box::new(read_row(&raw)?)),
        Change::RemoveUpstream(purge) => RemoteChange::RemoveUpstream { name, purge },
        Change::Gone(log::GoneTag { repository, tag }) => {
            RemoteChange::ReportGone { repository: read_repository(&repository)?, tag: read_tag(&tag)? }
        }
        Change::ImportRow(raw) => RemoteChange::SetImport(Box::new(read_row(&raw)?)),
        Change::ImportPhase(phase) => {
            RemoteChange::SetImportPhase { name, phase: read_phase(phase).ok_or(Error::NewerRelease)? }
        }
        Change::ImportWorker(change) => RemoteChange::Import(name, read_worker(change)?),
        Change::ImportReportRow(raw) => RemoteChange::ReportImport(Box::new(read_row(&raw)?)),
        Change::MirrorRow(raw) => RemoteChange::SetMirror(Box::new(read_row(&raw)?)),
        Change::MirrorWorker(change) => RemoteChange::Mirror(name, read_worker(change)?),
        Change::MirrorReportRow(raw) => RemoteChange::ReportMirror(read_row(&raw)?),
        Change::Reseal(log::ResealRemote { kind, before, sealed }) => {
            RemoteChange::Reseal { kind: read_kind(kind)?, name, before: before.into(), sealed: sealed.into() }
        }
        Change::EvictionRow(raw) => RemoteChange::Evict(Box::new(read_row(&raw)?)),
        Change::SentRow(raw) => RemoteChange::ReportSent(Box::new(read_row(&raw)?)),
        Change::SentBatchRow(raw) => RemoteChange::ReportSentBatch(read_row(&raw)?),
        Change::RestoringImportRow(raw) => RemoteChange::SetRestoringImport(Box::new(read_row(&raw)?)),
        Change::AdvancePurge(_) => RemoteChange::AdvancePurge,
        Change::AdvanceCleanup(_) => RemoteChange::AdvanceCleanup,
    })
}

fn worker(value: WorkerChange) -> log::WorkerChange {
    use worker_change::Change;
    let change = match value {
        WorkerChange::Remove => Change::Remove(true),
        WorkerChange::Pause(is_paused) => Change::Pause(is_paused),
        WorkerChange::RequestPass => Change::RequestPass(true),
        WorkerChange::Claim { node, replaces } => {
            Change::Claim(log::ClaimWorker { node: node.0, replaces: replaces.0 })
        }
    };
    log::WorkerChange { change: Some(change) }
}

fn read_worker(message: log::WorkerChange) -> Result<WorkerChange, Error> {
    use worker_change::Change;
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::Remove(_) => WorkerChange::Remove,
        Change::Pause(is_paused) => WorkerChange::Pause(is_paused),
        Change::RequestPass(_) => WorkerChange::RequestPass,
        Change::Claim(claim) => WorkerChange::Claim { node: NodeId(claim.node), replaces: Revision(claim.replaces) },
    })
}

pub(super) fn ingest(value: Ingest) -> log::Ingest {
    let source = match value {
        Ingest::Cache { upstream } => Source::Cache(upstream),
        Ingest::Import { job, claim, source_ms, is_announced, is_edge_site } => {
            Source::Worker(log::ImportIngest { job, claim: claim.0, source_ms, is_announced, is_edge_site })
        }
        Ingest::Fallback { job } => Source::Fallback(job),
    };
    log::Ingest { source: Some(source) }
}

pub(super) fn read_ingest(message: log::Ingest) -> Result<Ingest, Error> {
    Ok(match message.source.ok_or(Error::NewerRelease)? {
        Source::Cache(upstream) => Ingest::Cache { upstream },
        Source::Worker(log::ImportIngest { job, claim, source_ms, is_announced, is_edge_site }) => {
            Ingest::Import { job, claim: Revision(claim), source_ms, is_announced, is_edge_site }
        }
        Source::Fallback(job) => Ingest::Fallback { job },
    })
}

pub(super) fn refusal(value: RemoteRefusal) -> log::RemoteRefusal {
    let plain = |code| log::RemoteRefusal { code, ..Default::default() };
    let named = |code, name| log::RemoteRefusal { name, ..plain(code) };
    match value {
        RemoteRefusal::NotFound(kind) => log::RemoteRefusal { kind: kind as u32, ..plain(1) },
        RemoteRefusal::Conflict(kind) => log::RemoteRefusal { kind: kind as u32, ..plain(2) },
        RemoteRefusal::InvalidName => plain(3),
        RemoteRefusal::InvalidFilter => plain(4),
        RemoteRefusal::InvalidPrefix => plain(5),
        RemoteRefusal::ZeroLimit => plain(6),
        RemoteRefusal::PrefixOverlap { upstream, prefix } => log::RemoteRefusal { prefix, ..named(7, upstream) },
        RemoteRefusal::PrefixInUse { repository } => named(8, repository),
        RemoteRefusal::PrefixChanged => plain(9),
        RemoteRefusal::Purging { prefix } => log::RemoteRefusal { prefix, ..plain(10) },
        RemoteRefusal::CacheReadOnly { upstream, prefix } => log::RemoteRefusal { prefix, ..named(11, upstream) },
        RemoteRefusal::ImportReadOnly { job } => named(12, job),
        RemoteRefusal::OutOfScope => plain(13),
        RemoteRefusal::StaleClaim => plain(14),
        RemoteRefusal::Finished => plain(15),
        RemoteRefusal::NotCutOver => plain(16),
        RemoteRefusal::TagConflict { tag } => named(17, tag),
        RemoteRefusal::TagDeleted { tag } => named(18, tag),
        RemoteRefusal::Deleted => plain(19),
        RemoteRefusal::Schema1 { repository } => named(20, repository),
        RemoteRefusal::NetworkGrant => plain(21),
    }
}

pub(super) fn read_refusal(message: log::RemoteRefusal) -> Result<RemoteRefusal, Error> {
    let log::RemoteRefusal { code, kind, name, prefix } = message;
    Ok(match code {
        1 => RemoteRefusal::NotFound(read_kind(kind)?),
        2 => RemoteRefusal::Conflict(read_kind(kind)?),
        3 => RemoteRefusal::InvalidName,
        4 => RemoteRefusal::InvalidFilter,
        5 => RemoteRefusal::InvalidPrefix,
        6 => RemoteRefusal::ZeroLimit,
        7 => RemoteRefusal::PrefixOverlap { upstream: name, prefix },
        8 => RemoteRefusal::PrefixInUse { repository: name },
        9 => RemoteRefusal::PrefixChanged,
        10 => RemoteRefusal::Purging { prefix },
        11 => RemoteRefusal::CacheReadOnly { upstream: name, prefix },
        12 => RemoteRefusal::ImportReadOnly { job: name },
        13 => RemoteRefusal::OutOfScope,
        14 => RemoteRefusal::StaleClaim,
        15 => RemoteRefusal::Finished,
        16 => RemoteRefusal::NotCutOver,
        17 => RemoteRefusal::TagConflict { tag: name },
        18 => RemoteRefusal::TagDeleted { tag: name },
        19 => RemoteRefusal::Deleted,
        20 => RemoteRefusal::Schema1 { repository: name },
        21 => RemoteRefusal::NetworkGrant,
        _ => return Err(invalid_field("code")),
    })
}

#[cfg(test)]
mod tests;
