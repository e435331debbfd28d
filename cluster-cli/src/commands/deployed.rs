//! `deployed`: reports the images that a cluster runs, and manages the reporters.

mod api_server;
mod kubernetes;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use domain::encoding;
use domain::site::parse_site_name;
use domain::text::escape;
use proto::admin::{
    ImageNames, ListDeploymentsRequest, ListDeploymentsResponse, ListReportersRequest, ListReportersResponse,
    RemoveReporterRequest, ReportDeploymentsRequest, ReportDeploymentsResponse, ReportedKind,
};
use workloads::Images;

use self::api_server::InCluster;
use self::kubernetes::Workloads;
use crate::client::CallOptions;
use crate::commands::listing::{self, ListOptions};
use crate::failure::describe_io_error;
use crate::output::table::Style;
use crate::output::{Cell, table, units, warn};
use crate::{Client, CommonArgs, Failure, WRITE};

/// The objects of about 150,000 pods.
const FILE_KIB_MAX: u64 = 2 << 20;
/// Each request works for ten seconds.
const REQUESTS_MAX: usize = 100;
/// The names without a match that the output shows.
const SKIPPED_SHOWN_MAX: usize = 5;

#[derive(Debug, Subcommand)]
pub(crate) enum DeployedCommand {
    /// Replace the list of images that a cluster runs
    Report(DeployedReport),
    /// List the reporters, or the images of one
    List {
        /// List the images of this reporter
        #[arg(value_name = "[ACCOUNT/]NAME")]
        reporter: Option<String>,
        #[command(flatten)]
        list: ListOptions,
    },
    /// Remove a reporter. Its images lose their protection immediately
    Remove {
        /// The reporter. The account is needed if several have a reporter of that name
        #[arg(value_name = "[ACCOUNT/]NAME")]
        reporter: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("input").required(true), after_help = "\
Examples:
  kubectl get all -A -o json | cluster-cli deployed report prod-eu -f -
  docker ps -aq | xargs docker inspect | cluster-cli deployed report build-host -f -

No rule deletes an image that the input identifies by a digest, or by a repository and a tag at any host. One that
leaves the list stays protected for 7 more days. A report that matches no image fails.")]
pub(crate) struct DeployedReport {
    /// Name of the reporter, such as the name of the cluster
    #[arg(value_parser = reporter_name)]
    name: String,
    /// Objects as JSON or YAML, or names, digests and ids of images; - is standard input (repeatable)
    #[arg(short, long, value_name = "FILE", group = "input")]
    file: Vec<PathBuf>,
    /// Read every kind that the service account may list, in the Kubernetes cluster in which this command runs
    #[arg(long, group = "input")]
    in_cluster: bool,
    /// Another address of this registry. A name with it means only the repository of that name (repeatable)
    #[arg(long = "host", value_name = "HOST[:PORT]")]
    hosts: Vec<String>,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: DeployedCommand) -> Result<(), Failure> {
    match command {
        DeployedCommand::Report(options) => report(options).await,
        DeployedCommand::List { reporter: None, list } => {
            list.print(|after, limit| ListReportersRequest { after, limit }, Client::list_reporters, render_reporters)
                .await
        }
        DeployedCommand::List { reporter: Some(reporter), list } => {
            let request = |after, limit| ListDeploymentsRequest { reporter: reporter.clone(), after, limit };
            list.print(request, Client::list_deployments, render_images).await
        }
        DeployedCommand::Remove { reporter, common } => {
            let request = RemoveReporterRequest { reporter };
            for _ in 0..REQUESTS_MAX {
                let removed = common.endpoints.call(WRITE, &request, Client::remove_reporter).await?;
                if removed.remaining == 0 {
                    return common.output.print(&removed, |_| format!("reporter {} removed\n", removed.reporter));
                }
            }
            Err(unfinished())
        }
    }
}

fn reporter_name(text: &str) -> Result<String, String> {
    parse_site_name(text).map_err(|problem| problem.replacen("site", "reporter", 1))
}

fn unfinished() -> Failure {
    Failure::unavailable("only a part of the change is made, because the cluster is slow", "run the command again")
}

async fn report(options: DeployedReport) -> Result<(), Failure> {
    let DeployedReport { name, file, in_cluster, hosts, dry_run, common } = options;
    let workloads =
        if in_cluster { kubernetes::read_workloads(&InCluster::open()?).await? } else { Workloads::default() };
    warn(&workloads.warnings);
    let mut images = Images::new();
    for path in &file {
        images.extend(read_file(path)?);
    }
    let request = ReportDeploymentsRequest { name, hosts, dry_run, ..combine(images, workloads) };
    if request.images.is_empty() {
        let message = "no object that the service account may list names an image; nothing was changed";
        return Err(Failure::failed(message, "check the service account's ClusterRole"));
    }
    // A busy node gets a millisecond more to look up each name.
    let deadline = WRITE.deadline + Duration::from_millis(request.images.len() as u64);
    let call = CallOptions { deadline, ..WRITE };
    let mut response = common.endpoints.call(call, &request, Client::report_deployments).await?;
    for _ in 0..REQUESTS_MAX {
        if response.remaining == 0 {
            warn(&response.warnings);
            common.output.print(&response, |_| render_report(&response, dry_run))?;
            return require_permission(&response).and_then(|()| require_kinds(&response));
        }
        let next = common.endpoints.call(call, &request, Client::report_deployments).await?;
        (response.revision, response.remaining) = (next.revision, next.remaining);
    }
    Err(unfinished())
}

/// The names of a request, and the kinds in which they were found.
fn combine(mut images: Images, workloads: Workloads) -> ReportDeploymentsRequest {
    images.extend(workloads.listed.values().flatten().cloned());
    let images = Vec::from_iter(images);
    let position = |name: &String| u32::try_from(images.binary_search(name).ok()?).ok();
    let describe =
        |(kind, names): (String, Images)| ReportedKind { kind, images: names.iter().filter_map(position).collect() };
    let kinds = workloads.listed.into_iter().map(describe).collect();
    let unlisted_kinds = workloads.unlisted.into_iter().collect();
    ReportDeploymentsRequest { images, kinds, unlisted_kinds, ..ReportDeploymentsRequest::default() }
}

fn require_permission(response: &ReportDeploymentsResponse) -> Result<(), Failure> {
    let Some(first) = response.denied.iter().flat_map(|denied| &denied.names).next() else { return Ok(()) };
    let (account, _) = response.reporter.rsplit_once('/').unwrap_or_default();
    Err(Failure::failed(
        format!("the account may no longer report {first}, so newly deployed images there are not protected"),
        format!("ask an admin of the namespace to run `cluster-cli grant {account} report {first}`"),
    ))
}

fn require_kinds(response: &ReportDeploymentsResponse) -> Result<(), Failure> {
    let Some(first) = response.missed_kinds.first() else { return Ok(()) };
    Err(Failure::failed(
        format!("the report is incomplete, because {} could not be listed", escape(first)),
        "add the kinds in the warnings to the service account's ClusterRole, or check the API server",
    ))
}

fn read_file(path: &Path) -> Result<Images, Failure> {
    let (name, text) = match path.to_str() {
        Some("-") => {
            let _pause = spinner::pause_for_input();
            ("standard input".to_owned(), encoding::read_text(std::io::stdin(), FILE_KIB_MAX))
        }
        _ => (path.display().to_string(), File::open(path).and_then(|file| encoding::read_text(file, FILE_KIB_MAX))),
    };
    let images = text.map_err(|error| describe_io_error(&error)).and_then(|text| workloads::parse(&text));
    let hint = "pass the complete output of `kubectl get … -o json`, or one image name on each line";
    images.map_err(|problem| Failure::usage(format!("cannot read {name}: {problem}; nothing was changed"), hint))
}

fn render_report(response: &ReportDeploymentsResponse, is_dry_run: bool) -> String {
    let section = |title: &str, names: &Option<ImageNames>, shown_max: usize| {
        let Some(ImageNames { count, names }) = names.as_ref().filter(|names| names.count > 0) else {
            return String::new();
        };
        let shown = &names[..names.len().min(shown_max)];
        let mut lines = Vec::from_iter(shown.iter().map(|name| format!("  {}\n", escape(name))));
        if let more @ 1.. = count - shown.len() as u64 {
            lines.push(format!("  and {} more\n", units::thousands(more)));
        }
        format!("{title} ({}):\n{}", units::thousands(*count), lines.concat())
    };
    let [added, released] = [response.added, response.released].map(units::thousands);
    let action = if is_dry_run { "Would update" } else { "Updated" };
    [
        section("Protected", &response.protected, usize::MAX),
        section("In the trash", &response.trashed, usize::MAX),
        section("Kept, but no longer yours to report", &response.denied, usize::MAX),
        section("Not found, or not yours to report", &response.not_found, usize::MAX),
        section("Not image names", &response.invalid, usize::MAX),
        section("Skipped, of other registries", &response.skipped, SKIPPED_SHOWN_MAX),
        format!("{action} the list of {}: {added} added, {released} kept for 7 more days.\n", response.reporter),
    ]
    .concat()
}

fn render_reporters(response: &ListReportersResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        let state = match (item.silent, item.problem.as_str()) {
            (true, _) => Cell::styled("silent", Style::Warn),
            (false, "") => Cell::styled("reporting", Style::Good),
            (false, problem) => Cell::styled(problem, Style::Warn),
        };
        vec![Cell::from(&item.reporter), state, listing::number(item.images), listing::time(item.reported_at_ms).into()]
    });
    let empty = "no cluster reports its images; see docs/operating/deployed-images.md";
    table::render_or(empty, &["REPORTER", "STATE", "IMAGES", "LAST REPORT (UTC)"], rows, colour)
}

fn render_images(response: &ListDeploymentsResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        let state = item.protected_for_ms.map(|ms| format!("protected for {}", units::duration_ms(ms)));
        let cells = vec![Cell::from(&item.image), state.as_deref().unwrap_or("deployed").into()];
        (cells, listing::block_note(&item.blocked, item.partly_blocked))
    });
    listing::table_with_notes("the reporter lists no image of this registry", &["IMAGE", "STATE"], rows, colour)
}
