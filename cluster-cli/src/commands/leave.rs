//! `leave`: decommissions a region. Blobs that exist only in that region are first replicated to others.

pub(super) mod rpc;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use domain::RegionName;
use proto::admin::{CallOffLeaveRequest, LeaveRequest};

use self::rpc::{DecommissionReport, preview_leave, send_leave};
use crate::client::{Client, Endpoints, WRITE};
use crate::commands::policies::policy::rpc::{Policy, fetch_policies};
use crate::failure::Failure;
use crate::options::Output;
use crate::output::progress::Progress;
use crate::output::prompt::require_answer;
use crate::output::{errln, out, outln, print_json, units};
use crate::value_parsers::region_name;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli leave tokyo --dry-run     report blobs that are stored only in tokyo
  cluster-cli leave tokyo               replicate those blobs, then remove the region
  cluster-cli leave tokyo --cancel      cancel the decommission
  cluster-cli leave tokyo --force       remove a destroyed region and lose blobs stored only there

The region is removed once another region has confirmed each of its blobs. If no other region can take a blob, the
region stays and the command reports the blob. After Ctrl-C, the decommission continues in the background.")]
pub(crate) struct Leave {
    /// Region to decommission
    #[arg(value_name = "REGION", value_parser = region_name)]
    region: RegionName,
    /// Remove the region even if it holds the only replica of some blobs. Those blobs are lost
    #[arg(long)]
    force: bool,
    /// Show what would happen without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Cancel a decommission in progress
    #[arg(long, conflicts_with_all = ["force", "dry_run"])]
    cancel: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn leave(options: Leave) -> Result<(), Failure> {
    let Leave { region, force, dry_run, cancel, yes, endpoints, output } = options;
    let name = region.as_str();
    if cancel {
        let request = CallOffLeaveRequest { region: name.to_owned() };
        let response = endpoints.call(WRITE, &request, Client::call_off_leave).await?;
        let text = format!("decommission of {name} cancelled at revision {}\n", units::thousands(response.revision));
        return output.print(&response, |_| text);
    }
    let progress = Progress::stderr();
    let impact = preview_leave(&endpoints, name, |replicas| progress.show(&scan_progress(name, replicas))).await?;
    progress.clear();
    for warning in leave_warnings(&endpoints, name).await?.iter().chain(&impact.uncounted) {
        if dry_run && !output.json {
            outln!("warning: {warning}");
        } else {
            errln!("warning: {warning}");
        }
    }
    if dry_run {
        return output.print(&impact, |_| describe_impact(name, &impact, force) + "\n");
    }
    // In a script, `--force` implies `--yes`. On a terminal, the user must still confirm.
    let is_confirmed = yes || (force && !std::io::stdin().is_terminal());
    if !is_confirmed {
        confirm(name, &impact, force)?;
    }
    let request = LeaveRequest { region: name.to_owned(), ..LeaveRequest::default() };
    let mut status = send_leave(&endpoints, LeaveRequest { force, ..request.clone() }).await?;
    let mut last_reported = None;
    while status.under_way {
        if last_reported != Some(status.vote_needed) && !output.json {
            outln!(
                "{}; the decommission continues if you press Ctrl-C",
                describe_stage(name, status.vote_needed, &impact)
            );
        }
        last_reported = Some(status.vote_needed);
        let operation = send_leave(&endpoints, LeaveRequest { follow: status.revision, ..request.clone() });
        status =
            if progress.is_visible() { with_progress(&endpoints, name, operation).await? } else { operation.await? };
    }
    if output.json {
        return print_json(&DecommissionReport { revision: status.revision, ..impact });
    }
    let revision = units::thousands(status.revision);
    outln!("{name} removed from the cluster at revision {revision}; its node can be stopped");
    Ok(())
}

/// Returns a warning for each placement policy that includes the leaving region, and one if it takes backups.
async fn leave_warnings(endpoints: &Endpoints, leaving: &str) -> Result<Vec<String>, Failure> {
    let (cluster, policies) = (endpoints.cluster().await?, fetch_policies(endpoints, None).await?.policies);
    let affected = policies.iter().filter(|policy| policy.placement.iter().any(|region| region == leaving));
    let warning = |policy: &Policy| {
        let stays = |region: &&str| *region != leaving && cluster.region(region).is_some();
        let remaining: Vec<&str> = policy.placement.iter().map(String::as_str).filter(stays).collect();
        let replicas = match remaining[..] {
            [] => "no region to store it".to_owned(),
            [only] => format!("only one replica, in {only}"),
            _ => format!("{} replicas, in {}", remaining.len(), remaining.join(", ")),
        };
        let prefix = &policy.prefix;
        let placement = [&remaining[..], &["REGION"]].concat().join(",");
        format!(
            "without {leaving}, `{prefix}` has {replicas}; first add a region with: \
             cluster-cli policy set '{prefix}' --placement {placement}"
        )
    };
    Ok(affected.map(warning).chain(health::backups::leave_warning(&cluster, leaving)).collect())
}

fn scan_progress(name: &str, replicas: u64) -> String {
    format!("scanning {name} for blobs stored nowhere else: {} checked", units::count(replicas, "blob"))
}

/// Prints the decommission's progress once per second until `operation` completes.
async fn with_progress<T>(
    endpoints: &Endpoints,
    name: &str,
    operation: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let progress = Progress::stderr();
    let quiet = endpoints.clone().quiet();
    let progress_loop = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Ignore errors, because the next poll may succeed.
            let Ok(cluster) = quiet.cluster().await else { continue };
            if let Some(region) = cluster.region(name).filter(|region| region.leaving_permille > 0) {
                let percent = f64::from(region.leaving_permille) / 10.0;
                progress.show(&format!("{name}: {percent:.1} % of its blobs confirmed in other regions"));
            }
        }
    };
    tokio::select! {
        result = operation => result,
        () = progress_loop => unreachable!("the progress loop never exits"),
    }
}

