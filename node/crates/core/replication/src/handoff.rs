//! Asks other nodes for replicas, and replaces those of a stand-in that fails or of a region that leaves.
//!
//! A push chooses its stand-ins in `durability`. Afterwards, the worker here watches the backlog of each member that
//! cannot take blobs. The first working holder of such a blob keeps its usual number of replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::WatchTopic;
use domain::limits::REPORT_DIGESTS_MAX;
use domain::{Digest, MemberId, NodeId};
use futures_util::future::join_all;
use runtime::clock::{self, Instant};
use state::view::{Error, View};
use tracing::debug;

use crate::backlog_stats::BacklogStats;
use crate::context::cluster::blocking;
use crate::context::stand_ins::Outlook;
use crate::fetch::fetcher::Fetcher;
use crate::metadata::Metadata;
use crate::model::config::STAND_IN_AFTER;
use crate::model::handoff::Obstacles;
use crate::model::metadata::FetchProgress;
use crate::peers::network;

const INTERVAL: Duration = Duration::from_secs(2);
/// While the members stay as they are, only a corrupt replica can make a new scan find work.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a scan is this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;

/// Prioritizes blobs on a node, possibly this one, and records what its answer says about it. With `is_stand_in`, the
/// node fetches them although it is outside their placement.
pub(crate) async fn request(
    fetcher: &Arc<Fetcher>,
    node: NodeId,
    digests: &[Digest],
    is_stand_in: bool,
) -> Option<FetchProgress> {
    let context = &fetcher.context;
    let answer = if node == context.cluster.node() {
        fetcher.urge(digests.to_vec(), is_stand_in).await.ok()
    } else {
        network::prioritize(context, node, digests, is_stand_in).await.ok()
    };
    let mut owed = answer.as_ref().map_or(digests, |progress| &progress.missing).to_vec();
    if !is_stand_in && !owed.is_empty() {
        // A node outside the placement ignores an ordinary request, and must not count as idle for that.
        let cluster = context.cluster.clone();
        owed = blocking(move || cluster.wanted_at(node, &owed)).await.unwrap_or_default();
    }
    context.cluster.receivers().record(node, &owed, answer.as_ref(), clock::now());
    answer
}

#[derive(Clone)]
pub(crate) struct StandInKeeper {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) metadata: Metadata,
    pub(crate) backlogs: Arc<BacklogStats>,
}

/// The circumstances of a scan that found no work.
struct QuietScan {
    obstacles: Obstacles,
    cluster_version: u64,
    at: Instant,
}

impl StandInKeeper {
    /// Runs until shutdown.
    pub(crate) async fn run(self) {
        let work = async {
            let mut quiet = None;
            loop {
                self.probe().await;
                let started = clock::now();
                if let Err(error) = self.repair(&mut quiet).await {
                    debug!(%error, "could not check the replicas of stand-ins; will retry");
                }
                tokio::time::sleep((started.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, RESCAN_INTERVAL)).await;
            }
        };
        self.fetcher.context.tasks.token().run_until_cancelled(work).await;
    }

    /// Learns which stores have failed or recovered. Sends nothing while all members keep up, and none is leaving.
    async fn probe(&self) {
        let context = &self.fetcher.context;
        let now_ms = context.cluster.time_ms().unwrap_or_default();
        let oldest_ms = self.backlogs.lock().values().filter_map(|backlog| backlog.oldest_ms).min();
        let is_lagging =
            oldest_ms.is_some_and(|since| Duration::from_millis(now_ms.saturating_sub(since)) >= STAND_IN_AFTER);
        let members = self.metadata.reads.local_view().and_then(|view| view.members()).unwrap_or_default();
        let is_leaving = members.iter().any(|member| member.decommission.is_some());
        let mut nodes = Vec::from_iter(context.nodes().iter().map(|peer| peer.node));
        nodes.retain(|node| is_lagging || is_leaving || self.metadata.receivers.is_troubled(*node));
        nodes.retain(|node| context.cluster.down_for(*node).is_none());
        join_all(nodes.into_iter().map(|node| request(&self.fetcher, node, &[], false))).await;
    }

