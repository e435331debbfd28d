//! Anti-entropy: compares the contents of two members' stores using sketches, independently of the metadata.
//!
//! This backs up local reconciliation, because a missing replica shows up as soon as another member has the blob. A
//! node corrects only its own store's rows. It sends the peer the digests that the peer seems to lack, and the peer
//! checks them itself. Comparing equal stores takes one response of a few hundred bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blobs::sketch::{Cell, Difference, Element, Sketch, difference, estimate};
use domain::NodeId;
use domain::limits::REPORT_DIGESTS_MAX;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tracing::{debug, info};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::health::ReplicaHealth;
use crate::model::error::BoxError;
use crate::model::findings::{CheckOptions, PeerComparison, ReplicaCondition};
use crate::peers::network;
use crate::serve::sketches::CELLS_MAX;

/// The first request returns about 350 bytes, enough to decode about eight differences.
const FIRST_CELLS: usize = 16;
/// Interval between comparisons with each peer.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Retry delay if a comparison could not start, for example because a restarted node is still building its inventory.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often to check for peers that have become reachable.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum differences that are checked individually.
const CHECKED_DIFFERENCES_MAX: usize = 50_000;

const REPAIR_MISSING: CheckOptions = CheckOptions { deep: false, repair: true };

type Result<T> = std::result::Result<T, BoxError>;

/// The result and time of the latest comparison with each peer.
pub(crate) type PeerComparisons = Mutex<BTreeMap<NodeId, (PeerComparison, Instant)>>;

#[derive(Clone)]
pub(crate) struct AntiEntropy {
    pub(crate) context: Context,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) comparisons: Arc<PeerComparisons>,
}

