//! Cluster statuses for tests.

use health::cluster::{Cluster, Member};

use crate::types::{ClusterStatusResponse, MemberStatus, NodeStatusResponse, RegionMember, RegionState, RegionStatus};

/// A healthy cluster of voters, from the names of each region and its members. Nodes are numbered from 1, which leads.
pub(crate) fn cluster(layout: &[(&str, &[&str])]) -> Cluster {
    let mut response = ClusterStatusResponse { writes_ok: true, ..Default::default() };
    for (name, members) in layout {
        let first = response.members.len() as u32 + 1;
        let mut region = RegionStatus { id: first, name: (*name).to_owned(), ..Default::default() };
        for (id, member) in (first..).zip(*members) {
            let state = RegionState::Ready.into();
            region.members.push(RegionMember { id, name: (*member).to_owned(), state, ..Default::default() });
            let node = u64::from(id);
            let status = Some(NodeStatusResponse { node, ..Default::default() });
            let entry = MemberStatus { node, region: first, member: id, votes: true, status, ..Default::default() };
            response.members.push(entry);
        }
        response.regions.push(region);
    }
    health::aggregate::summarize_regions(&mut response);
    Cluster { leader: Some(1), ..health::wire::cluster_from_wire(response) }
}

pub(crate) fn member<'a>(cluster: &'a mut Cluster, name: &str) -> &'a mut Member {
    cluster.regions.iter_mut().flat_map(|region| &mut region.nodes).find(|member| member.name == name).unwrap()
}
