//! Cluster statuses for tests.

use proto::admin::{
    ClusterStatusResponse, ConsensusSettings, MemberStatus, NodeStatusResponse, RegionMember, RegionState, RegionStatus,
};

use crate::aggregate::summarize_regions;
use crate::cluster::Cluster;
use crate::wire::cluster_from_wire;

/// A healthy cluster, from a layout such as `paris: paris-1@a* paris-2@b; oslo: oslo*`. A zone follows `@`, and `*`
/// marks a voter. Members and their nodes are numbered from 1.
pub(crate) fn response(layout: &str) -> ClusterStatusResponse {
    let consensus = Some(ConsensusSettings::default());
    let mut response = ClusterStatusResponse { writes_ok: true, consensus, ..Default::default() };
    for (name, members) in layout.split("; ").map(|region| region.split_once(": ").unwrap()) {
        let first = response.members.len() as u32 + 1;
        let mut region = RegionStatus { id: first, name: name.to_owned(), ..Default::default() };
        for (id, word) in (first..).zip(members.split(' ')) {
            let text = word.trim_end_matches('*');
            let (member, zone) = text.split_once('@').unwrap_or((text, ""));
            region.members.push(RegionMember {
                id,
                name: member.to_owned(),
                zone: zone.to_owned(),
                state: RegionState::Ready.into(),
                registry_url: format!("https://{member}"),
                ..Default::default()
            });
            let node = u64::from(id);
            let status =
                NodeStatusResponse { node, region: name.to_owned(), member: member.to_owned(), ..Default::default() };
            response.members.push(MemberStatus {
                node,
                region: first,
                member: id,
                peer_address: format!("{member}:7000"),
                votes: word.ends_with('*'),
                status: Some(status),
                ..Default::default()
            });
        }
        response.regions.push(region);
    }
    response
}

pub(crate) fn node_of<'a>(response: &'a mut ClusterStatusResponse, member: &str) -> &'a mut MemberStatus {
    response.members.iter_mut().find(|node| node.peer_address == format!("{member}:7000")).unwrap()
}

pub(crate) fn stop(response: &mut ClusterStatusResponse, member: &str) {
    let node = node_of(response, member);
    node.status = None;
    node.unreachable = "connection refused".to_owned();
}

/// The cluster as a client sees it.
pub(crate) fn received(mut response: ClusterStatusResponse) -> Cluster {
    summarize_regions(&mut response);
    cluster_from_wire(response)
}
