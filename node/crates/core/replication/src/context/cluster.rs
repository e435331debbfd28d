//! A narrow interface to `consensus` and the replicated state. It lets fetches, reads and reports be tested with real
//! blob stores but without Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blobs::handle::BucketSection;
use blobs::sketch::Element;
use consensus::{AppliedProposal, ChannelClass, Origin, ProposeError, ReadConsistency, WatchTopic};
use domain::{Digest, MemberId, NodeId, ReplicaId, RepositoryName, Revision};
use futures_util::future::BoxFuture;
use itertools::Itertools as _;
use state::command::{Command, StoreClaim};
use state::rows::{self, FailureDomains, MemberState, ReplicaAccess, Requirement};
use state::view::{self, View};
use tokio::sync::watch;
use tonic::transport::Channel;

use super::stand_ins::Outlook;
use crate::metadata::Metadata;
use crate::model::config::{FAIR_QUEUE_BLOBS_MAX, FAIR_QUEUE_REPOSITORIES_MAX};
use crate::model::metadata::{
    BackfillScanPage, BlobInfo, DurabilityRequirement, HolderStatus, Peer, PeerName, ReplicaCount, ReplicaTargets,
    SharedBucketReplica, Shortfall, UnheldPage,
};
use crate::model::order::chain_position;
use crate::model::receivers::Receivers;

/// Page size for counting replicas.
const HELD_PAGE: usize = 1_000;

type Result<T, E = view::Error> = std::result::Result<T, E>;

