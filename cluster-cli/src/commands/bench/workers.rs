//! Runs a workload with one task per connection and shows a progress line.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::http::Client;
use super::server_cpu;
use super::target::Target;
use crate::output::units;
use crate::{Failure, Progress};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The parameters of one benchmark run.
#[derive(Clone)]
pub(crate) struct Workload {
    pub(crate) operation: &'static str,
    pub(crate) targets: Vec<Target>,
    pub(crate) connections: u16,
    /// Jobs are numbered consecutively from this value.
    pub(crate) first_job: u64,
    pub(crate) count: u64,
    pub(crate) size_bytes: u64,
    /// No connection starts another job after this time.
    pub(crate) time_limit: Option<Duration>,
    /// The processes whose CPU time is measured.
    pub(crate) server_pids: Vec<u32>,
    /// Show progress on standard error, if that is a terminal.
    pub(crate) show_progress: bool,
}

pub(crate) struct Timings {
    pub(crate) elapsed: Duration,
    pub(crate) server_cpu_seconds: f64,
    /// The latency of each job, in microseconds.
    pub(crate) latencies_us: Vec<u64>,
}

/// Runs `job` once for each job number in the workload. Stops at the first error.
pub(crate) async fn run<J, F>(workload: &Workload, job: J) -> Result<Timings, Failure>
where
    J: Fn(Client, u64) -> F + Clone + Send + 'static,
    F: Future<Output = Result<Client, Failure>> + Send + 'static,
{
    let next = Arc::new(AtomicU64::new(0));
    let done = Arc::new(AtomicU64::new(0));
    let cpu_before = server_cpu::seconds(&workload.server_pids)?;
    let run_started = Instant::now();
    let mut workers = JoinSet::new();
    for connection in 0..u64::from(workload.connections).min(workload.count) {
        let target = workload.targets[usize::try_from(connection).unwrap_or(0) % workload.targets.len()].clone();
        let (job, next, done) = (job.clone(), Arc::clone(&next), Arc::clone(&done));
        let (first, count, time_limit) = (workload.first_job, workload.count, workload.time_limit);
        workers.spawn(async move {
            let mut client = Client::new(target);
            let mut latencies_us = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Ok::<_, Failure>(latencies_us);
                }
                let started = Instant::now();
                client = job(client, first + number).await?;
                latencies_us.push(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
                done.fetch_add(1, Ordering::Relaxed);
                if time_limit.is_some_and(|limit| run_started.elapsed() >= limit) {
                    return Ok(latencies_us);
                }
            }
        });
    }
    let mut latencies_us = Vec::new();
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    let progress = Progress::stderr();
    let show_progress = workload.show_progress && progress.is_visible();
    loop {
        tokio::select! {
            joined = workers.join_next() => match joined {
                None => break,
                Some(Ok(worker)) => latencies_us.extend(worker?),
                Some(Err(error)) => return Err(Failure::failed(format!("benchmark worker failed: {error}"), "")),
            },
            _ = ticks.tick(), if show_progress => {
                show(&progress, workload, done.load(Ordering::Relaxed), run_started);
            }
        }
    }
    let elapsed = run_started.elapsed();
    Ok(Timings { elapsed, server_cpu_seconds: server_cpu::seconds(&workload.server_pids)? - cpu_before, latencies_us })
}

fn show(progress: &Progress, workload: &Workload, done: u64, run_started: Instant) {
    let rate = done as f64 * workload.size_bytes as f64 / run_started.elapsed().as_secs_f64().max(0.001);
    let total = units::thousands(workload.count);
    let text = format!("{}: {} of {total} · {}", workload.operation, units::thousands(done), units::rate(rate));
    progress.show_with_bar(&text, done, workload.count);
}
