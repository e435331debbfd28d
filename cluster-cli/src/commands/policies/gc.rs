//! `gc`: runs retention and garbage collection, previews a run, and lists past deletions.

pub(crate) mod retention;

use clap::Subcommand;
use proto::admin::{RemovalsRequest, RemovalsResponse, Removed, RemovedKind, RunGcRequest, RunGcResponse};

use self::retention::{preview_json, preview_retention, render_preview};
use crate::commands::listing;
use crate::output::{Cell, Json, table, units};
use crate::{Client, CommonArgs, Endpoints, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum GcCommand {
    /// Run retention and garbage collection now. The grace period still applies
    Run(CommonArgs),
    /// Show which tags and manifests the retention rules would delete now
    #[command(after_help = "\
Examples:
  cluster-cli gc preview                 preview all repositories
  cluster-cli gc preview team --json

Retention runs automatically at least every 10 minutes. Unreferenced blobs are deleted after their grace period.")]
    Preview {
        /// Repository prefix (complete path components), or / for all repositories
        #[arg(value_name = "PREFIX", default_value = "/", value_parser = listing::prefix)]
        prefix: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show what retention and garbage collection deleted, newest first
    #[command(after_help = "\
Examples:
  cluster-cli gc report team/api
  cluster-cli gc report --limit 1000 --json

The report covers the latest 1,000 deletion batches. You can restore a deleted tag with `cluster-cli tags rollback` as
long as its manifest exists.")]
    Report {
        /// Repository prefix (complete path components), or / for all repositories
        #[arg(value_name = "PREFIX", default_value = "/", value_parser = listing::prefix)]
        prefix: String,
        /// Maximum number of entries to show
        #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        #[command(flatten)]
        common: CommonArgs,
    },
}

pub(crate) async fn run(command: GcCommand) -> Result<(), Failure> {
    match command {
        GcCommand::Run(options) => collect(options).await,
        GcCommand::Preview { prefix, common } => preview(prefix, common).await,
        GcCommand::Report { prefix, limit, common } => report(prefix, limit, common).await,
    }
}

async fn collect(options: CommonArgs) -> Result<(), Failure> {
    let result = options.endpoints.call(WRITE, &RunGcRequest {}, Client::run_gc).await?;
    options.output.print(&result, |_| describe_run(&result))
}

fn describe_run(result: &RunGcResponse) -> String {
    let mut text = format!(
        "deleted {}, {} and {} ({}); unlinked {} from repositories\n\
         unreferenced blobs are kept for the grace period of {}\n",
        units::count(result.tags, "tag"),
        units::count(result.manifests, "manifest"),
        units::count(result.blobs, "blob"),
        units::bytes(result.bytes),
        units::count(result.links, "blob"),
        units::duration_ms(result.gc_grace_ms)
    );
    if result.running {
        text += "the run continues in the background; see `cluster-cli gc report`\n";
    }
    text
}

pub(crate) fn describe_next_run(next_retention_ms: Option<u64>) -> String {
    match next_retention_ms {
        None => "next retention run: unknown (the leader did not report it)".to_owned(),
        Some(0) => "next retention run: in progress".to_owned(),
        Some(ms) => format!("next retention run: in {}", units::duration_ms(ms)),
    }
}

async fn preview(prefix: String, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let preview = preview_retention(&endpoints, &prefix).await?;
    output.print(&preview_json(&preview), |_| {
        render_preview(&preview) + &describe_next_run(preview.next_retention_ms) + "\n"
    })
}

async fn report(prefix: String, limit: u32, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let all = fetch_deletions(&endpoints, &prefix, limit as usize).await?;
    output.print_each(all.removed.iter().map(deletion_json), |colour| {
        deletions_table(&all.removed, colour) + &describe_next_run(all.next_retention_ms) + "\n"
    })
}

fn deletions_table(deletions: &[Removed], colour: bool) -> String {
    const EVICTED: &str = "evicted by a size limit or from a cache";
    let row = |deletion: &Removed| {
        let Removed { revision, at_ms, repository, tag, digest, bytes, evicted, .. } = deletion;
        let (item, reason) = match deletion.kind() {
            RemovedKind::Tag if *evicted => (format!("{repository}:{tag}"), EVICTED),
            RemovedKind::Manifest if *evicted => (repository.clone(), EVICTED),
            RemovedKind::Tag => (format!("{repository}:{tag}"), "tag expired, or no rule kept it"),
            RemovedKind::Manifest => (repository.clone(), "unreferenced manifest"),
            RemovedKind::Link => (repository.clone(), "blob not used by any manifest"),
            _ => (units::bytes(*bytes), "blob not in any repository"),
        };
        let revision = Cell::number(revision.to_string());
        vec![revision, units::timestamp(*at_ms).into(), item.into(), reason.into(), digest.clone().into()]
    };
    let empty = "garbage collection has not deleted anything yet";
    table::render_or(empty, &["REVISION", "TIME", "ITEM", "REASON", "DIGEST"], deletions.iter().map(row), colour)
}

fn deletion_json(removed: &Removed) -> Json {
    let kind = match removed.kind() {
        RemovedKind::Tag => "tag",
        RemovedKind::Manifest => "manifest",
        RemovedKind::Link => "link",
        RemovedKind::Blob => "blob",
        RemovedKind::Unspecified => "something newer",
    };
    Json::of(removed).with("kind", kind).omit_if_default(&["repository", "tag"])
}

/// Returns up to `limit` deletions under a prefix, newest first, and the time until the next retention run.
async fn fetch_deletions(endpoints: &Endpoints, prefix: &str, limit: usize) -> Result<RemovalsResponse, Failure> {
    let mut request = RemovalsRequest { prefix: prefix.to_owned(), before: 0 };
    let mut all = RemovalsResponse::default();
    loop {
        let page = endpoints.call(READ, &request, Client::removals).await?;
        all.next_retention_ms = all.next_retention_ms.or(page.next_retention_ms);
        all.removed.extend(page.removed);
        if page.next == 0 || all.removed.len() >= limit {
            all.removed.truncate(limit);
            return Ok(all);
        }
        request.before = page.next;
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn report_lists_deletions_with_reasons() {
        let deletion = |kind: RemovedKind, repository: &str, tag: &str| Removed {
            revision: 12,
            at_ms: 1_763_757_296_000,
            kind: kind.into(),
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            digest: "sha256:ab".to_owned(),
            bytes: 2_000,
            evicted: false,
        };
        let expected = "
  REVISION  TIME                 ITEM         REASON                           DIGEST
        12  2025-11-21 20:34:56  team/api:v1  tag expired, or no rule kept it  sha256:ab
        12  2025-11-21 20:34:56  2.00 kB      blob not in any repository       sha256:ab
";
        let all = [deletion(RemovedKind::Tag, "team/api", "v1"), deletion(RemovedKind::Blob, "", "")];
        assert_eq!(String::from("\n") + &deletions_table(&all, false), expected);
    }

    #[test]
    fn run_reports_deletions_and_whether_it_continues() {
        let result = RunGcResponse { tags: 2, manifests: 1, links: 4, blobs: 3, bytes: 500, ..Default::default() };
        let text = describe_run(&result);
        assert!(text.starts_with("deleted 2 tags, 1 manifest and 3 blobs (500 B); unlinked 4 blobs"), "{text}");
        assert!(!text.contains("continues"));
        assert!(describe_run(&RunGcResponse { running: true, ..result }).contains("continues"));
    }

    #[test]
    fn next_run_is_scheduled_in_progress_or_unknown() {
        assert_eq!(describe_next_run(Some(180_000)), "next retention run: in 3 min");
        assert!(describe_next_run(Some(0)).contains("in progress") && describe_next_run(None).contains("unknown"));
    }
}
