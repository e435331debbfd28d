//! Transfers Raft leadership, and pins it to a named target. A follower forwards the request to the leader.

use std::time::Duration;

use consensus::{Origin, TransferError};
use domain::{NodeId, RegionId, RegionName};
use state::command::{Command, ConsensusChange};
use state::rows::{LeaderPlacement, Node};

use crate::audit::record_action;
use crate::error::{Error, STATUS_HINT};
use crate::peers::forward_transfer;
use crate::phase::Services;
use crate::types::{TransferLeaderRequest, TransferLeaderResponse};

const PIN_TIMEOUT: Duration = Duration::from_secs(10);

/// `is_forwarded` is true if another node sent the request. That node writes the pin and the audit record.
pub async fn transfer(
    services: &Services,
    origin: Origin,
    is_forwarded: bool,
    request: TransferLeaderRequest,
) -> Result<TransferLeaderResponse, Error> {
    let target = if request.to.is_empty() { None } else { Some(find_node(services, &request.to)?) };
    let to = target.as_ref().map(|node| node.id);
    let mut response = match services.metadata.transfer_leadership(to).await {
        Err(TransferError::NotLeader(Some(leader))) if !is_forwarded => forward_transfer(services, leader, to).await?,
        result => TransferLeaderResponse { leader: result?.0, ..TransferLeaderResponse::default() },
    };
    if !is_forwarded {
        // The pin comes second, so that a refused transfer changes nothing. The new leader's cool-down covers the gap.
        if let Some(node) = target {
            match pin(services, origin.clone(), node.region).await {
                Ok(()) => response.pinned = true,
                Err(reason) => response.pin_error = reason,
            }
        }
        record_action(services, origin, "leader.transfer", format!("node {}", response.leader)).await;
    }
    Ok(response)
}

/// Keeps leader placement from undoing the transfer. A failure does not fail the request, because operators also
/// transfer leadership during upgrades and while writes are suspended.
async fn pin(services: &Services, origin: Origin, region: RegionId) -> Result<(), String> {
    let command = Command::Consensus(ConsensusChange::SetLeader(LeaderPlacement::Pinned(region)));
    match tokio::time::timeout(PIN_TIMEOUT, services.execute(origin, command)).await {
        Ok(written) => written.map(drop).map_err(|error| error.message),
        Err(_) => Err("the write timed out".to_owned()),
    }
}

/// Resolves a node id or a region name to a node.
fn find_node(services: &Services, text: &str) -> Result<Node, Error> {
    let view = services.metadata.local_view()?;
    let nodes = view.nodes()?;
    let region = match RegionName::parse(text) {
        Ok(name) => view.region_by_name(&name)?.map(|row| row.id),
        Err(_) => None,
    };
    let node_id = text.parse().ok().map(NodeId);
    let is_match = |node: &Node| !node.removed && (Some(node.region) == region || Some(node.id) == node_id);
    let unknown = || Error::invalid(format!("there is no region or node `{text}` in this cluster"), STATUS_HINT);
    nodes.into_iter().find(is_match).ok_or_else(unknown)
}
