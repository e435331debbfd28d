//! The handle for calling other nodes.

use std::time::Duration;

use boxed::boxed;
use domain::NodeId;
use tonic::transport::Channel;

use crate::model::{ChannelClass, PathMtu};
use crate::network::connectivity::Peer;
use crate::network::path_mtu;
use crate::network::peers::{DETOUR_SUFFIX, Peers};

/// Connections to the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct PeerChannels {
    pub(super) peers: Peers,
}

impl PeerChannels {
    /// A lazily connected gRPC channel to a peer, or `None` for an unknown or removed node.
    pub fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        self.peers.channel(node, class)
    }

    /// The peers that are running, but do not answer this node.
    pub fn broken_links(&self) -> Vec<NodeId> {
        self.peers.connectivity().select(Peer::is_broken)
    }

    /// True if every node answers every other one.
    pub fn is_fully_connected(&self) -> bool {
        self.peers.connectivity().is_complete()
    }

    /// The nodes that reach `node` while this one's link to it is broken, the best first. Otherwise empty.
    pub fn detours(&self, node: NodeId) -> Vec<NodeId> {
        self.peers.connectivity().detours(node)
    }

    /// How long no node has reached a peer. `None` while it is running.
    pub fn down_for(&self, node: NodeId) -> Option<Duration> {
        self.peers.connectivity().get(node)?.down_since().map(|since| since.elapsed())
    }

    /// The node to which a request for `host` is to be passed on.
    pub fn detour_target(host: &str) -> Option<NodeId> {
        host.strip_suffix(DETOUR_SUFFIX)?.parse().ok().map(NodeId)
    }

    /// Changes when the open connections to a peer should be replaced.
    pub fn generation(&self, node: NodeId) -> u64 {
        self.peers.generation(node)
    }

    /// The packet size that this node keeps to, because the path to the peer drops larger ones.
    pub fn mtu(&self, node: NodeId) -> Option<u16> {
        self.peers.mtu(node)
    }

    /// Takes several seconds unless the path is sound.
    #[boxed]
    pub async fn measure_mtu(&self, node: NodeId) -> PathMtu {
        path_mtu::measure(&self.peers, node).await
    }

    /// Keeps new connections that carry no Raft messages on `transfers`. Call it on Raft's runtime.
    pub fn separate_transfers(&self, transfers: tokio::runtime::Handle) {
        self.peers.separate_transfers(transfers);
    }

    /// The shortest of the latest round trips to a peer, if it responded recently. It reflects distance and not
    /// load, so it suits the choice of a source.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.round_trip(node)
    }

    /// The round trip from one peer to another, as the first has last reported it. The maximum if that link is broken.
    pub fn reported_round_trip(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        self.peers.connectivity().get(from)?.round_trip_to(to)
    }

    /// The last measured round trip, if the peer responded recently.
    pub fn latest_round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.latest_round_trip(node)
    }

    /// The kernel's statistics of the connections that this node has opened to a peer.
    pub fn tcp_stats(&self, node: NodeId) -> tls::tcp_info::TcpStats {
        self.peers.tcp_stats(node)
    }

    /// True if the timeouts in effect, or the measured distance to a peer, call for wide-area transfer settings.
    pub fn is_wide_area(&self) -> bool {
        self.peers.is_wide_area()
    }
}
