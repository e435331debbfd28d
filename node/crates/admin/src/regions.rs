//! Admin operations that cordon, pause and decommission regions.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::{Origin, Reachability, ReadConsistency, WatchTopic};
use domain::{NodeId, RegionId, RegionName, Revision};
use runtime::clock;
use state::command::Command;
use state::rows::{self, RegionState};
use state::view::{Error as StateError, View};

use crate::error::{Error, REGIONS_HINT};
use crate::paging::decode_cursor;
use crate::parse::resolve_region;
use crate::phase::Services;
use crate::replica_scan::{BATCH_DURATION, Cursor, Scope, scan_batch};
use crate::types::{
    CancelLeaveRequest, CancelLeaveResponse, CordonRequest, CordonResponse, LeaveRequest, LeaveResponse, PauseRequest,
    PauseResponse,
};

/// How long one call waits for the decommission to finish. The client then polls again.
const POLL_WAIT_MAX: Duration = Duration::from_secs(20);
/// The call that starts the decommission waits less, so that the client can report progress early.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(2);

/// Time budget for counting sole replicas when explaining why a region was not removed.
const EXPLAIN_SCAN_DURATION: Duration = Duration::from_secs(5);

pub async fn cordon(services: &Services, origin: Origin, request: CordonRequest) -> Result<CordonResponse, Error> {
    let command =
        Command::SetCordoned { region: resolve_region(services, &request.region)?, cordoned: request.cordoned };
    Ok(CordonResponse { revision: services.execute(origin, command).await? })
}

pub async fn pause(services: &Services, origin: Origin, request: PauseRequest) -> Result<PauseResponse, Error> {
    let command = Command::SetPaused { region: resolve_region(services, &request.region)?, paused: request.paused };
    Ok(PauseResponse { revision: services.execute(origin, command).await? })
}

pub async fn cancel_leave(
    services: &Services,
    origin: Origin,
    request: CancelLeaveRequest,
) -> Result<CancelLeaveResponse, Error> {
    let command = Command::CancelDecommission { region: resolve_region(services, &request.region)? };
    Ok(CancelLeaveResponse { revision: services.execute(origin, command).await? })
}

/// Starts, previews or follows the decommission of a region.
pub async fn leave(services: &Services, origin: Origin, request: LeaveRequest) -> Result<LeaveResponse, Error> {
    let LeaveRequest { region, force, dry_run, follow, after } = request;
    let view = services.metadata.view(ReadConsistency::Linearizable, None).await?;
    let row = view.region_by_name(&RegionName::parse(&region).map_err(|error| Error::invalid(error, REGIONS_HINT))?)?;
    if follow > 0 {
        // Even when the region's row is gone, Raft may still need its vote.
        let region = row.map_or(RegionId(0), |row| row.id);
        return wait_for_outcome(services, region, Revision(follow), POLL_WAIT_MAX).await;
    }
    let row = row.ok_or_else(|| Error::unknown_region(&region))?;
    let voters = services.metadata.reachability().await?;
    if dry_run {
        let cursor = decode_cursor(&after)?;
        return scan_replicas(services, row.id, unreachable_regions(&view, &voters)?, cursor, BATCH_DURATION).await;
    }
    check_voters(&view, &row, &voters)?;
    let revision = services.execute(origin, Command::RemoveRegion { region: row.id, force }).await?;
    wait_for_outcome(services, row.id, Revision(revision), FIRST_WAIT_MAX).await
}

/// Runs one batch of the scan that counts a region's replicas, those that no other region confirms, and the affected
/// repositories.
async fn scan_replicas(
    services: &Services,
    region: RegionId,
    mut unreachable: Vec<RegionId>,
    cursor: Cursor,
    limit: Duration,
) -> Result<LeaveResponse, Error> {
    let mut causes: Vec<_> = unreachable.iter().map(|region| (*region, "it is unreachable".to_owned())).collect();
    causes.extend(services.replication.gate().unhealthy_regions(&[&unreachable[..], &[region]].concat()).await?);
    unreachable = causes.iter().map(|(region, _)| *region).collect();
    let mut uncounted = Vec::new();
    for (other, cause) in causes {
        let row = services.metadata.local_view()?.region(other)?.filter(|row| row.id != region && !row.witness);
        uncounted.extend(row.map(|row| format!("replicas in {} do not count: {cause}", row.name)));
    }
    let metadata = services.metadata.clone();
    let replication = services.replication.clone();
    let runtime = tokio::runtime::Handle::current();
    let scan = move || {
        let find = |digests| runtime.block_on(replication.gate().sole_replicas(region, unreachable.clone(), digests));
        let scope = Scope { region, unreachable: &unreachable, find_sole_replicas: &find };
        scan_batch(|| metadata.local_view(), &scope, cursor, clock::now() + limit)
    };
    Ok(LeaveResponse { uncounted, ..runtime::spawn_blocking(scan).await?? })
}

