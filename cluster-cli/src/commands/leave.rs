//! `leave`: decommissions a region or a member. Blobs that exist only there are first replicated elsewhere.

mod plan;
pub(super) mod rpc;

use std::time::Duration;

use clap::Args;
use domain::MemberName;
use policy::RiskKind;
use proto::admin::{CallOffLeaveRequest, LeaveRequest, LeaveResponse, Policy, Risk};

use self::rpc::{impact_json, leave_request, preview_leave, send_leave};
use crate::client::consent;
use crate::cluster::Cluster;
use crate::commands::delete::tag_list;
use crate::commands::dns::name::check_leave;
use crate::commands::members::Scope;
use crate::commands::policies::policy::rpc::fetch_policies;
use crate::output::{errln, outln, units};
use crate::{Client, CommonArgs, Endpoints, Failure, Output, Progress, WRITE};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli leave tokyo --dry-run           report blobs that are stored only in tokyo
  cluster-cli leave tokyo                     replicate those blobs, then remove the region
  cluster-cli leave paris --member paris-2    remove one member, and keep the region
  cluster-cli leave tokyo --cancel            cancel the decommission
  cluster-cli leave tokyo --force             remove a destroyed region and lose blobs stored only there

A member is removed once another member has confirmed each of its blobs. If none can take a blob, the member stays and
the command reports the blob. After Ctrl-C, the decommission continues in the background.
In a shared bucket, keep the member's part until `cluster-cli status` reports it as unused.

A region with several members is checked as a whole. Its members then leave one at a time. After Ctrl-C, only the
current one continues to leave; run the command again to remove the others.")]
pub(crate) struct Leave {
    #[command(flatten)]
    scope: Scope,
    /// Remove it even if it holds the only replica of some blobs, which are lost, or the only delegated name server
    #[arg(long)]
    force: bool,
    /// Show what would happen without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Cancel a decommission in progress
    #[arg(long, conflicts_with_all = ["force", "dry_run"])]
    cancel: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn leave(options: Leave) -> Result<(), Failure> {
    let Leave { scope, force, dry_run, cancel, common: CommonArgs { endpoints, output } } = options;
    if cancel {
        return cancel_leave(&endpoints, &scope, output).await;
    }
    let name = scope.to_string();
    let progress = Progress::stderr();
    let impact = preview_leave(&endpoints, &scope, force, |count| progress.show(&scan_progress(&name, count))).await?;
    progress.clear();
    let cluster = endpoints.cluster().await?;
    let mut warnings = leave_warnings(&endpoints, &cluster, &scope).await?;
    match check_leave(&cluster, |entry| scope.contains(entry)) {
        Err(failure) if dry_run || force => warnings.push(format!("{}; {}", failure.message, failure.hint)),
        checked => checked?,
    }
    for warning in warnings.iter().chain(&impact.warnings).chain(&impact.uncounted) {
        if dry_run && !output.json {
            outln!("warning: {warning}");
        } else {
            errln!("warning: {warning}");
        }
    }
    let earlier = plan::earlier_members(&cluster, &scope);
    if dry_run {
        let mut text = describe_impact(&scope, &impact, force) + "\n";
        if !impact.refusal.is_empty() {
            text += &format!("the removal would be refused: {}\n", impact.refusal);
        }
        return output.print(&impact_json(&impact), |_| text);
    }
    if !earlier.is_empty() {
        plan::check_whole_region(&name, &impact, force)?;
        errln!("{name} has {} members, which leave one at a time", earlier.len() + 1);
    }
    confirm(&endpoints, &scope, &impact, force).await?;
    let removal = Removal { endpoints: &endpoints, force, is_quiet: output.json };
    let revision = removal.run(&earlier, &scope, &impact).await?;

    let nodes = if earlier.is_empty() { "node" } else { "nodes" };
    let text = format!(
        "{name} removed from the cluster at revision {}; its {nodes} can be stopped\n",
        units::thousands(revision)
    );
    output.print(&impact_json(&impact).with("revision", revision), |_| text)
}

async fn cancel_leave(endpoints: &Endpoints, scope: &Scope, output: Output) -> Result<(), Failure> {
    let (region, member) = scope.to_wire();
    let request = CallOffLeaveRequest { region, member };
    let response = endpoints.call(WRITE, &request, Client::call_off_leave).await?;
    let text = format!("decommission of {scope} cancelled at revision {}\n", units::thousands(response.revision));
    output.print(&response, |_| text)
}

/// A confirmed `leave`.
struct Removal<'a> {
    endpoints: &'a Endpoints,
    force: bool,
    is_quiet: bool,
}

