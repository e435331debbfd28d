//! Manages import jobs, their checkpoints and their summary events.
//!
//! A job's records are keyed by its `created` revision. Its name can therefore be reused while they are still being
//! deleted.

use domain::event::Kind;
use domain::{RepositoryName, Revision};

use super::{NAME_BYTES_MAX, PROGRESS_BYTES_MAX, check_fence, check_prefix, check_unchanged, require};
use crate::apply::{ApplyContext, ApplyError, check_limit};
use crate::command::{ImportReport, WorkerChange};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{LimitKind, RemoteRefusal};
use crate::rows::{EventData, ImportJob, ImportPhase, NameMap, RemoteKind};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::identity::named;
use crate::table::read::{ReadState, parse_key};
use crate::table::remote::{ActiveImport, OpaqueRow, ReadRemotes as _, Section};
use crate::table::space::{self, KeyBuilder, Space};

/// Renames plus filters of one job.
const NAME_RULES_MAX: usize = 256;
/// Rows that one command deletes or summarizes.
const PAGE_ROWS: usize = 400;
const NOT_FOUND: RemoteRefusal = RemoteRefusal::NotFound(RemoteKind::Import);

pub(super) fn unfinished_job(state: &impl ReadState, name: &str) -> Result<ImportJob, ApplyError> {
    let job = state.import(name)?.ok_or(NOT_FOUND)?;
    require(job.phase != ImportPhase::Finished, RemoteRefusal::Finished).map(|()| job)
}

