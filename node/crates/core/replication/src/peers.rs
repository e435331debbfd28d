//! Reading blobs from other nodes: peer statistics, source selection and the gRPC client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use domain::{Digest, NodeId};
use parking_lot::Mutex;
use runtime::clock;

use crate::context::Context;
use crate::model::chain;
use crate::model::metadata::BlobInfo;
use crate::model::order::chain_position;

pub(crate) mod disks;
pub(crate) mod failover;
pub(crate) mod network;
pub(crate) mod sources;
pub(crate) mod wire;

use network::SourceError;
use sources::PeerStats;

/// In-memory statistics for all peers. Losing them is harmless.
pub(crate) struct Peers {
    context: Context,
    sources: Mutex<BTreeMap<NodeId, PeerStats>>,
    /// Bytes received since process start.
    fetched_bytes: AtomicU64,
    /// The monotonic time at which bytes were last received.
    received_at_ms: AtomicU64,
}

impl Peers {
    pub(crate) fn new(context: Context) -> Arc<Self> {
        let (sources, fetched_bytes, received_at_ms) = Default::default();
        Arc::new(Peers { context, sources, fetched_bytes, received_at_ms })
    }

    /// A snapshot of the statistics.
    pub(crate) fn sources(&self) -> BTreeMap<NodeId, PeerStats> {
        self.sources.lock().clone()
    }

