//! The leader's work on the trash: it advances the jobs that delete, restore or purge a repository, removes expired
//! entries, and empties removed namespaces. All progress is in the replicated state, so a new leader continues.

use std::time::Duration;

use consensus::{Origin, WatchTopic};
use runtime::pipeline;
use state::command::{Command, TrashChange};
use state::view::{Error, View};
use tracing::debug;

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Steps that share a round trip. Other proposals wait while all of them are applied.
const CONCURRENT_STEPS_MAX: usize = 16;
/// Pause after those steps, so that other proposals are not starved.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// Shortest and longest pause after a round without progress.
const IDLE_PAUSE_MIN: Duration = Duration::from_millis(250);
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Runs until shutdown.
pub(crate) async fn run(context: Context, metadata: Metadata) {
    let mut changes = metadata.reads.watch(WatchTopic::Applied);
    let work = async {
        loop {
            match run_round(&metadata).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => debug!(%error, "work on the trash failed; will retry"),
            }
            tokio::time::timeout(IDLE_PAUSE_MAX, changes.changed()).await.ok();
            tokio::time::sleep(IDLE_PAUSE_MIN).await;
        }
    };
    tokio::select! {
        () = context.tasks.cancelled() => {}
        () = work => {}
    }
}

/// Proposes one step of all pending work. Returns true if there was any.
async fn run_round(metadata: &Metadata) -> Result<bool, BoxError> {
    if !metadata.reads.quorum().is_leader {
        return Ok(false);
    }
    let reads = metadata.reads.clone();
    let steps = blocking(move || next_steps(&reads.local_view()?)).await?;
    let has_steps = !steps.is_empty();
    for steps in steps.chunks(CONCURRENT_STEPS_MAX) {
        let mut proposals = Vec::new();
        for (origin, command) in steps {
            proposals.push(metadata.writes.propose(origin.clone(), command.clone()));
        }
        pipeline::try_run_all(proposals).await?;
        tokio::time::sleep(STEP_PAUSE).await;
    }
    Ok(has_steps)
}

fn next_steps(view: &View) -> Result<Vec<(Origin, Command)>, Error> {
    // Events and tag histories name the actor who started the job.
    let jobs = view.trash_jobs()?.into_iter();
    let mut steps: Vec<_> =
        jobs.map(|job| (Origin::new(job.start.actor), Command::Trash(TrashChange::Advance(job.repository)))).collect();
    let mut last_ms = 0;
    while let Some(period_ms) = view.next_trash_period(last_ms)? {
        if view.has_expired_trash(period_ms)? {
            steps.push((Origin::system(), Command::Trash(TrashChange::Expire { period_ms })));
        }
        last_ms = period_ms;
    }
    steps.extend(view.removal_steps()?.into_iter().map(|(actor, command)| (Origin::new(actor), command)));
    Ok(steps)
}