fn check_names(NameMap { prefix, renames, include, exclude }: &NameMap) -> Result<(), ApplyError> {
    check_limit(LimitKind::RemoteRules, renames.len() + include.len() + exclude.len(), NAME_RULES_MAX)?;
    renames.iter().flat_map(|(from, to)| [from, to]).chain([prefix]).try_for_each(|prefix| check_prefix(prefix))?;
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_.-/*?".contains(&byte);
    let is_filter = |glob: &String| (1..=NAME_BYTES_MAX).contains(&glob.len()) && glob.bytes().all(is_allowed);
    require(include.iter().chain(exclude).all(is_filter), RemoteRefusal::InvalidFilter)
}

impl ApplyContext<'_> {
    fn write_import(&mut self, job: &ImportJob) -> Result<(), Error> {
        let active = ActiveImport { created: job.created, phase: job.phase };
        self.state
            .set(named(Space::ActiveImports, &job.name), (job.phase != ImportPhase::Finished).then_some(&active))?;
        self.state.put(named(Space::Imports, &job.name), job)
    }

    pub(super) fn set_import(&mut self, requested: &ImportJob, is_restoring: bool) -> Result<(), ApplyError> {
        let ImportJob { name, remote, names, moves_imported_tags, overwrites, settings, .. } = requested.clone();
        self.check_remote(Space::Imports, &name, &remote, &settings)?;
        check_names(&names)?;
        if let Some((prefix, cache)) = self.state.cache_of(&names.prefix)?
            && let Some(upstream) = cache.upstream
        {
            return Err(RemoteRefusal::PrefixOverlap { upstream, prefix }.into());
        }
        let mut before = self.state.import(&name)?;
        if let Some(finished) = before.take_if(|job| job.phase == ImportPhase::Finished) {
            require(requested.changed == Revision(0), RemoteRefusal::Finished)?;
            self.discard_records(finished.created, &[])?;
        }
        check_unchanged(RemoteKind::Import, before.as_ref().map(|job| job.changed), requested.changed)?;
        self.state.set(named(Space::RestoringImports, &name), is_restoring.then_some(&Marker))?;
        // A new source has not proved that it has the bytes which the old one supplied.
        if let Some(job) = before.as_ref().filter(|job| job.remote.url != remote.url)
            && self.meta.format_level >= SAFE_DEFAULTS_LEVEL
        {
            self.discard_records(job.created, &[Section::Blobs as u8])?;
        }
        let (changed, claim, created_at_ms) = (self.index, self.revoked_claim(), self.proposal.wall_ms);
        let before = before.unwrap_or(ImportJob {
            created: changed,
            created_at_ms,
            passes_requested: 1,
            ..ImportJob::default()
        });
        let job =
            ImportJob { name, remote, names, moves_imported_tags, overwrites, settings, changed, claim, ..before };
        Ok(self.write_import(&job)?)
    }

    pub(super) fn set_import_phase(&mut self, name: &str, phase: ImportPhase) -> Result<(), ApplyError> {
        let mut job = ImportJob { phase, ..unfinished_job(self.state, name)? };
        if phase == ImportPhase::Finished {
            (job.claim, job.is_paused, job.remote.sealed) = (self.revoked_claim(), false, Vec::new());
            for section in [Section::Repositories, Section::Tombstones, Section::Blobs] {
                self.discard_records(job.created, &[section as u8])?;
            }
            self.summarize_imports()?;
        }
        Ok(self.write_import(&job)?)
    }

    pub(super) fn change_import(&mut self, name: &str, change: WorkerChange) -> Result<(), ApplyError> {
        let mut job = self.state.import(name)?.ok_or(NOT_FOUND)?;
        match change {
            WorkerChange::Remove => {
                self.state.delete(named(Space::Imports, name))?;
                self.state.delete(named(Space::ActiveImports, name))?;
                self.state.delete(named(Space::RestoringImports, name))?;
                return Ok(self.discard_records(job.created, &[])?);
            }
            _ if job.phase == ImportPhase::Finished => return Err(RemoteRefusal::Finished.into()),
            WorkerChange::Pause(true) => (job.is_paused, job.claim) = (true, self.revoked_claim()),
            WorkerChange::Pause(false) => job.is_paused = false,
            WorkerChange::RequestPass => job.passes_requested += 1,
            WorkerChange::Claim { node, replaces } => {
                job.claim = self.new_claim(node, !job.is_paused && job.claim.fence == replaces)?;
            }
        }
        Ok(self.write_import(&job)?)
    }

    pub(super) fn record_import_report(&mut self, report: &ImportReport) -> Result<(), ApplyError> {
        let ImportReport { name, fence, progress, problems, pass } = report;
        check_limit(LimitKind::ReportBytes, progress.len(), PROGRESS_BYTES_MAX)?;
        check_limit(LimitKind::ReportChanges, problems.len(), ImportReport::CHANGES_MAX)?;
        for (key, value) in problems {
            let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
            check_limit(LimitKind::ReportBytes, bytes, ImportReport::CHANGE_BYTES_MAX)?;
        }
        let mut job = ImportJob { progress: progress.clone(), ..unfinished_job(self.state, name)? };
        check_fence(job.claim, *fence)?;
        for (key, value) in problems.iter().cloned() {
            let key = Section::Problems.key(job.created).raw(key.as_bytes()).build();
            let count = job.problems + u64::from(value.is_some()) - u64::from(self.state.contains_key(&key)?);
            if count <= ImportReport::PROBLEMS_MAX {
                job.problems = count;
                self.state.set(key, value.map(OpaqueRow).as_ref())?;
            }
        }
        if let Some(pass) = pass {
            job.passes_served = job.passes_served.max(pass.serves.min(job.passes_requested));
            self.summarize_imports()?;
        }
        Ok(self.write_import(&job)?)
    }

    /// Emits one event for each repository that an import has changed since the last call, up to one page.
    pub(in crate::apply) fn summarize_imports(&mut self) -> Result<(), Error> {
        for (key, _) in self.state.entries_with_prefix(&space::root(Space::ImportChanges), None, PAGE_ROWS)? {
            let (repository, job): (RepositoryName, String) = parse_key(&key, 1)?;
            let event = EventData::for_name(Kind::RepositoryImported, job);
            self.events.push(EventData { repository: Some(repository), ..event });
            self.state.delete(key)?;
        }
        Ok(())
    }

    /// Queues one section of a job's records for deletion, or all of them if `section` is empty.
    /// `job` may also be a mirror's ledger.
    pub(super) fn discard_records(&mut self, job: Revision, section: &[u8]) -> Result<(), Error> {
        self.state.put(KeyBuilder::new(Space::ImportCleanup).u64(job.0).raw(section).build(), &Marker)
    }

    pub(super) fn advance_cleanup(&mut self) -> Result<(), Error> {
        let mut budget = PAGE_ROWS;
        for (task, _) in self.state.entries_with_prefix(&space::root(Space::ImportCleanup), None, PAGE_ROWS)? {
            for space in [Space::ImportRecords, Space::MirrorRecords] {
                let range = KeyBuilder::new(space).raw(&task[1..]).build();
                budget -= self.state.delete_prefix(&range, budget)?;
            }
            if budget == 0 {
                break;
            }
            self.state.delete(task)?;
        }
        Ok(())
    }
}
