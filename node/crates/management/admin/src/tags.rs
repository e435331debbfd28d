//! Admin operations for the history, rollback and expiry of a tag.

use std::collections::BTreeMap;

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::actor::Actor;
use domain::limits::TAG_HISTORY_MAX;
use domain::{RegionId, RepositoryName, Revision, Tag};
use registry::history::{self, HistoryEntry, Rollback};
use state::View;
use state::view::TagExpiry;

use crate::error::Error;
use crate::parse::{parse_repository, parse_tag};
use crate::phase::Services;
use crate::types::{RollbackTagRequest, RollbackTagResponse, TagChange, TagHistoryRequest, TagHistoryResponse};

/// The `expiry` and `expires_at_ms` of a tag in a response.
pub fn describe_expiry(expiry: TagExpiry) -> (&'static str, Option<u64>) {
    let now_ms = runtime::clock::wall_ms();
    match expiry {
        TagExpiry::Never => ("never", None),
        TagExpiry::NextRun => ("due", Some(now_ms)),
        TagExpiry::After { remaining_ms } => ("scheduled", Some(now_ms.saturating_add(remaining_ms))),
        TagExpiry::WhenDisplaced => ("when_displaced", None),
        TagExpiry::Unknown => ("unknown", None),
    }
}

fn history_limit(requested: u32) -> usize {
    if requested == 0 { TAG_HISTORY_MAX } else { TAG_HISTORY_MAX.min(requested as usize) }
}

#[boxed]
pub async fn history(services: &Services, request: TagHistoryRequest) -> Result<TagHistoryResponse, Error> {
    let TagHistoryRequest { repository, tag, limit } = request;
    let (repository, tag) = (parse_repository(&repository)?, parse_tag(&tag)?);
    let (moves, as_of) = services.registry.metadata().tag_history(&repository, &tag, history_limit(limit)).await?;
    Ok(TagHistoryResponse { revision: as_of.revision.0, moves: describe(&services.metadata.local_view()?, moves)? })
}

/// The history as `view` has it. It is empty for an unknown tag.
pub fn history_in(
    view: &View,
    repository: &RepositoryName,
    tag: &Tag,
    limit: u32,
) -> Result<TagHistoryResponse, Error> {
    let mut moves = Vec::new();
    for change in view.tag_history(repository, tag, history_limit(limit))? {
        let stored = change.digest.map(|digest| view.manifest(repository, &digest)).transpose()?.flatten();
        moves.push(HistoryEntry { change, is_stored: stored.is_some() });
    }
    Ok(TagHistoryResponse { revision: view.revision().0, moves: describe(view, moves)? })
}

fn describe(view: &View, moves: Vec<HistoryEntry>) -> Result<Vec<TagChange>, Error> {
    let regions = view.regions()?;
    let names: BTreeMap<RegionId, String> = regions.into_iter().map(|row| (row.id, row.name.to_string())).collect();
    let name_of = |region: RegionId| {
        let region = view.successor_of(region).unwrap_or(region);
        names.get(&region).cloned().unwrap_or_else(|| region.to_string())
    };
    let to_api = |HistoryEntry { change, is_stored }: HistoryEntry| TagChange {
        revision: change.revision.0,
        digest: change.digest.map(|digest| digest.to_string()).unwrap_or_default(),
        stored: is_stored,
        at_ms: change.at_ms,
        actor: Actor::parse(&change.actor).name.to_owned(),
        actor_type: Actor::parse(&change.actor).type_name().to_owned(),
        region: name_of(change.region),
    };
    Ok(moves.into_iter().map(to_api).collect())
}

#[boxed]
pub async fn rollback(
    services: &Services,
    origin: Origin,
    request: RollbackTagRequest,
) -> Result<RollbackTagResponse, Error> {
    let RollbackTagRequest { repository, tag, to } = request;
    Ok(restore(services, origin, &parse_repository(&repository)?, &parse_tag(&tag)?, to).await?)
}

/// A method of its own, because a node of an older release would ignore a dry run flag and move the tag.
#[boxed]
pub async fn preview_rollback(
    services: &Services,
    origin: Origin,
    request: RollbackTagRequest,
) -> Result<RollbackTagResponse, Error> {
    services.metadata.view(ReadConsistency::Pull, None).await?;
    rollback(services, Origin { is_dry_run: true, ..origin }, request).await
}

/// Like [`rollback`], for a caller that must keep some refusals, such as a quota's usage, from its client.
#[boxed]
pub async fn restore(
    services: &Services,
    origin: Origin,
    repository: &RepositoryName,
    tag: &Tag,
    to: Option<u64>,
) -> Result<RollbackTagResponse, history::Error> {
    let Rollback { from, to, revision } =
        services.registry.manifests().roll_back_tag(repository, tag, to.map(Revision), origin).await?;
    Ok(RollbackTagResponse {
        revision: revision.0,
        from: from.map(|digest| digest.to_string()).unwrap_or_default(),
        to: to.to_string(),
    })
}
