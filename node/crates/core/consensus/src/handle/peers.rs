//! The handle for calling other nodes.

use std::time::Duration;

use domain::NodeId;
use tonic::transport::Channel;

use crate::model::ChannelClass;
use crate::network::peers::Peers;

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

    /// Keeps new connections that carry no Raft messages on `transfers`. Call it on Raft's runtime.
    pub fn separate_transfers(&self, transfers: tokio::runtime::Handle) {
        self.peers.separate_transfers(transfers);
    }

    /// The shortest round trip to a peer in the last minute, if it responded recently. It reflects distance and not
    /// load, so it suits the choice of a source.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.round_trip(node)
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
