//! The operator's view of imports. Changes only record a request, which a worker then carries out.

mod compare_backup;
mod cutover;
mod resume;
mod start;

use std::sync::Arc;

use boxed::boxed;
use consensus::Origin;
use proto::admin::change_import_request::Change;
use proto::admin::{ChangeImportRequest, ChangeRemoteResponse, FinishImport, ImportStatus};
use remotes::{OperationError, Remotes, supervisor};
use runtime::Tasks;
use state::View;
use state::command::{RemoteChange, WorkerChange};
use state::outcome::RemoteRefusal;
use state::rows::{ImportJob, ImportPhase};
use tokio::sync::Semaphore;

pub use self::resume::paused_by_restore;
use crate::bandwidth::NodeBandwidth;
use crate::job::{Job, encode};
use crate::scheduler::Scheduler;
use crate::services::Services;
use crate::settings::Check;
use crate::source::SourceKind;
use crate::source::storage::NodeSources;
use crate::{cleanup, status, tally};

/// Dry runs that one node runs concurrently.
const DRY_RUNS_MAX: usize = 4;
const WAIVERS_BYTES_MAX: usize = 32 * 1024;

/// Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    services: Arc<Services>,
    dry_runs: Arc<Semaphore>,
}

impl Handle {
    /// Starts this node's scheduler.
    pub fn new(
        metadata: &consensus::Handle,
        registry: &registry::Handle,
        remotes: Remotes,
        sources: NodeSources,
        bandwidth: NodeBandwidth,
        tasks: &Tasks,
    ) -> Handle {
        let (reads, writes, ingester) = (metadata.reads.clone(), metadata.writes.clone(), registry.ingest().clone());
        let residency = registry.residency().clone();
        supervisor::keep_running(tasks, "import archives", sources.clone(), NodeSources::release_idle_archives);
        let services = Arc::new(Services { reads, writes, ingester, remotes, residency, sources, bandwidth });
        supervisor::keep_running(tasks, "import downloads", services.clone(), cleanup::run);
        supervisor::keep_running(tasks, "imports", services.clone(), |services| {
            supervisor::run(services.reads.clone(), Scheduler::new(services))
        });
        Handle { services, dry_runs: Arc::new(Semaphore::new(DRY_RUNS_MAX)) }
    }

    /// Describes one job with its problems, or all jobs without them.
    pub fn statuses(&self, view: &View, name: Option<&str>) -> Result<Vec<ImportStatus>, state::view::Error> {
        let rows = match name {
            Some(name) => view.import(name)?.into_iter().collect(),
            None => view.imports()?,
        };
        rows.into_iter().map(|row| status::describe(view, &Job::decode(row)?, name.is_some())).collect()
    }

    #[boxed]
    pub async fn change(
        &self,
        origin: Origin,
        request: ChangeImportRequest,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let ChangeImportRequest { name, change } = request;
        let Some(job) = self.find(&origin, &name).await? else {
            return Err(OperationError::UnknownImport(tally::printable(&name, 128)));
        };
        let change = match change {
            Some(Change::Cancel(true)) => RemoteChange::Import(name, WorkerChange::Remove),
            // Repeating `finish` after a lost response succeeds.
            Some(Change::Finish(_)) if job.is_finished() => {
                let revision = self.services.reads.local_view()?.revision().0;
                return Ok(ChangeRemoteResponse { revision, warnings: Vec::new() });
            }
            Some(_) if job.is_finished() => return Err(OperationError::Conflict(RemoteRefusal::Finished.to_string())),
            Some(Change::Pause(true)) => RemoteChange::Import(name, WorkerChange::Pause(true)),
            Some(Change::Pause(false)) => return Box::pin(self.resume(origin, job, false)).await,
            Some(Change::PreviewResume(_)) => return Box::pin(self.resume(origin, job, true)).await,
            Some(Change::Cutover(cutover)) => return Box::pin(self.cut_over(origin, job, cutover.source_url)).await,
            Some(Change::Finish(finish)) if finish.force && job.row.is_paused => {
                RemoteChange::SetImportPhase { name, phase: ImportPhase::Finished }
            }
            Some(_) if job.row.is_paused => return Err(OperationError::Conflict(paused_message(&name))),
            Some(Change::Sync(true)) => RemoteChange::Import(name, WorkerChange::RequestPass),
            Some(Change::Verify(true)) => request_check(job, Check::Verify),
            Some(Change::Finish(finish)) => request_finish(job, finish)?,
            _ => {
                let hint = "set one of pause, cancel, sync, verify, cutover and finish";
                return Err(OperationError::invalid("the request has no change", hint));
            }
        };
        Ok(ChangeRemoteResponse { revision: self.services.propose(origin, change).await?.0, warnings: Vec::new() })
    }

    async fn find(&self, origin: &Origin, name: &str) -> Result<Option<Job>, OperationError> {
        let view = self.services.reads.view(remotes::consistency_for(origin), None).await?;
        Ok(view.import(name)?.map(Job::decode).transpose()?)
    }
}

fn paused_message(name: &str) -> String {
    format!("the import is paused; run `cluster-cli import resume {name}`")
}

fn request_finish(mut job: Job, FinishImport { force, waive }: FinishImport) -> Result<RemoteChange, OperationError> {
    if waive.iter().map(|item| item.len() + 1).sum::<usize>() > WAIVERS_BYTES_MAX {
        let hint = "delete the broken images at the source, or exclude their repositories from the import";
        return Err(OperationError::invalid("the list of waived items is longer than 32 KiB", hint));
    }
    job.settings.waivers = waive;
    Ok(request_check(job, if force { Check::ForceFinish } else { Check::Finish }))
}

fn request_check(mut job: Job, check: Check) -> RemoteChange {
    if check == Check::Verify {
        // A running `finish` verifies too, and must not be called off.
        job.settings.check = job.open_check().unwrap_or(check);
    } else {
        job.settings.check = check;
        job.settings.generation += 1;
    }
    job.settings.checks += 1;
    set_job(&job)
}

fn set_job(job: &Job) -> RemoteChange {
    let ImportJob { name, remote, names, overwrites, changed, .. } = job.row.clone();
    let (settings, moves_imported_tags) = (encode(&job.settings), job.settings.kind == SourceKind::Layout);
    let row =
        ImportJob { name, remote, names, moves_imported_tags, overwrites, settings, changed, ..Default::default() };
    if job.settings.options.restore {
        RemoteChange::SetRestoringImport(Box::new(row))
    } else {
        RemoteChange::SetImport(Box::new(row))
    }
}
