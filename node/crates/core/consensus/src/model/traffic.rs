//! Peer connection classes and snapshot traffic statistics.

/// Each class of traffic has its own connection to a peer, to avoid head-of-line blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChannelClass {
    /// Log appends, snapshots, forwarded proposals.
    Raft,
    /// Heartbeats and votes.
    Heartbeat,
    /// Forwarded client requests and status queries. While the link is broken, they take a detour through a third node.
    Forward,
    /// Blob transfers, with large flow control windows.
    Bulk,
    /// Additional connections for concurrent blob transfers.
    ExtraBulk(u8),
    /// A new connection that is not pooled. It sends no pings, because its owner watches it.
    Dedicated,
    /// Blobs streamed from a peer directly to a client. Separate from `Bulk`, so that slow clients cannot block
    /// replication.
    Direct,
    /// A new connection that tests the path, with packets up to this size.
    Probe(Option<u16>),
}

impl ChannelClass {
    /// Number of pooled connections for blob transfers.
    pub const BULK_CONNECTIONS: usize = 4;

    /// True if a delay on this connection can cost a lease or an election.
    pub(crate) fn is_for_raft(self) -> bool {
        matches!(self, ChannelClass::Raft | ChannelClass::Heartbeat | ChannelClass::Probe(_))
    }

    pub(crate) fn is_pooled(self) -> bool {
        !matches!(self, ChannelClass::Dedicated | ChannelClass::Probe(_))
    }

    /// The class of the given parallel connection. Wraps around at [`Self::BULK_CONNECTIONS`].
    pub fn bulk_connection(number: usize) -> Self {
        match u8::try_from(number % Self::BULK_CONNECTIONS) {
            Ok(0) | Err(_) => ChannelClass::Bulk,
            Ok(index) => ChannelClass::ExtraBulk(index),
        }
    }
}

/// Which packets reach a peer and come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathMtu {
    Full,
    /// Packets above about this many bytes vanish.
    Limited(u16),
    /// No size got a response.
    Unknown,
}

/// Snapshot traffic since startup. Byte counts refer to the compressed files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Number of snapshots received, verified and installed.
    pub installed: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Bytes that resumed transfers did not have to receive again.
    pub resumed_bytes: u64,
}
