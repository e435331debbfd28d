//! `tags list`: the tags of a repository, with their images.

use clap::Args;
use domain::RepositoryName;
use proto::admin::{ListTagsRequest, ListTagsResponse, TagSummary};

use crate::commands::listing::{self, ListOptions};
use crate::output::Cell;
use crate::value_parsers::repository;
use crate::{Client, Failure};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags list team/api
  cluster-cli tags list team/api --sort pushed --limit 10
  cluster-cli tags list team/api --sort version --hide-signatures")]
pub(crate) struct TagsList {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    /// Only tags that contain this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Order of the tags. `pushed` lists the newest first, and `version` lists v1.10 after v1.8
    #[arg(long, value_name = "ORDER", value_parser = ["name", "pushed", "version"], default_value = "name")]
    sort: String,
    /// Leave out the tags that only attach signatures, attestations or SBOMs to an image
    #[arg(long)]
    hide_signatures: bool,
    #[command(flatten)]
    list: ListOptions,
}

pub(super) async fn list(
    TagsList { repository, filter, sort, hide_signatures, list }: TagsList,
) -> Result<(), Failure> {
    let (repository, q) = (repository.to_string(), filter.unwrap_or_default());
    let first =
        ListTagsRequest { repository, q, sort, fold_attachments: hide_signatures, ..ListTagsRequest::default() };
    list.print(|after, limit| ListTagsRequest { after, limit, ..first.clone() }, Client::list_tags, render).await
}

fn render(response: &ListTagsResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|tag| {
        let pushed = tag.pushed.clone().unwrap_or_default();
        let image = tag.image.clone().unwrap_or_default();
        let actor = domain::actor::label(&pushed.actor, &pushed.actor_type);
        let first = [tag.name.clone(), format!("{:.19}", image.digest), listing::time(pushed.at_ms), actor];
        let cells = first.into_iter().map(Cell::from).chain(listing::image_cells(&image));
        (cells.chain([Cell::from(expiry(tag))]).collect(), listing::image_note(&image))
    });
    let heading = ["TAG", "DIGEST", "PUSHED", "BY", "CONTENT", "SIZE", "PULLS", "REPLICATION", "EXPIRES"];
    listing::table_with_notes("No tags found.", &heading, rows, colour)
}

fn expiry(tag: &TagSummary) -> String {
    match tag.expiry.as_str() {
        _ if tag.immutable => "immutable".to_owned(),
        "due" | "when_displaced" | "unknown" => tag.expiry.replace('_', " "),
        _ => listing::time(tag.expires_at_ms.unwrap_or(0)),
    }
}
