//! Measures the latency to each peer, for the status and so that blob fetches can prefer nearby ones.

use std::time::Duration;

use futures_util::future::join_all;
use runtime::clock;

use crate::model::ChannelClass;
use crate::network::calls;
use crate::raft_node::RaftNode;

const INTERVAL: Duration = Duration::from_secs(5);
/// The first sample includes connection setup, so the next ones follow quickly.
const INITIAL_INTERVALS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(500), Duration::from_secs(1)];
/// A longer round trip counts only if this many pings in a row show it.
const PINGS_MAX: usize = 3;

/// Pings all peers periodically, until shutdown.
pub(crate) async fn measure_round_trips(raft_node: RaftNode) {
    let me = raft_node.identity.node;
    for pause in INITIAL_INTERVALS.into_iter().chain(std::iter::repeat(INTERVAL)) {
        let next_round = clock::now() + pause;
        let peers = &raft_node.peers;
        let pings = peers.node_ids().into_iter().filter(|node| *node != me).map(|node| async move {
            let ping = |class| async move {
                let client = peers.client(node, class)?;
                tokio::time::timeout(INTERVAL, calls::ping(client)).await.ok()?.ok()
            };
            let round_trip = measure(peers.latest_round_trip(node), || ping(ChannelClass::Heartbeat)).await?;
            peers.record_round_trip(node, round_trip);
            // Keeps the log's connection open between followers, so that a failover does not wait for handshakes.
            ping(ChannelClass::Raft).await
        });
        join_all(pings).await;
        tokio::time::sleep_until(next_round).await;
    }
}

/// Repeats a ping that took much longer than `previous`, because load delays some pings and distance all of them.
async fn measure<F>(previous: Option<Duration>, mut ping: impl FnMut() -> F) -> Option<Duration>
where
    F: Future<Output = Option<Duration>>,
{
    let mut fastest = ping().await?;
    for _ in 1..PINGS_MAX {
        if previous.is_none_or(|previous| fastest <= previous + previous / 4 + Duration::from_millis(1)) {
            break;
        }
        let Some(next) = ping().await else { break };
        fastest = fastest.min(next);
    }
    Some(fastest)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// The result after a measurement of 4 ms, and the number of pings sent.
    fn measure_ms(replies: [u64; 4]) -> (u128, usize) {
        let mut unused = replies.into_iter();
        let ping = || std::future::ready(unused.next().map(Duration::from_millis));
        let measured = measure(Some(Duration::from_millis(4)), ping).now_or_never().unwrap().unwrap();
        (measured.as_millis(), replies.len() - unused.len())
    }

    #[test]
    fn slower_link_shows_in_one_round_but_one_slow_ping_does_not() {
        assert_eq!(measure_ms([5, 5, 5, 5]), (5, 1));
        assert_eq!(measure_ms([300, 4, 4, 4]), (4, 2));
        assert_eq!(measure_ms([290, 280, 285, 4]), (280, 3));
    }
}