    pub(crate) fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes.load(Ordering::Relaxed)
    }

    /// The time since bytes were last received from any peer.
    pub(crate) fn idle_ms(&self) -> u64 {
        self.context.now_ms().saturating_sub(self.received_at_ms.load(Ordering::Relaxed))
    }

    fn count_received(&self, bytes: u64) {
        self.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.received_at_ms.store(self.context.now_ms(), Ordering::Relaxed);
    }

    fn stats(&self, node: NodeId) -> PeerStats {
        self.sources.lock().get(&node).copied().unwrap_or_default()
    }

    /// See [`PeerStats::is_worth_asking`].
    pub(crate) fn is_worth_asking(&self, sibling: NodeId) -> bool {
        let has_round_trip = || self.context.cluster.round_trip(sibling).is_some();
        self.stats(sibling).is_worth_asking(has_round_trip, self.context.now_ms())
    }

    /// True if a sibling began to fail so recently that it may only be restarting.
    pub(crate) fn may_recover_soon(&self, sibling: NodeId) -> bool {
        let grace_ms = self.context.link_config().sibling_grace_ms;
        self.stats(sibling).failing_since_ms.is_some_and(|since_ms| self.context.now_ms() < since_ms + grace_ms)
    }

    /// See [`PeerStats::is_slow`].
    pub(crate) fn is_slow(&self, sibling: NodeId) -> bool {
        self.stats(sibling).is_slow(self.context.now_ms())
    }

    /// Sends a short query to a sibling. `call` gets its timeout. `None` if the sibling is skipped or does not answer.
    pub(crate) async fn ask_sibling<T, F: Future<Output = Result<T, SourceError>>>(
        &self,
        sibling: NodeId,
        digest: &Digest,
        call: impl FnOnce(Duration) -> F,
    ) -> Option<T> {
        let stats = self.stats(sibling);
        let asked_ms = self.context.now_ms();
        // A sibling that has just restarted or caught up fetches its share, so no backoff may hide it.
        if !stats.has_failed_fast && !stats.is_slow(asked_ms) && !self.is_worth_asking(sibling) {
            return None;
        }
        // Clients and the backlog wait for the answer, so a frozen sibling gets the full time only once.
        let limit_ms = self.context.config.first_byte_ms_max / if stats.failures == 0 { 2 } else { 10 };
        let answer = call(Duration::from_millis(limit_ms)).await;
        match &answer {
            Ok(_) => self.sources.lock().entry(sibling).or_default().record_answer(),
            Err(error) => {
                self.record_failure(sibling, digest, error);
                self.record_unanswered(sibling, asked_ms, limit_ms);
            }
        }
        answer.ok()
    }

    fn record_unanswered(&self, sibling: NodeId, asked_ms: u64, limit_ms: u64) {
        let frozen_from_ms = asked_ms + self.context.link_config().first_byte_ms_max;
        let mut sources = self.sources.lock();
        let stats = sources.entry(sibling).or_default();
        stats.has_failed_fast = self.context.now_ms() < asked_ms + limit_ms;
        if !stats.has_failed_fast {
            stats.frozen_from_ms.get_or_insert(frozen_from_ms);
        }
    }

    /// The siblings that are reachable and precede this node in a blob's chain, the first one first.
    pub(crate) fn siblings_ahead(&self, digest: &Digest) -> Vec<NodeId> {
        let own = chain_position(digest, self.context.cluster.node());
        let mut nodes: Vec<NodeId> = self.context.siblings().iter().map(|sibling| sibling.node).collect();
        nodes.retain(|node| chain_position(digest, *node) < own && self.context.cluster.round_trip(*node).is_some());
        nodes.sort_by_key(|node| chain_position(digest, *node));
        nodes
    }

    /// Updates the round-trip times and the speeds of `nodes`.
    pub(crate) fn refresh<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) {
        let mut stats = self.sources.lock();
        for node in nodes {
            let rtt = self.context.cluster.round_trip(*node);
            let source = stats.entry(*node).or_default();
            source.rtt_ms = rtt.map(|rtt| u64::try_from(rtt.as_millis()).unwrap_or(u64::MAX)).or(source.rtt_ms);
            source.needs_detour = !self.context.cluster.detours(*node).is_empty();
            source.bytes_per_s = self.context.links.status(*node).receive_speed.sustained(clock::now());
        }
    }

    /// Sorts holders from best to worst.
    pub(crate) fn rank(&self, digest: &Digest, size: u64, holders: &[NodeId]) -> Vec<NodeId> {
        self.refresh(holders);
        sources::rank(digest, size, holders, &self.sources.lock(), self.context.now_ms())
    }

    /// This node's predecessor in the blob's relay chain, which may still be fetching the blob itself. `None` if any
    /// holder will do, as for an old blob that no other region is fetching.
    pub(crate) fn predecessor(&self, digest: &Digest, info: &BlobInfo, other_fetchers: &[NodeId]) -> Option<NodeId> {
        let (origin, stored_ms) = info.origin?;
        if other_fetchers.is_empty() && info.wanted_since_ms != Some(stored_ms) {
            return None;
        }
        let cluster = &self.context.cluster;
        let is_healthy = |node: &NodeId| {
            let (source, now_ms) = (self.stats(*node), self.context.now_ms());
            let is_reachable = cluster.round_trip(*node).is_some() && cluster.down_for(*node).is_none();
            is_reachable && source.backoff_until_ms <= now_ms && source.failures_at(now_ms) == 0
        };
        let order = self.context.chain_of(origin);
        // A region that is paused or has a bandwidth limit would slow all that follow it.
        let fetchers = order.iter().filter(|peer| !peer.is_paused && !self.context.is_limited(peer.node));
        let fetchers = fetchers.map(|peer| peer.node).filter(|node| other_fetchers.contains(node));
        let fetchers = Vec::from_iter(fetchers.filter(is_healthy));
        let holders = Vec::from_iter(info.holders.iter().copied().filter(is_healthy));
        chain::predecessor(digest, cluster.node(), &order, &holders, &fetchers)
    }

    /// A holder that would deliver the `remaining` bytes of a transfer much sooner than its `source`.
    pub(crate) fn faster_holder(&self, source: NodeId, remaining: u64, holders: &[NodeId]) -> Option<NodeId> {
        self.refresh(holders.iter().chain([&source]));
        sources::faster_holder(source, remaining, holders, &self.sources.lock(), self.context.now_ms())
    }

    /// Counts a transfer towards the node's load until the guard is dropped.
    pub(crate) fn track_transfer(self: &Arc<Self>, node: NodeId) -> TransferGuard {
        self.sources.lock().entry(node).or_default().running += 1;
        TransferGuard { peers: self.clone(), node, bytes: 0 }
    }

    /// Counts bytes that `node` pushed.
    pub(crate) fn record_pushed_bytes(&self, node: NodeId, bytes: u64) {
        self.sources.lock().entry(node).or_default().bytes += bytes;
        self.count_received(bytes);
    }

    /// Records a transfer that failed or could not start.
    pub(crate) fn record_failure(&self, node: NodeId, digest: &Digest, error: &SourceError) {
        let peer = self.context.cluster.peer_name(node);
        tracing::debug!(%digest, peer = %peer.region, peer_member = %peer.member, %error, "read from peer failed");
        let (mut sources, now_ms) = (self.sources.lock(), self.context.now_ms());
        match error {
            SourceError::Unreachable(_) => sources.entry(node).or_default().record_failure(now_ms),
            SourceError::Busy(_) => sources.entry(node).or_default().record_busy(now_ms),
            SourceError::BadReplica(_) => {}
        }
    }
}

/// Records a transfer's bytes when dropped.
pub(crate) struct TransferGuard {
    peers: Arc<Peers>,
    pub(crate) node: NodeId,
    bytes: u64,
}

impl TransferGuard {
    /// Counts verified bytes.
    pub(crate) fn record_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.peers.count_received(bytes as u64);
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut sources = self.peers.sources.lock();
        let source = sources.entry(self.node).or_default();
        source.running = source.running.saturating_sub(1);
        if self.bytes > 0 {
            source.record_success(self.bytes);
        }
    }
}
