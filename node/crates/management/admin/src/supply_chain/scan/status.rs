//! The scan queue as operators see it: its size, the workers, why jobs wait, and retries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use domain::{RegionId, RepositoryName};
use health::images::image_name;
use health::units::{count, duration_ms};
use itertools::Itertools as _;
use state::access::AccessControl;
use state::command::{Command, ScanChange};
use state::rows::{Placement, ScanCounts, ScanJob, ScanStatus};
use state::view::{Error as StateError, View};

use super::database;
use super::worker::{deleted_image, explain};
use crate::local::scan_activity::LISTED_MS;
use crate::parse::{parse_reference, parse_repository, resolve_reference};
use crate::peers::poll_peers;
use crate::types::{
    Problem, RetryScansRequest, RetryScansResponse, ScanStatusResponse, ScanWait, ScanWorker, ScheduledRefusal,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, ProblemCode, Services, Write};

const JOBS_EXAMINED_MAX: usize = 50_000;
const WAITS_LISTED_MAX: usize = 100;
const REFUSALS_LISTED_MAX: usize = 1_000;
/// An idle worker asks for jobs much more often. A busy one is recognized by its leases.
const ALIVE_MS: u64 = 120_000;
/// `cluster-cli status` warns about a job that has waited longer.
const QUEUE_AGE_MS_MAX: u64 = 3_600_000;

/// Why a job is not finished.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    NoDatabase,
    NoWorker,
    NoGrant,
    Placement,
    Running,
    /// With the problem of the last attempt.
    Retrying(String),
    Queued,
}

impl Reason {
    /// The code and the text.
    fn describe(&self) -> (&'static str, String) {
        let (code, text) = match self {
            Reason::NoDatabase => ("no_database", "no advisory database is in use yet"),
            Reason::NoWorker => ("no_worker", "no worker is running"),
            Reason::NoGrant => ("no_grant", "no running worker has `scan` on this repository"),
            Reason::Placement => ("placement", "no worker with the permission uses a region of the placement"),
            Reason::Running => ("running", "being scanned"),
            Reason::Retrying(problem) => return ("retrying", format!("an attempt failed: {problem}")),
            Reason::Queued => ("queued", "next in line for a worker"),
        };
        (code, text.to_owned())
    }
}

/// What keeps the running workers from a repository's jobs. Each has its region, and whether its grants cover them.
fn blocker(workers: &[(RegionId, bool)], placement: &Placement) -> Option<Reason> {
    let regions = workers.iter().filter(|(_, is_granted)| *is_granted).map(|(region, _)| *region).collect_vec();
    if workers.is_empty() {
        Some(Reason::NoWorker)
    } else if regions.is_empty() {
        Some(Reason::NoGrant)
    } else {
        (!regions.into_iter().any(|region| placement.includes(region))).then_some(Reason::Placement)
    }
}

/// Groups the front of the queue by repository and reason.
fn waits(view: &View, access: &AccessControl, workers: &[ScanWorker]) -> Result<Vec<ScanWait>, StateError> {
    let now_ms = view.cluster_time_ms()?;
    let database = view.scan_database()?;
    let mut busy_accounts = BTreeSet::new();
    let mut queues = BTreeMap::<RepositoryName, Vec<(ScanJob, bool)>>::new();
    for (id, job) in view.scan_jobs(|_| true, JOBS_EXAMINED_MAX)? {
        let lease = view.scan_lease(&id)?.filter(|lease| lease.is_live(now_ms, database.generation));
        queues.entry(id.repository).or_default().push((job, lease.is_some()));
        busy_accounts.extend(lease.and_then(|lease| lease.account));
    }
    let regions = view.regions()?;
    let mut alive = BTreeSet::new();
    for worker in workers.iter().filter(|it| it.seen_ago_ms <= ALIVE_MS || busy_accounts.contains(&it.account)) {
        let region = regions.iter().find(|region| region.name.as_str() == worker.region);
        alive.extend(region.map(|region| (region.id, worker.account.as_str())));
    }
    let has_database = database.active.is_some();
    let mut waits = Vec::new();
    for (repository, jobs) in queues {
        let is_granted = |account| access.permissions(Some(account), &repository).actions.scan;
        let candidates = alive.iter().map(|(region, account)| (*region, is_granted(*account))).collect_vec();
        let blocker =
            if has_database { blocker(&candidates, &view.placement(&repository)?.1) } else { Some(Reason::NoDatabase) };
        let mut ages = BTreeMap::<Reason, Vec<u64>>::new();
        for (job, is_running) in jobs {
            let reason = match &blocker {
                _ if is_running => Reason::Running,
                Some(blocker) => blocker.clone(),
                None if job.problem.is_empty() => Reason::Queued,
                None => Reason::Retrying(domain::text::escape(&job.problem).into_owned()),
            };
            ages.entry(reason).or_default().push(now_ms.saturating_sub(job.queued_ms));
        }
        for (reason, ages) in ages {
            let (code, reason) = reason.describe();
            let jobs = ages.len() as u64;
            let oldest_ms = ages.into_iter().max().unwrap_or(0);
            waits.push(ScanWait { repository: repository.to_string(), jobs, oldest_ms, code: code.to_owned(), reason });
        }
    }
    waits.sort_by_key(|wait| Reverse(wait.oldest_ms));
    Ok(waits)
}