/// Describes what the decommission is waiting for.
fn describe_stage(name: &str, vote_needed: bool, impact: &DecommissionReport) -> String {
    if vote_needed {
        format!("{name} is removed, but keep its node running: the cluster still needs its vote for quorum")
    } else if impact.last_copies > 0 {
        let blobs = units::count(impact.last_copies, "blob");
        format!("replicating {blobs} ({}) stored only in {name}", units::bytes(impact.last_copy_bytes))
    } else {
        format!("scanning {name} for blobs stored nowhere else")
    }
}

fn describe_impact(name: &str, impact: &DecommissionReport, force: bool) -> String {
    let DecommissionReport { copies: replicas, bytes, last_copies, last_copy_bytes, .. } = impact;
    let total = format!("{} ({})", units::count(*replicas, "blob"), units::bytes(*bytes));
    if *replicas == 0 {
        return format!("{name} holds no blobs");
    }
    if *last_copies == 0 {
        return format!("{name} holds {total}; every blob has a replica in another region");
    }
    let fate = match impact.stranded {
        _ if force => "which would be lost because of --force".to_owned(),
        0 => "which other regions would fetch first".to_owned(),
        stranded => format!("of which no other region can take {}, so {name} cannot leave", units::thousands(stranded)),
    };
    let unique = format!("{} ({})", units::count(*last_copies, "blob"), units::bytes(*last_copy_bytes));
    format!(
        "{name} holds {total}, including the only replica of {unique}, {fate}\n{}",
        example_lines(impact).join("\n")
    )
}

fn example_lines(impact: &DecommissionReport) -> Vec<String> {
    let mut lines: Vec<String> =
        impact.examples.iter().map(|(digest, bytes)| format!("{digest:.19}…  {:>9}", units::bytes(*bytes))).collect();
    let listed = impact.examples.len() as u64;
    if impact.last_copies > listed {
        lines.push(format!("and {} more", units::thousands(impact.last_copies - listed)));
    }
    lines.extend(affected_repositories(impact));
    lines
}

