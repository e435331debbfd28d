//! Pauses the imports that could undo a restore, and says what resuming one changes.

use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use parking_lot::Mutex;
use proto::admin::ChangeRemoteResponse;
use remotes::OperationError;
use state::command::{RemoteChange, WorkerChange};
use state::rows::ImportJob;
use state::{View, view};

use super::start::{DRY_RUN_TIMEOUT, PREVIEW_TIME_MAX};
use super::{Handle, set_job};
use crate::job::{Job, encode};
use crate::pass::Pass;
use crate::tally::Tally;

/// The imports that a restore or recovery must pause: those that delete, or move tags that they have not set. A drill
/// pauses every unfinished one.
pub fn paused_by_restore(view: &View, is_drill: bool) -> Result<Vec<ImportJob>, view::Error> {
    let mut paused = Vec::new();
    for row in view.imports()? {
        let mut job = Job::decode(row)?;
        let overwrites = job.row.overwrites || (job.row.moves_imported_tags && job.due_ms().is_some());
        if !job.is_finished() && (is_drill || overwrites || job.settings.options.prune) {
            job.progress.is_restored = true;
            paused.push(ImportJob { progress: encode(&job.progress), ..job.row });
        }
    }
    Ok(paused)
}

impl Handle {
    pub(super) async fn resume(
        &self,
        mut origin: Origin,
        mut job: Job,
        is_preview: bool,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        // Ending a pause accepts nothing else, because the operator may not know what the job withholds.
        let is_confirmation = !job.row.is_paused && (job.rollback().is_some() || job.progress.has_withheld);
        let change = if is_confirmation {
            job.settings.generation += 1;
            job.settings.confirmed_generation = job.settings.generation;
            set_job(&job)
        } else {
            RemoteChange::Import(job.row.name.clone(), WorkerChange::Pause(false))
        };
        let rollback_warning = job.rollback_warning();
        let mut warnings = Vec::new();
        if is_preview || is_confirmation || job.progress.is_restored {
            warnings = self.preview_pass(job, if is_preview { DRY_RUN_TIMEOUT } else { PREVIEW_TIME_MAX }).await;
            if warnings.is_empty() {
                warnings.push("the next pass moves and deletes nothing".to_owned());
            }
        }
        warnings.extend(rollback_warning);
        origin.is_dry_run |= is_preview;
        Ok(ChangeRemoteResponse { revision: self.services.propose(origin, change).await?.0, warnings })
    }

    /// Lists what the next pass would move or delete.
    pub(super) async fn preview_pass(&self, job: Job, time_limit: Duration) -> Vec<String> {
        let tally: Arc<Mutex<Tally>> = Arc::default();
        let pass = async {
            let _permit = self.dry_runs.acquire().await;
            let source = self.services.open(&job).await?;
            Pass::plan(self.services.clone(), job, source, tally.clone()).run().await
        };
        let gap = match tokio::time::timeout(time_limit, pass).await {
            Ok(result) => result.err().map(|failure| failure.to_string()),
            Err(_) => Some(format!("it stopped after {} s", time_limit.as_secs())),
        };
        let mut lines = tally.lock().describe_changes();
        lines.extend(gap.map(|gap| format!("more may change, because the comparison is incomplete: {gap}")));
        lines
    }
}