impl Removal<'_> {
    /// Removes the `earlier` members, and then the rest of `scope`. Returns the revision of the last removal.
    async fn run(&self, earlier: &[Scope], scope: &Scope, impact: &LeaveResponse) -> Result<u64, Failure> {
        let stopped_after = |removed: &[Scope], mut failure: Failure| {
            if !removed.is_empty() {
                let names = removed.iter().map(Scope::name).collect::<Vec<_>>().join(", ");
                failure.details.push(format!("already removed: {names}; run the command again to remove the others"));
            }
            failure
        };
        for (position, member) in earlier.iter().enumerate() {
            // The preview says nothing about this step, because the member's siblings still hold its blobs.
            let removed = self.decommission(member, &LeaveResponse::default()).await;
            let revision = removed.map_err(|failure| stopped_after(&earlier[..position], failure))?;
            if !self.is_quiet {
                outln!("{member} removed at revision {}", units::thousands(revision));
            }
        }
        self.decommission(scope, impact).await.map_err(|failure| stopped_after(earlier, failure))
    }

    /// Removes one member, and waits until its node may stop.
    async fn decommission(&self, scope: &Scope, impact: &LeaveResponse) -> Result<u64, Failure> {
        let is_interactive = Progress::stderr().is_visible();
        let mut status = send_leave(self.endpoints, leave_request(scope, self.force)).await?;
        let mut last_reported = None;
        let mut last_wait = String::new();
        while status.under_way {
            if last_reported != Some(status.vote_needed) && !self.is_quiet {
                let stage = describe_stage(&scope.to_string(), status.vote_needed, impact);
                outln!("{stage}; the decommission continues if you press Ctrl-C");
            }
            last_reported = Some(status.vote_needed);
            if !status.waits_for.is_empty() && status.waits_for != last_wait {
                errln!("waiting for {}", status.waits_for);
                last_wait.clone_from(&status.waits_for);
            }
            let request = LeaveRequest { follow: status.revision, ..leave_request(scope, false) };
            let operation = send_leave(self.endpoints, request);
            status =
                if is_interactive { with_progress(self.endpoints, scope, operation).await? } else { operation.await? };
        }
        Ok(status.revision)
    }
}

/// Returns a warning if backups end and, if the region loses its last member, one for each placement that includes it.
async fn leave_warnings(endpoints: &Endpoints, cluster: &Cluster, scope: &Scope) -> Result<Vec<String>, Failure> {
    let leaving = scope.region.as_str();
    let backups = health::backups::leave_warning(cluster, leaving, scope.member.as_ref().map(MemberName::as_str));
    if cluster.members().any(|entry| entry.region.name == leaving && !scope.contains(entry)) {
        return Ok(Vec::from_iter(backups));
    }
    let policies = fetch_policies(endpoints, None).await?.policies;
    let affected = policies.iter().filter(|policy| policy.regions.iter().any(|region| region == leaving));
    let warning = |policy: &Policy| {
        let stays = |region: &&str| *region != leaving && cluster.region(region).is_some();
        let remaining: Vec<&str> = policy.regions.iter().map(String::as_str).filter(stays).collect();
        let replicas = match remaining[..] {
            [] => "no region to store it".to_owned(),
            [only] if cluster.region(only).is_some_and(|region| region.backlog_blobs > 0) => {
                format!("only one replica in its placement, and {only} has yet to store its backlog")
            }
            [only] => format!("only one replica, in {only}"),
            _ => format!("{} replicas, in {}", remaining.len(), remaining.join(", ")),
        };
        let prefix = domain::repository::prefix_argument(&policy.prefix);
        let placement = [&remaining[..], &["REGION"]].concat().join(",");
        format!(
            "without {leaving}, `{prefix}` has {replicas}; first add a region with: \
             cluster-cli policy set {prefix} --placement {placement}"
        )
    };
    let is_member = scope.member.is_some();
    let last = is_member.then(|| format!("{scope} is the last member of {leaving}, so the region leaves too"));
    Ok(last.into_iter().chain(affected.map(warning)).chain(backups).collect())
}