/// Rejects a decommission that would leave no reachable majority of voters. This also applies with `--force`: if the
/// unreachable voters are lost, the cluster could never write again.
fn check_voters(view: &View, region: &rows::Region, voters: &Reachability) -> Result<(), Error> {
    let nodes = view.nodes()?;
    let regions = view.regions()?;
    let is_leaving = |id: &NodeId| nodes.iter().any(|node| node.id == *id && node.region == region.id);
    let remaining: BTreeSet<NodeId> = voters.all_voters().into_iter().filter(|id| !is_leaving(id)).collect();
    let Err(unreachable) = voters.check_change(&remaining) else { return Ok(()) };
    let name = |id: &NodeId| {
        let region = nodes.iter().find(|node| node.id == *id).map(|node| node.region);
        let row = regions.iter().find(|row| Some(row.id) == region);
        row.map_or_else(|| format!("node {id}"), |row| row.name.to_string())
    };
    let unreachable: Vec<String> = unreachable.iter().filter(|id| !is_leaving(id)).map(name).collect();
    // With none unreachable, this is the last region. `apply` rejects that with a better message.
    let Some(first) = unreachable.first() else { return Ok(()) };
    let hint = format!(
        "start the regions that are down, then retry. If one is permanently lost, remove it first: \
         cluster-cli leave {first} --force"
    );
    Err(Error::precondition(quorum_loss_message(region.name.as_str(), &unreachable), &hint))
}

fn quorum_loss_message(leaving: &str, unreachable: &[String]) -> String {
    let is_or_are = if unreachable.len() == 1 { "is" } else { "are" };
    let names = unreachable.join(", ");
    format!(
        "{leaving} cannot leave now: {names} {is_or_are} unreachable, so the cluster would lose quorum without \
         {leaving}"
    )
}

/// Regions without a reachable node. Their replicas may be lost.
fn unreachable_regions(view: &View, voters: &Reachability) -> Result<Vec<RegionId>, StateError> {
    let nodes = view.nodes()?;
    let is_reachable = |region: RegionId| {
        nodes.iter().any(|node| node.region == region && !node.removed && voters.reachable.contains(&node.id))
    };
    Ok(view.regions()?.into_iter().map(|row| row.id).filter(|region| !is_reachable(*region)).collect())
}

/// Waits until the region is removed and its vote is no longer needed, or the decommission is aborted. The replicated
/// state drives the decommission, so it continues without this call.
async fn wait_for_outcome(
    services: &Services,
    region: RegionId,
    started_at: Revision,
    timeout: Duration,
) -> Result<LeaveResponse, Error> {
    let deadline = clock::now() + timeout;
    let mut applied = services.metadata.watch(WatchTopic::Applied);
    loop {
        applied.borrow_and_update();
        let view = services.metadata.local_view()?;
        let row = view.region(region)?;
        let revision = view.revision();
        let mut vote_needed = false;
        if revision >= started_at {
            match row {
                Some(row) if row.state != RegionState::Leaving && row.decommission.is_none() => {
                    return Err(explain_abort(services, view, region).await?);
                }
                Some(row) if row.state != RegionState::Leaving => {}
                None | Some(_) => {
                    vote_needed = is_vote_needed(services, &view)?;
                    if !vote_needed {
                        return Ok(LeaveResponse { revision: revision.0, ..LeaveResponse::default() });
                    }
                }
            }
        }
        drop(view);
        let remaining = deadline.saturating_duration_since(clock::now());
        if remaining.is_zero() {
            return Ok(LeaveResponse { revision: started_at.0, under_way: true, vote_needed, ..Default::default() });
        }
        drop(tokio::time::timeout(remaining, applied.changed()).await);
    }
}

/// Whether Raft still depends on a node of a removed region. Such a node must not be stopped yet.
fn is_vote_needed(services: &Services, view: &View) -> Result<bool, StateError> {
    let remaining: BTreeSet<RegionId> =
        view.regions()?.into_iter().filter(|row| row.state != RegionState::Leaving).map(|row| row.id).collect();
    let removed = view.nodes()?.into_iter().filter(|node| node.removed && !remaining.contains(&node.region));
    // A removed node receives no further Raft updates, so its view of the voters is stale.
    Ok(services.metadata.removal().is_none()
        && services.metadata.has_any_raft_member(&removed.map(|node| node.id).collect()))
}

/// Explains an aborted decommission. This node did not make the decision, so it infers the cause from a short scan.
async fn explain_abort(services: &Services, view: View, region: RegionId) -> Result<Error, Error> {
    let voters = services.metadata.reachability().await?;
    let unreachable = unreachable_regions(&view, &voters)?;
    let scan = scan_replicas(services, region, unreachable, Cursor::default(), EXPLAIN_SCAN_DURATION).await?;
    Ok(match scan.last_copies {
        0 => {
            let message = "the region was not removed: the decommission was cancelled, or no other region was ready";
            Error::precondition(message, "check `cluster-cli status`, then retry")
        }
        // The decommission would have kept waiting if another region could take these blobs.
        count => {
            let message = format!(
                "the region was not removed and holds {count} sole replicas: the decommission was cancelled, or no \
                 other region can take them"
            );
            let hint = "check `cluster-cli status`, then retry; --force discards these blobs";
            Error::precondition([vec![message], scan.uncounted].concat().join("; "), hint)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_unreachable_regions() {
        let message = quorum_loss_message("virginia", &["tokyo".to_owned()]);
        let expected =
            "virginia cannot leave now: tokyo is unreachable, so the cluster would lose quorum without virginia";
        assert_eq!(message, expected);
        assert!(
            quorum_loss_message("virginia", &["tokyo".to_owned(), "oslo".to_owned()])
                .contains("tokyo, oslo are unreachable")
        );
    }
}