/// Each read method uses a single consistent view.
pub(crate) trait Cluster: Send + Sync + 'static {
    /// Waits until this node's store is open and returns its claim.
    fn opened(&self) -> BoxFuture<'_, StoreClaim>;
    fn blob_info(&self, digest: &Digest) -> Result<BlobInfo>;
    /// The blob and its source according to an upload in the log after `revision`, which may never be applied.
    fn logged_upload(&self, digest: &Digest, revision: Revision) -> Option<(rows::Blob, NodeId)>;
    /// Changes when an upload or a replica report is appended to the local log.
    fn watch_log(&self) -> watch::Receiver<u64>;
    fn node(&self) -> NodeId;
    /// Falls back to the node's id.
    fn peer_name(&self, node: NodeId) -> PeerName;
    /// For each digest, the nodes of other members that also want it.
    fn other_fetchers(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>>;
    /// For each digest, whether the metadata lists a replica in this node's store.
    fn has_replicas(&self, digests: &[Digest]) -> Result<Vec<bool>>;
    /// Backlog rows of this member after `last`.
    fn wanted(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<rows::BacklogEntry>>;
    /// The missing blobs of the newest tags, for the next few repositories after `after`.
    fn pending_by_repository(&self, after: Option<RepositoryName>) -> Result<BTreeMap<RepositoryName, Vec<Digest>>>;
    /// Members with a non-empty backlog.
    fn members_behind(&self) -> Result<Vec<MemberId>>;
    /// A member's backlog rows after `last`, each with its holder status.
    fn backlog(
        &self,
        member: MemberId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(rows::BacklogEntry, HolderStatus)>>;
    /// Scans the blobs after `last` that a backfill has not reached. Skips wanted blobs, which `backlog` covers.
    fn scan_beyond_cursor(&self, last: Option<&Digest>, limit: usize) -> Result<BackfillScanPage>;
    /// Scans the blobs after `last` for those that are referenced, but have no replica.
    fn unheld(&self, last: Option<&Digest>, limit: usize) -> Result<UnheldPage>;
    /// The number of all blobs, and their size in bytes.
    fn blob_totals(&self) -> Result<(u64, u64)>;
    /// True if the cluster has ever been restored or recovered.
    fn is_recovered(&self) -> bool;
    /// Finds the digests that will not meet `requirement` once the local log is applied. Chooses stand-ins in the
    /// given `order`.
    fn shortfall(&self, digests: &[Digest], requirement: &DurabilityRequirement, order: &[NodeId])
    -> Result<Shortfall>;
    fn receivers(&self) -> &Receivers;
    /// Expands sketch elements, which are digest prefixes, to the digests of existing blobs.
    fn resolve(&self, elements: &[Element]) -> Result<Vec<Digest>>;
    /// This store's recorded replicas after `last`.
    fn held(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, ReplicaId, rows::Blob)>>;
    /// Counts this store's recorded replicas, stopping at `limit`.
    fn count_held(&self, limit: u64) -> Result<ReplicaCount>;
    /// The nodes of all members, including this one.
    fn nodes(&self) -> Result<Vec<Peer>>;
    /// Where to send an upload to this repository. The digest orders the nodes of each group.
    fn replica_targets(&self, repository: &RepositoryName, digest: &Digest) -> Result<ReplicaTargets>;
    /// Cluster time according to the local state.
    fn time_ms(&self) -> Result<u64>;
    /// Cluster time after a linearizable read. `None` without quorum.
    fn linearizable_time_ms(&self) -> BoxFuture<'_, Option<u64>>;
    fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel>;
    /// Measured round trip.
    fn round_trip(&self, node: NodeId) -> Option<Duration>;

    /// The nodes of other members, excluding witnesses.
    fn peers(&self) -> Result<Vec<Peer>> {
        let mut peers = self.nodes()?;
        peers.retain(|peer| peer.node != self.node() && !peer.is_witness);
        Ok(peers)
    }
    /// Unlike [`Cluster::round_trip`], this shows a longer route immediately.
    fn latest_round_trip(&self, _node: NodeId) -> Option<Duration> {
        None
    }
    /// Those of the `digests` that are in the backlog of the node's member.
    fn wanted_at(&self, _node: NodeId, digests: &[Digest]) -> Result<Vec<Digest>> {
        Ok(digests.to_vec())
    }
    /// See [`consensus::PeerChannels::down_for`].
    fn down_for(&self, _node: NodeId) -> Option<Duration> {
        None
    }
    /// See [`consensus::PeerChannels::reported_round_trip`].
    fn reported_round_trip(&self, _from: NodeId, _to: NodeId) -> Option<Duration> {
        None
    }
    /// See [`consensus::PeerChannels::detours`].
    fn detours(&self, _node: NodeId) -> Vec<NodeId> {
        Vec::new()
    }
    /// See [`consensus::PeerChannels::generation`].
    fn generation(&self, _node: NodeId) -> u64 {
        0
    }
    /// True if those of these nodes that can take blobs would meet `requirement`.
    fn would_meet(&self, requirement: &DurabilityRequirement, nodes: &[NodeId]) -> Result<bool>;
    /// `None` without a replicated state, and so without residency.
    fn reads(&self) -> Option<&consensus::Reads> {
        None
    }
    /// True if some peer is too distant for the LAN settings.
    fn is_wide_area(&self) -> bool {
        false
    }
    /// True if an operator has paused this member's background replication.
    fn is_paused(&self) -> bool;
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>>;
    fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64>;
}

/// Runs a long state read on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(read: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let joined = runtime::spawn_blocking(read).await;
    joined.unwrap_or_else(|error| Err(view::Error { detail: error.to_string() }))
}

impl Cluster for Metadata {
    fn opened(&self) -> BoxFuture<'_, StoreClaim> {
        Box::pin(self.writes.wait_for_claim())
    }

    fn blob_info(&self, digest: &Digest) -> Result<BlobInfo> {
        let view = self.reads.local_view()?;
        let own = self.reads.identity();
        let holders = view.holders(digest)?;
        let is_own = |holder: &&rows::Holder| holder.store == own.store && holder.access == ReplicaAccess::Local;
        let local_replica = holders.iter().find(is_own).map(|holder| holder.replica);
        let shared_holder =
            holders.iter().find(|holder| holder.node == own.node && holder.access != ReplicaAccess::Local);
        let shared_replica = shared_holder.map(|holder| locate_shared(&view, holder)).transpose()?;
        // Nodes that only read this node's replica through a shared bucket are no alternative source. This node is its
        // own source for a replica inherited from a removed store.
        let is_inherited = local_replica.is_none() && shared_replica.is_some_and(|replica| replica.is_inherited());
        let is_other = |holder: &&rows::Holder| holder.store != own.store && (holder.node != own.node || is_inherited);
        let nodes = holders.iter().filter(is_other).map(|holder| holder.node).sorted().dedup().collect();
        let wanted_since_ms = view.wanted_since(own.member, digest)?;
        let (blob, revision) = (view.blob(digest)?, view.revision());
        let stored = holders.iter().filter(|holder| holder.access == ReplicaAccess::Local);
        let origin = stored.min_by_key(|holder| holder.since_ms).map(|holder| (holder.node, holder.since_ms));
        let is_handoff = false;
        Ok(BlobInfo {
            blob,
            local_replica,
            shared_replica,
            holders: nodes,
            wanted_since_ms,
            is_handoff,
            origin,
            revision,
        })
    }

    fn logged_upload(&self, digest: &Digest, revision: Revision) -> Option<(rows::Blob, NodeId)> {
        self.writes.recent_replicas().find(digest, revision).into_iter().find_map(|replica| {
            let (size, root) = replica.upload?;
            Some((rows::Blob { size, root, references: 0, unreferenced_since_ms: None }, replica.node))
        })
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.writes.recent_replicas().watch()
    }

    fn is_paused(&self) -> bool {
        self.reads.local_view().and_then(|view| view.is_paused(self.reads.identity().member)).unwrap_or_default()
    }

    fn peer_name(&self, node: NodeId) -> PeerName {
        match self.reads.local_view().ok().and_then(|view| view.member(view.node(node).ok()??.member).ok()?) {
            Some(member) => PeerName { region: member.region_name.to_string(), member: member.name.to_string() },
            None => PeerName { region: format!("node {node}"), member: format!("node {node}") },
        }
    }

    fn node(&self) -> NodeId {
        self.reads.identity().node
    }

    fn other_fetchers(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>> {
        let (view, own) = (self.reads.local_view()?, self.reads.identity().member);
        let mut others = view.nodes()?;
        others.retain(|node| !node.removed && node.member != own);
        let other_fetchers = |digest: &Digest| {
            let mut nodes = Vec::new();
            for node in &others {
                if view.is_wanted(node.member, digest)? {
                    nodes.push(node.id);
                }
            }
            Ok(nodes)
        };
        digests.iter().map(other_fetchers).collect()
    }

    fn has_replicas(&self, digests: &[Digest]) -> Result<Vec<bool>> {
        let view = self.reads.local_view()?;
        let store = self.reads.identity().store;
        digests.iter().map(|digest| Ok(view.replica_in(digest, store)?.is_some())).collect()
    }

    fn wanted(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<rows::BacklogEntry>> {
        self.reads.local_view()?.wanted(self.reads.identity().member, last, limit)
    }

    fn pending_by_repository(&self, after: Option<RepositoryName>) -> Result<BTreeMap<RepositoryName, Vec<Digest>>> {
        let (view, member) = (self.reads.local_view()?, self.reads.identity().member);
        view.missing_blobs_by_repository(member, after, FAIR_QUEUE_REPOSITORIES_MAX, FAIR_QUEUE_BLOBS_MAX)
    }

    fn members_behind(&self) -> Result<Vec<MemberId>> {
        let members = self.reads.local_view()?.members()?;
        Ok(members.iter().filter(|member| member.wanted_blobs > 0).map(|member| member.id).collect())
    }

    fn backlog(
        &self,
        member: MemberId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(rows::BacklogEntry, HolderStatus)>> {
        let view = self.reads.local_view()?;
        let rows = view.wanted(member, last, limit)?;
        let domains = view.failure_domains()?;
        let held = |digest: &Digest| -> Result<HolderStatus> {
            let holders = view.holders(digest)?;
            if holders.is_empty() {
                return Ok(HolderStatus::Lost);
            }
            if !is_under_replicated(&domains, &holders, member) {
                return Ok(HolderStatus::Other);
            }
            for (other, _) in domains.0.range(..member) {
                if is_under_replicated(&domains, &holders, *other) && view.is_wanted(*other, digest)? {
                    return Ok(HolderStatus::Other);
                }
            }
            Ok(HolderStatus::SoleHolders(holders.iter().map(|holder| holder.member).unique().collect()))
        };
        rows.into_iter().map(|row| Ok((row, held(&row.digest)?))).collect()
    }

    fn scan_beyond_cursor(&self, last: Option<&Digest>, limit: usize) -> Result<BackfillScanPage> {
        let view = self.reads.local_view()?;
        let members = view.members()?;
        let is_filling = |member: &&rows::Member| {
            matches!(member.state, MemberState::Joining | MemberState::Backfilling) && member.backfill_blobs > 0
        };
        let filling: Vec<&rows::Member> = members.iter().filter(is_filling).collect();
        let Some(first) = filling.iter().map(|member| member.backfill_cursor).min() else {
            return Ok(BackfillScanPage::default());
        };
        let mut result = BackfillScanPage::default();
        let page = view.blobs(last.or(first.as_ref()), limit)?;
        let domains = view.failure_domains()?;
        for (digest, blob) in &page {
            let holders = view.holders(digest)?;
            let is_awaited = |member: &&rows::Member| is_under_replicated(&domains, &holders, member.id);
            let mut is_pending = false;
            for member in filling.iter().copied().filter(is_awaited) {
                is_pending |= is_beyond_cursor(member, digest) && view.is_target(member.id, digest)?;
            }
            for member in members.iter().filter(is_awaited) {
                is_pending = is_pending && !view.is_wanted(member.id, digest)?;
            }
            if is_pending {
                result.sole_replicas.extend(holders.iter().map(|holder| (holder.member, blob.size)).unique());
            }
        }
        result.last = page.last().map(|(digest, _)| *digest).filter(|_| page.len() == limit);
        Ok(result)
    }

    fn unheld(&self, last: Option<&Digest>, limit: usize) -> Result<UnheldPage> {
        let view = self.reads.local_view()?;
        let stores: BTreeSet<_> = view.stores()?.iter().filter(|store| store.open).map(|store| store.id).collect();
        for store in &stores {
            if view.has_every_blob(*store)? {
                return Ok(UnheldPage::default());
            }
        }
        let (outside, last) = view.blobs_outside(&stores, last, limit)?;
        let mut blobs = Vec::new();
        for digest in outside {
            if view.holders(&digest)?.is_empty() {
                blobs.extend(view.blob(&digest)?.filter(|blob| blob.references > 0).map(|blob| (digest, blob.size)));
            }
        }
        Ok(UnheldPage { blobs, last })
    }

    fn blob_totals(&self) -> Result<(u64, u64)> {
        self.reads.local_view()?.blob_totals()
    }

    fn is_recovered(&self) -> bool {
        self.reads.is_recovered()
    }

    fn shortfall(
        &self,
        digests: &[Digest],
        requirement: &DurabilityRequirement,
        order: &[NodeId],
    ) -> Result<Shortfall> {
        Outlook::read(self, &self.reads.local_view()?)?.shortfall(digests, requirement, order)
    }

    fn receivers(&self) -> &Receivers {
        &self.receivers
    }

    fn resolve(&self, elements: &[Element]) -> Result<Vec<Digest>> {
        let view = self.reads.local_view()?;
        let mut found = Vec::new();
        for element in elements {
            found.extend(view.blobs_with_digest_prefix(&element.to_be_bytes())?);
        }
        Ok(found)
    }

    fn held(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, ReplicaId, rows::Blob)>> {
        let view = self.reads.local_view()?;
        let mut held = Vec::new();
        for (digest, copy) in view.held_by(self.reads.identity().store, last, limit)? {
            held.extend(view.blob(&digest)?.map(|blob| (digest, copy, blob)));
        }
        Ok(held)
    }

    fn count_held(&self, limit: u64) -> Result<ReplicaCount> {
        let (view, store) = (self.reads.local_view()?, self.reads.identity().store);
        let (mut held, mut last) = (0, None);
        while held < limit {
            let page = view.held_by(store, last.as_ref(), HELD_PAGE)?;
            held += page.len() as u64;
            last = page.last().map(|(digest, _)| *digest);
            if page.len() < HELD_PAGE {
                return Ok(ReplicaCount { held, is_exact: true });
            }
        }
        Ok(ReplicaCount { held, is_exact: false })
    }

    fn nodes(&self) -> Result<Vec<Peer>> {
        let own = self.reads.identity().member;
        let view = self.reads.local_view()?;
        let domains = view.failure_domains()?;
        let mut peers = Vec::new();
        for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
            let Some(member) = domains.0.get(&node.member) else { continue };
            let is_other = node.member != own;
            let has_siblings = domains.0.iter().any(|(id, other)| *id != node.member && other.region == member.region);
            peers.push(Peer {
                node: node.id,
                region: member.region,
                is_sibling: is_other && domains.region_of(own) == Some(member.region),
                shares_bucket: is_other && domains.shares_bucket(own, node.member),
                has_partial_store: has_siblings && member.bucket.is_some(),
                is_paused: view.is_paused(node.member)?,
                is_ready: member.is_ready,
                is_witness: member.is_witness,
                is_cordoned: has_siblings && view.member(node.member)?.is_some_and(|member| member.cordoned),
            });
        }
        Ok(peers)
    }

    fn replica_targets(&self, repository: &RepositoryName, digest: &Digest) -> Result<ReplicaTargets> {
        let own = self.reads.identity().member;
        let view = self.reads.local_view()?;
        let outlook = Outlook::read(self, &view)?;
        let domains = &outlook.domains;
        let (rule, skipped) = outlook.for_upload(&DurabilityRequirement::of(&view, repository)?);
        let holders: Vec<MemberId> =
            rule.members().filter(|member| *member == own || domains.shares_bucket(own, *member)).collect();
        let mut candidates = Vec::new();
        for node in outlook.nodes.iter().filter(|node| !skipped.contains(&node.member)) {
            let region = domains.region_of(node.member);
            let has_siblings = domains.0.iter().any(|(id, other)| *id != node.member && Some(other.region) == region);
            candidates.push(Target {
                node: node.id,
                member: node.member,
                is_paused: view.is_paused(node.member)?,
                is_cordoned: has_siblings && view.member(node.member)?.is_some_and(|member| member.cordoned),
                is_down: self.peers.round_trip(node.id).is_none() || self.peers.down_for(node.id).is_some(),
            });
        }
        Ok(group_targets(&rule, &holders, candidates, digest))
    }

    fn time_ms(&self) -> Result<u64> {
        self.reads.local_view()?.cluster_time_ms()
    }

    fn linearizable_time_ms(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async {
            let view = self.reads.view(ReadConsistency::Linearizable, None).await.ok()?;
            view.cluster_time_ms().ok()
        })
    }

    fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        self.peers.channel(node, class)
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.round_trip(node)
    }

    fn latest_round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.latest_round_trip(node)
    }

    fn wanted_at(&self, node: NodeId, digests: &[Digest]) -> Result<Vec<Digest>> {
        let view = self.reads.local_view()?;
        let Some(node) = view.node(node)? else { return Ok(Vec::new()) };
        let wanted = |digest: &Digest| Ok(view.is_wanted(node.member, digest)?.then_some(*digest));
        digests.iter().map(wanted).flatten_ok().collect()
    }

    fn down_for(&self, node: NodeId) -> Option<Duration> {
        self.peers.down_for(node)
    }

    fn reported_round_trip(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        self.peers.reported_round_trip(from, to)
    }

    fn detours(&self, node: NodeId) -> Vec<NodeId> {
        self.peers.detours(node)
    }

    fn generation(&self, node: NodeId) -> u64 {
        self.peers.generation(node)
    }

    fn would_meet(&self, requirement: &DurabilityRequirement, nodes: &[NodeId]) -> Result<bool> {
        Ok(Outlook::read(self, &self.reads.local_view()?)?.would_meet(requirement, nodes))
    }

    fn reads(&self) -> Option<&consensus::Reads> {
        Some(&self.reads)
    }

    fn is_wide_area(&self) -> bool {
        self.peers.is_wide_area()
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>> {
        Box::pin(self.writes.propose(Origin::system(), command))
    }

    fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64> {
        self.reads.watch(topic)
    }
}

