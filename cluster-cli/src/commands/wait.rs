//! `wait`: blocks until an image is replicated or scanned, a region or member is ready, a backlog is empty, or every
//! region has applied a change.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use domain::{MemberName, RegionName};
use health::images::ImageState;
use health::problems::{PUSHES_BLOCKED, availability_problems};
use itertools::Itertools as _;
use proto::admin::{ImageInRegion, ImageStatusResponse, ListUnappliedRequest, ShowScanResponse};
use tokio::time::Instant;

use crate::cluster::{Cluster, MemberEntry, RegionState};
use crate::commands::account;
use crate::commands::image::{Image, arrived_bytes, image, image_replication, progress_line};
use crate::commands::listing::{QUERY, require_current};
use crate::commands::members::{Scope, find_member, find_region, unknown_region_error};
use crate::output::{errln, outln, units};
use crate::value_parsers::{duration_ms, member_name, region_name};
use crate::{Client, Endpoints, Exit, Failure, Progress};

/// The polling interval starts here and grows with the elapsed time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
const DEFAULT_TIMEOUT_MS: u64 = 10 * 60 * 1000;
/// The time between progress lines without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_LOG_DELAY: Duration = Duration::from_secs(1);

/// The value of `wait --for`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Condition {
    /// The image is fully replicated to the given region or, if `None`, to all regions in its placement.
    Complete(Image, Option<RegionName>),
    /// Every platform of the image has been scanned for vulnerabilities.
    Scanned(Image),
    /// A member of the scope is in full service.
    Ready(Scope),
    /// The replication backlog is empty on every member of the scope or, if `None`, in all regions.
    Synced(Option<Scope>),
    /// Every member has applied this revision.
    Applied(u64),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli wait --for complete=team/api:v1.4@tokyo      until the image is fully replicated to tokyo
  cluster-cli wait --for complete=team/api:v1.4            until it is in every region of its placement
  cluster-cli wait --for scanned=team/api:v1.4             until every platform has been scanned
  cluster-cli wait --for ready=tokyo --timeout 2h          until tokyo is in full service
  cluster-cli wait --for ready=paris --member paris-2      until this member is
  cluster-cli wait --for synced                            until no region has a replication backlog
  cluster-cli wait --for applied=5210                      until every region has applied this revision

A region is complete or ready as soon as one of its members is. It is synced once all of them are.
An image that cannot be pulled is not complete, and a region with lost blobs is not synced.
A scan that has found vulnerabilities counts as done. Exits with code 3 on timeout, and with 4 if the image cannot be
fully scanned.")]
pub(crate) struct Wait {
    /// Condition to wait for: complete=REPOSITORY:TAG[@REGION], scanned=REPOSITORY:TAG, ready=REGION,
    /// synced[=REGION] or applied=REVISION
    #[arg(long = "for", value_name = "CONDITION", value_parser = condition)]
    condition: Condition,
    /// With ready=REGION or synced=REGION, wait for this member of the region
    #[arg(long, value_name = "NAME", value_parser = member_name)]
    member: Option<MemberName>,
    /// Maximum time to wait [default: 10min, which starts again whenever more of the image arrives]
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    timeout: Option<u64>,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Parses `complete=team/api:v1@tokyo`, `ready=tokyo` or `synced`.
fn condition(text: &str) -> Result<Condition, String> {
    let (kind, rest) = text.split_once('=').map_or((text, None), |(kind, rest)| (kind, Some(rest)));
    let whole = |region: &str| region_name(region).map(|region| Scope { region, member: None });
    match (kind, rest) {
        ("complete", Some(rest)) => match rest.rsplit_once('@') {
            // The part after `@` is a region or a digest. Only a digest contains a colon.
            Some((name, region)) if !region.contains(':') => {
                Ok(Condition::Complete(image(name)?, Some(region_name(region)?)))
            }
            _ => image(rest).map(|image| Condition::Complete(image, None)),
        },
        ("scanned", Some(rest)) => image(rest).map(Condition::Scanned),
        ("ready", Some(region)) => whole(region).map(Condition::Ready),
        ("synced", region) => Ok(Condition::Synced(region.map(whole).transpose()?)),
        ("applied", Some(revision)) => revision
            .replace(',', "")
            .parse()
            .map(Condition::Applied)
            .map_err(|_| "expected a revision number".to_owned()),
        _ => {
            Err("expected complete=REPOSITORY:TAG[@REGION], scanned=REPOSITORY:TAG, ready=REGION, synced[=REGION] or \
                  applied=REVISION"
                .to_owned())
        }
    }
}

fn with_member(mut condition: Condition, member: Option<MemberName>) -> Result<Condition, Failure> {
    match &mut condition {
        Condition::Ready(scope) | Condition::Synced(Some(scope)) => scope.member = member,
        _ if member.is_some() => {
            return Err(Failure::usage("--member needs a region", "use --for ready=REGION or --for synced=REGION"));
        }
        Condition::Complete(..) | Condition::Scanned(_) | Condition::Synced(None) | Condition::Applied(_) => {}
    }
    Ok(condition)
}

/// An explicit timeout is a total. The default one counts from the last progress, because a large image can take hours.
struct Deadline {
    timeout_ms: Option<u64>,
    since: Instant,
    /// The highest count so far, so that a transfer that keeps starting over still times out.
    arrived_bytes: u64,
}

impl Deadline {
    fn record_progress(&mut self, arrived_bytes: u64, now: Instant) {
        if self.timeout_ms.is_none() && arrived_bytes > self.arrived_bytes {
            self.arrived_bytes = arrived_bytes;
            self.since = now;
        }
    }

