//! Waits for the steps in which the leader moves a large image, so that callers see one change.

use std::time::Duration;

use consensus::{AppliedProposal, Origin, ProposeError, WatchTopic};
use domain::{RepositoryName, Revision};
use runtime::clock;
use state::Outcome;
use state::command::{Command, TrashChange};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::TrashAction;
use state::view::TrashJob;
use tokio::time::{Instant, timeout_at};

use crate::{Error, Services};

/// After this, the caller gets an operation that is still running. Clients wait 40 s for a change.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Proposes a change after the running job of another image, and returns its result after its own job.
pub(super) async fn propose(
    services: &Services,
    origin: Origin,
    repository: &RepositoryName,
    change: TrashChange,
) -> Result<Result<AppliedProposal, ProposeError>, Error> {
    let deadline = clock::now() + WAIT_MAX;
    let mut applied = loop {
        let earlier = running_job(services, repository)?;
        let result = services.metadata.propose(origin.clone(), Command::Trash(change.clone())).await;
        if matches!(result, Err(ProposeError::Refused(Refusal::Invalid(InvalidCommand::RepositoryBusy))))
            && let Some(started) = running_job(services, repository)?.or(earlier)
            && wait_for_end(services, repository, started, deadline).await?.is_some()
        {
            continue;
        }
        match result {
            Ok(applied) => break applied,
            failed => return Ok(failed),
        }
    };
    if let Outcome::Trash(report) = &mut applied.outcome
        && let Some(started) = report.job.filter(|_| report.digest.is_some())
    {
        if origin.is_dry_run {
            report.job = None;
        } else if let Some((ended, job)) = wait_for_end(services, repository, started, deadline).await? {
            **report = job.report;
            report.job = None;
            // A deletion takes effect with its first step, and a restore with its last.
            if job.action == TrashAction::Restore {
                applied.revision = ended;
            }
        }
    }
    Ok(Ok(applied))
}

/// The revision at which the job of an image has started.
fn running_job(services: &Services, repository: &RepositoryName) -> Result<Option<Revision>, Error> {
    let job = services.metadata.local_view()?.running_trash_job(repository)?;
    Ok(job.filter(TrashJob::is_for_image).map(|job| job.start.revision))
}

/// Returns the finished job, and a revision that includes its end. `None` at the deadline.
async fn wait_for_end(
    services: &Services,
    repository: &RepositoryName,
    started: Revision,
    deadline: Instant,
) -> Result<Option<(Revision, TrashJob)>, Error> {
    let mut changes = services.metadata.reads.watch(WatchTopic::Applied);
    while running_job(services, repository)? == Some(started) {
        if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return Ok(None);
        }
    }
    let view = services.metadata.local_view()?;
    Ok(view.trash_job(repository, started)?.map(|job| (view.revision(), job)))
}