/// Lists the repositories whose images would break if the region's blobs were lost.
fn affected_repositories(impact: &DecommissionReport) -> Option<String> {
    let names = impact.repositories.join(", ");
    let unlisted = impact.repositories_total.saturating_sub(impact.repositories.len() as u64);
    match (names.is_empty(), unlisted) {
        (true, _) => None,
        (false, 0) => Some(format!("used by {names}")),
        (false, _) => Some(format!("used by {names} and {} more", units::thousands(unlisted))),
    }
}

/// Prompts for confirmation on a terminal. Scripts must pass `--yes`.
fn confirm(name: &str, impact: &DecommissionReport, force: bool) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message = format!("permanently removing {name} requires confirmation, but stdin is not a terminal");
        return Err(Failure::usage(message, "add --yes").with_details(vec![describe_impact(name, impact, force)]));
    }
    outln!("{}", describe_impact(name, impact, force));
    out!("Permanently remove {name} from the cluster? Type the region name to confirm: ");
    require_answer(|answer| answer == name)
}

#[cfg(test)]
mod tests {
    use proto::admin::{LastCopy, LeaveResponse};

    use super::*;

    fn test_impact(last_copies: u64) -> DecommissionReport {
        DecommissionReport {
            revision: 9,
            copies: 5,
            bytes: 3_000_000_000,
            last_copies,
            last_copy_bytes: 1_213_002_000,
            examples: vec![("sha256:3f0011223344556677".to_owned(), 812_000_000)],
            repositories: vec!["team/api".to_owned(), "team/web".to_owned()],
            repositories_total: 1236,
            stranded: 0,
            uncounted: Vec::new(),
        }
    }

    #[test]
    fn scan_pages_are_merged() {
        let mut total = test_impact(3);
        total.merge_page(LeaveResponse {
            revision: 10,
            copies: 5,
            last_copies: 2,
            examples: vec![LastCopy { digest: "sha256:aa".to_owned(), bytes: 900_000_000 }],
            repositories_total: 1236,
            ..LeaveResponse::default()
        });
        assert_eq!((total.copies, total.last_copies, total.repositories_total, total.revision), (10, 5, 2472, 10));
        assert_eq!(total.examples.len(), 2);
        assert_eq!(total.examples[0], ("sha256:aa".to_owned(), 900_000_000));
        assert_eq!(
            scan_progress("tokyo", 1_200_000),
            "scanning tokyo for blobs stored nowhere else: 1,200,000 blobs checked"
        );
    }

    #[test]
    fn lists_blobs_without_other_replicas() {
        let output = describe_impact("tokyo", &test_impact(3), false);
        let expected = "\
tokyo holds 5 blobs (3.00 GB), including the only replica of 3 blobs (1.21 GB), which other regions would fetch first
sha256:3f0011223344…     812 MB
and 2 more
used by team/api, team/web and 1,234 more";
        assert_eq!(output, expected);
        assert_eq!(
            describe_stage("tokyo", false, &test_impact(3)),
            "replicating 3 blobs (1.21 GB) stored only in tokyo"
        );
    }

    #[test]
    fn lists_affected_repositories_if_any() {
        let render = |repositories_total, names: &[&str]| {
            let repositories = names.iter().map(|&name| name.to_owned()).collect();
            affected_repositories(&DecommissionReport { repositories, repositories_total, ..test_impact(3) })
        };
        assert_eq!(render(0, &[]), None);
        assert_eq!(render(1, &["team/api"]).as_deref(), Some("used by team/api"));
    }

    #[test]
    fn dry_run_reports_blob_count_and_size() {
        let output = describe_impact("tokyo", &test_impact(0), false);
        let expected = "tokyo holds 5 blobs (3.00 GB); every blob has a replica in another region";
        assert_eq!(output, expected);
    }

    #[test]
    fn dry_run_promises_no_fetch_without_a_target() {
        let text = describe_impact("tokyo", &DecommissionReport { stranded: 3, ..test_impact(3) }, false);
        assert!(text.contains("tokyo cannot leave") && !text.contains("fetch first"), "{text}");
    }

    #[test]
    fn forced_removal_warns_of_data_loss() {
        let text = describe_impact("tokyo", &test_impact(3), true);
        assert!(text.contains("would be lost") && !text.contains("fetch first"), "{text}");
    }
}
