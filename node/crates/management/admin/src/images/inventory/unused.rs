//! Lists the images that are not deployed, and were not pushed, tagged, pulled or checked during a window.
//!
//! People delete what this lists, so every doubt counts as use. An image is also in use if a related manifest is: an
//! index that contains it, or a child or attachment of the image or of such an index.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::calendar::format_utc;
use domain::units::parse_duration_ms;
use domain::{Digest, Revision};
use itertools::Itertools as _;
use proto::admin::{ListUnusedRequest, ListUnusedResponse, UnusedImage};
use runtime::clock;
use state::rows::Manifest;
use state::view::{View, tag_subject};

use super::page::{PageRequest, SortKey, parse_prefix};
use super::query;
use super::summary::LISTED_TAGS_MAX;
use super::tree::Reader;
use crate::local::inventory_index::index::Index;
use crate::local::inventory_index::sizes::Sizer;
use crate::parse::parse_repository;
use crate::{Context, Error, Visibility};

const WINDOW_DEFAULT: &str = "90d";
/// An image with more related manifests, tags and blobs is never listed.
const IMAGE_READS_MAX: usize = 20_000;
const PAGE_READS_MAX: u64 = 10_000;
const PAGE_CANDIDATES_MAX: usize = 1000;

/// The start of the window, on each of the clocks that the state uses.
struct Window {
    unix_ms: u64,
    cluster_ms: u64,
    revision: Revision,
}

#[boxed]
pub async fn unused(context: &Context, request: ListUnusedRequest) -> Result<ListUnusedResponse, Error> {
    let window_ms = parse_duration_ms(if request.window.is_empty() { WINDOW_DEFAULT } else { &request.window })
        .map_err(|error| Error::invalid(format!("invalid window: {error}"), "use a duration such as 90d"))?;
    if window_ms == 0 {
        return Err(Error::invalid("the window is empty", "use a duration such as 90d"));
    }
    let (prefix, page) = (parse_prefix(&request.prefix)?, PageRequest::parse(&request.after, request.limit)?);
    let has_quorum = context.services().metadata.quorum().has_quorum;
    query::run(context, move |view, index, visibility| {
        let window = Window {
            unix_ms: clock::wall_ms().saturating_sub(window_ms),
            cluster_ms: view.cluster_time_ms()?.saturating_sub(window_ms),
            revision: view.revision_older_than(window_ms)?,
        };
        let (items, next) = scan(view, &index, visibility, &prefix, page, &window)?;
        let (since_ms, not_counting) = (view.pulls_counted_since()?, view.members_not_counting_pulls()?);
        let members = view.members()?.into_iter().filter(|member| not_counting.contains(&member.id));
        Ok(ListUnusedResponse {
            revision: view.revision().0,
            items,
            next,
            window_start_ms: window.unix_ms,
            counting_since_ms: since_ms.unwrap_or(0),
            warning: warning(window.unix_ms, since_ms, &members.map(|member| member.name).join(", "), has_quorum),
        })
    })
    .await
}

fn warning(start_ms: u64, since_ms: Option<u64>, not_counting: &str, has_quorum: bool) -> Option<String> {
    let (cause, next_step) = match since_ms {
        None => ("pull counting has not begun".to_owned(), "start all nodes, so that the upgrade can finish"),
        Some(_) if !not_counting.is_empty() => {
            (format!("pulls are not counted in {not_counting}"), "set `reads.pull_count_interval` there")
        }
        Some(since_ms) if since_ms > start_ms => {
            let cause = format!("pull counting began at {} UTC, after the window started", format_utc(since_ms));
            (cause, "wait until it covers the whole window")
        }
        Some(_) if !has_quorum => {
            ("this region has no quorum and lacks recent pulls".to_owned(), "retry once it has one")
        }
        Some(_) => return None,
    };
    Some(format!("{cause}, so an image that is in use can appear unused; {next_step}"))
}

fn scan(
    view: &View,
    index: &Index,
    visibility: &Visibility,
    prefix: &str,
    mut page: PageRequest,
    window: &Window,
) -> Result<(Vec<UnusedImage>, Option<String>), Error> {
    let limit = std::mem::replace(&mut page.limit, PAGE_CANDIDATES_MAX);
    let candidates = page.select(index.repositories(visibility, prefix).flat_map(|(name, entry)| {
        let old = entry.manifests.iter().filter(|manifest| manifest.at_ms < window.unix_ms);
        old.map(move |manifest| (SortKey(0, name, &manifest.digest), ()))
    }));
    let (sizer, mut items, mut reads, mut last) = (Sizer::new(index, visibility), Vec::new(), 0, None);
    for (key, ()) in candidates.items {
        if items.len() == limit || reads > PAGE_READS_MAX {
            return Ok((items, last.map(SortKey::to_cursor)));
        }
        let name = parse_repository(key.1)?;
        let mut reader = Reader::new(view, &name);
        reader.allow(IMAGE_READS_MAX as u64);
        if let Some(digest) = view.manifest_with_digest_prefix(&name, key.2)? {
            items.extend(examine(&mut reader, &sizer, digest, window)?);
        }
        reads += reader.reads;
        last = Some(key);
    }
    Ok((items, candidates.next))
}

