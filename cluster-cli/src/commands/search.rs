//! `search`: finds repositories, tags, manifests and blobs.

use clap::Args;
use proto::admin::{SearchRequest, SearchResponse, SearchResult};

use super::listing::{self, ListOptions};
use crate::{Client, Failure};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli search api              repositories and tags that contain `api`
  cluster-cli search api:v1           tags that contain `v1`, in repositories that contain `api`
  cluster-cli search sha256:3f00ab    the repositories that have this manifest or layer")]
pub(crate) struct Search {
    /// Part of a repository name or tag, or the start of a digest
    text: String,
    /// Only this repository and those under it
    #[arg(long, value_name = "PREFIX", value_parser = listing::prefix)]
    prefix: Option<String>,
    /// Only results of this kind
    #[arg(long, value_name = "KIND", value_parser = ["repository", "tag", "manifest", "blob"])]
    kind: Option<String>,
    #[command(flatten)]
    list: ListOptions,
}

pub(crate) async fn search(Search { text, prefix, kind, list }: Search) -> Result<(), Failure> {
    let (prefix, kind) = (prefix.unwrap_or_default(), kind.unwrap_or_default());
    let request =
        |after, limit| SearchRequest { q: text.clone(), prefix: prefix.clone(), kind: kind.clone(), after, limit };
    list.print(request, Client::search, render).await
}

fn render(response: &SearchResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|item| {
        let SearchResult { kind, repository, tag, digest, pushed_at_ms, .. } = item;
        let name = match (tag, digest) {
            (Some(tag), _) => format!("{repository}:{tag}"),
            (None, Some(digest)) => format!("{repository}@{digest}"),
            (None, None) => repository.clone(),
        };
        let cells = vec![kind.into(), listing::time(*pushed_at_ms).into(), name.into()];
        (cells, listing::block_note(&item.blocked, item.partly_blocked))
    });
    listing::table_with_notes("Nothing matches.", &["KIND", "PUSHED", "NAME"], rows, colour)
}
