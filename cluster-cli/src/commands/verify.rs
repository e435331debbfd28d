//! `verify`: checks the integrity of tags, manifests and blob replicas in all regions.

use std::time::Duration;

use clap::Args;
use itertools::Itertools as _;
use proto::admin::{Break, VerifyRequest, VerifyResponse};

use crate::client::{BLOB_READ, CallOptions};
use crate::cluster::Cluster;
use crate::commands::listing;
use crate::output::{Json, outln, units};
use crate::{Client, CommonArgs, Failure, Progress};

/// A batch may end with hundreds of requests to a bucket, or with thousands of reads from a cold disk.
const VERIFY: CallOptions = CallOptions { deadline: Duration::from_secs(20), is_write: false };
/// Maximum number of problems listed in a report.
const PROBLEMS_MAX: usize = 1000;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli verify                          check all repositories without reading blob contents
  cluster-cli verify --prefix team --deep     verify every byte of team and team/… in every region
  cluster-cli verify --repair                 also repair the bad replicas that are found

Exit codes: 0 no problems, 1 problems found, 3 a member did not respond.")]
pub(crate) struct Verify {
    /// Only check repositories under this prefix
    #[arg(long = "prefix", value_name = "PREFIX", default_value = "/", value_parser = listing::prefix)]
    repo: String,
    /// Read and verify the contents of every replica. This can take a long time
    #[arg(long)]
    deep: bool,
    /// Repair missing and corrupt replicas from other members
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn verify(options: Verify) -> Result<(), Failure> {
    let progress = Progress::stderr();
    let on_progress = |partial: &VerifyResponse, problems: &[Break]| {
        if !options.common.output.json && !problems.is_empty() {
            progress.clear();
            problems.iter().for_each(|problem| outln!("{}", format_problem(problem)));
        }
        progress.show(&counts(partial));
    };
    let report = scan_integrity(&options, on_progress).await?;
    drop(progress);
    if report.repositories == 0 && !options.repo.is_empty() {
        let message = format!("no repository matches {0} or {0}/*", options.repo);
        return Err(Failure::usage(message, "specify a repository name or a prefix of complete path segments"));
    }
    options.common.output.print(&to_json(&report, options.deep), |_| summary(&report, options.deep) + "\n")?;
    if report.unrepairable > 0
        && let Ok(cluster) = options.common.endpoints.cluster().await
        && let Some(restore) = running_restore(&cluster)
    {
        let hint = "the backup may have the missing blobs: run `cluster-cli wait --for synced`, and verify again";
        return Err(Failure::failed(format!("the cluster is still {restore}"), hint));
    }
    check_report(&report, options.repair)?;
    listing::require_current(&options.common.endpoints).await
}

/// The progress of a node that is still copying blobs from a backup.
pub(super) fn running_restore(cluster: &Cluster) -> Option<&str> {
    let mut warnings = cluster.members().filter_map(|entry| entry.node()).flat_map(|node| &node.warnings);
    warnings.find(|warning| warning.code == "restore_running").map(|warning| warning.message.as_str())
}

/// Checks the repositories under `repo` without reading blob contents.
pub(super) async fn scan_prefix(repo: String, common: CommonArgs) -> Result<VerifyResponse, Failure> {
    let options = Verify { repo, deep: false, repair: false, common };
    let progress = Progress::stderr();
    scan_integrity(&options, |partial, _| progress.show(&counts(partial))).await
}

/// For a report of [`scan_prefix`].
pub(super) fn render(report: &VerifyResponse) -> String {
    report.breaks.iter().map(format_problem).chain([summary(report, false)]).map(|line| line + "\n").collect()
}

fn format_problem(problem: &Break) -> String {
    let Break { repository, digest, member, what: message, tags, .. } = problem;
    let member = if member.is_empty() { String::new() } else { format!("{member}: ") };
    let images: Vec<String> = tags.iter().map(|tag| format!("{repository}:{tag}")).collect();
    let used_by = if images.is_empty() { String::new() } else { format!("; affects {}", images.join(", ")) };
    format!("{member}{repository}@{digest}: {message}{used_by}")
}

fn summary(report: &VerifyResponse, is_deep: bool) -> String {
    let result = match report.broken {
        0 if !report.silent.is_empty() => format!("not checked in {}", report.silent_members.join(" and ")),
        0 if is_deep => "intact".to_owned(),
        0 => "nothing is missing".to_owned(),
        broken => format!("{} broken", units::thousands(broken)),
    };
    let limit =
        if is_deep { "" } else { "\nno blob contents were read; to find corruption, run `cluster-cli verify --deep`" };
    format!("{}: {result}{limit}", counts(report))
}

fn counts(report: &VerifyResponse) -> String {
    let partial =
        if report.partial == 0 { String::new() } else { format!(" ({} partial)", units::thousands(report.partial)) };
    format!(
        "{}, {}, {}{partial}, {}, {} in all regions",
        units::count(report.repositories, "repository"),
        units::count(report.tags, "tag"),
        units::count(report.manifests, "manifest"),
        units::count(report.blobs, "blob"),
        units::count(report.copies, "replica"),
    )
}

pub(super) fn check_report(report: &VerifyResponse, repair: bool) -> Result<(), Failure> {
    if report.broken > 0 {
        let message = format!("verification found {}", units::count(report.broken, "problem"));
        let hint = if report.unrepairable >= report.broken {
            "no region has this content: push the affected images again, or see the repairs in `cluster-cli status`"
        } else if report.unrepairable > 0 && !repair {
            "run `cluster-cli verify --repair`, and push the images again that `cluster-cli status` then names"
        } else if repair {
            "blobs with an intact replica are being repaired; rerun `cluster-cli verify` when the backlog is empty"
        } else {
            "run `cluster-cli verify --repair` to re-replicate missing and corrupt blobs"
        };
        return Err(Failure::failed(message, hint));
    }
    if !report.silent.is_empty() {
        let message = format!("could not verify the replicas in {}", report.silent_members.join(" and "));
        let kind = if report.silent == report.silent_members { "regions" } else { "members" };
        let hint = format!("retry when `cluster-cli status` shows that all {kind} are up");
        return Err(Failure::unavailable(message, hint));
    }
    Ok(())
}

pub(super) fn to_json(report: &VerifyResponse, is_deep: bool) -> Json {
    // A problem without a region affects all regions.
    let problem_json = |problem: &Break| Json::of(problem).null_if_default(&["region", "member"]);
    let problems = Vec::from_iter(report.breaks.iter().map(problem_json));
    Json::of(report).omit(&["next"]).with("breaks", problems).with("contents_read", is_deep)
}

/// Merges a page into the report and returns that page's problems.
fn add_page(report: &mut VerifyResponse, page: VerifyResponse) -> Vec<Break> {
    report.revision = page.revision;
    report.repositories += page.repositories;
    report.tags += page.tags;
    report.manifests += page.manifests;
    report.partial += page.partial;
    report.blobs += page.blobs;
    report.copies += page.copies;
    report.broken += page.broken;
    report.unrepairable += page.unrepairable;
    report.silent_members = report.silent_members.iter().chain(&page.silent_members).unique().cloned().collect();
    report.silent = report.silent.iter().chain(&page.silent).unique().cloned().collect();

    let remaining = PROBLEMS_MAX.saturating_sub(report.breaks.len());
    report.breaks.extend(page.breaks.iter().take(remaining).cloned());
    page.breaks
}

/// Runs an integrity check. Calls `on_progress` after each page with the report so far and that page's problems.
async fn scan_integrity(
    options: &Verify,
    mut on_progress: impl FnMut(&VerifyResponse, &[Break]),
) -> Result<VerifyResponse, Failure> {
    let Verify { repo, deep, repair, common } = options;
    let mut request = VerifyRequest { prefix: repo.clone(), deep: *deep, repair: *repair, ..Default::default() };
    let mut report = VerifyResponse::default();
    loop {
        let page = common.endpoints.call(if *deep { BLOB_READ } else { VERIFY }, &request, Client::verify).await?;
        request.after = page.next.clone();
        let problems = add_page(&mut report, page);
        on_progress(&report, &problems);
        if request.after.is_empty() {
            return Ok(report);
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::failure::Exit;

    #[test]
    fn exit_code_reflects_result() {
        let mut report = VerifyResponse { silent: vec!["oslo".to_owned()], ..VerifyResponse::default() };
        assert_eq!(check_report(&report, false).unwrap_err().exit, Exit::Unavailable);
        report.broken = 1;
        assert_eq!(check_report(&report, false).unwrap_err().message, "verification found 1 problem");
        assert_eq!(check_report(&report, false).unwrap_err().exit, Exit::Failed);
        assert_eq!(check_report(&VerifyResponse::default(), false), Ok(()));
    }

    #[test]
    fn report_names_the_member_with_the_bad_or_unchecked_replica() {
        let mut report = VerifyResponse::default();
        let problem = Break { region: "paris".into(), member: "paris-2".into(), ..Default::default() };
        let silent = vec!["paris".to_owned()];
        let silent_members = vec!["paris-3".to_owned()];
        add_page(&mut report, VerifyResponse { breaks: vec![problem], silent, silent_members, ..Default::default() });
        let silent = vec!["oslo".to_owned()];
        add_page(&mut report, VerifyResponse { silent_members: silent.clone(), silent, ..Default::default() });
        let text = render(&report);
        assert!(text.starts_with("paris-2: ") && text.contains("not checked in paris-3 and oslo\n"), "{text}");
    }

    #[test]
    fn only_a_deep_check_calls_replicas_intact() {
        let [shallow, deep] = [false, true].map(|is_deep| summary(&VerifyResponse::default(), is_deep));
        assert!(!shallow.contains("intact") && shallow.contains("verify --deep"), "{shallow}");
        assert!(deep.ends_with(": intact"), "{deep}");
    }
}
