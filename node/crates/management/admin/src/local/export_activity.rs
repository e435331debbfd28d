//! Tracks this node's exports in memory, for the status, the console and the metrics.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::admin::{ExportActivity, ExportRun, ExportSummary};
use runtime::{Tasks, clock};
use tokio::sync::Semaphore;

use crate::Error;

const FINISHED_RUNS_MAX: usize = 20;
pub(crate) const RUNNING_MAX: usize = 4;

/// What the exports of one node share.
pub struct Exports {
    /// For unnamed temporary files.
    pub(crate) directory: PathBuf,
    pub(crate) tasks: Tasks,
    pub(crate) slots: Arc<Semaphore>,
    pub(crate) activity: Activity,
}

impl Exports {
    pub fn new(directory: PathBuf, tasks: Tasks) -> Exports {
        Exports { directory, tasks, slots: Arc::new(Semaphore::new(RUNNING_MAX)), activity: Activity::default() }
    }

    pub fn activity(&self) -> ExportActivity {
        self.activity.snapshot()
    }
}

#[derive(Clone, Default)]
pub(crate) struct Activity(Arc<Mutex<ExportActivity>>);

/// One export. It counts as interrupted if it is dropped before it completes or fails.
pub(crate) struct Run {
    activity: Activity,
    id: u64,
}

impl Activity {
    pub(crate) fn snapshot(&self) -> ExportActivity {
        self.0.lock().clone()
    }

    pub(crate) fn start(&self, prefix: &str, incremental: bool, actor: &str) -> Run {
        let runs = &mut self.0.lock().runs;
        let id = runs.first().map_or(1, |newest| newest.id + 1);
        let run = ExportRun {
            id,
            prefix: prefix.to_owned(),
            actor: actor.to_owned(),
            state: "running".to_owned(),
            incremental,
            started_at_ms: clock::wall_ms(),
            ..ExportRun::default()
        };
        runs.insert(0, run);
        Run { activity: self.clone(), id }
    }
}

impl Run {
    /// Does nothing, and returns false, once the run has ended.
    fn update(&self, change: impl FnOnce(&mut ExportRun)) -> bool {
        let runs = &mut self.activity.0.lock().runs;
        runs.iter_mut().find(|run| run.id == self.id && run.finished_at_ms.is_none()).map(change).is_some()
    }

    pub(crate) fn set_plan(&self, plan: &ExportSummary) {
        self.update(|run| {
            (run.revision, run.done_bytes, run.total_bytes) = (plan.revision, plan.resumed_bytes, plan.bytes);
        });
    }

    pub(crate) fn advance(&self, bytes: u64) {
        self.update(|run| run.done_bytes += bytes);
        self.activity.0.lock().sent_bytes += bytes;
    }

    pub(crate) fn complete(&self) {
        self.end("completed", |activity| activity.completed += 1);
    }

    pub(crate) fn fail(&self, error: &Error) {
        let reason = error.message.lines().next().unwrap_or_default();
        tracing::warn!(code = "export_failed", reason, "export failed");
        self.update(|run| run.error = reason.to_owned());
        self.end("failed", |activity| activity.failed += 1);
    }

    fn end(&self, state: &str, count: fn(&mut ExportActivity)) {
        if self.update(|run| (run.state, run.finished_at_ms) = (state.to_owned(), Some(clock::wall_ms()))) {
            let (mut activity, mut finished) = (self.activity.0.lock(), 0);
            count(&mut activity);
            activity.runs.retain(|run| {
                finished += usize::from(run.finished_at_ms.is_some());
                run.finished_at_ms.is_none() || finished <= FINISHED_RUNS_MAX
            });
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.end("interrupted", |activity| activity.interrupted += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_is_counted_once() {
        let activity = Activity::default();
        let start = || activity.start("team", false, "admin");
        start().complete();
        start().fail(&Error::invalid("reason", ""));
        drop(start());
        let ExportActivity { completed, failed, interrupted, .. } = activity.snapshot();
        assert_eq!([completed, failed, interrupted], [1; 3]);
    }

    #[test]
    fn running_export_outlives_the_bounded_history() {
        let activity = Activity::default();
        let _running = activity.start("team", false, "admin");
        (0..50).for_each(|_| activity.start("team", false, "admin").complete());
        let runs = activity.snapshot().runs;
        assert_eq!((runs.len(), runs[FINISHED_RUNS_MAX].id), (FINISHED_RUNS_MAX + 1, 1));
    }
}