fn examine(
    reader: &mut Reader<'_>,
    sizer: &Sizer<'_>,
    digest: Digest,
    window: &Window,
) -> Result<Option<UnusedImage>, Error> {
    let Some(row) = reader.manifest(&digest)? else { return Ok(None) };
    let tags = reader.view.tags_of(reader.repository, &digest, LISTED_TAGS_MAX + 1)?;
    // A platform or attachment without a tag of its own is part of the image that owns it.
    if tags.iter().all(|tag| tag_subject(tag).is_some_and(|subject| subject != digest))
        && !owners(reader, digest)?.is_empty()
    {
        return Ok(None);
    }
    let Some(last_used_at_ms) = last_use_before(reader, digest, window)? else { return Ok(None) };
    let Some(tree) = reader.tree(digest)? else { return Ok(None) };
    Ok(Some(UnusedImage {
        repository: reader.repository.to_string(),
        digest: digest.to_string(),
        has_more_tags: tags.len() > LISTED_TAGS_MAX,
        tags: tags.iter().take(LISTED_TAGS_MAX).map(ToString::to_string).collect(),
        size: Some(tree.size(&reader.shared(digest, &tree, sizer)?)),
        pushed_at_ms: row.pushed_at_ms,
        last_used_at_ms,
    }))
}

/// The indexes that contain a manifest, and the existing manifests that it is attached to.
fn owners(reader: &mut Reader<'_>, digest: Digest) -> Result<Vec<Digest>, Error> {
    let mut owners = reader.view.parents(reader.repository, &digest, IMAGE_READS_MAX)?;
    let tags = reader.view.tags_of(reader.repository, &digest, IMAGE_READS_MAX)?;
    reader.reads += (2 + owners.len() + tags.len()) as u64;
    for subject in tags.iter().filter_map(tag_subject).chain(reader.manifest(&digest)?.and_then(|row| row.subject)) {
        owners.extend(reader.manifest(&subject)?.filter(|_| subject != digest).and(Some(subject)));
    }
    Ok(owners)
}

/// The last pull or check of an image and its related manifests. Returns `None` if any of them may be in use.
fn last_use_before(reader: &mut Reader<'_>, image: Digest, window: &Window) -> Result<Option<u64>, Error> {
    let Reader { view, repository, .. } = *reader;
    let (mut related, mut pending) = (BTreeSet::from([image]), vec![image]);
    while let Some(digest) = pending.pop().filter(|_| !reader.is_exhausted()) {
        pending.extend(owners(reader, digest)?.into_iter().filter(|owner| related.insert(*owner)));
    }
    let (mut pending, mut last_ms) = (related.iter().copied().collect_vec(), 0);
    while let Some(digest) = pending.pop().filter(|_| !reader.is_exhausted()) {
        let Some(row) = reader.manifest(&digest)? else { continue };
        last_ms = view.image_pulls(repository, &digest)?.total().last_used_ms().max(last_ms);
        // Retention keeps its own record, which can be older than the pull counts.
        let is_retained = view.pulled_at(repository, &digest)?.is_some_and(|at_ms| at_ms >= window.cluster_ms);
        let is_deployed = !view.reporters_of(repository, &digest)?.is_empty();
        if last_ms >= window.unix_ms || is_retained || is_deployed || is_pushed_during(reader, digest, &row, window)? {
            return Ok(None);
        }
        let mut parts = view.referrer_digests(repository, &digest, IMAGE_READS_MAX)?;
        parts.extend(view.attached_tags(repository, &digest, IMAGE_READS_MAX)?.into_iter().map(|(_, target)| target));
        reader.reads += 4 + parts.len() as u64;
        let children = reader.children(&digest, &row)?.into_iter().filter(|child| child.manifest || child.missing);
        pending.extend(children.map(|child| child.digest).chain(parts).filter(|part| related.insert(*part)));
    }
    Ok((!reader.is_exhausted()).then_some(last_ms))
}

fn is_pushed_during(reader: &mut Reader<'_>, digest: Digest, row: &Manifest, window: &Window) -> Result<bool, Error> {
    let Reader { view, repository, .. } = *reader;
    let (mut last_ms, mut last_revision) = (row.pushed_at_ms, row.revision);
    for tag in view.tags_of(repository, &digest, IMAGE_READS_MAX)? {
        reader.reads += 1;
        if let Some(tag) = view.tag(repository, &tag)? {
            (last_ms, last_revision) = (last_ms.max(tag.at_ms), last_revision.max(tag.revision));
        }
    }
    // A push that changed nothing has a revision but no time.
    let repeated = view.pushed_again_at(repository, &digest)?;
    Ok(last_ms >= window.unix_ms || repeated.is_some_and(|revision| revision > last_revision.max(window.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_unless_every_pull_of_the_window_is_known() {
        assert_eq!(warning(2000, Some(2000), "", true), None);
        for (warning, cause) in [
            (warning(2000, Some(3000), "", true), "began at 1970-01-01 00:00:03"),
            (warning(2000, None, "", true), "has not begun"),
            (warning(2000, Some(1), "tokyo", true), "not counted in tokyo"),
            (warning(2000, Some(1), "", false), "no quorum"),
        ] {
            assert!(warning.unwrap().contains(cause), "{cause}");
        }
    }
}
