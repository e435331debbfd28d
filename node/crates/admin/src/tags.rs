//! Admin operations for tag history and rollback.

use std::collections::BTreeMap;

use consensus::Origin;
use domain::limits::TAG_HISTORY_MAX;
use domain::{RegionId, Revision};
use registry::history::{HistoryEntry, Rollback};

use crate::error::Error;
use crate::parse::{parse_repository, parse_tag};
use crate::phase::Services;
use crate::types::{RollbackTagRequest, RollbackTagResponse, TagChange, TagHistoryRequest, TagHistoryResponse};

pub async fn history(services: &Services, request: TagHistoryRequest) -> Result<TagHistoryResponse, Error> {
    let TagHistoryRequest { repository, tag, limit } = request;
    let (repository, tag) = (parse_repository(&repository)?, parse_tag(&tag)?);
    let limit = if limit == 0 { TAG_HISTORY_MAX } else { limit as usize };
    let (moves, as_of) = services.registry.tag_history(&repository, &tag, limit).await?;
    let regions = services.metadata.local_view().and_then(|view| view.regions())?;
    let names: BTreeMap<RegionId, String> = regions.into_iter().map(|row| (row.id, row.name.to_string())).collect();
    let to_api = |HistoryEntry { change, is_stored }: HistoryEntry| TagChange {
        revision: change.revision.0,
        digest: change.digest.map(|digest| digest.to_string()).unwrap_or_default(),
        stored: is_stored,
        at_ms: change.at_ms,
        actor: change.actor,
        region: names.get(&change.region).cloned().unwrap_or_else(|| change.region.to_string()),
    };
    Ok(TagHistoryResponse { revision: as_of.revision.0, moves: moves.into_iter().map(to_api).collect() })
}

pub async fn rollback(
    services: &Services,
    origin: Origin,
    request: RollbackTagRequest,
) -> Result<RollbackTagResponse, Error> {
    let RollbackTagRequest { repository, tag, to } = request;
    let (repository, tag) = (parse_repository(&repository)?, parse_tag(&tag)?);
    let Rollback { from, to, revision } =
        services.registry.tag_rollback(&repository, &tag, to.map(Revision), origin).await?;
    Ok(RollbackTagResponse {
        revision: revision.0,
        from: from.map(|digest| digest.to_string()).unwrap_or_default(),
        to: to.to_string(),
    })
}
