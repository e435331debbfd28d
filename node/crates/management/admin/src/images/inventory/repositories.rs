//! Lists and describes repositories.

use boxed::boxed;
use domain::RepositoryName;
use proto::admin::{
    ListRepositoriesRequest, ListRepositoriesResponse, PullsOnDay, RepositorySummary, ShowRepositoryRequest,
    ShowRepositoryResponse,
};
use runtime::clock;
use state::access::{AccessControl, covers};
use state::view::ContentKind;
use state::{Resource, View};

use super::page::{Page, PageRequest, SortKey, is_match, parse_prefix, parse_query};
use super::query::{self, pull_totals, quota_usage, require_repository, unknown_repository};
use crate::local::inventory_index::cache::Select;
use crate::local::inventory_index::index::{Repository, Selection};
use crate::local::inventory_index::sizes::Sizer;
use crate::parse::parse_repository;
use crate::{Context, Error};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

#[boxed]
pub async fn repositories(
    context: &Context,
    request: ListRepositoriesRequest,
) -> Result<ListRepositoriesResponse, Error> {
    let (prefix, text) = (parse_prefix(&request.prefix)?, parse_query(&request.q)?);
    let page = PageRequest::parse(&request.after, request.limit)?;
    // A client that asks for a second page probably reads them all, which is cheapest with the whole index.
    let select = request.after.is_empty().then(|| select_first_page(prefix.clone(), text.clone(), page.limit));
    let access = context.services().metadata.access()?;
    query::run_on(context, select, move |view, index, visibility| {
        let matches = index.repositories(visibility, &prefix).filter(|(name, _)| is_match(name, &text));
        let Page { items, total, next } = page.select(matches.map(|(name, entry)| (SortKey(0, name, &[]), entry)));
        let mut sizer = Sizer::new(&index, visibility);
        let describe =
            |(key, entry): (SortKey<'_>, _)| summarize(view, &access, &mut sizer, &parse_repository(key.1)?, entry);
        let items = items.into_iter().map(describe).collect::<Result<_, _>>()?;
        Ok(ListRepositoriesResponse { revision: view.revision().0, items, total, next })
    })
    .await
}

/// Lists every repository for the total, and loads those on the first page.
fn select_first_page(prefix: String, text: String, limit: usize) -> Select {
    Box::new(move |view: &View| {
        let mut selection = Selection::default();
        view.scan_content(ContentKind::Repository, None, |name, _| {
            if selection.loaded.len() < limit && covers(&prefix, name.as_str()) && is_match(name.as_str(), &text) {
                selection.loaded.push(name.clone());
            }
            selection.listed.push(name.clone());
        })?;
        Ok(selection)
    })
}

#[boxed]
pub async fn repository(context: &Context, request: ShowRepositoryRequest) -> Result<ShowRepositoryResponse, Error> {
    let select = query::select_repository(&request.repository);
    let access = context.services().metadata.access()?;
    query::run_on(context, select, move |view, index, visibility| {
        let name = require_repository(view, visibility, &request.repository)?;
        let entry = index.repository(&name).ok_or_else(|| unknown_repository(&name))?;
        let unreferenced = entry.blob_entries.iter().filter(|blob| !blob.is_referenced);
        let ((_, policy), (_, placement)) = (view.policy(&name)?, view.placement(&name)?);
        let regions =
            view.regions()?.into_iter().filter(|region| !region.is_witness() && placement.includes(region.id));
        let quotas = view.quotas_of(&name)?;
        Ok(ShowRepositoryResponse {
            description: view.description(&name)?.map(|row| row.text).unwrap_or_default(),
            revision: view.revision().0,
            repository: Some(summarize(view, &access, &mut Sizer::new(&index, visibility), &name, entry)?),
            unreferenced_bytes: unreferenced.map(|blob| index.blobs.get(blob.slot).bytes).sum(),
            quotas: quotas.iter().flat_map(|(prefix, row)| quota_usage(visibility, prefix, row)).collect(),
            regions: regions.map(|region| region.name.to_string()).collect(),
            durability: policy.durability.to_string(),
            immutable_tags: view.deletion_rules(name.as_str())?.immutable.to_vec(),
            daily_pulls: daily_pulls(view, &name)?,
            counting_since_ms: view.pulls_counted_since()?.unwrap_or(0),
            trash_bytes: visibility.trash_usage(view, &name)?.bytes,
            etag: view.resource_version(&Resource::Repository(name))?.map(|version| version.to_string()),
        })
    })
    .await
}

fn summarize<'a>(
    view: &View,
    access: &AccessControl,
    sizer: &mut Sizer<'a>,
    name: &RepositoryName,
    entry: &'a Repository,
) -> Result<RepositorySummary, Error> {
    Ok(RepositorySummary {
        name: name.to_string(),
        tags: entry.tags.len() as u64,
        manifests: entry.manifests.len() as u64,
        size: Some(sizer.measure([entry]).0),
        pushed_at_ms: entry.pushed_at_ms(),
        pulls: Some(pull_totals(view.repository_pulls(name)?.total())),
        public: access.is_public(name.as_str()),
    })
}

fn daily_pulls(view: &View, name: &RepositoryName) -> Result<Vec<PullsOnDay>, Error> {
    let now_ms = clock::wall_ms();
    let counts = view.repository_pulls(name)?.daily(now_ms);
    let first_day = (now_ms / DAY_MS + 1).saturating_sub(counts.len() as u64);
    let days = (first_day..).zip(counts).filter(|(_, pulls)| *pulls > 0);
    Ok(days.map(|(day, pulls)| PullsOnDay { day_ms: day * DAY_MS, pulls }).collect())
}