/// Compares with each peer periodically and whenever it becomes reachable, until shutdown.
pub(crate) async fn run(anti_entropy: AntiEntropy) {
    let token = anti_entropy.context.tasks.token();
    let mut due: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        let now = clock::now();
        let reachable = anti_entropy.reachable_peers();
        due.retain(|node, _| reachable.contains(node));
        for node in reachable {
            if due.get(&node).is_none_or(|at| *at <= now) {
                let is_compared = tokio::select! {
                    () = token.cancelled() => return,
                    is_compared = anti_entropy.compare(node) => is_compared,
                };
                // Add jitter, so that the comparisons do not all run at once.
                let jitter = Duration::from_millis(runtime::random::below(60_000));
                due.insert(node, clock::now() + if is_compared { COMPARE_INTERVAL + jitter } else { RETRY_DELAY });
            }
        }
        tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

impl AntiEntropy {
    fn reachable_peers(&self) -> BTreeSet<NodeId> {
        let own = self.context.cluster.node();
        let mut nodes = self.context.cluster.nodes().unwrap_or_default();
        nodes.retain(|peer| !peer.is_witness);
        // Stores in a shared bucket always differ, because each blob is in only one of them.
        if nodes.iter().any(|peer| peer.node == own && peer.has_partial_store) {
            return BTreeSet::new();
        }
        let others =
            nodes.into_iter().filter(|peer| peer.node != own && !peer.shares_bucket && !peer.has_partial_store);
        let reachable = others.filter(|peer| self.context.cluster.round_trip(peer.node).is_some());
        reachable.map(|peer| peer.node).collect()
    }

    /// Compares with all reachable peers immediately.
    pub(crate) async fn compare_all(&self) {
        for node in self.reachable_peers() {
            self.compare(node).await;
        }
    }

    /// Compares with one peer and records the result. Returns `false` if either side could not start.
    async fn compare(&self, node: NodeId) -> bool {
        let started = clock::now();
        let mut comparison = PeerComparison::default();
        if let Err(error) = self.try_compare(node, &mut comparison).await {
            comparison.error = error.to_string();
        }
        comparison.duration_ms = clock::elapsed_ms(started);
        let peer = self.context.cluster.peer_name(node);
        if !comparison.error.is_empty() {
            debug!(
                peer = %peer.region, peer_member = %peer.member, reason = comparison.error,
                "anti-entropy comparison failed"
            );
        } else if comparison.only_local + comparison.only_remote > 0 {
            let PeerComparison { only_local, only_remote, missing, missing_remote, .. } = comparison;
            info!(
                peer = %peer.region, peer_member = %peer.member, only_local, only_remote, missing, missing_remote,
                "anti-entropy found differences between stores"
            );
        }
        let is_compared = comparison.round_trips > 0;
        self.comparisons.lock().insert(node, (comparison, clock::now()));
        is_compared
    }

    async fn try_compare(&self, node: NodeId, comparison: &mut PeerComparison) -> Result<()> {
        let found = decode_difference(&self.context, node, comparison).await?;
        (comparison.only_local, comparison.only_remote) = (found.ours.len() as u64, found.theirs.len() as u64);
        self.check_local(&found.theirs, comparison).await?;
        self.check_remote(node, &found.ours, comparison).await
    }

    /// Classifies the blobs that only the peer has.
    async fn check_local(&self, theirs: &[Element], comparison: &mut PeerComparison) -> Result<()> {
        for elements in theirs[..theirs.len().min(CHECKED_DIFFERENCES_MAX)].chunks(REPORT_DIGESTS_MAX) {
            let (cluster, elements) = (self.context.cluster.clone(), elements.to_vec());
            for digest in blocking(move || cluster.resolve(&elements)).await? {
                let info = self.context.cluster.blob_info(&digest)?;
                if info.local_replica.is_some() {
                    // The metadata lists a local replica, so check its file.
                    let finding = self.health.check(&digest, REPAIR_MISSING).await?;
                    comparison.missing += u64::from(finding != ReplicaCondition::Intact);
                } else if info.is_wanted() {
                    comparison.in_backlog += 1;
                } else {
                    comparison.placed_elsewhere += 1;
                }
            }
        }
        Ok(())
    }

    /// Makes the peer check the blobs that it lacks although the metadata lists it as a holder.
    async fn check_remote(&self, node: NodeId, ours: &[Element], comparison: &mut PeerComparison) -> Result<()> {
        for elements in ours[..ours.len().min(CHECKED_DIFFERENCES_MAX)].chunks(REPORT_DIGESTS_MAX) {
            let (cluster, elements) = (self.context.cluster.clone(), elements.to_vec());
            let lookup = blocking(move || {
                let mut recorded = Vec::new();
                for digest in cluster.resolve(&elements)? {
                    if cluster.blob_info(&digest)?.holders.contains(&node) {
                        recorded.push(digest);
                    }
                }
                Ok(recorded)
            });
            let candidates = lookup.await?;
            if candidates.is_empty() {
                continue;
            }
            let findings = network::check(&self.context, node, &candidates, REPAIR_MISSING).await?;
            comparison.missing_remote +=
                findings.iter().filter(|finding| **finding == ReplicaCondition::Missing).count() as u64;
        }
        Ok(())
    }
}

/// Requests more sketch cells until the difference between the stores can be decoded.
async fn decode_difference(context: &Context, node: NodeId, comparison: &mut PeerComparison) -> Result<Difference> {
    let mut ours: Sketch = context.blobs.sketch().ok_or("the local inventory is still being built")?;
    let mut theirs: Vec<Cell> = Vec::new();
    let (mut session, mut wanted) = (0, FIRST_CELLS);
    loop {
        let reply = network::fetch_cells(context, node, session, theirs.len(), wanted).await?;
        comparison.round_trips += 1;
        comparison.bytes += reply.bytes;
        if reply.from != theirs.len() {
            theirs.clear();
        }
        session = reply.session;
        theirs.extend(reply.cells);
        if theirs.len() > ours.cells().len() {
            ours = context.blobs.wide_sketch(theirs.len().next_power_of_two()).await?;
        }
        if let Some(found) = difference(ours.cells(), &theirs) {
            return Ok(found);
        }
        let differences = estimate(ours.cells(), &theirs);
        if theirs.len() >= CELLS_MAX || differences > CELLS_MAX {
            // Omit the estimate, which is meaningless this far beyond the sketch's capacity.
            let causes = "their placements differ, or one is backfilling or lost its disk";
            return Err(format!("the stores differ in too many blobs to compare; {causes}").into());
        }
        // Jump to the rough estimate after the first response. After that only a few cells are missing, so grow slowly.
        let expected = differences * 14 / 10;
        let next = theirs.len() + theirs.len() / 6 + 4;
        wanted = (if comparison.round_trips == 1 { expected.max(next) } else { next }).min(CELLS_MAX);
    }
}
