//! Measures the longest round trip between any two nodes. Each node pings the others, and reports its own longest in
//! its ping replies.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::NodeId;
use runtime::clock;
use state::command::{Command, ConsensusChange};
use state::rows::TimingSetting;

use super::estimate::{Hysteresis, Samples};
use crate::model::Origin;
use crate::propose::Proposer;
use crate::raft_node::RaftNode;

const INTERVAL: Duration = Duration::from_secs(1);
/// The deadline of a proposal. The next round repeats it.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Reads off the async threads, because the disk may be stalled. `None` if the state is unreadable.
pub(super) async fn read_setting(raft_node: &RaftNode) -> Option<TimingSetting> {
    let reader = raft_node.clone();
    let read = raft_node.state_file.threads.start(move || reader.local_view()?.consensus_settings());
    Some(read.await.ok()?.ok()?.timing)
}

/// Runs on every node, whatever its profile, because any of them may lead.
pub(crate) async fn measure_and_publish(proposer: Proposer) {
    let raft_node = &proposer.raft_node;
    let (mut samples, mut hysteresis) = (BTreeMap::new(), Hysteresis::default());
    let mut started = clock::now();
    while raft_node.sleep(INTERVAL.saturating_sub(started.elapsed())).await {
        started = clock::now();
        let Some(TimingSetting::Auto { round_trip_ms: setting_ms }) = read_setting(raft_node).await else {
            (samples, hysteresis) = Default::default();
            raft_node.peers.set_longest_round_trip_ms(0);
            continue;
        };
        let (measured_ms, is_complete) = measure(raft_node, &mut samples);
        if let Some(round_trip_ms) = hysteresis.decide(setting_ms, measured_ms, is_complete, clock::now())
            && raft_node.quorum.status().is_leader
        {
            let command = Command::Consensus(ConsensusChange::MeasuredRoundTrip { round_trip_ms });
            let result = tokio::time::timeout(TIMEOUT, proposer.propose(Origin::system(), command)).await;
            tracing::debug!(round_trip_ms, ?result, "proposed the measured round trip");
        }
    }
}

/// Returns the longest round trip in the cluster, and whether every node was measured.
fn measure(raft_node: &RaftNode, samples: &mut BTreeMap<NodeId, Samples>) -> (u32, bool) {
    let mut others = raft_node.membership().latest_and_committed_nodes();
    others.remove(&raft_node.identity.node);
    samples.retain(|node, _| others.contains(node));
    let (mut own_ms, mut reported_ms, mut is_complete) = (0, 0, true);
    for node in others {
        let samples = samples.entry(node).or_default();
        let longest_ms = raft_node.peers.connectivity().update(node, |peer| {
            peer.sample.take().into_iter().for_each(|round_trip| samples.record(round_trip));
            Some(peer.reply.as_ref()?.longest_round_trip_ms)
        });
        reported_ms = reported_ms.max(longest_ms.flatten().unwrap_or(0));
        own_ms = own_ms.max(samples.round_trip_ms().unwrap_or(0));
        is_complete &= longest_ms.flatten().and(samples.round_trip_ms()).is_some();
    }
    raft_node.peers.set_longest_round_trip_ms(own_ms);
    (own_ms.max(reported_ms), is_complete)
}
