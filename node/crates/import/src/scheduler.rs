//! Decides which jobs this node runs. Every node watches every job, and claims one that is due and has not changed for
//! a while. The best placed node waits least. A wrong guess only repeats work, because claims are fenced.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::WatchTopic;
use domain::{RegionId, Revision};
use registry::residency::takes_pushes;
use runtime::clock::{self, Instant};
use state::view::Error;
use tokio::task::{AbortHandle, JoinSet};

use crate::job::Job;
use crate::services::{Services, is_storage};
use crate::worker;

const TICK: Duration = Duration::from_millis(250);
/// A worker that has not reported for this long is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Jobs that one node runs concurrently.
const WORKERS_MAX: usize = 8;

/// How well a node is placed to run a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    /// The `--via` region, the node that first opened a directory or bucket, the leader, or else the first region.
    Preferred,
    Capable,
    /// The node probably cannot read the source. Its attempt at least puts the reason into the job's status.
    LastResort,
}

/// `has_other_worker` is false after this node's own worker has crashed.
fn claim_delay(rank: Rank, has_other_worker: bool) -> Duration {
    let head_start = Duration::from_secs(match rank {
        Rank::Preferred => 0,
        Rank::Capable => 2,
        Rank::LastResort => 10,
    });
    if has_other_worker { SILENCE_MAX + head_start } else { head_start }
}

struct Scheduler {
    services: Arc<Services>,
    /// The fence and heartbeat of each due job, and since when they are unchanged.
    observed: HashMap<String, ((Revision, u64), Instant)>,
    running: HashMap<String, AbortHandle>,
    workers: JoinSet<()>,
}

/// Runs until the future is dropped.
pub(crate) async fn run(services: Arc<Services>) {
    let mut changes = services.reads.watch(WatchTopic::Remotes);
    let mut scheduler =
        Scheduler { services, observed: HashMap::new(), running: HashMap::new(), workers: JoinSet::new() };
    let mut jobs = None;
    loop {
        if jobs.is_none() {
            let loaded = scheduler.services.scan(|view| view.imports()?.into_iter().map(Job::decode).collect()).await;
            jobs = loaded.inspect_err(|error| tracing::debug!(%error, "failed to read imports; will retry")).ok();
        }
        scheduler.tick(jobs.as_deref().unwrap_or_default());
        let has_work = jobs.as_ref().is_none_or(|jobs: &Vec<Job>| jobs.iter().any(|job| job.due_ms().is_some()));
        tokio::select! {
            Ok(()) = changes.changed() => jobs = None,
            Some(_) = scheduler.workers.join_next() => jobs = None,
            () = tokio::time::sleep(TICK), if has_work => {}
            else => return,
        }
    }
}

impl Scheduler {
    fn tick(&mut self, jobs: &[Job]) {
        let before = std::mem::take(&mut self.observed);
        self.running.retain(|_, worker| !worker.is_finished());
        // Without a quorum no worker can report. Without an open store none can copy.
        if !self.services.reads.quorum().has_quorum || self.services.writes.claim().is_none() {
            return;
        }
        for job in jobs.iter().filter(|job| job.due_ms().is_some_and(|due_ms| due_ms <= clock::wall_ms())) {
            let (name, activity) = (&job.row.name, (job.row.claim.fence, job.progress.heartbeat));
            if self.running.contains_key(name) {
                continue;
            }
            let since = before.get(name).filter(|(seen, _)| *seen == activity).map_or_else(clock::now, |seen| seen.1);
            self.observed.insert(name.clone(), (activity, since));
            let has_other_worker = job.has_worker() && job.row.claim.owner != Some(self.services.reads.identity().node);
            let Ok(Some(rank)) = self.rank(job) else { continue };
            if since.elapsed() >= claim_delay(rank, has_other_worker) && self.running.len() < WORKERS_MAX {
                let work = worker::run(self.services.clone(), job.row.clone());
                let worker = self.workers.spawn(async move {
                    if let Err(error) = work.await {
                        tracing::debug!(%error, "import worker stopped");
                        tokio::time::sleep(TICK).await;
                    }
                });
                self.running.insert(name.clone(), worker);
            }
        }
    }

    /// Returns `None` if this node takes no pushes, or is outside the placement.
    fn rank(&self, job: &Job) -> Result<Option<Rank>, Error> {
        let Services { reads, sources, .. } = &*self.services;
        let own = reads.identity().region;
        let view = reads.local_view()?;
        let is_resumed = job.progress.serving == Some(job.pass_request());
        let regions = self.services.job_regions(job, if is_resumed { &job.progress.samples } else { &[] })?;
        if !regions.contains(&own) || !view.region(own)?.as_ref().is_some_and(takes_pushes) {
            return Ok(None);
        }
        let is_eligible = |region: &RegionId| regions.contains(region);
        let chosen = self.services.chosen_region(job)?.filter(is_eligible);
        let leader = reads.quorum().leader.map(|node| view.node(node)).transpose()?.flatten();
        let preferred = chosen.or(leader.map(|node| node.region).filter(is_eligible)).or(regions.first().copied());
        let location = &job.row.remote.url;
        Ok(Some(if is_storage(location) && !sources.permits(location) {
            Rank::LastResort
        } else if preferred == Some(own) {
            Rank::Preferred
        } else if chosen.is_some() && !job.settings.options.via.is_empty() {
            Rank::LastResort
        } else {
            Rank::Capable
        }))
    }
}
