//! Lists the trash in pages, and finds single items in it.

use domain::digest::encode_hex;
use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use proto::admin::{ListTrashRequest, ListTrashResponse, TrashItem};
use state::View;
use state::rows::Deletion;
use state::view::TrashedImage;

use super::wording::describe_job;
use crate::parse::{check_prefix, parse_tag};
use crate::{Error, Visibility};

const ITEMS_DEFAULT: usize = 100;
const ITEMS_MAX: usize = 1_000;
const RUNNING_MAX: usize = 100;
/// A page ends early after reading about this many rows.
const COST_MAX: usize = 10_000;

/// Returns one page. Its cursor is `REPOSITORY:POSITION`, and any other text starts at that name.
pub fn page(view: &View, visibility: &Visibility, request: &ListTrashRequest) -> Result<ListTrashResponse, Error> {
    let prefix = request.prefix.trim_end_matches('/');
    check_prefix(prefix)?;
    let repositories = visibility.trash_usage_under(view, prefix)?;
    let mut jobs = view.trash_jobs()?;
    jobs.retain(|job| visibility.includes(&job.repository) && state::access::covers(prefix, job.repository.as_str()));
    jobs.retain(|job| matches!(visibility.includes_at(view, &job.repository, job.start.revision), Ok(true)));
    let mut response = ListTrashResponse {
        revision: view.revision().0,
        total_bytes: repositories.iter().map(|(_, usage)| usage.bytes).sum(),
        total_manifests: repositories.iter().map(|(_, usage)| usage.manifests).sum(),
        total_tags: repositories.iter().map(|(_, usage)| usage.tags).sum(),
        running: jobs.into_iter().take(RUNNING_MAX).map(|job| describe_job(view, job)).collect(),
        ..ListTrashResponse::default()
    };
    let limit = if request.limit == 0 { ITEMS_DEFAULT } else { ITEMS_MAX.min(request.limit as usize) };
    let (first, start) = request.after.split_once(':').unwrap_or((&request.after, ""));
    let mut cost = 0;
    for (name, usage) in repositories.iter().filter(|(name, _)| name.as_str() >= first) {
        let oldest = visibility.trash_start(view, name)?;
        let since = Revision(request.since).max(oldest.unwrap_or_default());
        // A deleted repository is one item, unless the request names it.
        if request.by_repository || (name.as_str() != prefix && view.repository(name)?.is_none()) {
            let Some(deletion) = view.last_deletion(name)?.filter(|last| last.revision >= since) else { continue };
            if response.items.len() == limit {
                return Ok(ListTrashResponse { next: Some(format!("{name}:")), ..response });
            }
            let (tags, manifests, bytes) = (usage.tags, usage.manifests, usage.bytes);
            let kept_while = kept_while(view, name, None)?;
            let whole = item("repository", name, deletion, visibility);
            response.items.push(TrashItem { tags, manifests, bytes, kept_while, ..whole });
            continue;
        }
        let mut position = if name.as_str() == first { decode_position(start) } else { Vec::new() };
        while let Some(step) = view.scan_trash(name, since, &position)? {
            if cost >= COST_MAX || (step.image.is_some() && response.items.len() == limit) {
                return Ok(ListTrashResponse { next: Some(format!("{name}:{}", encode_hex(&position))), ..response });
            }
            response
                .items
                .extend(step.image.map(|image| image_item(view, visibility, name, image, oldest)).transpose()?);
            (position, cost) = (step.position, cost + step.cost);
        }
    }
    Ok(response)
}

/// The item of a trashed tag or digest, without its tags and sizes.
pub fn find(
    view: &View,
    visibility: &Visibility,
    repository: &RepositoryName,
    reference: &Reference,
) -> Result<Option<TrashItem>, Error> {
    let Some((digest, deletion)) = view.deletion_of(repository, reference)? else { return Ok(None) };
    let kind = if view.manifest(repository, &digest)?.is_some() { "tag" } else { "image" };
    let kept_while = kept_while(view, repository, Some(&digest))?;
    let found = TrashItem { kept_while, ..item(kind, repository, deletion, visibility) };
    Ok(Some(TrashItem { reference: Some(reference.to_string()), digest: Some(digest.to_string()), ..found }))
}

fn kept_while(view: &View, repository: &RepositoryName, digest: Option<&Digest>) -> Result<String, Error> {
    Ok(view.keep_reason(repository, digest)?.map(|reason| reason.to_string()).unwrap_or_default())
}

fn decode_position(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map_while(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}

fn item(kind: &str, repository: &RepositoryName, deletion: Deletion, visibility: &Visibility) -> TrashItem {
    let actor = visibility.actor(&deletion.actor);
    TrashItem {
        kind: kind.to_owned(),
        repository: repository.to_string(),
        deleted_revision: deletion.revision.0,
        deleted_at_ms: deletion.at_ms,
        deleted_by: actor.name.to_owned(),
        deleted_by_type: actor.type_name().to_owned(),
        expires_at_ms: deletion.at_ms.saturating_add(deletion.period_ms),
        ..TrashItem::default()
    }
}

fn image_item(
    view: &View,
    visibility: &Visibility,
    repository: &RepositoryName,
    image: TrashedImage,
    oldest: Option<Revision>,
) -> Result<TrashItem, Error> {
    let TrashedImage { digest, deletion, manifests, mut tags, bytes } = image;
    if let Some(oldest) = oldest {
        // An earlier repository of this name may have had the same image under other tags.
        for name in std::mem::take(&mut tags.names) {
            match view.deletion_of(repository, &Reference::Tag(parse_tag(&name)?))? {
                Some((_, last)) if last.revision < oldest => tags.count -= 1,
                _ => tags.names.push(name),
            }
        }
    }
    // A tag name selects only its most recent deletion.
    let reference = match tags.names.first().and_then(|tag| Tag::parse(tag).ok()) {
        Some(tag) if manifests == 0 && view.trashed_tag(repository, &tag)? == Some(digest) => tag.to_string(),
        _ => digest.to_string(),
    };
    Ok(TrashItem {
        reference: Some(reference),
        digest: Some(digest.to_string()),
        tag_names: tags.names,
        tags: tags.count,
        manifests,
        bytes,
        kept_while: kept_while(view, repository, Some(&digest))?,
        ..item(if manifests == 0 { "tag" } else { "image" }, repository, deletion, visibility)
    })
}
