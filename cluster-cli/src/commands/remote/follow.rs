//! Follows work that runs in the cluster. Interrupting the CLI does not stop that work.

use std::time::Duration;

use domain::text::escape;
use serde::Serialize;
use tokio::time::Instant;

use crate::output::{errln, should_use_colour};
use crate::{Exit, Failure, Output, Progress};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long the work may fail before waiting ends.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// How long the cluster may be unavailable before waiting ends. It covers the restart of a node.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The time between progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) trait Job: Serialize {
    fn state(&self) -> &str;
    fn is_busy(&self) -> bool;
    /// A line of text, the work that is done, and the total. The total is 0 if it is unknown.
    fn progress(&self) -> (String, u64, u64);
    fn render(&self, colour: bool) -> String;

    fn print(&self, output: Output) -> Result<(), Failure> {
        output.print(&self, |colour| self.render(colour))
    }
}

pub(crate) fn render_each<T: Job>(jobs: &[T], colour: bool) -> String {
    jobs.iter().map(|job| job.render(colour)).collect::<Vec<_>>().join("\n")
}

/// Shows progress until the job is idle, is paused or keeps failing. Returns its last status.
pub(crate) async fn wait<T: Job>(fetch: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let (progress, started) = (Progress::stderr(), Instant::now());
    let (mut last_answer, mut last_healthy, mut last_log) = (started, started, started);
    let mut job = fetch().await?;
    loop {
        if job.state() != "failing" {
            last_healthy = Instant::now();
        }
        if !job.is_busy() || job.state() == "paused" || last_healthy.elapsed() > FAILING_MAX {
            return Ok(job);
        }
        let (text, done, total) = job.progress();
        let line = escape(&format!("{}: {text}", job.state())).into_owned();
        if !progress.is_visible() && last_log.elapsed() >= LOG_INTERVAL {
            errln!("{line}");
            last_log = Instant::now();
        } else if total > 0 {
            progress.show_with_bar(&line, done, total);
        } else {
            progress.show(&line);
        }
        tokio::time::sleep((started.elapsed() / 50).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        match fetch().await {
            Ok(latest) => (job, last_answer) = (latest, Instant::now()),
            Err(failure) if failure.exit == Exit::Unavailable && last_answer.elapsed() < OUTAGE_MAX => {}
            Err(failure) => return Err(failure),
        }
    }
}

/// Prints the status every second until the user interrupts.
pub(crate) async fn watch<T: Job>(output: Output, fetch: impl AsyncFn() -> Result<T, Failure>) -> Result<(), Failure> {
    let view = Progress::stdout();
    let is_terminal = view.is_visible() && !output.json;
    let refresh = async {
        loop {
            match fetch().await {
                Ok(job) if is_terminal => view.show(&job.render(should_use_colour())),
                Ok(job) => job.print(output)?,
                Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
                Err(failure) if is_terminal => view.show(&failure.to_string()),
                Err(failure) => errln!("{failure}"),
            }
            tokio::time::sleep(POLL_INTERVAL_MAX).await;
        }
    };
    tokio::select! {
        result = refresh => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}
