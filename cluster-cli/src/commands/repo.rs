//! `repo list` and `repo show`: repositories with their sizes, quotas and pulls.

use clap::{Args, Subcommand};
use domain::RepositoryName;
use proto::admin::{
    ListRepositoriesRequest, ListRepositoriesResponse, RepositorySummary, ShowRepositoryRequest, ShowRepositoryResponse,
};

use super::delete;
use super::listing::{self, ListOptions, QUERY, bytes, describe_quota, describe_size, number, time};
use crate::client::Client;
use crate::failure::Failure;
use crate::options::CommonArgs;
use crate::output::units;
use crate::value_parsers::repository;

#[derive(Debug, Subcommand)]
pub(crate) enum RepoCommand {
    /// List repositories with their sizes
    List(RepoList),
    /// Show a repository's size, quotas, placement and pulls
    Show(RepoShow),
    /// Delete a repository with all of its images
    Delete(delete::RepositoryArgs),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli repo list
  cluster-cli repo list team --filter api --json

SIZE counts each layer once. SHARED is the part that other repositories also have.")]
pub(crate) struct RepoList {
    /// Only this repository and those under it
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: Option<String>,
    /// Only names that contain this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    #[command(flatten)]
    list: ListOptions,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli repo show team/api")]
pub(crate) struct RepoShow {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: RepoCommand) -> Result<(), Failure> {
    match command {
        RepoCommand::Delete(options) => delete::repository(options).await,
        RepoCommand::List(RepoList { prefix, filter, list }) => {
            let (prefix, q) = (prefix.unwrap_or_default(), filter.unwrap_or_default());
            let request = |after, limit| ListRepositoriesRequest { prefix: prefix.clone(), q: q.clone(), after, limit };
            list.print(request, Client::list_repositories, render_list).await
        }
        RepoCommand::Show(RepoShow { repository, common }) => {
            let request = ShowRepositoryRequest { repository: repository.to_string() };
            let response = common.endpoints.call(QUERY, &request, Client::show_repository).await?;
            listing::warn_if_stale(&common.endpoints).await;
            common.output.print(&response, |_| render(&response))
        }
    }
}

fn render_list(response: &ListRepositoriesResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        let (size, pulls) = (item.size.unwrap_or_default(), item.pulls.unwrap_or_default().pulls);
        let (name, pushed) = (item.name.clone().into(), time(item.pushed_at_ms).into());
        vec![name, number(item.tags), bytes(size.bytes), bytes(size.shared_bytes), number(pulls), pushed]
    });
    let heading = ["REPOSITORY", "TAGS", "SIZE", "SHARED", "PULLS", "LAST PUSH"];
    listing::table_or("No repositories found.", &heading, rows, colour)
}

fn render(response: &ShowRepositoryResponse) -> String {
    let RepositorySummary { name, tags, manifests, size, pushed_at_ms, pulls } =
        response.repository.clone().unwrap_or_default();
    let unless_zero = |count, note| if count == 0 { String::new() } else { format!("{}, {note}", units::bytes(count)) };
    let (pulls, recent) = (pulls.unwrap_or_default(), response.daily_pulls.iter().map(|day| day.pulls).sum());
    let mut facts = vec![
        ("Content", format!("{}, {}", units::count(tags, "tag"), units::count(manifests, "manifest"))),
        ("Size", describe_size(size)),
        ("Unreferenced", unless_zero(response.unreferenced_bytes, "part of the size until garbage collection")),
        ("Trash", unless_zero(response.trash_bytes, "not part of the size")),
        ("Last push", time(pushed_at_ms)),
        (
            "Pulls",
            format!("{}, of which {} in the last 30 days", units::thousands(pulls.pulls), units::thousands(recent)),
        ),
        ("Last use", time(pulls.last_used_at_ms)),
        ("Regions", response.regions.join(", ")),
        ("Durability", response.durability.clone()),
        ("Immutable", response.immutable_tags.join(", ")),
    ];
    for quota in &response.quotas {
        let scope = if quota.prefix.is_empty() { "all repositories" } else { &quota.prefix };
        facts.push(("Quota", format!("{} for {scope}", describe_quota(quota))));
    }
    format!("{name} · revision {}\n\n{}", units::thousands(response.revision), listing::facts(&facts))
}