/// The workers that each reachable node has seen. The state adds those that only a restarted or unreachable node knew.
async fn workers(services: &Services) -> Result<Vec<ScanWorker>, Error> {
    let answers = poll_peers(services).await?;
    let mut workers = services.scan_activity.workers();
    workers.extend(answers.into_iter().flat_map(|status| status.scan_workers));
    workers.sort_by_key(|worker| worker.seen_ago_ms);
    let view = services.metadata.local_view()?;
    let now_ms = view.cluster_time_ms()?;
    let regions = view.regions()?;
    for row in view.scan_workers()? {
        let region = regions.iter().find(|region| region.id == row.region);
        workers.push(ScanWorker {
            account: row.account.unwrap_or_default(),
            name: row.report.name,
            scanner: row.report.scanner,
            isolation: row.report.isolation,
            region: region.map(|region| region.name.to_string()).unwrap_or_default(),
            seen_ago_ms: now_ms.saturating_sub(row.seen_ms),
        });
    }
    workers.retain(|worker| worker.seen_ago_ms <= LISTED_MS);
    let key = |worker: &ScanWorker| (worker.account.clone(), worker.name.clone());
    Ok(workers.into_iter().unique_by(key).sorted_by_key(key).collect())
}

/// How long the oldest job has waited.
pub fn queue_age_ms(view: &View) -> Result<u64, StateError> {
    let now_ms = view.cluster_time_ms()?;
    Ok(view.scan_queue()?.oldest_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)))
}

fn scheduled_refusals(view: &View) -> Result<Vec<ScheduledRefusal>, StateError> {
    let refusals = view.scheduled_refusals(REFUSALS_LISTED_MAX)?.into_iter().map(|refusal| ScheduledRefusal {
        repository: refusal.repository.to_string(),
        digest: refusal.digest.to_string(),
        reason: refusal.reason,
        grace_ends_in_ms: refusal.remaining_ms,
    });
    Ok(refusals.collect())
}

/// Reads the local state, so it also works without a quorum.
#[boxed]
pub async fn show(services: &Services) -> Result<ScanStatusResponse, Error> {
    let workers = workers(services).await?;
    let access = services.metadata.access()?;
    let view = services.metadata.local_view()?;
    let warnings = database::warnings(services, &view)?;
    let read = move || -> Result<ScanStatusResponse, Error> {
        let queue = view.scan_queue()?;
        let mut waits = waits(&view, &access, &workers)?;
        waits.truncate(WAITS_LISTED_MAX);
        Ok(ScanStatusResponse {
            database: database::describe(&view)?,
            queued_images: queue.catalogs,
            queued_rescans: queue.matches,
            oldest_ms: queue_age_ms(&view)?,
            more: waits.iter().map(|wait| wait.jobs).sum::<u64>() < queue.catalogs + queue.matches,
            backfilling: view.is_scan_backfill_running()?,
            scheduled_refusals: scheduled_refusals(&view)?,
            workers,
            waits,
            warnings,
        })
    };
    runtime::spawn_blocking(read).await?
}

