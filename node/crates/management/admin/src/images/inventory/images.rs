//! Lists the tags and the manifests of a repository.

use std::collections::HashMap;

use boxed::boxed;
use domain::{Digest, RepositoryName, Tag};
use itertools::Itertools as _;
use proto::admin::{
    ImageSummary, ListImagesRequest, ListImagesResponse, ListTagsRequest, ListTagsResponse, TagSummary,
};
use state::View;

use super::page::{Page, PageRequest, SortKey, check_choice, is_match, parse_query};
use super::query::{self, require_repository};
use super::summary::{LISTED_TAGS_MAX, Summarizer};
use super::{folding, version_order};
use crate::images::deployments;
use crate::images::tags::describe_expiry;
use crate::local::inventory_index::index::{Repository, TagEntry};
use crate::local::inventory_index::tag_window::{TagQuery, TagWindow, WINDOW_PAGES};
use crate::{Context, Error};

/// A larger image is listed without its size.
const IMAGE_READS_MAX: u64 = 10_000;
/// A page of very large images ends early.
const PAGE_READS_MAX: u64 = 200_000;

/// The values of `sort` for tags.
pub const TAG_ORDERS: [&str; 3] = ["name", "pushed", "version"];

#[boxed]
pub async fn tags(context: &Context, request: ListTagsRequest) -> Result<ListTagsResponse, Error> {
    check_choice("sort", &request.sort, &TAG_ORDERS)?;
    let text = parse_query(domain::image_name::split(&request.q).1.unwrap_or(&request.q))?;
    let tag_query = TagQuery { order: request.sort.clone(), text, folds_attachments: request.fold_attachments };
    let page = PageRequest::parse(&request.after, request.limit)?;
    let services = context.services();
    let conditions = services.availability.conditions();
    let name = request.repository.clone();
    let listing = query::run_with_bundles(context, &name, query::names_in, move |view, index, visibility, bundles| {
        let name = require_repository(view, visibility, &request.repository)?;
        let window = match index.repository(&name) {
            Some(repository) => select_page(view, (&name, repository), &tag_query, (&request.after, &page))?,
            None => TagWindow::default(),
        };
        let TagWindow { tags: selected, next, total, folded, .. } = window;
        let mut response = ListTagsResponse { revision: view.revision().0, next, total, folded, ..Default::default() };
        drop(index);
        let mut summarizer = Summarizer::new(view, &conditions, &name, bundles, visibility)?;
        describe_tags(&mut summarizer, selected, &mut response)?;
        Ok((response, summarizer.configs))
    });
    let (mut response, configs) = listing.await?;
    let platforms = services.inventory.platforms.resolve(&services.blobs, &services.replication, configs).await;
    for image in response.items.iter_mut().flat_map(|tag| &mut tag.image) {
        image.platforms.extend(platforms.get(&image.digest).cloned());
        deployments::redact(context, &mut image.deployed);
    }
    Ok(response)
}

/// A client that asks for a second page usually wants the rest, so the following pages are selected with it.
fn select_page(
    view: &View,
    (name, repository): (&RepositoryName, &Repository),
    query: &TagQuery,
    (after, page): (&str, &PageRequest),
) -> Result<TagWindow, Error> {
    let mut kept = repository.tag_window.lock();
    if let Some(selected) = kept.as_ref().and_then(|window| window.page(query, after, page.limit)) {
        kept.take_if(|_| selected.next.is_none());
        return Ok(selected);
    }
    let mut matches = Vec::new();
    let mut folded = 0;
    for tag in repository.tags.iter().filter(|tag| is_match(tag.name.as_str(), &query.text)) {
        if query.folds_attachments && folding::is_attachment(view, name, repository, tag)? {
            folded += 1;
        } else {
            matches.push(tag);
        }
    }
    let pages = if after.is_empty() { 1 } else { WINDOW_PAGES };
    let (tags, next) = select_tags(&page.times(pages), &matches, &query.order);
    let total = matches.len() as u64;
    let window = TagWindow { query: query.clone(), after: after.to_owned(), tags, next, total, folded };
    if window.tags.len() <= page.limit {
        return Ok(window);
    }
    Ok(kept.insert(Box::new(window)).page(query, after, page.limit).unwrap_or_default())
}

