//! Keeps a pass from following a source that has gone backwards.

use domain::RepositoryName;

use super::{Mode, Pass, Step};
use crate::failure::Failure;
use crate::tally::ProblemKind;

pub(super) const KEPT: &str = "it stays as it is, because the source has gone backwards";

impl Pass {
    /// Ends the pass if the source has gone backwards since it was last asked. Call it between a read from the source
    /// and a deletion or tag move that follows from it, because the read can reach a restored source before a poll.
    pub(super) fn check_history(&self) -> Step<'_, ()> {
        Box::pin(async move {
            if self.mode != Mode::Copy || !self.job.settings.options.needs_current_source() {
                return Ok(());
            }
            let check = self.retry(&|| Box::pin(self.observe_history())).await;
            check.map_err(|failure| Failure::Outage(failure.to_string()))?;
            let rollback = self.safeguards.rollback();
            rollback.map_or(Ok(()), |reason| Err(Failure::Outage(format!("the source has gone backwards: {reason}"))))
        })
    }

    async fn observe_history(&self) -> Result<(), Failure> {
        let check = self.request(&|| self.source.check_history(self.safeguards.seen())).await?;
        self.safeguards.observe(check);
        Ok(())
    }

    /// True if the pass only adds content. A verification still reports every difference.
    pub(super) fn is_additive(&self) -> bool {
        self.mode != Mode::Verify && self.job.rollback().is_some()
    }

    /// Reports a deletion or a tag move that waits for `import resume`.
    pub(super) fn withhold(&self, repository: &RepositoryName, reference: &str, reason: &str) {
        let mut tally = self.tally.lock();
        tally.counts.withheld += 1;
        tally.report(ProblemKind::Conflict, repository.as_str(), reference, reason);
    }
}
