//! Decides which jobs this node runs. Every node watches every job, and claims one that is due and has not changed for
//! a while. The best placed node waits least. A wrong guess only repeats work, because claims are fenced.

mod turns;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::{NodeId, Revision};
use remotes::supervisor::{self, TICK, Workers};
use runtime::clock::{self, Instant};
use state::rows::Region;
use state::view::ownership::{Assignment, Failover};
use state::view::{Error, View};

use self::turns::{History, Line, turns_before};
use crate::job::Job;
use crate::services::{Services, is_storage};
use crate::{feed, worker};

/// A worker that has not reported for this long is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Jobs that one node runs concurrently. Those that follow their source never end, so they do not count.
const WORKERS_MAX: usize = 8;
/// How long a node waits for each node that is placed better.
const TURN: Duration = Duration::from_secs(2);

/// `has_other_worker` is false after this node's own worker has crashed.
fn claim_delay(turns: usize, has_other_worker: bool) -> Duration {
    let head_start = TURN.saturating_mul(u32::try_from(turns).unwrap_or(u32::MAX));
    if has_other_worker { SILENCE_MAX + head_start } else { head_start }
}

/// A job whose stored times are in the future is due. Other nodes than its last owner wait for a while, or two nodes
/// whose clocks differ would alternate without a pause.
fn delay_if_due(job: &Job, node: NodeId, now_ms: u64) -> Option<Duration> {
    if job.due_ms()? <= now_ms {
        return Some(Duration::ZERO);
    }
    let delay_ms = if job.row.claim.owner == Some(node) { 0 } else { job.settings.options.every_ms.min(60_000) };
    job.progress.has_future_times(now_ms).then_some(Duration::from_millis(delay_ms))
}

/// A restored copy of a site must not report in its name.
fn should_report_pause(job: &Job) -> bool {
    let has_feed = job.settings.options.follow && job.progress.feed.resume.is_some();
    job.row.is_paused && has_feed && !job.progress.is_restored
}

pub(crate) struct Scheduler {
    services: Arc<Services>,
    /// The fence and heartbeat of each due job, and since when they are unchanged.
    observed: HashMap<String, ((Revision, u64), Instant)>,
}

impl supervisor::Scheduler for Scheduler {
    type Job = Job;

    fn load(view: &View) -> Result<Vec<Job>, Error> {
        let mut jobs: Vec<Job> = view.imports()?.into_iter().map(Job::decode).collect::<Result<_, _>>()?;
        jobs.retain(|job| job.due_ms().is_some() || should_report_pause(job));
        Ok(jobs)
    }

    /// A worker makes its own claim, and ends with it.
    fn schedule(&mut self, jobs: &[Job], workers: &mut Workers) {
        let before = std::mem::take(&mut self.observed);
        // Without a quorum no worker can report. Without an open store none can copy.
        if !self.services.reads.quorum().has_quorum || self.services.writes.claim().is_none() {
            return;
        }
        if self.services.reads.quorum().is_leader {
            self.report_pauses(jobs, workers);
        }
        let node = self.services.reads.identity().node;
        for job in jobs {
            let Some(clock_delay) = delay_if_due(job, node, clock::wall_ms()) else { continue };
            let (name, activity) = (&job.row.name, (job.row.claim.fence, job.progress.heartbeat));
            if workers.is_running(name) {
                continue;
            }
            let since = before.get(name).filter(|(seen, _)| *seen == activity).map_or_else(clock::now, |seen| seen.1);
            self.observed.insert(name.clone(), (activity, since));
            let has_other_worker = job.has_worker() && job.row.claim.owner != Some(node);
            let Ok(Some(turns)) = self.turns(job, has_other_worker) else { continue };
            let busy = jobs.iter().filter(|job| !job.settings.options.follow && workers.is_running(&job.row.name));
            let has_capacity = job.settings.options.follow || busy.count() < WORKERS_MAX;
            if since.elapsed() >= clock_delay + claim_delay(turns, has_other_worker) && has_capacity {
                let work = worker::run(self.services.clone(), job.row.clone());
                workers.start(name.clone(), async move {
                    if let Err(error) = work.await {
                        tracing::debug!(%error, "import worker stopped");
                        tokio::time::sleep(TICK).await;
                    }
                });
            }
        }
    }
}

impl Scheduler {
    pub(crate) fn new(services: Arc<Services>) -> Scheduler {
        Scheduler { services, observed: HashMap::new() }
    }

    fn report_pauses(&self, jobs: &[Job], workers: &mut Workers) {
        for job in jobs.iter().filter(|job| should_report_pause(job)) {
            // No job has a `/` in its name, and each pause has a new fence.
            let key = format!("{}/{}", job.row.name, job.row.claim.fence.0);
            if !workers.is_running(&key) {
                workers.start(key, feed::report_pause(self.services.clone(), job.clone()));
            }
        }
    }

    /// How many turns this node leaves to others. `None` if it takes no pushes, or is outside the placement.
    fn turns(&self, job: &Job, has_other_worker: bool) -> Result<Option<usize>, Error> {
        let Services { reads, sources, .. } = &*self.services;
        let view = reads.local_view()?;
        let is_resumed = job.progress.serving == Some(job.pass_request());
        let eligible = self.services.job_regions(job, if is_resumed { &job.progress.samples } else { &[] })?;
        let nodes = view.nodes()?;
        let quorum = reads.quorum();
        let leader = nodes.iter().find(|node| Some(node.id) == quorum.leader);
        let assignment = Assignment {
            bound: self.services.chosen_region(job)?,
            eligible: Some(&eligible),
            default: leader.map(|node| view.region_of(node.member)).transpose()?,
            failover: if job.settings.options.via.is_empty() { Failover::Prompt } else { Failover::Reluctant },
        };
        let location = &job.row.remote.url;
        let history = History {
            home: self.services.home_member(job)?,
            owner: job.row.claim.owner,
            is_owner_silent: has_other_worker,
            may_owner_lack_files: is_storage(location) && job.progress.failures > 0 && !job.has_worker(),
        };
        let regions = view.regions()?;
        let line_of =
            |region: &Region| Some(Line::new(region, assignment.rank(region.id, quorum.is_leader)?, &nodes, &history));
        let lines: Vec<Line> = regions.iter().filter_map(line_of).collect();
        let is_readable = !is_storage(location) || sources.permits(location);
        Ok(turns_before(&lines, reads.identity().node, is_readable))
    }
}