/// The tags of a page, each with its cursor, and the cursor of the next page.
fn select_tags(page: &PageRequest, tags: &[&TagEntry], order: &str) -> (Vec<(String, Tag)>, Option<String>) {
    // One buffer holds all version keys, because a repository can have very many tags.
    let mut keys = Vec::new();
    let mut ranges = Vec::new();
    if order == "version" {
        for tag in tags {
            let start = keys.len();
            version_order::append_key(tag.name.as_str(), &mut keys);
            ranges.push(start..keys.len());
        }
    }
    let is_newest_first = order == "pushed";
    let Page { items, next, .. } = page.select(tags.iter().enumerate().map(|(position, tag)| {
        let rank = if is_newest_first { u64::MAX - tag.revision } else { 0 };
        let key = ranges.get(position).map_or(tag.name.as_str().as_bytes(), |range| &keys[range.clone()]);
        (SortKey(rank, "", key), &tag.name)
    }));
    (items.into_iter().map(|(key, tag)| (key.to_cursor(), tag.clone())).collect(), next)
}

/// Fills in the items. A page that ends early gets another `next`.
fn describe_tags(
    summarizer: &mut Summarizer<'_>,
    selected: Vec<(String, Tag)>,
    response: &mut ListTagsResponse,
) -> Result<(), Error> {
    let view = summarizer.reader.view;
    let repository = summarizer.reader.repository;
    let mut rows = Vec::new();
    let mut images = HashMap::new();
    for (cursor, tag) in selected {
        let Some(row) = view.tag(repository, &tag)? else { continue };
        let image = images.remove(&row.digest).map_or_else(|| summarize(summarizer, row.digest), Ok)?;
        images.insert(row.digest, image);
        rows.push((tag, row));
        if summarizer.reader.reads > PAGE_READS_MAX {
            response.next = Some(cursor);
            break;
        }
    }
    for ((tag, row), outlook) in rows.iter().zip(view.tag_outlooks(repository, &rows)?) {
        let (expiry, expires_at_ms) = describe_expiry(outlook.expiry);
        response.items.push(TagSummary {
            name: tag.to_string(),
            pushed: Some(summarizer.tag_push(row)),
            immutable: outlook.is_immutable,
            image: images.get(&row.digest).cloned(),
            expiry: expiry.to_owned(),
            expires_at_ms,
        });
    }
    Ok(())
}

#[boxed]
pub async fn images(context: &Context, request: ListImagesRequest) -> Result<ListImagesResponse, Error> {
    let page = PageRequest::parse(&request.after, request.limit)?;
    let services = context.services();
    let conditions = services.availability.conditions();
    let name = request.repository.clone();
    let listing = query::run_with_bundles(context, &name, query::names_in, move |view, index, visibility, bundles| {
        let name = require_repository(view, visibility, &request.repository)?;
        let manifests = index.repository(&name).into_iter().flat_map(|entry| entry.manifests.iter());
        let Page { items, total, mut next } =
            page.select(manifests.map(|entry| (SortKey(u64::MAX - entry.revision, "", &entry.digest), entry.digest)));
        let manifests = items.into_iter().map(|(key, digest)| (key.to_cursor(), digest)).collect_vec();
        drop(index);
        let (mut items, mut summarizer) = (Vec::new(), Summarizer::new(view, &conditions, &name, bundles, visibility)?);
        for (cursor, short) in manifests {
            let Some(digest) = view.manifest_with_digest_prefix(&name, &short)? else { continue };
            items.push(summarize(&mut summarizer, digest)?);
            if summarizer.reader.reads > PAGE_READS_MAX {
                next = Some(cursor);
                break;
            }
        }
        Ok((ListImagesResponse { revision: view.revision().0, items, total, next }, summarizer.configs))
    });
    let (mut response, configs) = listing.await?;
    let platforms = services.inventory.platforms.resolve(&services.blobs, &services.replication, configs).await;
    for image in &mut response.items {
        image.platforms.extend(platforms.get(&image.digest).cloned());
        deployments::redact(context, &mut image.deployed);
    }
    Ok(response)
}

fn summarize(summarizer: &mut Summarizer<'_>, digest: Digest) -> Result<ImageSummary, Error> {
    summarizer.reader.allow(IMAGE_READS_MAX);
    let tree = summarizer.reader.tree(digest)?;
    summarizer.reader.allow(IMAGE_READS_MAX);
    Ok(summarizer.summarize(digest, tree.as_ref(), LISTED_TAGS_MAX)?)
}