/// The warnings about scanning in `cluster-cli status`. A cluster that does not scan has none.
pub(crate) fn problems(view: &View) -> Result<Vec<Problem>, StateError> {
    let mut problems = Vec::new();
    let refusals = view.scheduled_refusals(REFUSALS_LISTED_MAX)?;
    if let Some(first) = refusals.first() {
        let bound = if refusals.len() == REFUSALS_LISTED_MAX { "at least " } else { "" };
        let images = count(refusals.len() as u64, "image");
        let delay = duration_ms(first.remaining_ms);
        let example = format!("{}@{}: {}", first.repository, first.digest, first.reason);
        let message = format!("pull gates will refuse {bound}{images}, starting in {delay} with {example}");
        problems.push(ProblemCode::PullRefusalScheduled.with(message));
    }
    let waited_ms = queue_age_ms(view)?;
    if waited_ms > QUEUE_AGE_MS_MAX {
        let message = format!("an image has waited {} for its vulnerability scan", duration_ms(waited_ms));
        problems.push(ProblemCode::ScanQueueStalled.with(message));
    }
    let Some(database) = database::describe(view)? else { return Ok(problems) };
    if let Some(age_ms) = database.age_ms.filter(|_| database.stale) {
        let message = format!("the advisory database was built {} ago", duration_ms(age_ms));
        problems.push(ProblemCode::ScanDatabaseStale.with(message));
    }
    if !database.rejection.is_empty() {
        let message = format!("the newest advisory database was rejected: {}", database.rejection);
        problems.push(ProblemCode::ScanDatabaseRejected.with(message));
    }
    Ok(problems)
}

#[boxed]
impl Mutation<RetryScansResponse> for RetryScansRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::RetryScans)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RetryScansResponse>, Error> {
        let request = self.clone();
        let (change, queued) = context.blocking(move |context| plan_retry(context.view(), request)).await?;
        let target = image_name(domain::repository::prefix_argument(&self.repository), &self.reference);
        let command = CliCommand::new("scan retry").arg(&target).flag_if(self.all, "--all");
        let mut plan = match queued {
            0 => Plan::with_sentence(format!("No image in {target} needs another scan"), command),
            _ => Plan::new(Action::Scan, format!("{} in {target} again", count(queued, "image")), command)
                .proposing(Command::Scan(change)),
        };
        plan.change.changed = queued > 0;
        Ok(plan.returning(RetryScansResponse { revision: 0, queued }))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<RetryScansResponse>) -> Result<u64, Error> {
        write.propose(&plan.commands).await.map_err(explain)
    }
}

/// The command, and the number of images that it concerns.
fn plan_retry(view: &View, request: RetryScansRequest) -> Result<(ScanChange, u64), Error> {
    let RetryScansRequest { repository: prefix, reference, all } = request;
    if !reference.is_empty() {
        let repository = parse_repository(&prefix)?;
        let reference = parse_reference(&reference)?;
        let digest = resolve_reference(view, &repository, &reference)?.ok_or_else(deleted_image)?;
        return Ok((ScanChange::RescanImage { repository, digest }, 1));
    }
    if !prefix.is_empty() && view.next_repository_under(parse_repository(&prefix)?.as_str(), None)?.is_none() {
        return Err(Error::not_found(format!("there is no repository under `{prefix}`"), "check the name"));
    }
    let mut images = 0;
    for (_, ScanCounts { statuses, .. }) in view.repository_scan_counts(&prefix)? {
        let unfinished = statuses[ScanStatus::Failed as usize] + statuses[ScanStatus::Incomplete as usize];
        images += if all { statuses.iter().sum() } else { unfinished };
    }
    Ok((ScanChange::RescanPrefix { prefix, only_failed: !all }, images))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_waits_for_a_worker_with_the_grant_inside_the_placement() {
        let [paris, tokyo] = [RegionId(1), RegionId(2)];
        let in_paris = Placement::Regions([paris].into());
        assert_eq!(blocker(&[], &in_paris), Some(Reason::NoWorker));
        assert_eq!(blocker(&[(paris, false)], &in_paris), Some(Reason::NoGrant));
        assert_eq!(blocker(&[(paris, false), (tokyo, true)], &in_paris), Some(Reason::Placement));
        assert_eq!(blocker(&[(paris, true), (tokyo, true)], &in_paris), None);
        assert_eq!(blocker(&[(tokyo, true)], &Placement::Everywhere), None);
    }
}