    async fn repair(&self, quiet: &mut Option<QuietScan>) -> Result<(), Error> {
        let reads = &self.metadata.reads;
        let cluster_version = *reads.watch(WatchTopic::Cluster).borrow();
        let obstacles = Outlook::read(&self.metadata, &reads.local_view()?)?.obstacles(u64::MAX);
        let is_unchanged = quiet.as_ref().is_some_and(|scan| {
            scan.obstacles == obstacles
                && scan.cluster_version == cluster_version
                && scan.at.elapsed() < RESCAN_INTERVAL
        });
        // Without quorum, no replica could be recorded.
        if is_unchanged || !reads.quorum().has_quorum {
            return Ok(());
        }
        *quiet = None;
        for owner in obstacles.0.keys() {
            let handoffs = self.find_handoffs(*owner).await?;
            if !handoffs.is_empty() {
                join_all(handoffs.iter().map(|(node, digests)| request(&self.fetcher, *node, digests, true))).await;
                return Ok(());
            }
        }
        *quiet = Some(QuietScan { obstacles, cluster_version, at: clock::now() });
        Ok(())
    }

    /// Scans a member's backlog until a page has work.
    async fn find_handoffs(&self, owner: MemberId) -> Result<BTreeMap<NodeId, Vec<Digest>>, Error> {
        let mut last = None;
        loop {
            let metadata = self.metadata.clone();
            let order = self.fetcher.context.stand_in_order();
            let read = move || plan_page(&metadata, &metadata.reads.local_view()?, owner, last, &order);
            let (handoffs, next) = blocking(read).await?;
            if next.is_none() || !handoffs.is_empty() {
                return Ok(handoffs);
            }
            last = next;
        }
    }
}

/// The blobs that each stand-in should fetch, and the cursor of the next page.
type Page = (BTreeMap<NodeId, Vec<Digest>>, Option<Digest>);

/// Examines the page of `owner`'s backlog after `last`.
fn plan_page(
    metadata: &Metadata,
    view: &View,
    owner: MemberId,
    last: Option<Digest>,
    order: &[NodeId],
) -> Result<Page, Error> {
    let outlook = Outlook::read(metadata, view)?;
    let order = outlook.members_of(order);
    let is_ready = outlook.domains.0.get(&owner).is_some_and(|member| member.is_ready);
    let fixed = view.policies()?.into_iter().filter_map(|(_, policy)| policy.durability.fixed_replicas());
    let highest_fixed = fixed.fold(2, u32::max);
    let choose = |need: u32, size: u64, targets: &[MemberId], holders: &[MemberId]| {
        let obstacles = outlook.obstacles(size);
        let mut chosen = obstacles.choose_stand_ins(&outlook.domains.for_stored_blob(need, targets), holders, &order);
        chosen.retain(|member| !obstacles.is_unable(*member));
        chosen
    };
    let page = view.wanted(owner, last.as_ref(), REPORT_DIGESTS_MAX)?;
    let obstacles = outlook.obstacles(0);
    let mut candidates = BTreeMap::new();
    for row in &page {
        let holders = view.holders(&row.digest)?;
        // A stand-in has no space for a whole backfill, whose rows are newer than the replicas.
        let is_backfill = !is_ready && holders.iter().any(|holder| holder.since_ms < row.since_ms);
        let mut holders = Vec::from_iter(holders.iter().map(|holder| holder.member));
        holders.retain(|member| obstacles.keeps_replicas(*member));
        if is_backfill || holders.iter().min() != Some(&metadata.reads.identity().member) {
            continue;
        }
        // The exact need is costly to read, so an upper bound excludes most blobs first.
        let targets = view.staying_targets(&row.digest)?;
        let need_max = highest_fixed.max(outlook.domains.count(targets.iter().copied()) / 2 + 1);
        if !choose(need_max, row.size, &targets, &holders).is_empty() {
            candidates.insert(row.digest, (row.size, targets, holders));
        }
    }
    let mut handoffs: BTreeMap<NodeId, Vec<Digest>> = BTreeMap::new();
    for (digest, need) in view.usual_replicas(&BTreeSet::from_iter(candidates.keys().copied()))? {
        let Some((size, targets, holders)) = candidates.get(&digest) else { continue };
        for node in outlook.nodes_of(&choose(need, *size, targets, holders)) {
            handoffs.entry(node).or_default().push(digest);
        }
    }
    Ok((handoffs, page.last().map(|row| row.digest).filter(|_| page.len() == REPORT_DIGESTS_MAX)))
}
