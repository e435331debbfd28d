//! `repo list`, `repo show` and `repo describe`: repositories with their sizes, quotas, pulls and descriptions.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use domain::RepositoryName;
use proto::admin::{
    ListRepositoriesRequest, ListRepositoriesResponse, RepositorySummary, SetDescriptionRequest, ShowRepositoryRequest,
    ShowRepositoryResponse,
};

use super::delete;
use super::image::section;
use super::listing::{self, ListOptions, QUERY, bytes, describe_quota, describe_size, number, time};
use crate::options::read_text;
use crate::output::{table, units};
use crate::value_parsers::repository;
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum RepoCommand {
    /// List repositories with their sizes
    #[command(after_help = "\
Examples:
  cluster-cli repo list
  cluster-cli repo list team --filter api --json

SIZE counts each layer once. SHARED is the part that other repositories also have.")]
    List {
        /// Only this repository and those under it
        #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
        prefix: Option<String>,
        /// Only names that contain this text
        #[arg(long, value_name = "TEXT")]
        filter: Option<String>,
        #[command(flatten)]
        list: ListOptions,
    },
    /// Show a repository's size, quotas, placement and pulls
    #[command(after_help = "\
Examples:
  cluster-cli repo show team/api")]
    Show {
        /// Repository name
        #[arg(value_name = "REPOSITORY", value_parser = repository)]
        repository: RepositoryName,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Set or remove a repository's description
    Describe(RepoDescribe),
    /// Delete a repository with all of its images
    Delete(delete::RepositoryArgs),
    /// Explain how to rename a repository
    Rename {
        /// The old and the new name. Both are ignored
        #[arg(value_name = "NAME", allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("description").required(true), after_help = "\
Examples:
  cluster-cli repo describe team/api --text 'The payments API'
  cluster-cli repo describe team/api --file README.md

A description is Markdown of up to 16 KiB. `docker search` shows its first line.")]
pub(crate) struct RepoDescribe {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    /// The description
    #[arg(long, value_name = "MARKDOWN", group = "description")]
    text: Option<String>,
    /// Read the description from this file
    #[arg(long, value_name = "FILE", group = "description")]
    file: Option<PathBuf>,
    /// Remove the description
    #[arg(long, group = "description")]
    clear: bool,
    #[command(flatten)]
    common: CommonArgs,
}

async fn describe(RepoDescribe { repository, text, file, clear, common }: RepoDescribe) -> Result<(), Failure> {
    let description = file.as_deref().map(read_text).transpose()?.or(text).unwrap_or_default();
    // An empty text usually comes from a failed step of a script.
    if description.trim().is_empty() && !clear {
        return Err(Failure::usage("the description is empty", "to remove the description, use --clear"));
    }
    let request = SetDescriptionRequest { repository: repository.to_string(), description };
    let response = common.endpoints.call(WRITE, &request, Client::set_description).await?;
    let effect = if clear { "removed" } else { "set" };
    let revision = units::thousands(response.revision);
    common.output.print(&response, |_| format!("{repository}: description {effect} at revision {revision}\n"))
}

pub(crate) async fn run(command: RepoCommand) -> Result<(), Failure> {
    match command {
        RepoCommand::Rename { .. } => Err(Failure::usage(
            "a repository cannot be renamed in one step; nothing was changed",
            "copy it with `export` and `import start --map`, as docs/operating/migration.md#renaming-a-repository shows",
        )),
        RepoCommand::Delete(options) => delete::repository(options).await,
        RepoCommand::Describe(options) => describe(options).await,
        RepoCommand::List { prefix, filter, list } => {
            let (prefix, q) = (prefix.unwrap_or_default(), filter.unwrap_or_default());
            let request = |after, limit| ListRepositoriesRequest { prefix: prefix.clone(), q: q.clone(), after, limit };
            list.print(request, Client::list_repositories, render_list).await
        }
        RepoCommand::Show { repository, common } => {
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
        let access = if item.public { "public" } else { "private" }.into();
        vec![name, number(item.tags), bytes(size.bytes), bytes(size.shared_bytes), number(pulls), pushed, access]
    });
    let heading = ["REPOSITORY", "TAGS", "SIZE", "SHARED", "PULLS", "LAST PUSH", "ACCESS"];
    table::render_or("No repositories found.", &heading, rows, colour)
}

fn render(response: &ShowRepositoryResponse) -> String {
    let RepositorySummary { name, tags, manifests, size, pushed_at_ms, pulls, public } =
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
        ("Access", if public { "public: readable without a login" } else { "" }.to_owned()),
        ("Regions", response.regions.join(", ")),
        ("Durability", response.durability.clone()),
        ("Immutable", response.immutable_tags.join(", ")),
    ];
    for quota in &response.quotas {
        let scope = if quota.prefix.is_empty() { "all repositories" } else { &quota.prefix };
        facts.push(("Quota", format!("{} for {scope}", describe_quota(quota))));
    }
    let heading = format!("{name} · revision {}", units::thousands(response.revision));
    format!("{heading}\n\n{}{}", listing::facts(&facts), section("DESCRIPTION", response.description.lines()))
}
