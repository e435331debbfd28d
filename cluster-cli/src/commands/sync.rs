//! `sync`: runs anti-entropy on a node, which compares its blob store with the metadata and with other members.

use std::time::Duration;

use clap::Args;
use proto::admin::{ComparisonRequest, ComparisonResponse, RegionCompared, SyncRequest, SyncResponse};
use tokio::time::Instant;

use crate::client::call_node;
use crate::output::{self, Cell, Json, Style, out, outln, print_json, table, units};
use crate::value_parsers::host_port;
use crate::{Client, Failure, Output, Progress};

/// The polling interval starts here and grows with the elapsed time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli sync --node 10.2.0.4:7000                    find blobs that are missing from the node's disk
  cluster-cli sync --node 10.2.0.4:7000 --confirm-loss     mark them as lost and re-replicate them
  cluster-cli sync --node 10.2.0.4:7000 --scrub            also scrub all blobs, for example after a file system repair

Each node runs these checks periodically and repairs missing or corrupt blobs. If more than 10 blobs and more than 1% of
its blobs are affected within an hour, the disk is probably failing or not mounted. The node then stops marking blobs as
lost and waits for --confirm-loss. Check the disk before you confirm. A confirmation is valid for one hour.")]
pub(crate) struct SyncNode {
    /// Peer address of the node
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: String,
    /// Mark all of the node's missing and corrupt blobs as lost, and re-replicate them
    #[arg(long)]
    confirm_loss: bool,
    /// Start a background scrub, which reads and verifies every blob on the node
    #[arg(long)]
    scrub: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn sync(SyncNode { node, confirm_loss, scrub, output }: SyncNode) -> Result<(), Failure> {
    let request = SyncRequest { confirm_loss, read_again: scrub };
    let started = call_node(&node, request, Client::sync).await?;
    if !output.json {
        outln!("{}", describe_start(&started, confirm_loss));
    }
    let comparison = wait_for_comparison(&node, started.number).await?;
    if output.json {
        print_json(&to_json(&started, confirm_loss, &comparison))?;
        return check_compared(&comparison);
    }
    out!("{}", render_comparison(&comparison, output::should_use_colour()));
    if scrub {
        outln!("  scrub of all replicas started; run `cluster-cli status --verbose` to see its progress");
    }
    check_compared(&comparison)
}

fn check_compared(comparison: &ComparisonResponse) -> Result<(), Failure> {
    let failed = comparison.regions.iter().filter(|peer| !peer.failed.is_empty());
    let members = Vec::from_iter(failed.map(|peer| peer.member.as_str()));
    if members.is_empty() {
        return Ok(());
    }
    let message =
        format!("the node has checked its own store, but could not compare it with {}", members.join(" and "));
    Err(Failure::unavailable(message, "retry when `cluster-cli status` shows that all members are up"))
}

/// Waits for a comparison newer than run `number` to finish, and returns its result.
async fn wait_for_comparison(node: &str, number: u64) -> Result<ComparisonResponse, Failure> {
    let started = Instant::now();
    let progress = Progress::stderr();
    loop {
        let comparison = call_node(node, ComparisonRequest {}, Client::comparison).await?;
        if comparison.number > number {
            return Ok(comparison);
        }
        let (seconds, replicas) = (started.elapsed().as_secs(), units::thousands(comparison.held));
        progress.show(&format!("comparing: {seconds} s elapsed ({replicas} replicas in the previous run)"));
        tokio::time::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }
}

fn describe_start(started: &SyncResponse, confirmed: bool) -> String {
    let SyncResponse { node, member, was_asked: needs_confirmation, .. } = started;
    let message = match (confirmed, needs_confirmation) {
        (true, true) => "loss confirmed, re-replicating missing and corrupt blobs from other regions",
        (true, false) => "any number of missing or corrupt blobs found in the next hour will be re-replicated",
        (false, true) => {
            "repair is suspended: too many blobs are missing or corrupt; if they are really lost, add --confirm-loss"
        }
        (false, false) => "small losses are repaired automatically, and large losses need confirmation",
    };
    format!("{member}: node {node} is checking its blob store against the metadata; {message}")
}

fn render_comparison(comparison: &ComparisonResponse, colour: bool) -> String {
    let ComparisonResponse { number: _, held, missing, took_ms, confirm_loss, regions, scrub: _ } = comparison;
    let missing = match (missing, confirm_loss) {
        (0, _) => "none missing".to_owned(),
        (missing, true) => {
            let missing = format!("{} missing; repair requires --confirm-loss", units::thousands(*missing));
            Style::Bad.paint(&missing, colour)
        }
        (missing, false) => Style::Warn.paint(&format!("{} missing", units::thousands(*missing)), colour),
    };
    let mut page = format!("\n{}: {missing} ({})\n\n", units::count(*held, "replica"), units::duration_ms(*took_ms));
    if !regions.is_empty() {
        let has_named_members = regions.iter().any(|peer| peer.member != peer.region);
        let heading =
            [if has_named_members { "MEMBER" } else { "REGION" }, "ONLY HERE", "ONLY THERE", "RESULT", "TRAFFIC"];
        page.push_str(&table::render(&heading, regions.iter().map(peer_row), colour));
    }
    page
}

fn peer_row(peer: &RegionCompared) -> Vec<Cell> {
    let number =
        |number: u64| Cell::number(if number == 0 { units::DASH.to_owned() } else { units::thousands(number) });
    if !peer.failed.is_empty() {
        let unknown = || Cell::number(units::DASH);
        return vec![peer.member.clone().into(), unknown(), unknown(), Cell::styled(&peer.failed, Style::Warn)];
    }
    let parts = [
        (peer.missing, "missing here"),
        (peer.missing_there, "missing there"),
        (peer.coming, "pending"),
        (peer.elsewhere, "placed elsewhere"),
    ];
    let findings = parts.iter().filter(|(number, _)| *number > 0);
    let findings: Vec<String> =
        findings.map(|(number, message)| format!("{} {message}", units::thousands(*number))).collect();
    let has_missing = peer.missing + peer.missing_there > 0;
    let findings = match (findings.is_empty(), peer.only_here + peer.only_there) {
        (true, 0) => "identical".to_owned(),
        (true, _) => "only expected differences".to_owned(),
        (false, _) => findings.join(", "),
    };
    let round_trips = units::count(peer.round_trips, "round trip");
    vec![
        peer.member.clone().into(),
        number(peer.only_here),
        number(peer.only_there),
        Cell::styled(findings, if has_missing { Style::Warn } else { Style::Plain }),
        format!("{} · {round_trips}", units::bytes(peer.bytes)).into(),
    ]
}

fn to_json(started: &SyncResponse, confirmed: bool, comparison: &ComparisonResponse) -> Json {
    let peer_json = |peer| Json::of(peer).null_if_default(&["failed"]);
    Json::of(started)
        .with("confirmed", confirmed)
        .flatten(comparison)
        .omit(&["number"])
        .with("regions", Vec::from_iter(comparison.regions.iter().map(peer_json)))
        .with("scrub", comparison.scrub.unwrap_or_default())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn member_that_was_not_compared_fails_the_command() {
        let compare = |failed: &str| {
            let peer = RegionCompared { member: "oslo".to_owned(), failed: failed.to_owned(), ..Default::default() };
            check_compared(&ComparisonResponse { regions: vec![peer], ..Default::default() })
        };
        assert_eq!(compare(""), Ok(()));
        assert!(compare("timed out").unwrap_err().message.ends_with("with oslo"));
    }

    #[test]
    fn reports_pending_loss_confirmation() {
        let render = |needs_confirmation, confirmed| {
            let started = SyncResponse {
                node: 3,
                region: "tokyo".to_owned(),
                member: "tokyo".to_owned(),
                was_asked: needs_confirmation,
                number: 0,
            };
            describe_start(&started, confirmed)
        };
        assert!(
            render(true, false)
                .starts_with("tokyo: node 3 is checking its blob store against the metadata; repair is suspended")
        );
        assert!(render(true, false).contains("add --confirm-loss"));
        assert!(render(true, true).contains("loss confirmed"));
        assert!(!render(false, false).contains("--confirm-loss"));
    }

    #[test]
    fn lists_differences_per_region() {
        let peer = |region: &str, failed: Option<&str>, only_there, missing, coming| RegionCompared {
            region: region.to_owned(),
            member: region.to_owned(),
            failed: failed.unwrap_or_default().to_owned(),
            only_there,
            missing,
            coming,
            bytes: 354,
            round_trips: 1,
            ..RegionCompared::default()
        };
        let comparison = ComparisonResponse {
            held: 12_000,
            missing: 500,
            took_ms: 800,
            regions: vec![
                peer("paris", None, 507, 500, 7),
                peer("oslo", None, 0, 0, 0),
                peer("virginia", Some("unreachable"), 0, 0, 0),
            ],
            ..ComparisonResponse::default()
        };
        let expected = "
12,000 replicas: 500 missing (0.8 s)

  REGION    ONLY HERE  ONLY THERE  RESULT                       TRAFFIC
  paris             –         507  500 missing here, 7 pending  354 B · 1 round trip
  oslo              –           –  identical                    354 B · 1 round trip
  virginia          –           –  unreachable
";
        assert_eq!(render_comparison(&comparison, false), expected);
    }
}