    fn limit_ms(&self) -> u64 {
        self.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)
    }

    fn has_passed(&self, now: Instant) -> bool {
        now - self.since > Duration::from_millis(self.limit_ms())
    }
}

pub(crate) async fn wait(Wait { condition, member, timeout, endpoints }: Wait) -> Result<(), Failure> {
    let condition = with_member(condition, member)?;
    let endpoints = endpoints.quiet();
    let reason = RefCell::new(format!("no answer from {} yet", endpoints.list.join(", ")));
    let message = tokio::select! {
        met = poll(&endpoints, &condition, timeout, &reason) => met?,
        never = report(&reason) => match never {},
    };
    outln!("{message}");
    Ok(())
}

/// Keeps showing the latest reason, also while a request hangs.
async fn report(reason: &RefCell<String>) -> ! {
    let progress = Progress::stderr();
    tokio::time::sleep(FIRST_LOG_DELAY).await;
    loop {
        if progress.is_visible() {
            progress.show(&reason.borrow());
        } else {
            errln!("waiting: {}", reason.borrow());
        }
        tokio::time::sleep(if progress.is_visible() { POLL_INTERVAL } else { LOG_INTERVAL }).await;
    }
}

/// Returns the message of success.
async fn poll(
    endpoints: &Endpoints,
    condition: &Condition,
    timeout: Option<u64>,
    latest: &RefCell<String>,
) -> Result<String, Failure> {
    let started = Instant::now();
    let mut deadline = Deadline { timeout_ms: timeout, since: started, arrived_bytes: 0 };
    // After a push or a change, the cluster exists. For the other conditions, it may still be starting.
    let mut expects_answer =
        matches!(condition, Condition::Complete(..) | Condition::Scanned(_) | Condition::Applied(_));
    loop {
        let reason = match check_condition(endpoints, condition, &mut deadline).await {
            Ok(ControlFlow::Break(message)) => return Ok(message),
            Ok(ControlFlow::Continue(reason)) => reason,
            Err(failure) if expects_answer && endpoints.is_misconfigured(&failure) => return Err(failure),
            // Keep waiting during an outage. Other errors are permanent.
            Err(failure) if failure.exit == Exit::Unavailable => {
                [failure.message].into_iter().chain(failure.details).join("; ")
            }
            Err(failure) => return Err(failure),
        };
        let delay = (started.elapsed() / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
        if deadline.has_passed(Instant::now() + delay) {
            let stalled = if deadline.since > started { " without progress" } else { "" };
            let message = format!("timed out after {}{stalled}: {reason}", units::duration_ms(deadline.limit_ms()));
            let status = match condition {
                Condition::Scanned(image) if endpoints.is_registry() => format!("scan show {image}"),
                Condition::Scanned(_) => "scan status".to_owned(),
                _ => "status".to_owned(),
            };
            return Err(Failure::unavailable(message, format!("increase --timeout, or check `cluster-cli {status}`")));
        }
        expects_answer = false;
        latest.replace(reason);
        tokio::time::sleep(delay).await;
    }
}

fn success_message(condition: &Condition) -> String {
    match condition {
        Condition::Complete(image, Some(region)) => format!("{image} is fully replicated to {region}"),
        Condition::Complete(image, None) => format!("{image} is fully replicated to every region in its placement"),
        Condition::Scanned(image) => {
            format!("{image} is scanned; see the findings with `cluster-cli scan show {image}`")
        }
        Condition::Ready(scope) => format!("{scope} is ready"),
        Condition::Synced(Some(scope)) => format!("{scope} is in sync"),
        Condition::Synced(None) => "all regions are in sync".to_owned(),
        Condition::Applied(revision) => format!("every region has applied revision {revision}"),
    }
}

/// Breaks with the message of success, or continues with the reason why the condition is not met yet.
async fn check_condition(
    endpoints: &Endpoints,
    condition: &Condition,
    deadline: &mut Deadline,
) -> Result<ControlFlow<String, String>, Failure> {
    let unmet = match condition {
        Condition::Complete(image, region) => {
            let status = image_replication(endpoints, image).await?;
            let region = region.as_ref().map(|region| region.as_str());
            deadline.record_progress(awaited_regions(&status, region).map(arrived_bytes).sum(), Instant::now());
            let unmet = confirm_image(endpoints, check_complete(&status, region)?).await?;
            if let (None, Some(reason)) = (&unmet, ImageState::from_code(&status.availability).reason()) {
                return Ok(ControlFlow::Break(format!("only the stored parts of {image} are replicated: {reason}")));
            }
            unmet
        }
        Condition::Scanned(image) => {
            let request = image.scan_request(String::new(), 1);
            let scan = endpoints.call(QUERY, &request, Client::show_scan).await?;
            confirm_image(endpoints, check_scanned(image, &scan)?).await?
        }
        Condition::Ready(scope) if scope.member.is_none() && endpoints.is_registry() => {
            let region = endpoints.get(&format!("/regions/{}", scope.region)).await?;
            let state = if region["reachable"].is_null() { "not checked yet" } else { account::state_of(&region) };
            (state != "ready").then(|| format!("{scope} is {state}"))
        }
        Condition::Ready(scope) => check_ready(&endpoints.cluster().await?, scope)?,
        Condition::Synced(scope) => check_synced(&endpoints.cluster().await?, scope.as_ref())?,
        Condition::Applied(revision) => {
            let request = ListUnappliedRequest { revision: *revision };
            let unapplied = endpoints.call(QUERY, &request, Client::list_unapplied).await?.unapplied;
            unapplied.map(|unapplied| format!("revision {revision} is not applied in {}", unapplied.members.join(", ")))
        }
    };
    Ok(unmet.map_or_else(|| ControlFlow::Break(success_message(condition)), ControlFlow::Continue))
}

fn awaited_regions<'a>(
    image: &'a ImageStatusResponse,
    region: Option<&str>,
) -> impl Iterator<Item = &'a ImageInRegion> {
    image.regions.iter().filter(move |status| region.map_or(status.keeps, |region| region == status.region))
}

