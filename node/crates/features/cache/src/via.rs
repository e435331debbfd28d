//! Chooses the node of a `--via` region that contacts a source.

use consensus::{PeerChannels, Reads};
use domain::{NodeId, RegionName};
use state::rows::{Node, Region};
use state::view::ownership::worker_in;

/// The nodes to ask, in order, before this one contacts the source itself. `None` if the region has no node.
pub(crate) fn nodes_to_ask(reads: &Reads, peers: &PeerChannels, region: &str) -> Option<Vec<NodeId>> {
    let view = reads.local_view().ok()?;
    let region = view.region_by_name(&RegionName::parse(region).ok()?).ok()??;
    line_up(&region, &view.nodes().ok()?, reads.identity().node, |node| peers.round_trip(node).is_some())
}

fn line_up(region: &Region, nodes: &[Node], own: NodeId, is_reachable: impl Fn(NodeId) -> bool) -> Option<Vec<NodeId>> {
    let mut line = Vec::new();
    while let Some(next) =
        worker_in(region, nodes, None, |node| !line.contains(&node) && (node == own || is_reachable(node)))
    {
        if next == own {
            return Some(line);
        }
        line.push(next);
    }
    if line.is_empty() {
        // A node that has just started has measured no round trip yet.
        line.push(worker_in(region, nodes, None, |_| true)?);
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use domain::{Coordinates, JoinAttemptId, MemberId, RegionId};
    use state::rows::{Member, MemberState};

    use super::*;

    fn member(id: u32) -> Member {
        let region_name = RegionName::parse("paris").unwrap();
        Member {
            id: MemberId(id),
            name: region_name.default_member(),
            region: RegionId(1),
            region_name,
            zone: None,
            location: Coordinates::default(),
            public_url: String::new(),
            state: MemberState::Ready,
            cordoned: false,
            backfill_cursor: None,
            backfill_blobs: 0,
            backfill_bytes: 0,
            backfill_blobs_total: 0,
            backfill_bytes_total: 0,
            wanted_blobs: 0,
            wanted_bytes: 0,
            decommission: None,
            witness: false,
        }
    }

    fn node(id: u32) -> Node {
        Node {
            id: NodeId(id.into()),
            member: MemberId(id),
            peer_address: String::new(),
            certificate: Vec::new(),
            format_level_max: state::FORMAT_LEVEL,
            removed: false,
            join_attempt: JoinAttemptId::default(),
        }
    }

    #[test]
    fn first_reachable_member_contacts_the_source_and_its_siblings_are_next() {
        let region = Region::group([1, 2, 3].map(member)).remove(0);
        let line = |own, down: &[u64]| {
            let line = line_up(&region, &[1, 2, 3, 4].map(node), NodeId(own), |node| !down.contains(&node.0));
            line.unwrap().iter().map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!(line(4, &[]), [1, 2, 3]);
        assert_eq!(line(4, &[1]), [2, 3]);
        assert_eq!(line(4, &[1, 2, 3]), [1]);
        assert_eq!(line(2, &[]), [1]);
        assert!(line(2, &[1, 2]).is_empty());
    }
}