/// Locates a replica within the shared bucket.
fn locate_shared(view: &View, holder: &rows::Holder) -> Result<SharedBucketReplica> {
    let store = view.store(holder.store)?;
    let member = store.as_ref().map_or(holder.member, |store| store.member);
    let section = if view.is_root_store(holder.store)? { BucketSection::Top } else { BucketSection::Member(member) };
    let owner = store.map(|store| store.node).filter(|_| holder.access == ReplicaAccess::Shared);
    Ok(SharedBucketReplica { copy: holder.replica, section, owner })
}

fn is_beyond_cursor(member: &rows::Member, digest: &Digest) -> bool {
    member.backfill_cursor.is_none_or(|cursor| cursor < *digest)
}

/// True if only one region holds a blob, and a replica in `fetcher` would be in a second region or a second store.
fn is_under_replicated(domains: &FailureDomains, holders: &[rows::Holder], fetcher: MemberId) -> bool {
    let Ok(region) = holders.iter().map(|holder| domains.region_of(holder.member)).all_equal_value() else {
        return false;
    };
    let is_single_copy = holders.iter().map(|holder| holder.store).all_equal();
    domains.region_of(fetcher) != region || is_single_copy && holders.iter().all(|holder| holder.member != fetcher)
}

/// A node to which an upload could be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) member: MemberId,
    pub(crate) is_paused: bool,
    /// It may stop at any moment, and a sibling can take its place.
    pub(crate) is_cordoned: bool,
    pub(crate) is_down: bool,
}

/// Groups the candidates that would add to the replicas of `holders`. The nodes of a group are in the order
/// in which siblings would fetch the blob.
pub(crate) fn group_targets(
    rule: &Requirement,
    holders: &[MemberId],
    mut candidates: Vec<Target>,
    digest: &Digest,
) -> ReplicaTargets {
    candidates.retain(|target| rule.gains_from(target.member, holders));
    let stand_ins = candidates.iter().filter(|target| rule.is_stand_in(target.member)).map(|it| it.node).collect();
    let mut groups = Vec::new();
    while let Some(first) = candidates.first().map(|target| target.member) {
        let mut group: Vec<Target> =
            candidates.extract_if(.., |target| !rule.gains_from(target.member, &[first])).collect();
        group.sort_by_key(|target| {
            (target.is_paused, target.is_cordoned, target.is_down, chain_position(digest, target.node))
        });
        groups.push(group.iter().map(|target| target.node).collect());
    }
    ReplicaTargets {
        needed: rule.need().saturating_sub(rule.count(holders.iter().copied())) as usize,
        groups,
        stand_ins,
    }
}

#[cfg(test)]
mod tests;