fn check_complete(image: &ImageStatusResponse, region: Option<&str>) -> Result<Option<String>, Failure> {
    let mut selected = awaited_regions(image, region).peekable();
    if selected.peek().is_none() {
        let hint = "set a placement with `cluster-cli policy set PREFIX --placement REGION`";
        let unplaced = || Failure::usage("the image's placement contains no active region", hint);
        return Err(region.map_or_else(unplaced, unknown_region_error));
    }
    let state = ImageState::from_code(&image.availability);
    if let Some(reason) = state.reason().filter(|_| state.is_broken()) {
        return Ok(Some(format!("the image cannot be pulled: {reason}")));
    }
    let lagging = selected.filter(|status| status.complete_ms.is_none());
    let reason = lagging.map(|status| progress_line(image, status)).join("; ");
    Ok((!reason.is_empty()).then_some(reason))
}

/// A stale node cannot confirm a condition, because the tag may have moved since.
async fn confirm_image(endpoints: &Endpoints, unmet: Option<String>) -> Result<Option<String>, Failure> {
    if unmet.is_none() {
        require_current(endpoints).await?;
    }
    Ok(unmet)
}

/// Fails if waiting would not help.
fn check_scanned(image: &Image, scan: &ShowScanResponse) -> Result<Option<String>, Failure> {
    let hint = match scan.status.as_str() {
        "scanned" => return Ok(None),
        "pending" => return Ok(Some(format!("{image} waits for its scan: {}", scan.reason))),
        "not_scanned" => format!("run `cluster-cli policy set {} --scan on`", image.repository),
        "failed" | "incomplete" => format!("remove the cause, and run `cluster-cli scan retry {image}`"),
        _ => format!("run `cluster-cli scan show {image}` for each platform's result"),
    };
    Err(Failure::refused(format!("{image} is not fully scanned ({}): {}", scan.status, scan.reason), hint))
}

