//! Transfers Raft leadership, and pins it to a named target. A follower forwards the request to the leader.

use std::cmp::Reverse;
use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, TransferError};
use domain::{NodeId, RegionId};
use futures_util::future::join_all;
use state::View;
use state::command::{Command, ConsensusChange};
use state::rows::{LeaderPlacement, Member};

use crate::activity::audit::record_action;
use crate::error::STATUS_HINT;
use crate::members::nodes_with_members;
use crate::peers::{fetch_status, forward_transfer};
use crate::types::{TransferLeaderRequest, TransferLeaderResponse};
use crate::{Error, Services};

const PIN_TIMEOUT: Duration = Duration::from_secs(10);

/// `is_forwarded` is true if another node sent the request. That node writes the pin and the audit record.
#[boxed]
pub async fn transfer(
    services: &Services,
    origin: Origin,
    is_forwarded: bool,
    request: TransferLeaderRequest,
) -> Result<TransferLeaderResponse, Error> {
    let target = if request.to.is_empty() { None } else { Some(find_target(services, &request.to).await?) };
    let to = target.as_ref().map(|(node, _)| *node);
    let has_siblings = match &target {
        Some((_, member)) => !services.metadata.local_view()?.siblings(member.id)?.is_empty(),
        None => false,
    };
    let mut response = match services.metadata.transfer_leadership(to).await {
        Err(error @ TransferError::NotVoter(_)) if has_siblings => {
            return Err(Error::precondition(error, "choose a member whose role in `cluster-cli status` is voter"));
        }
        Err(TransferError::NotLeader(Some(leader))) if !is_forwarded => forward_transfer(services, leader, to).await?,
        result => TransferLeaderResponse { leader: result?.0, ..TransferLeaderResponse::default() },
    };
    if !is_forwarded {
        // The pin comes second, so that a refused transfer changes nothing. The new leader's cool-down covers the gap.
        if let Some((_, member)) = target {
            match pin(services, origin.clone(), member.region).await {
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

/// Among the nodes of a region, prefers the leader, and then the most up-to-date voter that is up and may lead.
async fn find_target(services: &Services, text: &str) -> Result<(NodeId, Member), Error> {
    let candidates = candidates(&services.metadata.local_view()?, text)?;
    let has_choice = candidates.len() > 1;
    let quorum = services.metadata.quorum();
    let own_applied = quorum.applied.0;
    let probes = candidates.into_iter().map(|(node, member)| async move {
        let applied = if has_choice && node != services.metadata.identity().node {
            fetch_status(services, node).await.ok().map(|status| status.applied)
        } else {
            Some(own_applied)
        };
        (node, member, applied)
    });
    let answers = join_all(probes).await;
    let voters = services.metadata.voters();
    let best = answers.into_iter().max_by_key(|(node, member, applied)| {
        let is_leader = applied.is_some() && quorum.leader == Some(*node);
        let may_lead = member.is_staying() && !member.cordoned;
        (is_leader, voters.contains(node), applied.is_some(), may_lead, *applied, Reverse(*node))
    });
    let unknown = || Error::invalid(format!("there is no region or node `{text}` in this cluster"), STATUS_HINT);
    best.map(|(node, member, _)| (node, member)).ok_or_else(unknown)
}

/// The nodes that `text` names: as a node id, else as a region, else as a member.
fn candidates(view: &View, text: &str) -> Result<Vec<(NodeId, Member)>, Error> {
    let mut nodes = nodes_with_members(view)?;
    let node_id = text.parse().ok().map(NodeId);
    let rank = |(node, member): &(NodeId, Member)| {
        let matches = [Some(*node) == node_id, member.region_name.as_str() == text, member.name.as_str() == text];
        matches.iter().position(|is_match| *is_match)
    };
    let best = nodes.iter().filter_map(rank).min();
    nodes.retain(|candidate| best.is_some() && rank(candidate) == best);
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn region_name_selects_all_siblings_although_a_member_has_it() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("paris", "paris-2");
        let view = fixture.view().unwrap();
        let nodes = |text: &str| Vec::from_iter(candidates(&view, text).unwrap().iter().map(|(node, _)| node.0));
        assert_eq!(["paris", "paris-2", "1", "tokyo"].map(nodes), [vec![1, 2], vec![2], vec![1], vec![]]);
    }
}
