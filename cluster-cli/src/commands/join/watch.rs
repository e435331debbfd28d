//! Shows the progress of a join until the new member is ready.

use std::time::Duration;

use domain::limits::VOTERS_MAX;
use domain::text::escape;
use health::cluster::member_options;
use health::fault_tolerance::layout_advice;
use health::name::{CERTIFICATE, DELEGATION, NameCheck, Outcome};
use tokio::time::Instant;

use super::attach_command;
use crate::cluster::{Cluster, Member, MemberEntry, Region, RegionState, short_cluster_id};
use crate::commands::members::{NewMemberArgs, find_member};
use crate::output::{errln, outln, units};
use crate::{Endpoints, Failure, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for an unreachable joining node. Long enough to cover a restart.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the new node may apply no metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the other nodes wait for a port whose packets are dropped.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// Updates one line on a terminal, and otherwise prints a line per change.
///
/// `new_node` is the joining node, which may also be the node being polled. A status that does not list it yet predates
/// the join and is skipped.
pub(super) async fn watch_join(
    new_member: &NewMemberArgs,
    address: &str,
    mut new_node: Option<u64>,
    endpoints: &Endpoints,
) -> Result<(), Failure> {
    let progress = Progress::stdout();
    let mut previous_line = String::new();
    let mut was_backfilling = false;
    let mut unreachable_for = Duration::ZERO;
    let mut metadata = MetadataWait { applied: 0, since: Instant::now() };
    loop {
        let cluster = endpoints.cluster().await?;
        if metadata.has_stalled(&cluster, new_member, Instant::now()) {
            metadata.since = Instant::now();
            progress.clear();
            warn_of_missing_metadata(new_member.name(), address);
        }
        if cluster.regions.is_empty() {
            // The response came from the new node, which has no metadata yet.
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        if new_node.is_some_and(|node| cluster.region_of(node).is_none()) && unreachable_for < UNREACHABLE_TIMEOUT {
            unreachable_for += POLL_INTERVAL;
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        new_node = None;
        let Some(entry) = new_member.find(&cluster) else {
            return Err(missing_member_error(&cluster, new_member, address, !previous_line.is_empty()));
        };
        unreachable_for = if entry.node().is_some() { Duration::ZERO } else { unreachable_for + POLL_INTERVAL };
        if let Some(failure) = stalled_join_error(&attach_command(address, new_member), entry, unreachable_for) {
            return Err(failure);
        }
        if entry.member.is_some_and(|member| has_joined(&cluster, entry.region, member)) {
            progress.clear();
            let failures = failed_name_checks(endpoints, entry).await;
            if failures.is_empty() {
                outln!("{}", ready_lines(entry, was_backfilling));
            } else {
                outln!("{} has joined, but clients cannot use it yet", entry.name);
            }
            if let Some(advice) = layout_advice(&cluster) {
                outln!("  {}", escape(&advice));
            }
            for NameCheck { message, next_step, .. } in failures {
                errln!("warning: {}\n         next: {}", escape(&message), escape(&next_step));
            }
            return Ok(());
        }
        let line = entry.member.map_or("  no node has joined".to_owned(), |member| progress_line(member, &cluster));
        match entry.member.filter(|member| member.state == RegionState::Backfilling) {
            Some(&Member { backfill_bytes_total: total, backlog_bytes, .. }) => {
                progress.show_with_bar(&line, total.saturating_sub(backlog_bytes), total);
            }
            None => progress.show(&line),
        }
        if !progress.is_visible() && line != previous_line {
            outln!("{line}");
        }
        previous_line = line;
        was_backfilling = entry.member.is_some_and(|member| member.state == RegionState::Backfilling);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the other nodes have connected to the member as clients would, and returns what failed.
async fn failed_name_checks(endpoints: &Endpoints, entry: MemberEntry<'_>) -> Vec<NameCheck> {
    let deadline = Instant::now() + NAME_CHECK_TIMEOUT;
    let mut failures = Vec::new();
    while Instant::now() < deadline
        && let Ok(cluster) = endpoints.cluster().await
        && is_checked(&cluster, entry)
    {
        let mut checks = health::name::checks(&cluster);
        checks.retain(|check| check.member.as_deref() == Some(entry.name) && check.check != CERTIFICATE);
        let has_results = !checks.is_empty();
        failures = checks.into_iter().filter(|check| check.result == Outcome::Failed).collect();
        if has_results && failures.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    failures
}

/// True if some node checks the name, and the member has an address to check.
fn is_checked(cluster: &Cluster, entry: MemberEntry<'_>) -> bool {
    let node = cluster.members().find(|other| other.name == entry.name).and_then(|other| other.node());
    !entry.region.witness
        && health::name::checks(cluster).iter().any(|check| check.check == DELEGATION)
        && node.is_some_and(|node| node.warnings.iter().all(|warning| warning.code != "not_in_dns"))
}

/// True once the member is ready, and the votes that its join adds are in place.
fn has_joined(cluster: &Cluster, region: &Region, member: &Member) -> bool {
    let voters = cluster.members().filter(|entry| entry.member.is_some_and(|member| member.votes)).count();
    // Otherwise the region has another voter, or the cluster has all the voters that it can have.
    let needs_vote = !region.has_voter() && voters < VOTERS_MAX;
    member.state == RegionState::Ready && !needs_vote && !cluster.is_vote_pending()
}

fn missing_member_error(cluster: &Cluster, new_member: &NewMemberArgs, address: &str, was_seen: bool) -> Failure {
    let id = short_cluster_id(&cluster.cluster);
    let region = new_member.region.as_str();
    if was_seen {
        let options = member_options(region, new_member.name());
        let hint = format!("to rejoin: cluster-cli join {address} --node HOST:PORT {options} --token TOKEN");
        return Failure::failed(format!("{} left cluster {id} before it was ready", new_member.name()), hint);
    }
    cluster.region(region).and_then(|region| find_member(region, new_member.name()).err()).unwrap_or_else(|| {
        let message = format!("region {region} not found in cluster {id}");
        Failure::usage(message, "run `cluster-cli regions` to list the regions")
    })
}

/// Completes the progress first, because a backfill usually ends between two polls.
fn ready_lines(MemberEntry { region, name, .. }: MemberEntry<'_>, was_backfilling: bool) -> String {
    if region.witness {
        return format!("{name} is ready: it is a witness, which votes, and stores new layers while a region is down");
    }
    let finished = if was_backfilling { "  blobs      done\n" } else { "" };
    if region.members().count() > 1 {
        let nodes = region.describe_nodes();
        return format!("{finished}{name} is ready: it serves pulls and pushes in {} ({nodes} up)", region.name);
    }
    format!("{finished}{name} is ready: it serves pulls and pushes and counts toward durability")
}

/// Tracks when a joining node last applied metadata.
struct MetadataWait {
    applied: u64,
    since: Instant,
}

impl MetadataWait {
    fn has_stalled(&mut self, cluster: &Cluster, new_member: &NewMemberArgs, now: Instant) -> bool {
        // A node that is down, or that has caught up, is not waiting for metadata.
        let applied = new_member.find(cluster).map_or(Some(cluster.revision), |entry| {
            let is_joining = entry.member?.state == RegionState::Joining;
            entry.node().filter(|_| is_joining).map(|node| node.applied)
        });
        if applied != Some(self.applied) {
            *self = MetadataWait { applied: applied.unwrap_or(0), since: now };
        }
        now - self.since >= METADATA_TIMEOUT
    }
}

/// This is no error, because a node also applies nothing while a large snapshot arrives.
fn warn_of_missing_metadata(name: &str, address: &str) {
    errln!("warning: {name} has applied no metadata for {} s; still waiting", METADATA_TIMEOUT.as_secs());
    let command = format!("cluster-cli doctor --endpoint {address}");
    errln!("         to check that the leader reaches it, run `{command}` as an operator");
}

/// Returns an error if the member is being decommissioned or its node has been unreachable for too long.
fn stalled_join_error(attach_command: &str, entry: MemberEntry<'_>, unreachable_for: Duration) -> Option<Failure> {
    let MemberEntry { name, member, .. } = entry;
    if member.is_some_and(|member| member.state == RegionState::Leaving) {
        let hint = "run `cluster-cli status` to see the progress of the decommission";
        return Some(Failure::failed(format!("{name} is leaving the cluster and will not become ready"), hint));
    }
    if unreachable_for < UNREACHABLE_TIMEOUT {
        return None;
    }
    let reason = member.and_then(|member| member.unreachable.as_deref()).unwrap_or("no response");
    let message = format!("the node in {name} has been unreachable for {} s: {reason}", unreachable_for.as_secs());
    Some(Failure::unavailable(message, format!("check the node's log and restart it, then run: {attach_command}")))
}

/// Formats the progress of a joining member as one line.
fn progress_line(member: &Member, cluster: &Cluster) -> String {
    let node = member.status.as_ref();
    match member.state {
        RegionState::Joining => {
            let applied = node.map_or(0, |node| node.applied);
            let target = units::thousands(cluster.revision.max(applied));
            format!("  metadata   revision {} of {target}", units::thousands(applied))
        }
        RegionState::Backfilling => {
            let total = member.backfill_bytes_total.max(member.backlog_bytes);
            let done = total - member.backlog_bytes;
            let rate = node.map_or(0.0, |node| node.fetch_bytes_per_second);
            let estimate = if rate >= 1.0 {
                let left_ms = member.backlog_bytes as f64 * 1000.0 / rate;
                format!(" · {} · {} left", units::rate(rate), units::duration_ms(left_ms as u64))
            } else {
                String::new()
            };
            let percent = units::percent(done, total);
            format!("  blobs      {percent}   {} of {}{estimate}", units::bytes(done), units::bytes(total))
        }
        RegionState::Ready if member.votes => "  vote       waiting for the promotion of another member".to_owned(),
        RegionState::Ready => "  vote       caught up, waiting for promotion to voter".to_owned(),
        RegionState::Leaving | RegionState::Unknown => {
            format!("  {}", member.state)
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::{cluster, cluster_with_siblings};
    use crate::commands::members::tests::new_member;
    use crate::failure::Exit;

    #[test]
    fn join_fails_for_leaving_or_unreachable_member() {
        let error = |region: &Region, elapsed| stalled_join_error("attach", region.member("tokyo").unwrap(), elapsed);
        let mut region = cluster().regions.remove(2);
        assert_eq!(error(&region, Duration::ZERO), None);
        region.nodes[0].unreachable = Some("connection refused".to_owned());
        assert_eq!(error(&region, UNREACHABLE_TIMEOUT - POLL_INTERVAL), None);
        let failure = error(&region, UNREACHABLE_TIMEOUT).expect("an unreachable node fails the join");
        assert!(failure.exit == Exit::Unavailable && failure.message.contains("connection refused"), "{failure}");
        region.nodes[0].state = RegionState::Leaving;
        let failure = error(&region, Duration::ZERO).expect("a leaving member fails the join");
        assert!(failure.exit == Exit::Failed && failure.message.contains("tokyo"), "{failure}");
    }

    #[test]
    fn wait_for_metadata_ends_only_without_progress() {
        let start = Instant::now();
        let tokyo = new_member("tokyo", None);
        let mut wait = MetadataWait { applied: 0, since: start };
        let empty = |revision| Cluster { revision, regions: Vec::new(), ..cluster() };
        assert!(!wait.has_stalled(&empty(0), &tokyo, start + POLL_INTERVAL));
        assert!(wait.has_stalled(&empty(0), &tokyo, start + METADATA_TIMEOUT));
        assert!(!wait.has_stalled(&empty(1), &tokyo, start + METADATA_TIMEOUT));
        assert!((2..4).all(|round| !wait.has_stalled(&cluster(), &tokyo, start + METADATA_TIMEOUT * round)));
    }

    #[test]
    fn progress_shows_metadata_then_backfill() {
        let cluster = cluster();
        let mut tokyo = cluster.regions[2].nodes[0].clone();
        tokyo.state = RegionState::Joining;
        tokyo.status.as_mut().unwrap().applied = 1000;
        assert_eq!(progress_line(&tokyo, &cluster), "  metadata   revision 1,000 of 128,417");
        tokyo.state = RegionState::Backfilling;
        tokyo.backfill_bytes_total = 1_080_000_000_000;
        tokyo.backlog_bytes = 668_000_000_000;
        tokyo.status.as_mut().unwrap().fetch_bytes_per_second = 96e6;
        let expected = "  blobs      38 %   412 GB of 1.08 TB · 96.0 MB/s · 115 min left";
        assert_eq!(progress_line(&tokyo, &cluster), expected);
        let entry = cluster.regions[2].member("tokyo").unwrap();
        assert!(ready_lines(entry, true).starts_with("  blobs      done\ntokyo is ready"));
    }

    #[test]
    fn sibling_has_joined_once_it_is_ready_itself_and_no_vote_is_pending() {
        let has_joined_after = |change: fn(&mut Region)| {
            let mut cluster = cluster_with_siblings();
            change(&mut cluster.regions[0]);
            has_joined(&cluster, &cluster.regions[0], &cluster.regions[0].nodes[2])
        };
        assert!(has_joined_after(|_| {}), "it may stay a learner");
        assert!(!has_joined_after(|paris| paris.nodes[2].state = RegionState::Backfilling));
        assert!(!has_joined_after(|paris| paris.nodes[1].awaits_vote = true));
        assert!(!has_joined_after(|paris| paris.nodes[0].votes = false));
    }
}