fn members_of<'a>(cluster: &'a Cluster, scope: &Scope) -> Result<Vec<MemberEntry<'a>>, Failure> {
    let region = find_region(cluster, scope.region.as_str())?;
    match &scope.member {
        Some(name) => Ok(vec![find_member(region, name.as_str())?]),
        None => Ok(region.members().collect()),
    }
}

fn check_ready(cluster: &Cluster, scope: &Scope) -> Result<Option<String>, Failure> {
    let members = members_of(cluster, scope)?.into_iter().filter_map(|entry| entry.member);
    let states = members.filter(|member| member.status.is_some()).map(|member| member.state).collect_vec();
    if states.contains(&RegionState::Ready) {
        return Ok(None);
    }
    Ok(Some(format!("{scope} is {}", states.first().map_or("down".to_owned(), ToString::to_string))))
}

fn check_synced(cluster: &Cluster, scope: Option<&Scope>) -> Result<Option<String>, Failure> {
    let selected = match scope {
        Some(scope) => members_of(cluster, scope)?,
        None => cluster.members().collect(),
    };
    let has_unreadable = cluster.availability.as_ref().is_some_and(|all| all.unreadable_blobs > 0);
    if has_unreadable && scope.is_none() || selected.iter().any(|entry| entry.region.lost_blobs > 0) {
        let problems = availability_problems(cluster).into_iter().filter(|problem| problem.code != PUSHES_BLOCKED);
        return Ok(Some(problems.map(|problem| problem.message).join("; ")));
    }
    // These replicas are in no backlog, because the metadata still lists them.
    for node in selected.iter().filter_map(|entry| entry.node()) {
        let is_damage = |code: &str| code == "repair_paused" || has_unreadable && code == "no_intact_replica";
        if let Some(damage) = node.problems.iter().find(|found| is_damage(&found.code)) {
            return Ok(Some(format!("{}: {}", node.member, damage.message)));
        }
    }
    // Neither are the blobs that only a backup has.
    if let Some(restore) = super::verify::running_restore(cluster) {
        return Ok(Some(restore.to_owned()));
    }
    if cluster.is_checking_images() {
        return Ok(Some("the search for lost blobs has not finished".to_owned()));
    }
    // Only its region's figures cover a member that has no node.
    let backlog = |entry: &MemberEntry<'_>| match entry.member {
        Some(member) => (member.backlog_blobs, member.backlog_bytes),
        None => (entry.region.backlog_blobs, entry.region.backlog_bytes),
    };
    let largest = selected.iter().map(|entry| (backlog(entry), entry.name)).max_by_key(|((blobs, _), _)| *blobs);
    Ok(largest.filter(|((blobs, _), _)| *blobs > 0).map(|((blobs, bytes), name)| {
        format!("{name} has {} ({}) to fetch", units::count(blobs, "blob"), units::bytes(bytes))
    }))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::{cluster, cluster_with_siblings, stop};
    use crate::commands::members::tests::scope;

    #[test]
    fn unmet_condition_names_lagging_region() {
        let mut cluster = cluster();
        assert_eq!(check_synced(&cluster, None), Ok(None));
        let tokyo = &mut cluster.regions[2].nodes[0];
        (tokyo.backlog_blobs, tokyo.backlog_bytes) = (3, 4_000);
        let expected = "tokyo has 3 blobs (4.00 kB) to fetch";
        assert_eq!(check_synced(&cluster, None), Ok(Some(expected.to_owned())));
        assert_eq!(check_synced(&cluster, Some(&scope("paris", None))), Ok(None));
        assert_eq!(check_synced(&cluster, Some(&scope("oslo", None))).unwrap_err().exit, Exit::Usage);
        cluster.regions[0].nodes[0].state = RegionState::Backfilling;
        assert_eq!(check_ready(&cluster, &scope("paris", None)), Ok(Some("paris is backfilling".to_owned())));
    }

    #[test]
    fn only_a_pending_scan_is_waited_for() {
        let image = image("team/api:v1").unwrap();
        let check = |status: &str| {
            let scan = ShowScanResponse { status: status.to_owned(), ..ShowScanResponse::default() };
            check_scanned(&image, &scan).map(|unmet| unmet.is_some()).map_err(|failure| failure.exit)
        };
        assert_eq!(["scanned", "pending"].map(check), [Ok(false), Ok(true)]);
        for status in ["failed", "incomplete", "no_packages", "unsupported", "not_scanned"] {
            assert_eq!(check(status), Err(Exit::Refused), "{status}");
        }
    }

    #[test]
    fn unreachable_region_is_reported_as_down() {
        let mut cluster = cluster();
        cluster.regions[2].nodes[0].status = None;
        assert_eq!(check_ready(&cluster, &scope("tokyo", None)), Ok(Some("tokyo is down".to_owned())));
    }

    #[test]
    fn region_is_ready_with_one_member_that_is_both_up_and_ready() {
        let mut cluster = cluster_with_siblings();
        stop(&mut cluster.regions[0].nodes[0]);
        assert_eq!(check_ready(&cluster, &scope("paris", None)), Ok(None));
        assert_eq!(check_ready(&cluster, &scope("paris", Some("paris-1"))), Ok(Some("paris-1 is down".to_owned())));
        cluster.regions[0].nodes[1..].iter_mut().for_each(|member| member.state = RegionState::Backfilling);
        assert_eq!(check_ready(&cluster, &scope("paris", None)), Ok(Some("paris is backfilling".to_owned())));
    }

    #[test]
    fn region_is_synced_once_all_members_are() {
        let mut cluster = cluster_with_siblings();
        cluster.regions[0].nodes[2].backlog_blobs = 1;
        assert!(
            check_synced(&cluster, Some(&scope("paris", None))).unwrap().unwrap().starts_with("paris-3 has 1 blob")
        );
        assert_eq!(check_synced(&cluster, Some(&scope("paris", Some("paris-2")))), Ok(None));
    }

    #[test]
    fn progress_extends_only_the_default_timeout() {
        let start = Instant::now();
        let minute = |count| start + Duration::from_mins(count);
        let has_passed = |timeout_ms, arrived_bytes| {
            let mut deadline = Deadline { timeout_ms, since: start, arrived_bytes: 5 };
            deadline.record_progress(arrived_bytes, minute(9));
            [11, 20].map(|count| deadline.has_passed(minute(count)))
        };
        assert_eq!(has_passed(None, 6), [false, true]);
        assert_eq!(has_passed(None, 5), [true, true]);
        assert_eq!(has_passed(Some(DEFAULT_TIMEOUT_MS), 6), [true, true]);
    }
}
