//! Compares the possible receivers of an upload by what their links have measured.

use std::collections::BTreeMap;

use domain::NodeId;
use runtime::clock;

use crate::context::Context;

/// Speeds within this factor count as equal, so that distance decides.
const SPEED_MARGIN: f64 = 2.0;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidate {
    /// It is down, or its replication is paused.
    pub(super) is_unavailable: bool,
    pub(super) is_limited: bool,
    /// Bytes per second. `None` until an upload has saturated the link.
    pub(super) speed: Option<f64>,
}

impl Candidate {
    /// Whether it is worth sending to this node as well, to compare it with `current`.
    pub(super) fn may_outrun(&self, current: &Candidate) -> bool {
        let is_known_slow = self.speed.zip(current.speed).is_some_and(|(own, other)| own < other * SPEED_MARGIN);
        !self.is_unavailable && !self.is_limited && !is_known_slow
    }
}

pub(super) type Candidates = BTreeMap<NodeId, Candidate>;

pub(super) fn candidates(context: &Context) -> Candidates {
    let describe = |node, is_paused: bool| Candidate {
        is_unavailable: is_paused || context.cluster.round_trip(node).is_none(),
        is_limited: context.is_limited(node),
        speed: context.links.status(node).send_speed.sustained(clock::now()),
    };
    context.nodes().iter().map(|peer| (peer.node, describe(peer.node, peer.is_paused))).collect()
}

/// Moves slow regions back, and behind them those with a bandwidth limit. The others keep their order.
pub(super) fn sort_groups(groups: &mut [Vec<NodeId>], candidates: &Candidates) {
    let first = |group: &Vec<NodeId>| group.first().and_then(|node| candidates.get(node)).copied().unwrap_or_default();
    let usable = groups.iter().map(first).filter(|candidate| !candidate.is_unavailable && !candidate.is_limited);
    let fastest = usable.filter_map(|candidate| candidate.speed).fold(0.0, f64::max);
    groups.sort_by_key(|group| {
        let Candidate { is_unavailable, is_limited, speed } = first(group);
        (is_unavailable, is_limited, speed.is_some_and(|speed| speed * SPEED_MARGIN < fastest))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_region_goes_first_unless_it_is_slow_limited_or_unavailable() {
        let measured = |speed| Candidate { speed: Some(speed), ..Candidate::default() };
        let nearest_first = [
            Candidate { is_unavailable: true, ..measured(900.0) },
            Candidate { is_limited: true, ..measured(900.0) },
            measured(10.0),
            measured(60.0),
            Candidate::default(),
            measured(100.0),
        ];
        let candidates: Candidates = (1..).map(NodeId).zip(nearest_first).collect();
        let mut groups: Vec<_> = candidates.keys().map(|node| vec![*node]).collect();
        sort_groups(&mut groups, &candidates);
        assert_eq!(groups.concat(), [4, 5, 6, 3, 2, 1].map(NodeId));
    }
}
