//! Finds a path that drops full-sized packets without telling the sender, as a misconfigured tunnel does.
//!
//! Handshakes and heartbeats pass such a path, but TCP repeats its first long segment forever. Connections that
//! announce a smaller segment size work, so trying several sizes yields the MTU without any privilege.

use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use futures_util::future::{join, join_all};
use proto::raft as pb;

use super::calls;
use super::peers::Peers;
use crate::model::{ChannelClass, PathMtu};

/// With its headers, this exceeds one Ethernet packet.
pub(crate) const PADDING: Bytes = Bytes::from_static(&[0; 1500]);
const SMALLEST_MTU: u16 = 576;
/// These include the usual sizes of tunnels and clouds.
const LARGER_MTUS: [u16; 17] =
    [800, 1000, 1200, 1280, 1300, 1320, 1350, 1360, 1380, 1400, 1420, 1440, 1450, 1460, 1480, 1492, 1500];
const TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// True if full packets travel both ways on a connection of this class.
pub(crate) async fn passes(peers: &Peers, node: NodeId, class: ChannelClass) -> bool {
    let Some(mut client) = peers.client(node, class) else { return false };
    let timeout = TIMEOUT_MIN + peers.round_trip(node).unwrap_or_default() * 4;
    let request = pb::PingRequest { padding: PADDING, ..pb::PingRequest::default() };
    calls::within(timeout, node, "Ping", client.ping(request)).await.is_some()
}

/// Measures the path over new connections, and makes all connections to `node` fit it.
pub(crate) async fn measure(peers: &Peers, node: NodeId) -> PathMtu {
    let found = search(|mtu| passes(peers, node, ChannelClass::Probe(mtu))).await;
    match found {
        PathMtu::Full => peers.set_mtu(node, None),
        PathMtu::Limited(mtu) => peers.set_mtu(node, Some(mtu)),
        PathMtu::Unknown => {}
    }
    found
}

async fn search<F: Future<Output = bool>>(passes: impl Fn(Option<u16>) -> F) -> PathMtu {
    match join(passes(None), passes(Some(SMALLEST_MTU))).await {
        (true, _) => return PathMtu::Full,
        (false, false) => return PathMtu::Unknown,
        (false, true) => {}
    }
    // Ordinary loss rarely stops several connections.
    let sizes =
        Vec::from_iter([None; 3].into_iter().chain(LARGER_MTUS.into_iter().rev().chain([SMALLEST_MTU]).map(Some)));
    let results = join_all(sizes.iter().map(|mtu| passes(*mtu))).await;
    let largest = results.iter().position(|has_passed| *has_passed).map(|index| sizes[index]);
    largest.map_or(PathMtu::Unknown, |mtu| mtu.map_or(PathMtu::Full, PathMtu::Limited))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn search_finds_the_largest_size_that_passes() {
        let cases = [
            (1500, PathMtu::Full),
            (1420, PathMtu::Limited(1420)),
            (600, PathMtu::Limited(576)),
            (0, PathMtu::Unknown),
        ];
        for (path, expected) in cases {
            assert_eq!(search(|mtu| ready(mtu.unwrap_or(1500) <= path)).await, expected);
        }
    }

    #[tokio::test]
    async fn lost_probes_are_not_a_low_mtu() {
        let probes = Cell::new(0);
        assert_eq!(search(|mtu| ready(probes.replace(probes.get() + 1) > 3 || mtu.is_some())).await, PathMtu::Full);
    }
}
