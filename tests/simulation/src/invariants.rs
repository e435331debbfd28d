//! Invariants checked throughout a run: all nodes have the same state at the same log index, no two hosts share a
//! node id, and only a node that lost entries counts as outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;

use crate::host::Host;
use crate::trace::Trace;
use crate::verdict::Verdict;

const CHECK_INTERVAL: Duration = Duration::from_millis(9);

/// Compares each node with everything observed earlier in the run.
#[derive(Default)]
pub struct InvariantChecker {
    /// Elected leaders by term. openraft allows two in one term: the higher node id supersedes the lower.
    leaders: BTreeSet<(u64, NodeId)>,
    hashes: BTreeMap<u64, ([u8; 32], u16)>,
    applied: BTreeMap<u16, (NodeId, u64)>,
    /// The host that owns each node id.
    ids: BTreeMap<NodeId, u16>,
    /// Snapshots that each host has installed since its last start.
    snapshots_by_host: BTreeMap<u16, u64>,
    snapshots: u64,
}

impl InvariantChecker {
    /// Checks every running node once.
    pub fn check(&mut self, hosts: &[Host], trace: &Trace, verdict: &Verdict) {
        for host in hosts {
            let Some((handle, quorum)) = host.handle().zip(host.inspect(|handle| handle.quorum())) else { continue };
            let node = handle.identity().node;
            let owner = *self.ids.entry(node).or_insert(host.number());
            if owner != host.number() {
                verdict.fail(trace, format!("hosts {owner} and {} are both node {node}", host.number()));
            }
            if let Some(cause) = handle.outdated().filter(|cause| !cause.can_catch_up() || !host.has_lost_entries()) {
                verdict.fail(trace, format!("host {} is unexpectedly outdated: {cause:?}", host.number()));
            }
            if quorum.is_leader && self.leaders.insert((quorum.term, node)) {
                trace.log(&format!("node {node} leads in term {}", quorum.term));
            }
            let seen = self.applied.entry(host.number()).or_insert((node, 0));
            if *seen == (node, quorum.applied.0) {
                continue;
            }
            *seen = (node, quorum.applied.0);
            let installed = handle.snapshot_stats().installed;
            let before = self.snapshots_by_host.insert(host.number(), installed).unwrap_or_default();
            // The node's counter resets on restart.
            self.snapshots += installed.checked_sub(before).unwrap_or(installed);
            let Ok((index, hash)) = handle.local_view().and_then(|view| Ok((view.revision().0, view.state_hash()?)))
            else {
                // The host's disk has just failed.
                continue;
            };
            trace.step("applied", u64::from(host.number()) << 48 | index, &hash);
            let (expected, first_host) = *self.hashes.entry(index).or_insert((hash, host.number()));
            if expected != hash {
                let number = host.number();
                verdict.fail(trace, format!("hosts {first_host} and {number} have different states at index {index}"));
            }
        }
    }

    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// Total snapshots installed by all nodes.
    pub fn snapshots(&self) -> u64 {
        self.snapshots
    }

    /// Checks periodically until the run has a violation.
    pub async fn run(&mut self, hosts: &[Host], trace: &Trace, verdict: &Verdict) {
        while verdict.violation().is_none() {
            self.check(hosts, trace, verdict);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
