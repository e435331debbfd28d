//! `tags list`: the tags of a repository, with their images.

use clap::Args;
use domain::RepositoryName;
use proto::admin::{ListTagsRequest, ListTagsResponse, TagSummary};

use crate::client::Client;
use crate::commands::listing::{self, ListOptions};
use crate::failure::Failure;
use crate::value_parsers::repository;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags list team/api
  cluster-cli tags list team/api --sort pushed --limit 10")]
pub(crate) struct TagsList {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    /// Only tags that contain this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Order of the tags. `pushed` lists the newest first
    #[arg(long, value_name = "ORDER", value_parser = ["name", "pushed"], default_value = "name")]
    sort: String,
    #[command(flatten)]
    list: ListOptions,
}

pub(super) async fn list(TagsList { repository, filter, sort, list }: TagsList) -> Result<(), Failure> {
    let (repository, q) = (repository.to_string(), filter.unwrap_or_default());
    let first = ListTagsRequest { repository, q, sort, ..ListTagsRequest::default() };
    list.print(|after, limit| ListTagsRequest { after, limit, ..first.clone() }, Client::list_tags, render).await
}

fn render(response: &ListTagsResponse, colour: bool) -> String {
    let rows = response.items.iter().cloned().map(|TagSummary { name, pushed, image, .. }| {
        let (pushed, image) = (pushed.unwrap_or_default(), image.unwrap_or_default());
        let first = [name, format!("{:.19}", image.digest), listing::time(pushed.at_ms), pushed.actor];
        first.into_iter().map(Into::into).chain(listing::image_cells(&image)).collect()
    });
    let heading = ["TAG", "DIGEST", "PUSHED", "BY", "CONTENT", "SIZE", "PULLS", "REPLICATION"];
    listing::table_or("No tags found.", &heading, rows, colour)
}
