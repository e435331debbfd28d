//! `join`: adds a node to a cluster and shows its progress.

use std::time::Duration;

use clap::Args;
use domain::limits::VOTERS_MAX;
use domain::{Coordinates, RegionName, Token};
use proto::admin::{JoinRequest, JoinResponse};
use tokio::time::Instant;

use crate::client::wire::node_from_wire;
use crate::client::{Client, Endpoints, call_uninitialized_node, membership};
use crate::cluster::{Cluster, Node, Region, RegionState, short_cluster_id};
use crate::commands::doctor;
use crate::commands::init::{coordinates_to_wire, local_node, warn_if_keys_unencrypted};
use crate::commands::leave::rpc::preview_leave;
use crate::commands::token::JoinToken;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::{errln, outln, units};
use crate::value_parsers::{coordinates, host_port, region_name};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for an unreachable joining node. Long enough to cover a restart.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the new node may apply no metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-…
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-… --replace 3   replace node 3 after a disk failure
  cluster-cli join 10.1.0.4:7000 --attach --region tokyo                     watch a join in progress

Run this command on the new node's machine, with a token from `cluster-cli token create --join`. The command is safe to
repeat after a crash. After Ctrl-C, the join continues in the background.")]
pub(crate) struct Join {
    /// Peer address of any existing cluster member
    #[arg(value_name = "MEMBER", value_parser = host_port)]
    member: String,
    /// Peer address of the new node. Default: the uninitialized node at port 7000 of this machine, or 127.0.0.1:7001
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: Option<String>,
    /// Name of the new node's region
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    region: RegionName,
    #[command(flatten)]
    token: JoinToken,
    /// Latitude and longitude of the region in degrees. Default: region.location in the node's configuration
    #[arg(long, alias = "place", value_name = "LAT,LON", value_parser = coordinates, allow_hyphen_values = true)]
    location: Option<Coordinates>,
    /// Id of the node to replace in this region. The old node's blob store is treated as lost
    #[arg(long, value_name = "NODE", conflicts_with = "attach")]
    replace: Option<u64>,
    /// Replace the old node even if it is still running
    #[arg(long, requires = "replace")]
    yes: bool,
    /// Join as a witness, which votes but stores no blobs. Use it as a tiebreaker between two regions
    #[arg(long, conflicts_with_all = ["replace", "attach"])]
    witness: bool,
    /// Return as soon as the node is a member, without waiting for its region to be ready
    #[arg(long)]
    no_wait: bool,
    /// Watch a join in progress instead of starting one
    #[arg(long, conflicts_with = "no_wait")]
    attach: bool,
    /// Do not run the checks of `cluster-cli doctor` first
    #[arg(long, conflicts_with = "attach")]
    skip_checks: bool,
}

pub(crate) async fn join(options: Join) -> Result<(), Failure> {
    let Join { member, node, region, token, location, replace, yes, witness, no_wait, attach, skip_checks } = options;
    let token = token.read()?;
    let mut members = Endpoints::new(vec![member.clone()]).quiet();
    if let Some(old) = replace.filter(|_| !yes)
        // Skip this check if the status is unavailable. The cluster still validates the join.
        && let Ok(cluster) = members.cluster().await
        && let Some(error) = running_node_error(&cluster, old)
    {
        return Err(error);
    }
    let mut new_node = None;
    if !attach {
        let node = local_node(node, Some(&member)).await;
        if !skip_checks {
            doctor::before_join(&node, doctor::join_request(&member, Some(&region), replace, token.as_ref())).await?;
        }
        if replace.is_some() {
            warn_of_sole_replicas(&members, region.as_str()).await;
        }
        let request =
            JoinOptions { region: region.as_str(), coordinates: location, replace, witness, token: token.as_ref() };
        let (joined, socket) = join_node(&node, &member, request).await?;
        if token.is_some() && !socket.is_empty() {
            // The user may hold only a join token and no operator key, so poll the new node's local socket.
            members = Endpoints::new(vec![format!("unix:{socket}")]).quiet();
        }
        print_join_started(&joined, &members).await;
        warn_if_keys_unencrypted(&joined);
        new_node = Some(joined.node);
        if no_wait {
            return Ok(());
        }
    }
    let watch = watch_join(region.as_str(), &member, new_node, &members);
    tokio::select! {
        result = watch => result,
        _ = tokio::signal::ctrl_c() => {
            let command = format!("cluster-cli join {member} --attach --region {region}");
            outln!("\n{region} continues to join. To watch again: {command}");
            Ok(())
        }
    }
}

