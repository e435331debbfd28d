//! Measures the longest round trip between any two members. Each node pings the others, and reports its own longest in
//! its ping replies.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::NodeId;
use futures_util::future::join_all;
use proto::raft as pb;
use runtime::clock;
use state::command::{Command, ConsensusChange};
use state::rows::TimingSetting;

use super::estimate::{Hysteresis, Samples};
use crate::member::Member;
use crate::model::{ChannelClass, Origin};
use crate::propose::Proposer;

const INTERVAL: Duration = Duration::from_secs(1);
/// The deadline of a ping or a proposal. The next round repeats either.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Reads off the async threads, because the disk may be stalled. `None` if the state is unreadable.
pub(super) async fn read_setting(member: &Member) -> Option<TimingSetting> {
    let reader = member.clone();
    let read = member.state_file.threads.start(move || reader.local_view()?.consensus_settings());
    Some(read.await.ok()?.ok()?.timing)
}

/// Runs on every node, whatever its profile, because any of them may lead.
pub(crate) async fn measure_and_publish(proposer: Proposer) {
    let member = &proposer.member;
    let (mut samples, mut hysteresis) = (BTreeMap::new(), Hysteresis::default());
    let mut started = clock::now();
    while member.sleep(INTERVAL.saturating_sub(started.elapsed())).await {
        started = clock::now();
        let Some(TimingSetting::Auto { round_trip_ms: setting_ms }) = read_setting(member).await else {
            (samples, hysteresis) = Default::default();
            member.peers.set_longest_round_trip_ms(0);
            continue;
        };
        let (measured_ms, is_complete) = measure(member, &mut samples).await;
        if let Some(round_trip_ms) = hysteresis.decide(setting_ms, measured_ms, is_complete, clock::now())
            && member.quorum.status().is_leader
        {
            let command = Command::Consensus(ConsensusChange::MeasuredRoundTrip { round_trip_ms });
            let result = tokio::time::timeout(TIMEOUT, proposer.propose(Origin::system(), command)).await;
            tracing::debug!(round_trip_ms, ?result, "proposed the measured round trip");
        }
    }
}

/// Returns the longest round trip in the cluster, and whether every member was measured.
async fn measure(member: &Member, samples: &mut BTreeMap<NodeId, Samples>) -> (u32, bool) {
    let mut others = member.membership().latest_and_committed_nodes();
    others.remove(&member.identity.node);
    samples.retain(|node, _| others.contains(node));
    let replies = join_all(others.iter().map(|node| ping(member, *node))).await;
    let (mut own_ms, mut reported_ms, mut is_complete) = (0, 0, true);
    for (node, reply) in others.into_iter().zip(replies) {
        let samples = samples.entry(node).or_default();
        if let Some((round_trip, longest_ms)) = reply {
            samples.record(round_trip);
            reported_ms = reported_ms.max(longest_ms);
        }
        own_ms = own_ms.max(samples.round_trip_ms().unwrap_or(0));
        is_complete &= reply.and(samples.round_trip_ms()).is_some();
    }
    member.peers.set_longest_round_trip_ms(own_ms);
    (own_ms.max(reported_ms), is_complete)
}

/// Returns the round trip to `node`, and the longest one that it has measured itself.
async fn ping(member: &Member, node: NodeId) -> Option<(Duration, u32)> {
    let (mut client, sent) = (member.peers.client(node, ChannelClass::Heartbeat)?, clock::now());
    let reply = tokio::time::timeout(TIMEOUT, client.ping(pb::PingRequest::default())).await.ok()?.ok()?;
    Some((sent.elapsed(), reply.into_inner().longest_round_trip_ms))
}