fn scan_progress(name: &str, replicas: u64) -> String {
    format!("scanning {name} for blobs stored nowhere else: {} checked", units::count(replicas, "blob"))
}

/// Prints the decommission's progress once per second until `operation` completes.
async fn with_progress<T>(
    endpoints: &Endpoints,
    scope: &Scope,
    operation: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let progress = Progress::stderr();
    let quiet = endpoints.clone().quiet();
    let progress_loop = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Ignore errors, because the next poll may succeed.
            let Ok(cluster) = quiet.cluster().await else { continue };
            let members = cluster.members().filter(|entry| scope.contains(*entry)).filter_map(|entry| entry.member);
            if let Some(permille @ 1..) = members.map(|member| member.leaving_permille).max() {
                let percent = f64::from(permille) / 10.0;
                progress.show(&format!("{scope}: {percent:.1} % of its blobs confirmed in other {}s", scope.kind()));
            }
        }
    };
    tokio::select! {
        result = operation => result,
        () = progress_loop => unreachable!("the progress loop never exits"),
    }
}

/// Describes what the decommission is waiting for.
fn describe_stage(name: &str, vote_needed: bool, impact: &LeaveResponse) -> String {
    if vote_needed {
        format!("{name} is removed, but keep its node running: the cluster still needs its vote for quorum")
    } else if impact.last_copies > 0 {
        let blobs = units::count(impact.last_copies, "blob");
        format!("replicating {blobs} ({}) stored only in {name}", units::bytes(impact.last_copy_bytes))
    } else {
        format!("scanning {name} for blobs stored nowhere else")
    }
}

fn describe_impact(scope: &Scope, impact: &LeaveResponse, force: bool) -> String {
    let name = scope.to_string();
    let kind = scope.kind();
    let LeaveResponse { copies: replicas, bytes, last_copies, last_copy_bytes, .. } = impact;
    let total = format!("{} ({})", units::count(*replicas, "blob"), units::bytes(*bytes));
    if *replicas == 0 {
        return format!("{name} holds no blobs");
    }
    if *last_copies == 0 {
        return format!("{name} holds {total}; every blob has a replica in another {kind}");
    }
    let fate = match impact.stranded {
        _ if force => "which would be lost because of --force".to_owned(),
        0 => format!("which other {kind}s would fetch first"),
        stranded => format!("of which no other {kind} can take {}, so {name} cannot leave", units::thousands(stranded)),
    };
    let unique = format!("{} ({})", units::count(*last_copies, "blob"), units::bytes(*last_copy_bytes));
    format!(
        "{name} holds {total}, including the only replica of {unique}, {fate}\n{}",
        example_lines(impact).join("\n")
    )
}

fn example_lines(impact: &LeaveResponse) -> Vec<String> {
    let mut lines: Vec<String> =
        impact.examples.iter().map(|blob| format!("{:.19}…  {:>9}", blob.digest, units::bytes(blob.bytes))).collect();
    let listed = impact.examples.len() as u64;
    if impact.last_copies > listed {
        lines.push(format!("and {} more", units::thousands(impact.last_copies - listed)));
    }
    lines.extend(affected_repositories(impact));
    lines
}

/// Lists the repositories whose images would break if the sole replicas were lost.
fn affected_repositories(impact: &LeaveResponse) -> Option<String> {
    let names = tag_list(&impact.repositories, impact.repositories_total, usize::MAX);
    (!impact.repositories.is_empty()).then(|| format!("used by {names}"))
}

/// Without `force`, the node refuses to lose a blob. With it, the loss may grow while the user reads the question.
async fn confirm(endpoints: &Endpoints, scope: &Scope, impact: &LeaveResponse, force: bool) -> Result<(), Failure> {
    if consent::is_given() {
        return Ok(());
    }
    errln!("{}", describe_impact(scope, impact, force));
    let mut current = impact.clone();
    while consent::obtain(&risks(scope, &current, force))? && force {
        current = preview_leave(endpoints, scope, force, |_| {}).await?;
    }
    Ok(())
}

