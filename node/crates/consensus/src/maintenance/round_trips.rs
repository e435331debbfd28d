//! Measures the latency to each peer, so that blob fetches can prefer nearby ones.

use std::time::Duration;

use futures_util::future::join_all;

use crate::member::Member;
use crate::model::ChannelClass;
use crate::network::calls;

const INTERVAL: Duration = Duration::from_secs(5);
/// The first sample includes connection setup, so the next ones follow quickly.
const INITIAL_INTERVALS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(500), Duration::from_secs(1)];

/// Pings all peers periodically, until shutdown.
pub(crate) async fn measure_round_trips(member: Member) {
    let me = member.identity.node;
    for pause in INITIAL_INTERVALS.into_iter().chain(std::iter::repeat(INTERVAL)) {
        let peers = &member.peers;
        let pings = peers.node_ids().into_iter().filter(|node| *node != me).map(|node| async move {
            let client = peers.client(node, ChannelClass::Heartbeat)?;
            let round_trip = tokio::time::timeout(INTERVAL, calls::ping(client)).await.ok()?.ok()?;
            peers.record_round_trip(node, round_trip);
            // Keeps the log's connection open between followers, so that a failover does not wait for handshakes.
            let client = peers.client(node, ChannelClass::Raft)?;
            tokio::time::timeout(INTERVAL, calls::ping(client)).await.ok()?.ok()
        });
        join_all(pings).await;
        tokio::time::sleep(pause).await;
    }
}
