//! Transfers Raft leadership. A follower forwards the request to the leader.

use consensus::{Origin, TransferError};
use domain::{NodeId, RegionName};

use crate::audit::record_action;
use crate::error::{Error, STATUS_HINT};
use crate::peers::forward_transfer;
use crate::phase::Services;
use crate::types::{TransferLeaderRequest, TransferLeaderResponse};

/// `is_forwarded` is true if another node sent the request. That node writes the audit record.
pub async fn transfer(
    services: &Services,
    origin: Origin,
    is_forwarded: bool,
    request: TransferLeaderRequest,
) -> Result<TransferLeaderResponse, Error> {
    let to = if request.to.is_empty() { None } else { Some(find_node(services, &request.to)?) };
    let response = match services.metadata.transfer_leadership(to).await {
        Err(TransferError::NotLeader(Some(leader))) if !is_forwarded => forward_transfer(services, leader, to).await?,
        result => TransferLeaderResponse { leader: result?.0 },
    };
    if !is_forwarded {
        record_action(services, origin, "leader.transfer", format!("node {}", response.leader)).await;
    }
    Ok(response)
}

/// Resolves a node id or a region name to a node.
fn find_node(services: &Services, text: &str) -> Result<NodeId, Error> {
    let view = services.metadata.local_view()?;
    let nodes = view.nodes()?;
    let region = match RegionName::parse(text) {
        Ok(name) => view.region_by_name(&name)?.map(|row| row.id),
        Err(_) => None,
    };
    let node_id = text.parse().ok().map(NodeId);
    let is_match =
        |node: &&state::rows::Node| !node.removed && (Some(node.region) == region || Some(node.id) == node_id);
    let unknown = || Error::invalid(format!("there is no region or node `{text}` in this cluster"), STATUS_HINT);
    nodes.iter().find(is_match).map(|node| node.id).ok_or_else(unknown)
}