fn risks(scope: &Scope, impact: &LeaveResponse, force: bool) -> Vec<Risk> {
    let mut risks = vec![RiskKind::Irreversible.of(format!("{scope} is permanently removed from the cluster"))];
    if force && impact.last_copies > 0 {
        let blobs = units::count(impact.last_copies, "blob");
        let text = format!("the only replica of {blobs} ({}) is lost", units::bytes(impact.last_copy_bytes));
        risks.push(RiskKind::DeletesImages.of(text));
    }
    risks.into_iter().map(|risk| Risk { name_to_type: scope.name().to_string(), ..risk }).collect()
}

#[cfg(test)]
mod tests {
    use proto::admin::LastCopy;

    use super::rpc::merge_page;
    use super::*;
    use crate::commands::members::tests::scope;

    fn test_impact(last_copies: u64) -> LeaveResponse {
        LeaveResponse {
            revision: 9,
            copies: 5,
            bytes: 3_000_000_000,
            last_copies,
            last_copy_bytes: 1_213_002_000,
            examples: vec![LastCopy { digest: "sha256:3f0011223344556677".to_owned(), bytes: 812_000_000 }],
            repositories: vec!["team/api".to_owned(), "team/web".to_owned()],
            repositories_total: 1236,
            ..LeaveResponse::default()
        }
    }

    #[test]
    fn scan_pages_are_merged() {
        let mut total = test_impact(3);
        merge_page(
            &mut total,
            LeaveResponse {
                revision: 10,
                copies: 5,
                last_copies: 2,
                examples: vec![LastCopy { digest: "sha256:aa".to_owned(), bytes: 900_000_000 }],
                repositories_total: 1236,
                ..LeaveResponse::default()
            },
        );
        assert_eq!((total.copies, total.last_copies, total.repositories_total, total.revision), (10, 5, 2472, 10));
        assert_eq!(total.examples.len(), 2);
        assert_eq!(total.examples[0], LastCopy { digest: "sha256:aa".to_owned(), bytes: 900_000_000 });
        assert_eq!(
            scan_progress("tokyo", 1_200_000),
            "scanning tokyo for blobs stored nowhere else: 1,200,000 blobs checked"
        );
    }

    #[test]
    fn lists_blobs_without_other_replicas() {
        let output = describe_impact(&scope("tokyo", None), &test_impact(3), false);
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
            affected_repositories(&LeaveResponse { repositories, repositories_total, ..test_impact(3) })
        };
        assert_eq!(render(0, &[]), None);
        assert_eq!(render(1, &["team/api"]).as_deref(), Some("used by team/api"));
    }

    #[test]
    fn dry_run_reports_blob_count_and_size() {
        let output = describe_impact(&scope("tokyo", None), &test_impact(0), false);
        let expected = "tokyo holds 5 blobs (3.00 GB); every blob has a replica in another region";
        assert_eq!(output, expected);
    }

    #[test]
    fn dry_run_promises_no_fetch_without_a_target() {
        let text = describe_impact(&scope("tokyo", None), &LeaveResponse { stranded: 3, ..test_impact(3) }, false);
        assert!(text.contains("tokyo cannot leave") && !text.contains("fetch first"), "{text}");
    }

    #[test]
    fn forced_removal_warns_of_data_loss() {
        let text = describe_impact(&scope("tokyo", None), &test_impact(3), true);
        assert!(text.contains("would be lost") && !text.contains("fetch first"), "{text}");
    }

    #[test]
    fn refusal_of_the_first_page_is_kept() {
        let mut total = LeaveResponse::default();
        merge_page(&mut total, LeaveResponse { refusal: "no quorum".to_owned(), ..LeaveResponse::default() });
        merge_page(&mut total, LeaveResponse::default());
        assert_eq!(total.refusal, "no quorum");
    }

    #[test]
    fn member_is_compared_with_other_members() {
        let output = describe_impact(&scope("paris", Some("paris-2")), &test_impact(0), false);
        assert_eq!(output, "paris-2 holds 5 blobs (3.00 GB); every blob has a replica in another member");
    }
}