/// Returns an error if the node to be replaced still responds under its node id.
fn running_node_error(cluster: &Cluster, old: u64) -> Option<Failure> {
    let has_running_node =
        |region: &Region| region.nodes.iter().any(|member| member.node == old && member.is_reachable());
    let region = cluster.regions.iter().find(|region| has_running_node(region))?;
    let message = format!(
        "node {old} of {} is up: replacing it removes it as a voter and marks all its blob replicas as lost",
        region.name
    );
    let hint = "check the node id and stop that node first, or add --yes to replace it while it is running";
    Some(Failure::refused(message, hint))
}

async fn print_join_started(new_node: &Node, members: &Endpoints) {
    let details = match members.cluster().await {
        // The response came from the new node, which has no metadata yet.
        Ok(cluster) if cluster.regions.is_empty() => String::new(),
        Ok(cluster) => {
            let region_count = units::count(cluster.regions.len() as u64, "region");
            format!(" ({region_count}, revision {})", units::thousands(cluster.revision))
        }
        // The details are optional.
        Err(_) => String::new(),
    };
    let Node { region, cluster, node, .. } = new_node;
    outln!("joining {region} to cluster {}{details} as node {node}", short_cluster_id(cluster));
}

/// Shows progress until the region is `ready`. Updates one line on a terminal, and otherwise prints a line per change.
///
/// `new_node` is the joining node, which may also be the node being polled. A status that does not list it yet predates
/// the join and is skipped.
async fn watch_join(name: &str, member: &str, mut new_node: Option<u64>, members: &Endpoints) -> Result<(), Failure> {
    let progress = Progress::stdout();
    let mut previous_line = String::new();
    let mut unreachable_for = Duration::ZERO;
    let mut metadata = MetadataWait { applied: 0, since: Instant::now() };
    loop {
        let cluster = members.cluster().await?;
        if metadata.has_stalled(&cluster, name, Instant::now()) {
            metadata.since = Instant::now();
            progress.clear();
            warn_of_missing_metadata(name, member);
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
        let Some(region) = cluster.region(name) else {
            let cluster = short_cluster_id(&cluster.cluster);
            return Err(if previous_line.is_empty() {
                let message = format!("region {name} not found in cluster {cluster}");
                Failure::usage(message, "run `cluster-cli regions` to list the regions")
            } else {
                let hint =
                    format!("to rejoin: cluster-cli join {member} --node HOST:PORT --region {name} --token TOKEN");
                Failure::failed(format!("{name} left cluster {cluster} before it was ready"), hint)
            });
        };
        unreachable_for = if region.node().is_some() { Duration::ZERO } else { unreachable_for + POLL_INTERVAL };
        if let Some(failure) = stalled_join_error(member, region, unreachable_for) {
            return Err(failure);
        }
        // Regions beyond the voter limit stay learners.
        let voters = cluster.regions.iter().filter(|region| region.has_voter()).count();
        if region.state == RegionState::Ready && (region.has_voter() || voters >= VOTERS_MAX) {
            progress.clear();
            outln!("{}", ready_lines(region, &previous_line));
            return Ok(());
        }
        let line = progress_line(region, &cluster);
        if region.state == RegionState::Backfilling {
            let total = region.backfill_bytes_total;
            progress.show_with_bar(&line, total.saturating_sub(region.backlog_bytes), total);
        } else {
            progress.show(&line);
        }
        if !progress.is_visible() && line != previous_line {
            outln!("{line}");
        }
        previous_line = line;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Completes the progress first, because a backfill usually ends between two polls.
fn ready_lines(region: &Region, previous_line: &str) -> String {
    let name = &region.name;
    if region.witness {
        return format!("{name} is ready: it is a witness, which votes but stores no blobs");
    }
    let finished = if previous_line.starts_with("  blobs") { "  blobs      done\n" } else { "" };
    format!("{finished}{name} is ready: it serves pulls and pushes and counts toward durability")
}

/// Warns if the store that is being replaced has blobs that no other region confirms. Says nothing if the user may not
/// ask, or if the scan takes long.
async fn warn_of_sole_replicas(members: &Endpoints, name: &str) {
    if let Ok(Ok(impact)) = tokio::time::timeout(SCAN_TIMEOUT, preview_leave(members, name, |_| {})).await
        && impact.last_copies > 0
    {
        let blobs = units::count(impact.last_copies, "blob");
        errln!(
            "warning: no other region confirms {blobs} of {name}; they are lost unless the new node has the old store"
        );
    }
}

/// Tracks when a joining node last applied metadata.
struct MetadataWait {
    applied: u64,
    since: Instant,
}

impl MetadataWait {
    fn has_stalled(&mut self, cluster: &Cluster, name: &str, now: Instant) -> bool {
        // A node that is down, or that has caught up, is not waiting for metadata.
        let applied = cluster.region(name).map_or(Some(cluster.revision), |region| {
            region.node().filter(|_| region.state == RegionState::Joining).map(|node| node.applied)
        });
        if applied != Some(self.applied) {
            *self = MetadataWait { applied: applied.unwrap_or(0), since: now };
        }
        now - self.since >= METADATA_TIMEOUT
    }
}

/// This is no error, because a node also applies nothing while a large snapshot arrives.
fn warn_of_missing_metadata(name: &str, member: &str) {
    errln!("warning: {name} has applied no metadata for {} s; still waiting", METADATA_TIMEOUT.as_secs());
    errln!("         to check that the leader reaches it, run `cluster-cli doctor --endpoint {member}` as an operator");
}

/// Returns an error if the region is being decommissioned or its node has been unreachable for too long.
fn stalled_join_error(member: &str, region: &Region, unreachable_for: Duration) -> Option<Failure> {
    let name = &region.name;
    if region.state == RegionState::Leaving {
        let hint = "run `cluster-cli status` to see the progress of the decommission";
        return Some(Failure::failed(format!("{name} is leaving the cluster and will not become ready"), hint));
    }
    if unreachable_for < UNREACHABLE_TIMEOUT {
        return None;
    }
    let reason = region.nodes.iter().find_map(|member| member.unreachable.as_deref()).unwrap_or("no response");
    let message = format!("the node in {name} has been unreachable for {} s: {reason}", unreachable_for.as_secs());
    let hint =
        format!("check the node's log and restart it, then run: cluster-cli join {member} --attach --region {name}");
    Some(Failure::unavailable(message, hint))
}

/// Formats the progress of a joining region as one line.
fn progress_line(region: &Region, cluster: &Cluster) -> String {
    let node = region.node();
    match region.state {
        RegionState::Joining => {
            let applied = node.map_or(0, |node| node.applied);
            let target = units::thousands(cluster.revision.max(applied));
            format!("  metadata   revision {} of {target}", units::thousands(applied))
        }
        RegionState::Backfilling => {
            let total = region.backfill_bytes_total.max(region.backlog_bytes);
            let done = total - region.backlog_bytes;
            let rate = node.map_or(0.0, |node| node.fetch_bytes_per_second);
            let estimate = if rate >= 1.0 {
                let left_ms = region.backlog_bytes as f64 * 1000.0 / rate;
                format!(" · {} · {} left", units::rate(rate), units::duration_ms(left_ms as u64))
            } else {
                String::new()
            };
            let percent = units::percent(done, total);
            format!("  blobs      {percent}   {} of {}{estimate}", units::bytes(done), units::bytes(total))
        }
        RegionState::Ready => "  vote       caught up, waiting for promotion to voter".to_owned(),
        RegionState::Leaving | RegionState::Unknown => {
            format!("  {}", region.state.as_str())
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinOptions<'a> {
    pub(crate) region: &'a str,
    pub(crate) coordinates: Option<Coordinates>,
    pub(crate) replace: Option<u64>,
    pub(crate) witness: bool,
    pub(crate) token: Option<&'a Token>,
}

/// Joins the node at `endpoint` to the cluster of `member`. Returns the node's new status and its admin socket, through
/// which the CLI can query the cluster from that machine.
pub(crate) async fn join_node(
    endpoint: &str,
    member: &str,
    options: JoinOptions<'_>,
) -> Result<(Node, String), Failure> {
    let JoinOptions { region, coordinates, replace, witness, token } = options;
    let request = JoinRequest {
        member: member.to_owned(),
        region: region.to_owned(),
        place: coordinates.map(coordinates_to_wire),
        replace: replace.unwrap_or(0),
        witness,
        token: token.map(Token::reveal).unwrap_or_default(),
    };
    let response = call_uninitialized_node(endpoint, request, Client::join).await?;
    let JoinResponse { node, socket } = response;
    if token.is_some() {
        membership::refresh(member).await;
    }
    Ok((node_from_wire(node.unwrap_or_default()), socket))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::cluster;
    use crate::failure::Exit;

    #[test]
    fn replacing_running_node_needs_confirmation() {
        let mut cluster = cluster();
        let node = cluster.regions[0].nodes[0].node;
        assert_eq!(
            running_node_error(&cluster, node).expect("replacing a running node is refused").exit,
            Exit::Refused
        );
        assert_eq!(running_node_error(&cluster, 99), None);
        // A wiped node responds at the old address, but has no node id yet.
        cluster.regions[0].nodes[0].status.as_mut().unwrap().node = 0;
        assert_eq!(running_node_error(&cluster, node), None);
        cluster.regions[0].nodes[0].status = None;
        assert_eq!(running_node_error(&cluster, node), None);
    }

    #[test]
    fn join_fails_for_leaving_or_unreachable_region() {
        let mut region = cluster().regions.remove(2);
        assert_eq!(stalled_join_error("127.0.0.1:7001", &region, Duration::ZERO), None);
        region.nodes[0].unreachable = Some("connection refused".to_owned());
        assert_eq!(stalled_join_error("127.0.0.1:7001", &region, UNREACHABLE_TIMEOUT - POLL_INTERVAL), None);
        let error = stalled_join_error("127.0.0.1:7001", &region, UNREACHABLE_TIMEOUT)
            .expect("an unreachable node fails the join");
        assert!(error.exit == Exit::Unavailable && error.message.contains("connection refused"), "{error}");
        region.state = RegionState::Leaving;
        let error =
            stalled_join_error("127.0.0.1:7001", &region, Duration::ZERO).expect("a leaving region fails the join");
        assert!(error.exit == Exit::Failed && error.message.contains("tokyo"), "{error}");
    }

    #[test]
    fn wait_for_metadata_ends_only_without_progress() {
        let start = Instant::now();
        let mut wait = MetadataWait { applied: 0, since: start };
        let empty = |revision| Cluster { revision, regions: Vec::new(), ..cluster() };
        assert!(!wait.has_stalled(&empty(0), "tokyo", start + POLL_INTERVAL));
        assert!(wait.has_stalled(&empty(0), "tokyo", start + METADATA_TIMEOUT));
        assert!(!wait.has_stalled(&empty(1), "tokyo", start + METADATA_TIMEOUT));
        assert!((2..4).all(|round| !wait.has_stalled(&cluster(), "tokyo", start + METADATA_TIMEOUT * round)));
    }

    #[test]
    fn progress_shows_metadata_then_backfill() {
        let mut cluster = cluster();
        let mut tokyo = cluster.regions.remove(2);
        tokyo.state = RegionState::Joining;
        tokyo.nodes[0].status.as_mut().unwrap().applied = 1000;
        assert_eq!(progress_line(&tokyo, &cluster), "  metadata   revision 1,000 of 128,417");
        tokyo.state = RegionState::Backfilling;
        tokyo.backfill_bytes_total = 1_080_000_000_000;
        tokyo.backlog_bytes = 668_000_000_000;
        tokyo.nodes[0].status.as_mut().unwrap().fetch_bytes_per_second = 96e6;
        let expected = "  blobs      38 %   412 GB of 1.08 TB · 96.0 MB/s · 115 min left";
        assert_eq!(progress_line(&tokyo, &cluster), expected);
        assert!(ready_lines(&tokyo, expected).starts_with("  blobs      done\ntokyo is ready"));
    }
}
