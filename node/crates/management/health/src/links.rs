//! The links that are broken although both of their nodes are running.

use std::fmt;

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::Cluster;

/// Connections from one member to another fail. A member without siblings has the name of its region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BrokenLink {
    pub from: String,
    pub to: String,
    /// So do those in the opposite direction.
    pub both_directions: bool,
}

impl fmt::Display for BrokenLink {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BrokenLink { from, to, both_directions } = self;
        if *both_directions {
            write!(formatter, "the link between {from} and {to} is broken in both directions")
        } else {
            write!(formatter, "the link from {from} to {to} is broken")
        }
    }
}

pub fn broken_links(cluster: &Cluster) -> Vec<BrokenLink> {
    let reported = cluster.reachable_nodes().flat_map(|node| node.broken_links.iter().map(|to| (node.node, *to)));
    let reported = reported.collect_vec();
    let name = |node| Some(cluster.member_of(node)?.name.clone());
    let describe = |&(from, to): &(u64, u64)| {
        Some(BrokenLink { from: name(from)?, to: name(to)?, both_directions: reported.contains(&(to, from)) })
    };
    reported.iter().unique_by(|(from, to)| (*from.min(to), *from.max(to))).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{node_of, received, response};

    #[test]
    fn each_link_is_named_once_with_its_direction() {
        let mut response = response("paris: paris*; oslo: oslo*; tokyo: tokyo*");
        node_of(&mut response, "paris").status.as_mut().unwrap().broken_links = vec![3];
        node_of(&mut response, "tokyo").status.as_mut().unwrap().broken_links = vec![1, 2];
        assert_eq!(
            broken_links(&received(response)).iter().join("; "),
            "the link between paris and tokyo is broken in both directions; the link from tokyo to oslo is broken"
        );
    }
}
