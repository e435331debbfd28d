//! The state that the calls and the tasks of one link share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use domain::limits::DISTANT_ROUND_TRIP;
use parking_lot::Mutex;
use proto::link::Segment;
use runtime::Tasks;
use runtime::clock::{self, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::DropGuard;
use tonic::transport::Channel;

use crate::inbox::Inbox;
use crate::meter::Speed;
use crate::outbox::Outbox;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// One of a few pooled connections. The number wraps around.
    Pooled(u8),
    /// The pooled connection for [`crate::CallKind::DirectRead`].
    Direct,
    /// A new connection, which closes with its last call.
    Dedicated,
}

/// How links find and reach the other nodes.
pub trait Network: Send + Sync + 'static {
    fn own_node(&self) -> NodeId;
    /// The other nodes that store blobs.
    fn peers(&self) -> Vec<NodeId>;
    /// A lazily connected channel, or `None` for an unknown node.
    fn channel(&self, node: NodeId, kind: ChannelKind) -> Option<Channel>;
    /// A recent round trip that was measured for another purpose. An idle link sends probes only if it disagrees.
    fn latest_round_trip(&self, node: NodeId) -> Option<Duration>;
    /// Changes when the open connections to a peer should be replaced.
    fn generation(&self, _node: NodeId) -> u64 {
        0
    }
    /// The authenticated sender of a request. `None` without mTLS.
    fn caller(&self, request: &http::Extensions) -> Option<NodeId>;
}

/// What a node tells its peers in each reply to a probe.
#[derive(Default)]
pub(crate) struct Announcement {
    pub(crate) bandwidth_limit: Option<u64>,
    pub(crate) chain: Vec<NodeId>,
}

/// What all links of a node share.
pub(crate) struct Shared {
    pub(crate) network: Box<dyn Network>,
    pub(crate) tasks: Tasks,
    pub(crate) inbox: Mutex<Inbox>,
    pub(crate) announcement: watch::Sender<Announcement>,
    /// The peers that bytes are waiting to go to, and whether a client waits for those.
    pub(crate) busy_links: Mutex<BTreeMap<NodeId, bool>>,
    /// The bytes of all bodies from each peer. They outlast its link, so that their sum never falls.
    pub(crate) received_bytes: Mutex<BTreeMap<NodeId, u64>>,
}

/// What a node knows about its link to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkStatus {
    pub send_speed: Speed,
    pub receive_speed: Speed,
    /// The open data connections. A nearby peer needs none.
    pub connections: usize,
    /// The peer's limit for replication, in bytes per second.
    pub bandwidth_limit: Option<u64>,
}

pub(crate) struct DataConnection {
    pub(crate) segments: mpsc::Sender<Segment>,
    pub(crate) _close: DropGuard,
}

pub(crate) struct LinkState {
    pub(crate) outbox: Outbox,
    pub(crate) connections: BTreeMap<u64, DataConnection>,
    /// The connection on which the peer is answering probes.
    pub(crate) control: Option<Channel>,
    /// The link has yet to learn the peer's distance, or to open its first data connection.
    pub(crate) is_opening: bool,
    pub(crate) announced: Announcement,
    pub(crate) receive_speed: Speed,
    /// When a body last moved in either direction.
    pub(crate) used_at: Option<Instant>,
    /// The uploads that have unacknowledged bytes, and the sum of those bytes.
    pub(crate) busy_uploads: u64,
    pub(crate) unacked_upload_bytes: u64,
}

impl LinkState {
    pub(crate) fn is_distant(&self) -> bool {
        self.outbox.controller.round_trip >= DISTANT_ROUND_TRIP
    }

    /// True if bodies are sent as segments.
    pub(crate) fn is_striped(&self) -> bool {
        self.is_distant() && !self.connections.is_empty()
    }

    /// Hands the connections every segment that may be sent now.
    pub(crate) fn dispatch(&mut self, now: Instant) {
        while let Some((id, segment)) = self.outbox.next_segment(now) {
            if self.connections.get(&id).is_none_or(|connection| connection.segments.try_send(segment).is_err()) {
                self.close_connection(id);
            }
        }
    }

    pub(crate) fn close_connection(&mut self, id: u64) {
        self.connections.remove(&id);
        self.outbox.remove_connection(id);
    }
}

pub(crate) struct Link {
    pub(crate) peer: NodeId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: Mutex<LinkState>,
    /// Wakes the driver of an idle link.
    pub(crate) has_work: Notify,
}

impl Link {
    pub(crate) fn new(peer: NodeId, shared: Arc<Shared>) -> Self {
        let state = LinkState {
            outbox: Outbox::new(clock::now()),
            connections: BTreeMap::new(),
            control: None,
            is_opening: true,
            announced: Announcement::default(),
            receive_speed: Speed::default(),
            used_at: None,
            busy_uploads: 0,
            unacked_upload_bytes: 0,
        };
        Link { peer, shared, state: Mutex::new(state), has_work: Notify::new() }
    }

    pub(crate) fn status(&self) -> LinkStatus {
        let state = self.state.lock();
        LinkStatus {
            send_speed: state.outbox.speed,
            receive_speed: state.receive_speed,
            connections: state.connections.len(),
            bandwidth_limit: state.announced.bandwidth_limit,
        }
    }
}
