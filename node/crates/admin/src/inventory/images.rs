//! Lists the tags and the manifests of a repository.

use std::collections::HashMap;

use domain::Digest;
use itertools::Itertools as _;
use proto::admin::{
    ImageSummary, ListImagesRequest, ListImagesResponse, ListTagsRequest, ListTagsResponse, TagSummary,
};

use super::page::{Page, PageRequest, SortKey, check_choice, is_match, parse_query};
use super::query::{self, require_repository};
use super::summary::{LISTED_TAGS_MAX, Summarizer};
use crate::error::Error;
use crate::phase::Services;
use crate::visibility::Visibility;

/// A larger image is listed without its size.
const IMAGE_READS_MAX: u64 = 10_000;
/// A page of very large images ends early.
const PAGE_READS_MAX: u64 = 200_000;

pub async fn tags(
    services: &Services,
    visibility: &Visibility,
    request: ListTagsRequest,
) -> Result<ListTagsResponse, Error> {
    check_choice("sort", &request.sort, &["name", "pushed"])?;
    let (text, is_newest_first) = (parse_query(&request.q)?, request.sort == "pushed");
    let page = PageRequest::parse(&request.after, request.limit)?;
    let conditions = services.availability.conditions();
    let select = query::select_repository(&request.repository);
    let (mut response, configs) = query::run_on(services, visibility, select, move |view, index, visibility| {
        let name = require_repository(view, visibility, &request.repository)?;
        let tags = index.repository(&name).into_iter().flat_map(|entry| &entry.tags);
        let Page { items, total, mut next } =
            page.select(tags.filter(|tag| is_match(tag.name.as_str(), &text)).map(|tag| {
                let rank = if is_newest_first { u64::MAX - tag.revision } else { 0 };
                (SortKey(rank, "", tag.name.as_str().as_bytes()), &tag.name)
            }));
        let tags = items.into_iter().map(|(key, tag)| (key.to_cursor(), tag.clone())).collect_vec();
        drop(index);
        let mut summarizer = Summarizer::new(view, &conditions, &name)?;
        let (mut items, mut images) = (Vec::new(), HashMap::new());
        for (cursor, tag) in tags {
            let Some(row) = view.tag(&name, &tag)? else { continue };
            let image = images.remove(&row.digest).map_or_else(|| summarize(&mut summarizer, row.digest), Ok)?;
            images.insert(row.digest, image.clone());
            let (pushed, immutable) = (Some(summarizer.tag_push(&row)), view.is_tag_protected(&name, &tag)?);
            items.push(TagSummary { name: tag.to_string(), pushed, immutable, image: Some(image) });
            if summarizer.reader.reads > PAGE_READS_MAX {
                next = Some(cursor);
                break;
            }
        }
        Ok((ListTagsResponse { revision: view.revision().0, items, total, next }, summarizer.configs))
    })
    .await?;
    let platforms = services.inventory.platforms.resolve(&services.blobs, &services.replication, configs).await;
    for image in response.items.iter_mut().flat_map(|tag| &mut tag.image) {
        image.platforms.extend(platforms.get(&image.digest).cloned());
    }
    Ok(response)
}

pub async fn images(
    services: &Services,
    visibility: &Visibility,
    request: ListImagesRequest,
) -> Result<ListImagesResponse, Error> {
    let page = PageRequest::parse(&request.after, request.limit)?;
    let conditions = services.availability.conditions();
    let select = query::select_repository(&request.repository);
    let (mut response, configs) = query::run_on(services, visibility, select, move |view, index, visibility| {
        let name = require_repository(view, visibility, &request.repository)?;
        let manifests = index.repository(&name).into_iter().flat_map(|entry| &entry.manifests);
        let Page { items, total, mut next } =
            page.select(manifests.map(|entry| (SortKey(u64::MAX - entry.revision, "", &entry.digest), entry.digest)));
        let manifests = items.into_iter().map(|(key, digest)| (key.to_cursor(), digest)).collect_vec();
        drop(index);
        let (mut items, mut summarizer) = (Vec::new(), Summarizer::new(view, &conditions, &name)?);
        for (cursor, short) in manifests {
            let Some(digest) = view.manifest_with_digest_prefix(&name, &short)? else { continue };
            items.push(summarize(&mut summarizer, digest)?);
            if summarizer.reader.reads > PAGE_READS_MAX {
                next = Some(cursor);
                break;
            }
        }
        Ok((ListImagesResponse { revision: view.revision().0, items, total, next }, summarizer.configs))
    })
    .await?;
    let platforms = services.inventory.platforms.resolve(&services.blobs, &services.replication, configs).await;
    for image in &mut response.items {
        image.platforms.extend(platforms.get(&image.digest).cloned());
    }
    Ok(response)
}

fn summarize(summarizer: &mut Summarizer<'_>, digest: Digest) -> Result<ImageSummary, Error> {
    summarizer.reader.allow(IMAGE_READS_MAX);
    let tree = summarizer.reader.tree(digest)?;
    summarizer.reader.allow(IMAGE_READS_MAX);
    Ok(summarizer.summarize(digest, tree.as_ref(), LISTED_TAGS_MAX)?)
}
