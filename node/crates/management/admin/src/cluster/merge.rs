//! Makes the members of one region members of another.

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency};
use state::Command;
use state::outcome::{GroupingRefusal, InvalidCommand, Refusal};
use state::rows::{ImportPhase, Placement, Region};
use state::view::{Error as StateError, View};

use super::dns_effects;
use crate::cluster::protections::lost_protections;
use crate::members::Selector;
use crate::types::{MergeRegionRequest, MergeRegionResponse};
use crate::{Error, Services};

#[boxed]
pub async fn merge(
    services: &Services,
    mut origin: Origin,
    request: MergeRegionRequest,
) -> Result<MergeRegionResponse, Error> {
    let source = Selector::parse(&request.source, None)?;
    let target = Selector::parse(&request.target, None)?;
    let view = services.metadata.view(ReadConsistency::Linearizable, None).await?;
    let source = source.resolve(&view)?.region;
    let target = target.resolve(&view)?.region;
    let mut obstacles = via_obstacles(services, &view, source.name.as_str(), target.name.as_str())?;
    let mut warnings = warnings(&view, &source, &target)?;
    let moved: Vec<_> = source.current_members().map(|member| member.id).collect();
    warnings.extend(dns_effects::renamed_records(&view, &source, &moved)?);
    drop(view);
    // With an obstacle, `apply` only adds its own to the list.
    origin.is_dry_run |= request.dry_run || !obstacles.is_empty();
    let mut hint = "nothing was changed; resolve this, then retry";
    match services.metadata.propose(origin, Command::MergeRegion { source: source.id, target: target.id }).await {
        Ok(applied) if obstacles.is_empty() => {
            let members = source.current_members().map(|member| member.name.to_string()).collect();
            return Ok(MergeRegionResponse { revision: applied.revision.0, members, warnings });
        }
        Ok(_) => {}
        Err(ProposeError::Refused(Refusal::Invalid(reason))) if is_obstacle(&reason) => {
            if matches!(reason, InvalidCommand::NotEnoughRegions { .. }) {
                hint = "lower the durability with `cluster-cli policy set PREFIX --durability …`, then retry";
            }
            obstacles.push(services.explain(ProposeError::Refused(Refusal::Invalid(reason))).message);
        }
        Err(error) => return Err(services.explain(error)),
    }
    Err(Error::precondition(obstacles.join("\n"), hint))
}

/// False if the request itself is wrong.
fn is_obstacle(reason: &InvalidCommand) -> bool {
    !matches!(reason, InvalidCommand::UnknownRegion(_) | InvalidCommand::Grouping(GroupingRefusal::SameRegion { .. }))
}

/// The upstreams, imports and mirrors that run in `source`. `apply` cannot read their settings.
fn via_obstacles(services: &Services, view: &View, source: &str, target: &str) -> Result<Vec<String>, StateError> {
    let mut remotes = Vec::new();
    for upstream in services.cache.statuses(view, None)? {
        remotes.push(("upstream", "create", upstream.name, upstream.settings.unwrap_or_default().via));
    }
    for import in services.imports.statuses(view, None)? {
        if view.import(&import.name)?.is_some_and(|row| row.phase != ImportPhase::Finished) {
            remotes.push(("import", "start", import.name, import.settings.unwrap_or_default().via));
        }
    }
    for mirror in services.mirrors.statuses(view, None)? {
        remotes.push(("mirror", "create", mirror.name, mirror.settings.unwrap_or_default().via));
    }
    let bound = remotes.into_iter().filter(|(.., via)| via == source);
    let obstacles = bound.map(|(kind, verb, name, _)| {
        format!(
            "{kind} {name} runs via region {source}; first repeat its `cluster-cli {kind} {verb}` with `--replace \
             --via {target}`"
        )
    });
    Ok(obstacles.collect())
}

fn warnings(view: &View, source: &Region, target: &Region) -> Result<Vec<String>, StateError> {
    let mut warnings = lost_protections(view, &view.failure_domains()?.merged(source.id, target.id))?;
    let names_target = |placement: &Placement| *placement != Placement::Everywhere && placement.includes(target.id);
    if view.placements()?.iter().any(|(_, placement)| names_target(placement)) {
        warnings.push(format!(
            "the members of {} then fetch the blobs that are placed in {}, and fail /readyz until they have them",
            source.name, target.name
        ));
    }
    if view.regions()?.iter().filter(|region| region.is_staying()).count() == 3 {
        let warning = "two regions remain, so losing the one with most votes stops writes; a witness prevents that";
        warnings.push(warning.to_owned());
    }
    Ok(warnings)
}
